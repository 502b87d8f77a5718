//! Allocates the cluster IPs and node ports of Services, in the transaction that stores the Service.
//!
//! Each allocation is a store key ([`keys`]) that must be absent when it is written. Two servers thus cannot hand out
//! the same address, and a Service appears and disappears together with its allocations and its IPAddress objects
//! ([`addresses`]). The first attempt picks at random without reading the store; after a conflict, the next one reads
//! what is taken. [`repair`] fixes the allocations of a store that was restored from elsewhere.

pub(crate) mod addresses;
mod families;
pub(crate) mod keys;
mod plan;
pub(crate) mod ranges;
pub(crate) mod repair;

use std::collections::BTreeSet;

use futures::future::BoxFuture;
use pintle_api::status::Status;
use serde_json::Value;

use ranges::Network;
pub(crate) use ranges::Ranges;

use crate::admission::Chain;
use crate::types::{Extra, Review};
use plan::{Holdings, Picker};

/// Reads which addresses and ports are allocated.
pub(crate) trait Claims: Send + Sync {
    /// Returns the suffixes of the keys that start with `prefix`.
    fn held<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<BTreeSet<String>, Status>>;
}

/// Fills in the addresses and ports of a created or updated Service, and allocates and releases those that change.
pub(crate) async fn allocate(chain: &Chain, review: &mut Review<'_>) -> Result<(), Status> {
    if !review.subresource.is_empty() {
        return Ok(());
    }
    // A pick from a failed attempt must not look like a value that the user requested.
    match &review.unallocated {
        Some(object) => review.object = object.clone(),
        None => review.unallocated = Some(review.object.clone()),
    }
    let old = review.old.clone();
    let before = old.as_deref().map(Holdings::of).unwrap_or_default();
    let spec = review.object.get("spec");
    if spec.is_none_or(|spec| !spec.is_object()) {
        return Ok(()); // validation says what is missing
    }
    // The first attempt picks blindly. After a conflict, or in a dry run, read from the store what is free.
    let look = review.attempt > 0 || review.dry_run;
    let (taken, ports) = match look {
        true => (taken_addresses(chain).await?, chain.claims.held(keys::NODE_PORTS).await?),
        false => Default::default(),
    };
    let mut further = addresses::further(&*chain.lister, &chain.ranges.networks);
    if look && !further.is_empty() {
        // The conflict may have been a ServiceCIDR that changed.
        chain.lister.catch_up(None).await;
        further = addresses::further(&*chain.lister, &chain.ranges.networks);
    }
    let (more, guards): (Vec<_>, Vec<_>) = further.into_iter().unzip();
    let picker =
        Picker { ranges: &chain.ranges, more: &more, taken_addresses: &taken, taken_ports: &ports, before: &before };
    let after = plan::complete(&mut review.object, old.as_deref(), &picker)
        .map_err(|errors| Status::invalid("", "Service", review.name, &errors))?;
    let (namespace, name) = (review.namespace, review.name);
    for ip in after.addresses.difference(&before.addresses) {
        let (key, value) = (addresses::key(ip), addresses::stored(ip, namespace, name)?);
        review.extra.push(Extra::Claim { key, value });
        let holds = |network: &Network| ip.parse().is_ok_and(|ip| network.holds(ip));
        if !chain.ranges.networks.iter().any(holds) {
            // The ServiceCIDR must still exist and not be terminating.
            let guard = more.iter().position(holds).and_then(|at| guards.get(at));
            review.extra.extend(guard.cloned());
        }
    }
    let owner = keys::owner(namespace, name);
    review.extra.extend(after.missing_from(&before).into_iter().map(|key| Extra::Claim { key, value: owner.clone() }));
    review.extra.extend(released_by(&before, &after));
    Ok(())
}

/// Returns the allocated addresses, and those that users reserved with their own IPAddress objects.
async fn taken_addresses(chain: &Chain) -> Result<BTreeSet<String>, Status> {
    let mut taken = chain.claims.held(keys::ADDRESSES).await?;
    taken.extend(chain.claims.held(&addresses::prefix()).await?);
    Ok(taken)
}

