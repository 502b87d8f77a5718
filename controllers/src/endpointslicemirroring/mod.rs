//! The EndpointSlice mirroring controller: copies user-created Endpoints into EndpointSlices, because proxies read only
//! slices.
//!
//! Flow: events of Endpoints, Services and slices → [`plan`] → slices.
//!
//! Invariant: only the Endpoints of a Service without a selector are mirrored. When they no longer qualify, their
//! slices are deleted.

pub mod plan;

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Endpoints, Service};
use pintle_client::object::reference;
use pintle_client::{Key, Recorder, SharedReflector};

use crate::endpointslice::plan::Plan;
use crate::endpointslice::{self, Slices};
use crate::limits;
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError};

pub struct Mirrors {
    endpoints: SharedReflector<Endpoints>,
    services: SharedReflector<Service>,
    slices: Slices,
    recorder: Recorder,
}

impl Mirrors {
    pub fn new(context: &Context) -> Self {
        Self {
            endpoints: context.reflectors.of(),
            services: context.reflectors.of(),
            slices: Slices::new(context, plan::MANAGER),
            recorder: context.recorder("endpoint-slice-mirroring-controller"),
        }
    }

    /// The Endpoints at `key`, if they are to be copied.
    fn mirrored(&self, key: &Key) -> Option<Arc<Endpoints>> {
        let service = self.services.get(key)?;
        let selects = service.spec.as_ref().and_then(|spec| spec.selector.as_ref()).is_some_and(|map| !map.is_empty());
        self.endpoints.get(key).filter(|endpoints| !selects && plan::is_wanted(endpoints))
    }
}

impl Controller for Mirrors {
    const NAME: &'static str = "endpointslicemirroring";

    fn watch(&self, intake: &Intake) {
        self.slices.watch(intake);
        intake.every(&self.endpoints);
        intake.every(&self.services);
    }

    fn all(&self) -> Vec<Key> {
        let mut keys = self.endpoints.keys();
        keys.extend(self.services.keys());
        keys
    }

    fn begin(&self) {
        self.slices.begin();
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(old) = self.slices.of(key).await else { return Ok(Outcome::After(endpointslice::UNCERTAIN)) };
        let Some(endpoints) = self.mirrored(key) else {
            let delete = old.into_iter().filter_map(|slice| slice.metadata.name).collect();
            return self.slices.execute(key, Plan { delete, ..Plan::default() }, lead).await;
        };
        let parent = plan::parent(&endpoints);
        let mut copy = plan::copy(&endpoints);
        let removed = plan::truncate(&mut copy.groups, &parent);

        let plan = if endpoints.metadata.deletion_timestamp.is_some() {
            endpointslice::plan::plan_terminating(&parent, copy.groups, old)
        } else {
            endpointslice::plan::plan(&parent, copy.groups, &old)
        };
        if plan != Plan::default() {
            if removed > 0 {
                let message = format!(
                    "{removed} sets of ports were not mirrored to EndpointSlices; use fewer, or smaller labels and \
                     annotations"
                );
                self.recorder.warning(reference(&*endpoints), "TooManySubsetsToMirror", message);
            }
            self.report_skipped(&endpoints, copy.invalid, copy.skipped);
        }
        self.slices.execute(key, plan, lead).await
    }
}

impl Mirrors {
    fn report_skipped(&self, endpoints: &Endpoints, invalid: usize, skipped: usize) {
        if invalid > 0 {
            let message = format!("Skipped {invalid} invalid IP addresses when mirroring to EndpointSlices");
            self.recorder.warning(reference(endpoints), "InvalidIPAddress", message);
        }
        if skipped > invalid {
            let most = limits::ENDPOINTS_ADDRESSES;
            let message = format!(
                "A max of {most} addresses can be mirrored to EndpointSlices per Endpoints subset. {skipped} addresses were skipped"
            );
            self.recorder.warning(reference(endpoints), "TooManyAddressesToMirror", message);
        }
    }
}

#[cfg(test)]
mod tests;
