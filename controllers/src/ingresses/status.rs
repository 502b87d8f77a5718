//! Writes the status of each served Ingress into its annotation, and records the status's problems as Events (ADR 72).
//!
//! Invariants: a status is written only when it changes, and at a bounded rate. A new leader keeps its predecessor's
//! status until it has polled the proxies.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Secret, Service};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass, NetworkPolicy};
use kube::Api;
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use pintle_api::ingress::hosts::Ownership;
use pintle_base::clock::{self, Instant};
use pintle_client::object::reference;
use pintle_client::{Index, Key, Recorder, SharedReflector, ingresses};
use pintle_rules::ingress_status::{ANNOTATION, Problem, Status};
use serde_json::json;

use super::merge::{self, Observed};
use super::policy_views::PolicyViews;
use super::reports::ProxyReports;
use super::{index_by, plan, problems};
use crate::limits;
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError, api, is_not_found};

pub(crate) struct IngressStatus {
    ingresses: SharedReflector<Ingress>,
    classes: SharedReflector<IngressClass>,
    services: SharedReflector<Service>,
    secrets: SharedReflector<Secret>,
    policies: SharedReflector<NetworkPolicy>,
    policy_views: PolicyViews,
    by_host: Index<Ingress>,
    reports: Arc<ProxyReports>,
    recorder: Recorder,
    /// The Events of each Ingress that has problems.
    recorded: Mutex<BTreeMap<Key, Recorded>>,
}

struct Recorded {
    uid: String,
    /// The messages by reason.
    events: BTreeMap<String, String>,
    at: Instant,
}

impl IngressStatus {
    pub(crate) fn new(context: &Context, reports: Arc<ProxyReports>) -> Self {
        let all = &context.reflectors;
        let ingresses: SharedReflector<Ingress> = all.of();
        Self {
            by_host: Index::new(&ingresses, problems::rule_hosts),
            ingresses,
            classes: all.of(),
            services: all.of(),
            secrets: all.of(),
            policies: all.of(),
            policy_views: PolicyViews::new(context),
            reports,
            recorder: context.recorder("ingress-controller"),
            recorded: Mutex::default(),
        }
    }

    fn problems_of_objects(&self, ingress: &Ingress) -> Vec<problems::Problem> {
        let lookup = problems::Lookup {
            service: &|key| self.services.get(key),
            secret: &|key| self.secrets.get(key),
            with_host: &|host| {
                self.by_host.get(host).into_iter().filter(|one| ingresses::is_ours(one, &self.classes)).collect()
            },
            has_owners: ingresses::ownership(&self.classes) != Ownership::Off,
            auth_urls: ingresses::auth_url_policy(&self.classes),
        };
        problems::of(ingress, &ingresses::annotations(ingress), &lookup)
    }

    /// Records one Event for each reason whose message is new, and repeats those that last.
    fn record_events(&self, key: &Key, ingress: &Ingress, status: &Status) {
        let mut by_reason: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (route, Problem { reason, message, .. }) in status.all_problems() {
            let message = route.map_or_else(|| message.clone(), |route| format!("{}: {message}", route.name()));
            by_reason.entry(reason.clone()).or_default().push(message);
        }
        let events: BTreeMap<String, String> =
            by_reason.into_iter().map(|(reason, messages)| (reason, problems::summary(messages))).collect();

        let mut recorded = self.recorded.lock();
        let last =
            recorded.remove(key).filter(|last| last.uid == status.uid && last.at.elapsed() < limits::EVENT_REFRESH);
        for (reason, message) in &events {
            if last.as_ref().is_none_or(|last| last.events.get(reason) != Some(message)) {
                self.recorder.warning(reference(ingress), reason, message);
            }
        }
        if !events.is_empty() {
            let at = last.map_or_else(clock::now, |last| last.at);
            recorded.insert(key.clone(), Recorded { uid: status.uid.clone(), events, at });
        }
    }
}

