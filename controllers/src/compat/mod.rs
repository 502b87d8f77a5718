//! Names of earlier releases, kept so that code written against them compiles.

pub mod pods;

use std::collections::BTreeSet;

use pintle_base::clock::Instant;
use pintle_client::Recorder;

use crate::garbage_collector::graph::{Graph, Verdict};
use crate::garbage_collector::{self, Departures};
use crate::node_lifecycle::plan::Memory;
use crate::node_lifecycle::zones::{Turn, Zones};
use crate::runtime::Lead;

/// Collects garbage for one term without recording Events, and reports deletions to `departures`. Does not return.
pub async fn run_garbage_collector(lead: Lead, departures: Departures) {
    garbage_collector::collect(lead, departures, Recorder::discarding()).await;
}

impl Graph {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `evaluate`")]
    pub fn judge(&self, uid: &str, absent: &BTreeSet<String>) -> Verdict {
        self.evaluate(uid, absent)
    }
}

impl Memory {
    /// Returns the start of the toleration period of each of `pods` on node `name`, and forgets its other pods.
    #[doc(hidden)]
    pub fn leaving(&mut self, name: &str, pods: &[&str], now: Instant) -> Vec<Instant> {
        let started = self.leaving.entry(name.to_owned()).or_default();
        started.retain(|uid, _| pods.contains(&uid.as_str()));
        pods.iter().map(|uid| *started.entry((*uid).to_owned()).or_insert(now)).collect()
    }

    /// Resets the toleration periods of a node that has no `NoExecute` taint.
    #[doc(hidden)]
    pub fn staying(&mut self, name: &str) {
        self.leaving.remove(name);
    }
}

impl Zones {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `request_turn`")]
    pub fn ask(&mut self, name: &str, now: Instant) -> Turn {
        self.request_turn(name, now)
    }
}

pub mod limits {
    use std::time::Duration;

    #[deprecated(note = "renamed to `GC_SYNC_TIMEOUT`")]
    pub const KINDS_PATIENCE: Duration = crate::limits::GC_SYNC_TIMEOUT;
    #[deprecated(note = "renamed to `TOKEN_RECHECK`")]
    pub const TOKEN_LOOK: Duration = crate::limits::TOKEN_RECHECK;
    #[deprecated(note = "renamed to `MAX_LEASE_DURATION`")]
    pub const LEASE_LASTS: Duration = crate::limits::MAX_LEASE_DURATION;
    #[deprecated(note = "renamed to `AUTOSCALER_REQUEST_TIMEOUT`")]
    pub const AUTOSCALER_ANSWER: Duration = crate::limits::AUTOSCALER_REQUEST_TIMEOUT;
    #[deprecated(note = "renamed to `VOLUME_REQUEST_TIMEOUT`")]
    pub const VOLUME_ANSWER: Duration = crate::limits::VOLUME_REQUEST_TIMEOUT;
    #[deprecated(note = "renamed to `ATTACHMENT_RECHECK`")]
    pub const ATTACHMENT_LOOK: Duration = crate::limits::ATTACHMENT_RECHECK;
    #[deprecated(note = "renamed to `GATEWAY_CRD_POLL`")]
    pub const DEFINITIONS_LOOK: Duration = crate::limits::GATEWAY_CRD_POLL;
    #[deprecated(note = "renamed to `GATEWAYS_RESYNC`")]
    pub const GATEWAYS_LOOK: Duration = crate::limits::GATEWAYS_RESYNC;
    #[deprecated(note = "renamed to `ACME_RECHECK`")]
    pub const ACME_LOOK: Duration = crate::limits::ACME_RECHECK;
    #[deprecated(note = "renamed to `ACME_RESPONSE_BYTES`")]
    pub const ACME_ANSWER: usize = crate::limits::ACME_RESPONSE_BYTES;
}

pub mod csr_plan {
    /// The signer of nodes' client certificates.
    pub const SIGNER: &str = "kubernetes.io/kube-apiserver-client-kubelet";

    /// The subject of a node's certificate. No function returns it: see [`Claim`](crate::csr::plan::Claim).
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct NodeSubject {
        pub common_name: String,
    }
}

pub mod ingresses {
    #[deprecated(note = "renamed to `IngressService`")]
    pub type Entrance = crate::ingresses::IngressService;
    #[deprecated(note = "renamed to `IngressEndpoints`")]
    pub type Doors = crate::ingresses::IngressEndpoints;
}

pub mod load_balancer_plan {
    #[deprecated(note = "renamed to `NodeAddresses`")]
    pub type Field = crate::load_balancer::plan::NodeAddresses;
}

pub mod persistent_volumes_plan {
    #[deprecated(note = "renamed to `PendingEvent`")]
    pub type Told = crate::persistent_volumes::plan::PendingEvent;
}

pub mod runtime {
    use kube::Api;
    use pintle_client::reflector::Reflected;

    use crate::runtime::{ReconcileError, add_finalizer, remove_finalizer};

    /// Adds `finalizer` to `object`.
    pub async fn hold<K: Reflected>(stored: Api<K>, object: &K, finalizer: &str) -> Result<(), ReconcileError> {
        add_finalizer(stored, object, finalizer).await
    }

