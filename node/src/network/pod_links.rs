//! Changes the MTU of running pods, on both ends of their veth pairs (ADR 67).
//!
//! The bridge plugin gives both ends the same MTU, so a difference shows that somebody else has set one. While the
//! agent itself makes them differ, the alias of the host's end says so.

use pintle_base::error::Chain;
use pintle_netlink::veth::{self, Namespaces, Port};
use pintle_netlink::{Error, link};

/// Appended to the alias during a change, followed by the new MTU.
const PENDING: &str = "pintle-pending-mtu=";

/// What happened to the pods that had another MTU.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub changed: usize,
    /// Pods whose MTU somebody else has set, or that have their own network stack.
    pub kept: usize,
    pub errors: Vec<String>,
}

/// Gives `mtu` to the pods on `bridge`. `chained` is the MTU that a chained plugin is configured to set.
pub(super) async fn resize(bridge: &str, mtu: u32, chained: Option<u32>) -> Outcome {
    let result = try_resize(bridge, mtu, chained).await;
    result.unwrap_or_else(|error| Outcome { errors: vec![Chain(&error).to_string()], ..Outcome::default() })
}

async fn try_resize(bridge: &str, mtu: u32, chained: Option<u32>) -> Result<Outcome, Error> {
    let mut outcome = Outcome::default();
    let mut ports = match veth::ports(bridge).await {
        // The first pod creates the bridge.
        Err(error) if error.is_missing_interface() => Vec::new(),
        result => result?,
    };
    ports.retain(|port| port.mtu != mtu || port.alias.contains(PENDING));
    if ports.is_empty() {
        return Ok(outcome);
    }

    let namespaces = veth::namespaces().await?;
    for port in &ports {
        match resize_pair(port, mtu, chained, &namespaces).await {
            Ok(true) => outcome.changed += 1,
            Ok(false) => outcome.kept += 1,
            Err(error) => {
                let is_deleted = matches!(link::get(&port.name).await, Ok(None));
                if !is_deleted {
                    outcome.errors.push(Chain(&error).to_string());
                }
            }
        }
    }
    Ok(outcome)
}

/// Returns false if the MTU is not the agent's to change. Can be interrupted at any point, and repeated with any MTU.
async fn resize_pair(port: &Port, mtu: u32, chained: Option<u32>, namespaces: &Namespaces) -> Result<bool, Error> {
    let Some(in_pod) = port.peer_mtu().await? else { return Ok(false) };
    let (alias, pending) = port.alias.split_once(PENDING).unwrap_or((port.alias.as_str(), ""));
    let is_managed = (in_pod == port.mtu && chained != Some(in_pod)) || pending.parse::<u32>() == Ok(in_pod);
    if !is_managed {
        return Ok(false);
    }

    // A guest does not notice the change, and would lose every packet above a smaller MTU.
    if pending.is_empty() && !port.peer_is_endpoint(namespaces).await? {
        return Ok(false);
    }

    // This also completes an interrupted change, whose marker it replaces.
    let marked = format!("{alias}{PENDING}{mtu}");
    port.set_mtu_and_alias(in_pod, &marked).await?;
    if in_pod != mtu {
        port.set_peer_mtu(mtu, namespaces).await?;
    }
    port.set_mtu_and_alias(mtu, alias).await?;
    Ok(true)
}

#[cfg(test)]
pub(super) mod tests {
    use std::net::UdpSocket;

    use nix::sched::{CloneFlags, unshare};
    use tokio::process::{Child, Command};

    use super::*;
    use crate::nft::testing::{alone, eventually, sh};

    /// A process in its own network namespace, connected to the bridge `pintle0` with the MTU 1500.
    pub(crate) struct Pod {
        process: Child,
        port: &'static str,
    }

    impl Pod {
        pub(crate) async fn start(port: &'static str) -> Self {
            let process =
                Command::new("unshare").args(["--net", "sleep", "300"]).kill_on_drop(true).spawn().expect("unshare");
            let pid = process.id().expect("running");
            eventually(async || sh(&format!("cat /proc/{pid}/comm")).await.trim() == "sleep").await;
            sh(&format!("ip link add {port} up master pintle0 type veth peer name eth0 netns {pid}")).await;
            let pod = Self { process, port };
            pod.run("ip address add 10.244.1.2/24 dev eth0").await;
            pod
        }

