//! Allocates user namespace ID ranges. Each pod gets 65,536 host IDs, recorded in its directory for its lifetime.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::ops::Range;
use std::path::Path;

use k8s_openapi::api::core::v1::Pod;
use pintle_base::rng;
use pintle_proto::cri_v1 as api;

/// IDs per pod. Images use IDs up to 65535.
const LENGTH: u32 = 1 << 16;
/// The ID blocks that systemd reserves for containers, which never include host users.
const BLOCKS: Range<u32> = 8..28_672;

/// Whether the pod asks for a user namespace of its own.
pub fn is_wanted(pod: &Pod) -> bool {
    pod.spec.as_ref().and_then(|spec| spec.host_users) == Some(false)
}

/// Returns the ID mapping of the pod whose directory is `dir`, if it wants one; the first call allocates it.
///
/// # Errors
/// Any I/O error.
pub fn of(pod: &Pod, dir: &Path) -> io::Result<Option<api::UserNamespace>> {
    is_wanted(pod).then(|| mapping(dir)).transpose()
}

fn mapping(dir: &Path) -> io::Result<api::UserNamespace> {
    let block = match kept(dir) {
        Some(block) => block,
        None => choose(dir)?,
    };
    let ids = vec![api::IdMapping { host_id: block * LENGTH, container_id: 0, length: LENGTH }];
    Ok(api::UserNamespace { mode: api::NamespaceMode::Pod as i32, uids: ids.clone(), gids: ids })
}

fn kept(dir: &Path) -> Option<u32> {
    fs::read_to_string(dir.join("ids")).ok()?.trim().parse().ok().filter(|block| BLOCKS.contains(block))
}

/// Allocates a block that no other pod of this agent has. It is random, so that a collision with another agent on this
/// machine is unlikely.
fn choose(dir: &Path) -> io::Result<u32> {
    let pods = dir.parent().map(fs::read_dir).transpose().ok().flatten();
    let taken: BTreeSet<u32> = pods.into_iter().flatten().flatten().filter_map(|pod| kept(&pod.path())).collect();
    let count = BLOCKS.end - BLOCKS.start;
    let first = u32::try_from(rng::u64() % u64::from(count)).unwrap_or(0);
    let block = (0..count).map(|step| BLOCKS.start + (first + step) % count).find(|block| !taken.contains(block));
    let block = block.ok_or_else(|| io::Error::other("no ids are left for another user namespace"))?;
    fs::create_dir_all(dir)?;
    fs::write(dir.join("ids"), block.to_string())?;
    Ok(block)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_keeps_its_ids_and_shares_them_with_nobody() {
        let dir = tempfile::tempdir().expect("directory");
        let first = |pod: &str| mapping(&dir.path().join(pod)).expect("ids").uids[0].host_id;
        let ids: BTreeSet<u32> = (0..50).map(|pod| first(&pod.to_string())).collect();
        assert_eq!(ids.len(), 50);
        assert!(ids.iter().all(|id| id % LENGTH == 0 && *id >= 524_288));
        assert_eq!(first("7"), first("7"));
        fs::write(dir.path().join("7/ids"), "nonsense").expect("write");
        assert!(first("7") >= 524_288);
    }

    #[test]
    fn only_a_pod_without_host_users_gets_ids() {
        let dir = tempfile::tempdir().expect("directory");
        let has_ids = |host_users: Option<bool>| {
            let pod = serde_json::json!({ "spec": { "containers": [], "hostUsers": host_users } });
            of(&serde_json::from_value(pod).expect("pod"), &dir.path().join("pod")).expect("ids").is_some()
        };
        assert_eq!([None, Some(true), Some(false)].map(has_ids), [false, false, true]);
    }
}