impl Controller for IngressStatus {
    const NAME: &'static str = "ingress-status";
    const WORKERS: usize = 1;

    fn watch(&self, intake: &Intake) {
        self.reports.watch(intake);
        intake.every(&self.ingresses);
        let all = self.ingresses.clone();
        intake.mapped(&self.classes, move |_| all.keys());
        let all = self.ingresses.clone();
        intake.mapped(&self.policies, move |policy| keys(&all.in_namespace(&Key::of(&policy.metadata).namespace)));
        let by_service = index_by(&self.ingresses, problems::services);
        intake.mapped(&self.services, move |service| keys(&by_service.get(&Key::of(&service.metadata).to_string())));
        let by_secret = index_by(&self.ingresses, plan::secrets);
        intake.mapped(&self.secrets, move |secret| keys(&by_secret.get(&Key::of(&secret.metadata).to_string())));

        // A conflict concerns both sides, and a canary depends on its main Ingress.
        let by_host = self.by_host.clone();
        intake.mapped(&self.ingresses, move |ingress| {
            let hosts = problems::rule_hosts(ingress);
            let mut related: Vec<_> =
                hosts.iter().filter(|host| !host.is_empty()).flat_map(|host| by_host.get(host)).collect();
            related.retain(|one| one.metadata.namespace != ingress.metadata.namespace || ingresses::is_canary(one));
            keys(&related)
        });
    }

    fn all(&self) -> Vec<Key> {
        self.ingresses.keys()
    }

    fn begin(&self) {
        self.recorded.lock().clear();
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(ingress) = self.ingresses.get(key) else {
            self.recorded.lock().remove(key);
            return Ok(Outcome::Done);
        };
        if !ingresses::is_ours(&ingress, &self.classes) {
            write(&ingress, None, lead).await?;
            return Ok(Outcome::Done);
        }
        // The next round enqueues it.
        let Some(Observed { mut status, are_policies_enforced }) = self.reports.of(&ingress, lead.term) else {
            return Ok(Outcome::Done);
        };

        // A redirect connects to no pod.
        let has_policies = are_policies_enforced
            && !self.policies.in_namespace(&key.namespace).is_empty()
            && ingresses::annotations_without_patterns(&ingress).settings.redirect.is_none();
        if has_policies {
            self.policy_views.add_problems(&key.namespace, &self.reports.serving_nodes(), &mut status.routes);
        }
        merge::complete(&mut status, self.problems_of_objects(&ingress));
        self.record_events(key, &ingress, &status);
        write(&ingress, Some(json!(status).to_string()), lead).await?;

        Ok(if has_policies {
            Outcome::After(limits::INGRESS_POLICY_RECHECK)
        } else if status.worst().is_some() {
            Outcome::After(limits::EVENT_REFRESH)
        } else {
            Outcome::Done
        })
    }
}

/// Sets or removes the annotation. A write to the subresource passes none of the webhooks for Ingresses.
async fn write(ingress: &Ingress, status: Option<String>, lead: &Lead) -> Result<(), ReconcileError> {
    if ingresses::annotation(ingress, ANNOTATION) == status.as_deref() {
        return Ok(());
    }
    let key = Key::of(&ingress.metadata);
    let change = json!({ "metadata": { "annotations": { ANNOTATION: status } } });
    let stored: Api<Ingress> = Api::namespaced(lead.client.clone(), &key.namespace);
    let result = stored.patch_status(&key.name, &PatchParams::default(), &Patch::Merge(change)).await;
    clock::sleep(limits::INGRESS_STATUS_PAUSE).await;
    match result {
        Err(error) if !is_not_found(&error) => Err(api(format!("write the status of Ingress {key}"))(error)),
        _ => Ok(()),
    }
}

fn keys(ingresses: &[Arc<Ingress>]) -> Vec<Key> {
    ingresses.iter().map(|ingress| Key::of(&ingress.metadata)).collect()
}