    /// Removes `finalizer` from `object`.
    pub async fn release<K: Reflected>(stored: Api<K>, object: &K, finalizer: &str) -> Result<(), ReconcileError> {
        remove_finalizer(stored, object, finalizer).await
    }
}

pub mod volume_attachments {
    use pintle_client::Key;

    use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError};
    use crate::volume_attachments::Attachments;

    /// Maintains only each Node's `status.volumesAttached`. It is not needed beside [`Attachments`].
    pub struct AttachedVolumes(Attachments);

    impl AttachedVolumes {
        pub fn new(context: &Context) -> Self {
            Self(Attachments::new(context))
        }
    }

    impl Controller for AttachedVolumes {
        const NAME: &'static str = "attached-volumes";

        fn watch(&self, intake: &Intake) {
            self.0.watch(intake);
        }

        fn all(&self) -> Vec<Key> {
            self.0.all()
        }

        async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
            self.0.report_only(key, lead).await.map(|()| Outcome::Done)
        }
    }
}

/// The plan for a single PV. The controller plans by node and disk.
pub mod volume_attachments_plan {
    use std::collections::BTreeMap;

    use k8s_openapi::api::core::v1::{Node, PersistentVolume};
    use k8s_openapi::api::storage::v1::VolumeAttachment;
    use pintle_client::attachments::attachment_name;

    use crate::volume_attachments::plan::{
        FORCE_DETACH_AFTER, forces_detach, is_exclusive, is_generated_name, is_mounted,
    };

    /// Pods, by the node that they are on.
    pub type Users = BTreeMap<String, Vec<String>>;

    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Step {
        Attach {
            node: String,
            name: String,
        },
        Detach {
            name: String,
        },
        /// The pods on `node` must wait until the volume is free (Multi-Attach error).
        Refuse {
            node: String,
            message: String,
        },
    }

    fn node_of(attachment: &VolumeAttachment) -> &str {
        &attachment.spec.node_name
    }

    /// True if the node still has the volume mounted and is not lost.
    fn keeps(node: Option<&Node>, attachment: &VolumeAttachment, now: i64) -> bool {
        let Some(node) = node else { return false };
        let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let ready = conditions.find(|condition| condition.type_ == "Ready");
        let since = ready.and_then(|condition| condition.last_transition_time.as_ref());
        let has_timed_out =
            since.is_some_and(|since| now - since.0.as_second() > FORCE_DETACH_AFTER.as_secs().cast_signed());
        let id = attachment.metadata.name.as_deref().unwrap_or_default();
        is_mounted(node, node_of(attachment), id) && !forces_detach(node, has_timed_out)
    }

    /// Detaches volumes from nodes where no pod needs them any more.
    fn detach<'n>(
        unneeded: impl Iterator<Item = &'n VolumeAttachment>,
        node: impl Fn(&str) -> Option<&'n Node>,
        now: i64,
    ) -> Vec<Step> {
        let unneeded =
            unneeded.filter(|one| one.metadata.deletion_timestamp.is_none() && !keeps(node(node_of(one)), one, now));
        unneeded.filter_map(|one| Some(Step::Detach { name: one.metadata.name.clone()? })).collect()
    }

    /// Plans the steps for the attachments of a PV that is gone.
    pub fn plan_gone<'n>(
        attachments: &[&'n VolumeAttachment],
        node: impl Fn(&str) -> Option<&'n Node>,
        now: i64,
    ) -> Vec<Step> {
        let is_own = |one: &&&VolumeAttachment| one.metadata.name.as_deref().is_some_and(is_generated_name);
        detach(attachments.iter().filter(is_own).copied(), node, now)
    }

    /// Plans the steps for a volume and its current attachments. `node` finds nodes by name; `now` is in seconds.
    pub fn plan<'n>(
        volume: &PersistentVolume,
        users: &Users,
        attachments: &[&'n VolumeAttachment],
        node: impl Fn(&str) -> Option<&'n Node>,
        now: i64,
    ) -> Vec<Step> {
        let Some(source) = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref()) else { return Vec::new() };
        let name_of = |node: &str| attachment_name(&source.driver, &source.volume_handle, node);
        // Attachments under other names are somebody else's.
        let own =
            attachments.iter().copied().filter(|one| one.metadata.name.as_deref() == Some(&name_of(node_of(one))));
        let mut steps = detach(own.filter(|one| !users.contains_key(node_of(one))), node, now);
        let exclusive = is_exclusive(volume);
        let mut elsewhere = attachments.iter().map(|one| node_of(one)).next();
        for wanted in users.keys() {
            if attachments.iter().any(|one| node_of(one) == wanted) {
                continue;
            }
            match elsewhere.filter(|_| exclusive) {
                Some(other) => {
                    let name = volume.metadata.name.as_deref().unwrap_or_default();
                    let why = match users.get(other) {
                        Some(pods) => format!("Volume is already used by pod(s) {}", pods.join(", ")),
                        None => {
                            "Volume is already exclusively attached to one node and can't be attached to another".into()
                        }
                    };
                    let message = format!("Multi-Attach error for volume \"{name}\" {why}");
                    steps.push(Step::Refuse { node: wanted.clone(), message });
                }
                None => {
                    steps.push(Step::Attach { node: wanted.clone(), name: name_of(wanted) });
                    elsewhere = Some(wanted);
                }
            }
        }
        steps
    }
}
