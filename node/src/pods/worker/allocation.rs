//! Allocates a resized pod's resources, and adjusts its cgroup.

use std::io;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use pintle_base::clock;
use pintle_client::object::reference;

use super::Worker;
use crate::pods::admission::{Allocation, Host};
use crate::pods::observed::Observed;
use crate::pods::resize::Sizes;
use crate::pods::{resize, start};
use crate::runtime::RuntimeError;

impl Worker {
    /// Returns the pod with its allocated resources: those of its spec, if they fit.
    pub(super) async fn allocate_resources(
        &mut self,
        pod: &Arc<Pod>,
        observed: &Observed,
    ) -> Result<Arc<Pod>, RuntimeError> {
        let sizes = self.sizes.get_or_insert_with(|| Sizes::of(pod));
        if self.limits.is_none() && self.context.runtime.is_real() {
            self.limits = Some(self.context.cgroups.limits(&sizes.hold(pod)));
        }
        self.memory.pending = None;
        if sizes.differ(pod) {
            let host = start::host(&self.context, pod, Allocation::default()).await?;
            // Locked throughout, so that two pods cannot take the same room.
            let mut claims = self.context.claims.lock();
            let others = self.context.deferred.lock().enter(pod, claims.clone(), &host.allocatable, clock::now());
            self.memory.pending = sizes.take(pod, &Host { others, ..host });
            if let Some(own) = claims.get_mut(&self.id.uid) {
                *own = Allocation::of(&sizes.hold(pod));
            }
        }
        if self.memory.pending.is_none() {
            self.context.deferred.lock().leave(&self.id.uid);
        }
        let held = sizes.hold(pod);
        resize::adopt(&mut self.memory.given, &held, observed);
        let running = resize::as_running(&held, observed, &self.memory.given);
        if self.context.runtime.is_real() && pod.metadata.deletion_timestamp.is_none() {
            let error =
                Box::pin(self.resize_cgroup(&held, running.as_deref())).await.err().map(|error| error.to_string());
            if let Some(error) = &error {
                let text = format!("Failed to resize the pod's cgroup, will retry: {error}");
                self.context.recorder.warning(reference(pod.as_ref()), "ResizeError", text);
            }
            self.memory.resize_error = error;
        }
        let has = self.memory.pod_level.get_or_insert_with(|| resize::reported_pod_level(pod));
        if running.is_none() && self.memory.resize_error.is_none() {
            *has = resize::pod_level(&held);
        }
        Ok(held)
    }

    /// Raises the limits of the pod's cgroup before its containers grow, and lowers them after they have shrunk.
    /// `running` is the pod with the resources that its containers still have.
    async fn resize_cgroup(&mut self, pod: &Pod, running: Option<&Pod>) -> io::Result<()> {
        let cgroups = &self.context.cgroups;
        let mut limits = cgroups.limits(pod);
        if let Some(before) = &self.limits {
            cgroups.check_memory(&self.id.uid, before, &limits).await?;
        }
        if let Some(running) = running {
            limits = limits.covering(&cgroups.limits(running));
        }
        if self.limits.as_ref() != Some(&limits) {
            cgroups.resize_pod(&self.id.uid, &limits).await?;
            self.limits = Some(limits);
        }
        Ok(())
    }
}
