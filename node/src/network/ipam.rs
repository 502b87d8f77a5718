//! Gives a pod's new sandbox its old addresses while the servers cannot tell other nodes about new ones.
//!
//! The CRI cannot ask for an address. But the host-local plugin hands out the first free one after a cursor, which it
//! keeps in a file. So sandboxes start one at a time, each with the cursor just before its address.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;
use pintle_api::family::{self, Family};
use pintle_base::clock;
use tokio::fs;
use tokio::sync::{Mutex, watch};

use super::{cni, limits};

pub(crate) struct Ipam {
    /// The plugin's cursors, and a file for each address in use.
    directory: PathBuf,
    has_quorum: watch::Receiver<bool>,
    turn: Mutex<()>,
}

impl Ipam {
    pub fn new(data_dir: &Path, has_quorum: watch::Receiver<bool>) -> Self {
        Self { directory: cni::addresses_dir(data_dir).join(cni::NETWORK), has_quorum, turn: Mutex::new(()) }
    }

    /// Runs `start`, which creates the sandbox of `pod`.
    pub async fn keeping_addresses<T>(&self, pod: &Pod, start: impl Future<Output = T>) -> T {
        if pod.spec.as_ref().and_then(|spec| spec.host_network) == Some(true) {
            return start.await;
        }
        let mut has_quorum = self.has_quorum.clone();
        let turn = tokio::select! {
            biased;
            true = async { has_quorum.wait_for(|has_quorum| *has_quorum).await.is_ok() } => None,
            turn = self.turn.lock() => Some(turn),
        };
        if turn.is_none() {
            // While a cursor is moved, this pod would get an address that Services and policies know as another pod's.
            if clock::timeout(limits::CURSOR_WAIT, self.turn.lock()).await.is_err() {
                tracing::warn!("a slow sandbox is still starting, so a pod may get the former address of another");
            }
            return start.await;
        }

        let mut moved = Vec::new();
        for (range, address) in addresses(pod).into_iter().enumerate() {
            let cursor = self.cursor(range);
            match self.move_cursor(&cursor, address).await {
                Ok(before) => moved.push((cursor, before)),
                Err(error) => {
                    tracing::warn!(%error, %address, "pod gets a new address, which Services learn from a server")
                }
            }
        }
        let are_all_moved = !moved.is_empty() && moved.len() == addresses(pod).len();
        let mut start = std::pin::pin!(start);
        let started = tokio::select! {
            started = &mut start => Some(started),
            () = self.until_reserved(pod), if are_all_moved => None,
        };

        // The next address may be that of a pod which has not started yet.
        for (cursor, before) in moved {
            if let Err(error) = fs::write(cursor, before).await {
                tracing::warn!(%error, "a new pod may get an address that was released recently");
            }
        }
        drop(turn);
        match started {
            Some(started) => started,
            None => start.await,
        }
    }

    fn cursor(&self, range: usize) -> PathBuf {
        self.directory.join(format!("last_reserved_ip.{range}"))
    }

    /// Returns once a slow sandbox has its old addresses. Until then, it could take those of the next pod.
    async fn until_reserved(&self, pod: &Pod) {
        let addresses = addresses(pod);
        loop {
            clock::sleep(limits::CURSOR_WAIT).await;
            let mut has_all = true;
            for (range, address) in addresses.iter().enumerate() {
                let cursor = fs::read_to_string(self.cursor(range)).await;
                has_all &= cursor.is_ok_and(|last| last.parse() == Ok(*address));
            }
            if has_all {
                return;
            }
        }
    }

    /// Returns the cursor's previous content.
    async fn move_cursor(&self, cursor: &Path, address: IpAddr) -> io::Result<Vec<u8>> {
        if fs::try_exists(self.directory.join(address.to_string())).await? {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let before = fs::read(cursor).await?;
        let preceding = Family::of(address).address(family::number(address).saturating_sub(1));
        fs::write(cursor, preceding.to_string()).await?;
        Ok(before)
    }
}

/// The addresses in the pod's status, in the order of the plugin's ranges: IPv4 first.
fn addresses(pod: &Pod) -> Vec<IpAddr> {
    let listed = pod.status.iter().flat_map(|status| status.pod_ips.iter().flatten());
    let mut addresses: Vec<IpAddr> = listed.filter_map(|entry| entry.ip.parse().ok()).collect();
    addresses.sort_unstable();
    addresses
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn cursors_precede_the_free_addresses_of_a_pod_only_without_a_quorum() {
        let data_dir = tempfile::tempdir().expect("directory");
        let has_quorum = watch::Sender::new(false);
        let ipam = Ipam::new(data_dir.path(), has_quorum.subscribe());
        let files = [0, 1].map(|range| ipam.directory.join(format!("last_reserved_ip.{range}")));
        let cursors = async || files.each_ref().map(|file| std::fs::read_to_string(file).expect("read"));
        std::fs::create_dir_all(&ipam.directory).expect("directory");
        std::fs::write(&files[0], "10.244.0.9").expect("written");
        std::fs::write(&files[1], "fd00::9").expect("written");
        let pod = json!({ "status": { "podIPs": [{ "ip": "fd00::5" }, { "ip": "10.244.0.2" }] } });
        let pod: Pod = serde_json::from_value(pod).expect("pod");

        assert_eq!(ipam.keeping_addresses(&pod, cursors()).await, ["10.244.0.1", "fd00::4"]);
        std::fs::write(ipam.directory.join("10.244.0.2"), "another sandbox").expect("written");
        assert_eq!(ipam.keeping_addresses(&pod, cursors()).await, ["10.244.0.9", "fd00::4"]);
        has_quorum.send_replace(true);
        assert_eq!(ipam.keeping_addresses(&pod, cursors()).await, ["10.244.0.9", "fd00::9"]);
    }

    #[tokio::test]
    async fn start_with_a_quorum_waits_until_the_cursors_are_back() {
        let has_quorum = watch::Sender::new(true);
        let ipam = Ipam::new(Path::new("/nowhere"), has_quorum.subscribe());
        let pod = Pod::default();
        let turn = ipam.turn.lock().await;
        let mut start = std::pin::pin!(ipam.keeping_addresses(&pod, std::future::ready(())));

        assert!(start.as_mut().now_or_never().is_none());
        drop(turn);
        start.await;
    }

    #[tokio::test(start_paused = true)]
    async fn hung_sandbox_blocks_others_only_until_it_has_its_address() {
        let data_dir = tempfile::tempdir().expect("directory");
        let has_quorum = watch::Sender::new(false);
        let ipam = Ipam::new(data_dir.path(), has_quorum.subscribe());
        std::fs::create_dir_all(&ipam.directory).expect("directory");
        let pod = json!({ "status": { "podIPs": [{ "ip": "10.244.0.2" }] } });
        let pod: Pod = serde_json::from_value(pod).expect("pod");
        let other = Pod::default();

        for has_address in [true, false] {
            std::fs::write(ipam.cursor(0), "10.244.0.9").expect("written");
            let hang = async {
                if has_address {
                    std::fs::write(ipam.cursor(0), "10.244.0.2").expect("written");
                }
                std::future::pending::<()>().await;
            };
            let next = ipam.keeping_addresses(&other, std::future::ready(()));
            tokio::select! {
                biased;
                () = ipam.keeping_addresses(&pod, hang) => panic!("ended"),
                started = clock::timeout(10 * limits::CURSOR_WAIT, next) => assert_eq!(started.is_ok(), has_address),
            }
        }
    }
}
