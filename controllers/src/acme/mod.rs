//! Orders and renews certificates for Ingresses and Gateways from an ACME server such as Let's Encrypt (RFC 8555).
//!
//! Flow: Ingresses, Gateways and Secrets → [`plan`] (which certificates are due) → [`order`] (HTTP-01 challenges,
//! served by the agents) → a Secret, which the agents read like any other.
//!
//! Invariants: a Secret that somebody else created is never changed. A failed order leaves the old certificate in use,
//! and is retried slowly enough for the CA's rate limits.

mod budget;
mod https;
mod order;
mod plan;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use k8s_openapi::api::core::v1::{Secret, Service};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use pintle_base::clock::{self, Instant};
use pintle_base::error::Chain;
use pintle_base::task::{self, Panic};
use pintle_client::failures::Failure;
use pintle_client::{Key, Recorder, SharedReflector, ingresses, progress};
use pintle_rules::gateways::api::Gateway;
use tokio::sync::watch;

use crate::limits;
use crate::load_balancer::plan::ingress as addresses;
use crate::runtime::{Context, Lead, isolate};
use budget::Budget;
use order::{OrderError, Orderer};
use plan::{Site, WantedCertificate};

const COMPONENT: &str = "acme";

/// The ACME server that issues certificates.
#[derive(Clone)]
pub struct Authority {
    /// The URL of its directory.
    pub directory: http::Uri,
    /// The contact address of the ACME account.
    pub email: Option<String>,
    pub tls: Arc<rustls::ClientConfig>,
}

pub struct Orders {
    authority: Option<Authority>,
    ingresses: SharedReflector<Ingress>,
    classes: SharedReflector<IngressClass>,
    gateways: watch::Receiver<Option<Vec<Arc<Gateway>>>>,
    services: SharedReflector<Service>,
    secrets: SharedReflector<Secret>,
    recorder: Recorder,
}

/// The order attempts for one Secret in this term.
#[derive(Default)]
struct Attempts {
    hosts: Vec<String>,
    is_under_way: bool,
    failures: usize,
    not_before: Option<Instant>,
    /// The last problem that was reported in an Event.
    reported: Option<String>,
    /// Set if the last order panicked.
    panicked: Option<Failure>,
}

impl Orders {
    pub fn new(
        context: &Context,
        authority: Option<Authority>,
        gateways: watch::Receiver<Option<Vec<Arc<Gateway>>>>,
    ) -> Self {
        let all = &context.reflectors;
        let (ingresses, classes, services, secrets) = (all.of(), all.of(), all.of(), all.of());
        Self { authority, ingresses, classes, gateways, services, secrets, recorder: context.recorder(COMPONENT) }
    }

    /// Runs for one term; does not return.
    pub async fn run(self: Arc<Self>, lead: Lead) {
        // Without an authority the annotation is cert-manager's.
        let Some(authority) = &self.authority else {
            return progress::idle_while(|| true, std::future::pending()).await;
        };
        let orderer = &Orderer::new(authority, lead.client);
        let mut changes =
            (self.ingresses.changes(), self.classes.changes(), self.services.changes(), self.secrets.changes());
        let mut gateways = self.gateways.clone();
        let (mut attempts, mut budget, mut orders) = (BTreeMap::new(), Budget::default(), FuturesUnordered::new());
        let mut _failures = Vec::new();
        loop {
            // An idle loop gets here with each recheck.
            progress::note();
            let (due, failed) = self.due(authority, &mut attempts, &mut budget, limits::ACME_ORDERS - orders.len());
            _failures = failed;
            for wanted in due {
                orders.push(async move { (task::catch_async(orderer.fulfil(&wanted)).await, wanted) });
            }
            let waits = attempts.values().filter_map(|one| one.not_before).filter(|at| *at > clock::now());
            let look = waits.fold(clock::now() + limits::ACME_RECHECK, Instant::min);
            let changed = async {
                clock::sleep(limits::ACME_SETTLE).await;
                tokio::select! {
                    () = changes.0.changed() => (),
                    () = changes.1.changed() => (),
                    () = changes.2.changed() => (),
                    () = changes.3.changed() => (),
                    Ok(()) = gateways.changed() => (),
                    () = clock::sleep_until(look) => (),
                }
            };
            tokio::select! {
                Some((ended, wanted)) = orders.next() => self.note(&wanted, ended, attempts.entry(wanted.secret.clone()).or_default()),
                () = changed => (),
            }
        }
    }