        async fn run(&self, command: &str) -> String {
            sh(&format!("nsenter --net --target {} {command}", self.process.id().expect("running"))).await
        }

        /// Returns the MTUs of the host's end and the pod's.
        pub(crate) async fn mtus(&self) -> [u32; 2] {
            let ends = [sh(&format!("ip link show dev {}", self.port)).await, self.run("ip link show eth0").await];
            ends.map(|text| text.split(' ').nth(4).expect("MTU").parse().expect("number"))
        }
    }

    #[test]
    fn running_pods_follow_the_mtu_unless_somebody_else_set_theirs() {
        alone(|| async {
            assert_eq!(resize("pintle0", 1400, None).await, Outcome::default());
            sh("ip link add pintle0 up type bridge").await;
            let plain = Pod::start("plain").await;
            let tuned = Pod::start("tuned").await;
            let foreign = Pod::start("foreign").await;
            tuned.run("ip link set eth0 mtu 1400").await;
            sh("ip link set foreign nomaster").await;
            assert_eq!(resize("pintle0", 1400, Some(1500)).await, Outcome { kept: 2, ..Outcome::default() });

            for mtu in [1400, 1300, 1450] {
                assert_eq!(resize("pintle0", mtu, None).await, Outcome { changed: 1, kept: 1, errors: Vec::new() });
                assert_eq!(plain.mtus().await, [mtu, mtu]);
                assert_eq!(tuned.mtus().await, [1500, 1400]);
                assert_eq!(foreign.mtus().await, [1500, 1500]);
                assert_eq!(link::get("pintle0").await.expect("read").expect("bridge").mtu, mtu);
            }
        });
    }

    #[test]
    fn pods_with_their_own_network_stack_keep_their_mtu() {
        alone(|| async {
            sh("ip link add pintle0 up type bridge").await;
            let sandboxed = Pod::start("sandboxed").await;
            let guest = Pod::start("guest").await;
            sandboxed.run("ip address flush dev eth0").await;
            guest.run("ip link add vm0 up type bridge").await;

            assert_eq!(resize("pintle0", 1400, None).await, Outcome { kept: 2, ..Outcome::default() });
            assert_eq!(sandboxed.mtus().await, [1500, 1500]);
            assert_eq!(guest.mtus().await, [1500, 1500]);
        });
    }

    #[test]
    fn interrupted_mtu_change_is_completed_or_reverted() {
        alone(|| async {
            sh("ip link add pintle0 up type bridge").await;
            let pod = Pod::start("port").await;
            for (in_pod, mtu) in [(1500, 1400), (1500, 1500), (1400, 1400), (1400, 1300), (1400, 1500)] {
                sh(&format!("ip link set port mtu 1500 alias web{PENDING}1400")).await;
                pod.run(&format!("ip link set eth0 mtu {in_pod}")).await;
                assert_eq!(resize("pintle0", mtu, None).await, Outcome { changed: 1, ..Outcome::default() });
                assert_eq!(pod.mtus().await, [mtu, mtu]);
                assert_eq!(veth::ports("pintle0").await.expect("ports")[0].alias, "web");
            }
        });
    }

    #[test]
    fn failed_mtu_change_affects_only_its_pod() {
        alone(|| async {
            sh("ip link add pintle0 up type bridge").await;
            let host = nix::unistd::gettid();
            // Only a socket keeps this namespace alive, so it has no path.
            let thread = std::thread::spawn(move || {
                unshare(CloneFlags::CLONE_NEWNET).expect("network namespace");
                let script = format!("ip link add eth0 type veth peer name hidden netns {host}");
                assert!(std::process::Command::new("sh").arg("-c").arg(script).status().expect("sh").success());
                UdpSocket::bind("0.0.0.0:0").expect("socket")
            });
            let _socket = thread.join().expect("thread");
            sh("ip link set hidden master pintle0").await;
            let pod = Pod::start("port").await;

            let outcome = resize("pintle0", 1400, None).await;
            assert!(matches!(outcome.errors.as_slice(), [error] if error.contains("hidden")), "{outcome:?}");
            assert!(sh("ip link show hidden").await.contains("mtu 1500"));
            assert_eq!(pod.mtus().await, [1400, 1400]);
        });
    }
}