/// Returns the releases for a Service whose allocations change from `before` to `after`.
fn released_by(before: &Holdings, after: &Holdings) -> Vec<Extra> {
    let objects = before.addresses.difference(&after.addresses).map(|ip| addresses::key(ip));
    objects.chain(before.missing_from(after)).map(|key| Extra::Release { key }).collect()
}

/// Returns the releases for a deleted Service.
pub(crate) fn released(service: &Value) -> Vec<Extra> {
    released_by(&Holdings::of(service), &Holdings::default())
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use serde_json::json;

    use super::*;
    use crate::admission::Chain;
    use crate::storage::lister::tests::FakeLister;
    use crate::types::{Operation, UserInfo};

    /// Allocation keys in memory. As in the store, a write gets all of its keys or none.
    #[derive(Clone, Default)]
    pub(crate) struct Held(Arc<Mutex<BTreeSet<String>>>);

    impl Held {
        fn write(&self, extra: &[Extra]) -> bool {
            let mut held = self.0.lock();
            let text = |key: &bytes::Bytes| String::from_utf8_lossy(key).into_owned();
            let free = extra.iter().all(|extra| match extra {
                Extra::Claim { key, .. } => !held.contains(&text(key)),
                Extra::Release { .. } | Extra::Unchanged { .. } | Extra::Replace { .. } => true,
            });
            for extra in extra.iter().filter(|_| free) {
                match extra {
                    Extra::Claim { key, .. } => held.insert(text(key)),
                    Extra::Release { key } => held.remove(&text(key)),
                    Extra::Unchanged { .. } | Extra::Replace { .. } => false,
                };
            }
            free
        }
    }

    impl Claims for Held {
        fn held<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<BTreeSet<String>, Status>> {
            let held = self.0.lock();
            let found = held.iter().filter_map(|key| key.strip_prefix(prefix)).map(str::to_owned).collect();
            Box::pin(std::future::ready(Ok(found)))
        }
    }

    fn chain(held: &Held, cidr: &str, ports: std::ops::RangeInclusive<u16>) -> Chain {
        let ranges = Ranges::new(cidr, ports).expect("ranges");
        Chain { ranges, claims: Arc::new(held.clone()), ..crate::admission::tests::chain(FakeLister::default()) }
    }

    /// Writes a Service as the registry does: prepares it, then repeats the allocation on conflict.
    async fn write(chain: &Chain, held: &Held, mut object: Value, old: Option<&Value>) -> Result<Value, Status> {
        let user = UserInfo::internal();
        if let Some(old) = old {
            let kind = crate::admission::tests::kind("", "services");
            pintle_api::strategy::prepare_for_update(kind, &mut object, old);
        }
        for attempt in 0..crate::limits::CLAIM_RETRIES {
            let mut review =
                crate::admission::tests::creation(crate::admission::tests::kind("", "services"), &object, &user);
            review.attempt = attempt;
            if let Some(old) = old {
                review.operation = Operation::Update;
                review.old = Some(Arc::new(old.clone()));
            }
            allocate(chain, &mut review).await?;
            if held.write(&review.extra) {
                return Ok(review.object);
            }
        }
        Err(Status::conflict("", "services", "s", "taken again and again"))
    }

    fn service(name: &str, spec: Value) -> Value {
        json!({"metadata": {"namespace": "a", "name": name}, "spec": spec})
    }

    #[tokio::test]
    async fn concurrent_allocations_fill_range_without_duplicates() {
        let held = Held::default();
        let chain = Arc::new(chain(&held, "10.0.0.0/26", 30000..=30100));
        let mut tasks = tokio::task::JoinSet::new();
        for n in 0..70 {
            let (chain, held) = (Arc::clone(&chain), held.clone());
            tasks.spawn(async move {
                write(&chain, &held, service(&format!("s{n}"), json!({"type": "ClusterIP"})), None).await
            });
        }
        let results: Vec<_> = tasks.join_all().await;
        let (given, refused): (Vec<_>, Vec<_>) = results.into_iter().partition(Result::is_ok);
        let addresses: BTreeSet<String> =
            given.iter().map(|r| r.as_ref().expect("given")["spec"]["clusterIP"].to_string()).collect();
        assert_eq!((addresses.len(), given.len()), (62, 62));
        let text = &refused[0].as_ref().expect_err("full").message;
        assert!(text.ends_with("failed to allocate IP: range is full"), "{text}");
    }

    #[tokio::test]
    async fn duplicate_cluster_ip_is_rejected_with_reason() {
        let held = Held::default();
        let chain = chain(&held, "10.96.0.0/16", 30000..=32767);
        let want = json!({"type": "ClusterIP", "clusterIP": "10.96.0.10"});
        assert!(write(&chain, &held, service("dns", want.clone()), None).await.is_ok());
        let refused = write(&chain, &held, service("other", want), None).await.expect_err("taken");
        assert_eq!(
            refused.message,
            r#"Service "other" is invalid: spec.clusterIPs: Invalid value: ["10.96.0.10"]: failed to allocate IP 10.96.0.10: provided IP is already allocated"#
        );
    }

    #[tokio::test]
    async fn replaced_service_keeps_its_allocations() {
        let held = Held::default();
        let chain = chain(&held, "10.96.0.0/16", 30000..=32767);
        let manifest = |port: u16| {
            let port = |name: &str, protocol: &str| json!({"name": name, "port": port, "protocol": protocol});
            service("dns", json!({"type": "NodePort", "ports": [port("tcp", "TCP"), port("udp", "UDP")]}))
        };
        let first = write(&chain, &held, manifest(53), None).await.expect("ok");
        let given = held.0.lock().clone();
        let second = write(&chain, &held, manifest(5353), Some(&first)).await.expect("ok");
        assert_eq!(second["spec"]["clusterIP"], first["spec"]["clusterIP"]);
        for at in 0..2 {
            assert_eq!(second["spec"]["ports"][at]["nodePort"], first["spec"]["ports"][0]["nodePort"]);
        }
        assert_eq!(*held.0.lock(), given);
    }

    #[tokio::test]
    async fn service_releases_unused_allocations() {
        let held = Held::default();
        let chain = chain(&held, "10.96.0.0/16", 30000..=32767);
        let ports = json!([{"port": 80}]);
        let first =
            write(&chain, &held, service("s", json!({"type": "NodePort", "ports": ports})), None).await.expect("ok");
        assert_eq!(held.0.lock().len(), 3, "the address, its object and the port");
        let mut plain = first.clone();
        plain["spec"]["type"] = "ClusterIP".into();
        let plain = write(&chain, &held, plain, Some(&first)).await.expect("ok");
        assert!(plain["spec"]["ports"][0].get("nodePort").is_none());
        assert_eq!(held.0.lock().len(), 2);
        let mut named = plain.clone();
        named["spec"]["type"] = "ExternalName".into();
        let named = write(&chain, &held, named, Some(&plain)).await.expect("ok");
        assert!(named["spec"].get("clusterIP").is_none());
        assert!(held.0.lock().is_empty());
        let back = write(&chain, &held, service("s", json!({"type": "ClusterIP"})), Some(&named)).await.expect("ok");
        assert!(held.write(&released(&back)));
        assert!(held.0.lock().is_empty());
    }

    #[tokio::test]
    async fn secondary_cluster_ip_is_allocated_and_released() {
        let held = Held::default();
        let chain = chain(&held, "10.96.0.0/16,fd00::/112", 30000..=32767);
        let with = |policy: &str| service("s", json!({"type": "ClusterIP", "ipFamilyPolicy": policy}));
        let single = write(&chain, &held, with("SingleStack"), None).await.expect("ok");
        let dual = write(&chain, &held, with("RequireDualStack"), Some(&single)).await.expect("ok");
        assert_eq!((&dual["spec"]["clusterIPs"][0], held.0.lock().len()), (&single["spec"]["clusterIP"], 4));
        let shouted = dual["spec"]["clusterIPs"][1].as_str().expect("address").to_uppercase();
        let twin = write(&chain, &held, service("t", json!({"clusterIP": shouted})), None).await.expect_err("taken");
        assert!(twin.message.ends_with("provided IP is already allocated"), "{}", twin.message);
        let again = write(&chain, &held, with("SingleStack"), Some(&dual)).await.expect("ok");
        assert_eq!((&again["spec"], held.0.lock().len()), (&single["spec"], 2));
    }
}