    /// Returns at most `free_slots` certificates to order now, and marks them as in progress. Also returns the
    /// objects that caused a panic.
    fn due(
        &self,
        authority: &Authority,
        attempts: &mut BTreeMap<Key, Attempts>,
        budget: &mut Budget,
        free_slots: usize,
    ) -> (Vec<WantedCertificate>, Vec<Failure>) {
        // The owner of a host cannot be determined without the Gateways.
        let Some(gateways) = self.gateways.borrow().clone() else { return Default::default() };
        let mut served = self.ingresses.list();
        served.retain(|ingress| ingresses::is_ours(ingress, &self.classes));
        let sites =
            served.iter().map(|one| Site::of_ingress(one)).chain(gateways.iter().map(|one| Site::of_gateway(one)));
        let (wishes, mut failures) = isolated_wishes(&sites.collect::<Vec<_>>());
        attempts.retain(|secret, tried| tried.is_under_way || wishes.contains_key(secret));
        let mut due = Vec::new();
        for (secret, wanted) in wishes {
            let tried = attempts.entry(secret).or_default();
            if !tried.is_under_way && tried.hosts != wanted.hosts {
                *tried = Attempts { hosts: wanted.hosts.clone(), ..Attempts::default() };
            }
            if tried.is_under_way || tried.not_before.is_some_and(|at| at > clock::now()) {
                continue;
            }

            let secret = self.secrets.get(&wanted.secret);
            let directory = authority.directory.to_string();
            let is_due = task::catch(|| plan::is_due(&wanted, secret.as_deref(), &directory, clock::unix_seconds()));
            let is_due = is_due.unwrap_or_else(|panic| {
                failures.push(Failure::panicked(COMPONENT, wanted.owner.clone(), &panic));
                Ok(false)
            });
            if is_due != Ok(true) {
                tried.panicked = None;
            }

            let is_reached =
                wanted.services.keys().filter_map(|key| self.services.get(key)).any(|one| !addresses(&one).is_empty());
            let starts = is_due.and_then(|is_due| match is_due && is_reached && due.len() < free_slots {
                true => budget.spend(&wanted.secret.namespace, clock::now()).map(|()| true),
                false => Ok(false),
            });
            match starts {
                Ok(true) => {
                    (tried.is_under_way, tried.reported) = (true, None);
                    self.recorder.normal(
                        wanted.owner.clone(),
                        "OrderingCertificate",
                        format!("for {}", wanted.hosts.join(", ")),
                    );
                    due.push(wanted);
                }
                Err(why) if tried.reported.as_ref() != Some(&why) => {
                    self.recorder.warning(wanted.owner, "CertificateNotOrdered", tried.reported.insert(why).clone());
                }
                _ => (),
            }
        }
        (due, failures)
    }

    /// Reports the result of an order and schedules the next attempt.
    fn note(&self, wanted: &WantedCertificate, ended: Result<Result<(), OrderError>, Panic>, tried: &mut Attempts) {
        tried.panicked = ended.as_ref().err().map(|panic| Failure::panicked(COMPONENT, wanted.owner.clone(), panic));
        let ended = ended.unwrap_or_else(|_| Err(OrderError::Other("the order panicked".to_owned())));

        let pause = match ended {
            Ok(()) => {
                tried.failures = 0;
                self.recorder.normal(
                    wanted.owner.clone(),
                    "CertificateIssued",
                    format!("it is in Secret {}", wanted.secret.name),
                );
                limits::ACME_SPREAD
            }
            Err(error) => {
                let pause = plan::retry_pause(tried.failures, error.retry_after());
                let minutes = pause.as_secs().div_ceil(60);
                tried.failures += 1;
                tracing::warn!(secret = %wanted.secret, error = %Chain(&error), minutes, "no certificate was issued, will retry");
                self.recorder.warning(
                    wanted.owner.clone(),
                    "CertificateFailed",
                    format!("{}; next try in {minutes} min", Chain(&error)),
                );
                pause
            }
        };
        (tried.is_under_way, tried.not_before) = (false, Some(clock::now() + pause));
    }
}

/// As [`plan::wishes`]. A site that causes a panic gets no certificates, but keeps its hosts from other namespaces.
fn isolated_wishes(sites: &[Site<'_>]) -> (BTreeMap<Key, WantedCertificate>, Vec<Failure>) {
    let indexes: Vec<usize> = (0..sites.len()).collect();
    let (wishes, failed) = isolate(&indexes, |kept| {
        let site = |at: &usize| {
            if kept.binary_search(at).is_ok() { sites[*at].clone() } else { sites[*at].without_certificates() }
        };
        plan::wishes(indexes.iter().map(site).collect())
    });
    let failures = failed.iter().map(|(at, panic)| Failure::panicked(COMPONENT, sites[*at].owner.clone(), panic));
    (wishes, failures.collect())
}
