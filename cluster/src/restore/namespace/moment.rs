//! Reads what a namespace contained at a point in time.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use jiff::Timestamp;
use pintle_apiserver::storage::keys;
use pintle_apiserver::storage::watch_cache::Object;
use serde_json::Value;

use super::plan::{self, Old, is_terminating};
use crate::parts::Parts;
use crate::restore::{revocations, stored};

pub(super) struct Moment {
    /// The Namespace and its objects, without those that controllers derive.
    pub objects: Vec<Old>,
    /// The resource and the name of each object whose stored value cannot be decoded.
    pub unreadable: Vec<(String, String)>,
    /// All PersistentVolumes, by name.
    pub volumes: BTreeMap<String, Value>,
    /// The labels of the Jobs and pods that succeeded after that time.
    pub succeeded_later: BTreeSet<String>,
    /// The UIDs of the join tokens and bindings that were revoked since.
    pub revoked: BTreeSet<String>,
    pub warnings: Vec<String>,
}

impl Moment {
    pub async fn read(parts: &Parts, namespace: &str, time: Timestamp) -> Result<Self> {
        let mut objects = Vec::new();
        let mut unreadable = Vec::new();
        let mut volumes = BTreeMap::new();
        let mut followed = BTreeSet::new();
        let stored::Stored { values, mut warnings } = stored::namespace_at(parts, namespace, time).await?;
        for (key, value) in values {
            let Some(((group, resource), (_, local))) = keys::resource(&key).zip(keys::split(&key)) else { continue };
            let name = local.rsplit('/').next().unwrap_or(local).to_owned();

            match (group, resource, decode(&key, &value)) {
                ("", "persistentvolumes", volume) => volumes.extend(volume.map(|volume| (name, volume.object))),
                ("", "events", _) => (),
                ("", "namespaces", None) => bail!("the Namespace cannot be decoded at {time:.0}; try an earlier time"),
                (_, _, None) => unreadable.push((resource.to_owned(), name)),
                (_, _, Some(old)) => {
                    if old.is_namespace() || old.may_finish() {
                        followed.insert(key.clone());
                    }
                    objects.push(old);
                }
            }
        }

        let Some(own) = objects.iter().find(|old| old.is_namespace()) else {
            bail!(
                "namespace {namespace} did not exist at {time:.0}; `pintle logs --changes -A` shows when it was \
                 created and deleted"
            );
        };
        ensure!(
            !is_terminating(&own.object),
            "namespace {namespace} was already being deleted at {time:.0}; choose an earlier time"
        );

        if !own.object["metadata"]["annotations"][plan::RESTORING_TO].is_null() {
            warnings.push(format!("another restore was unfinished at {time:.0}, so that time may lack objects"));
        }
        plan::remove_derived(&mut objects);

        let view = parts.shared.current().await?;
        let revoked = objects.iter().filter(|old| revocations::covers(&view.policy.revoked, &old.object));
        let revoked = revoked.map(|old| old.uid().to_owned()).collect();

        let mut moment = Self { objects, unreadable, volumes, succeeded_later: BTreeSet::new(), revoked, warnings };
        if moment.objects.iter().any(Old::may_finish) {
            match stored::writes_after(parts, &followed, time).await {
                Ok(writes) => {
                    let versions = writes.iter().filter_map(|(key, value)| decode(key, value));
                    moment.succeeded_later = plan::succeeded(versions);
                }
                Err(error) => moment.warnings.push(format!(
                    "Jobs and pods that completed after {time:.0} may run again, because later changes are unknown: \
                     {error:#}"
                )),
            }
        }
        Ok(moment)
    }
}

fn decode(key: &[u8], value: &Bytes) -> Option<Old> {
    let (_, resource) = keys::resource(key)?;
    let (slot, local) = keys::split(key)?;
    let object = Object::decode(slot, local, 0, value).ok()?;
    Some(Old { resource: resource.to_owned(), object: object.managed_tree() })
}
