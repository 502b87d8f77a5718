//! The kernel module and the sysctls that pod traffic needs. Other software resets them, so they are checked
//! periodically.
//!
//! Without br_netfilter, traffic between the pods of one bridge bypasses nftables: NetworkPolicies do not apply to it,
//! and the response of a Service's pod is not translated back.

use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

use pintle_base::clock;

use crate::options::NodeOptions;
use crate::readiness::Readiness;
use crate::{blocking, limits, program};

/// The key of this module in [`Readiness`].
pub(crate) const COMPONENT: &str = "kernel network settings";
const FORWARD_IPV4: &str = "net.ipv4.ip_forward";
const FORWARD_IPV6: &str = "net.ipv6.conf.all.forwarding";
/// Despite their names, these also send bridged packets through nftables. They exist once br_netfilter is loaded.
const FILTER_BRIDGES: [&str; 2] = ["net.bridge.bridge-nf-call-iptables", "net.bridge.bridge-nf-call-ip6tables"];
/// With the kernel's 60 s, conntrack forgets a half-closed connection to a Service, and a late response is lost.
const CLOSE_WAIT: &str = "net.netfilter.nf_conntrack_tcp_timeout_close_wait";
/// The value that kube-proxy sets.
const CLOSE_WAIT_SECONDS: u32 = 3600;

/// Keeps the settings on. Runs until dropped.
pub(crate) async fn run(options: Arc<NodeOptions>, readiness: Readiness) {
    let (kernel, mut has_warned) = (Kernel::default(), false);
    loop {
        if let Err(error) = kernel.offload(Kernel::raise_close_wait).await
            && !std::mem::replace(&mut has_warned, true)
        {
            tracing::warn!(%error, "half-closed connections time out; run `sysctl -w {CLOSE_WAIT}={CLOSE_WAIT_SECONDS}`");
        }
        clock::sleep(limits::NETWORK_VERIFY).await;
        kernel.check(&options, &readiness).await;
    }
}

/// The reported problem, if the settings could not be turned on.
pub(crate) fn problem(readiness: &Readiness) -> Option<String> {
    readiness.changes().borrow().get(COMPONENT).cloned()
}

/// Access to the kernel; tests substitute a directory and a script.
#[derive(Clone)]
pub(super) struct Kernel {
    sysctls: PathBuf,
    modprobe: String,
}

impl Default for Kernel {
    fn default() -> Self {
        Self { sysctls: "/proc/sys".into(), modprobe: "modprobe".to_owned() }
    }
}

impl Kernel {
    /// Turns the settings on for the first time.
    pub(super) async fn configure(&self, options: &NodeOptions, readiness: &Readiness) {
        // Only plugins that use a bridge need the module, so with another plugin its absence is no failure.
        if !options.network.own
            && let Err(problem) = self.load_module().await
        {
            tracing::warn!(problem, "ignore this if the network plugin uses no bridge");
        }
        self.check(options, readiness).await;
    }

    /// The sysctl exists only once the proxy's rules have loaded conntrack.
    fn raise_close_wait(&self) -> io::Result<()> {
        let seconds = fs::read_to_string(self.path(CLOSE_WAIT)).ok().and_then(|text| text.trim().parse::<u32>().ok());
        if seconds.is_some_and(|seconds| seconds < CLOSE_WAIT_SECONDS) {
            fs::write(self.path(CLOSE_WAIT), CLOSE_WAIT_SECONDS.to_string())?;
        }
        Ok(())
    }

    /// Turns on the settings that are off. The node is NotReady while that fails.
    async fn check(&self, options: &NodeOptions, readiness: &Readiness) {
        let has_ipv6 = options.node_ips().any(|address| address.is_ipv6());
        let bridge = options.network.bridge.clone();
        let mut results = self.offload(move |kernel| kernel.enable_forwarding(has_ipv6, &bridge)).await;
        if options.network.own {
            results.push(self.load_module().await);
        }
        results.extend(self.offload(Self::filter_bridges).await);

        let problems = results.into_iter().filter_map(Result::err).collect::<Vec<_>>().join("; ");
        if problems.is_empty() {
            readiness.clear(COMPONENT);
        } else if problem(readiness).as_ref() != Some(&problems) {
            tracing::error!(problems, "the kernel is not set up for pod traffic");
            readiness.fail(COMPONENT, problems);
        }
    }

    /// Runs `work` on the blocking pool. Writing a network sysctl can wait for the kernel's lock of all interfaces.
    async fn offload<T: Send + 'static>(&self, work: impl FnOnce(&Self) -> T + Send + 'static) -> T {
        let kernel = self.clone();
        blocking::run(move || work(&kernel)).await
    }

    fn enable_forwarding(&self, has_ipv6: bool, bridge: &str) -> Vec<Result<(), String>> {
        let mut results = vec![self.enable(FORWARD_IPV4)];
        if has_ipv6 && !self.is_on(FORWARD_IPV6) {
            results.push(self.keep_advertised_routes(bridge).and_then(|()| self.enable(FORWARD_IPV6)));
        }
        results
    }

    fn filter_bridges(&self) -> Vec<Result<(), String>> {
        if !self.has_module() {
            return Vec::new();
        }
        FILTER_BRIDGES.iter().map(|name| self.enable(name)).collect()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.sysctls.join(name.replace('.', "/"))
    }

    fn is_on(&self, name: &str) -> bool {
        fs::read_to_string(self.path(name)).is_ok_and(|value| value.trim() == "1")
    }

    fn enable(&self, name: &str) -> Result<(), String> {
        if self.is_on(name) {
            return Ok(());
        }
        fs::write(self.path(name), "1")
            .map_err(|error| format!("pod traffic needs a sysctl that is off ({error}); run `sysctl -w {name}=1`"))?;
        tracing::info!(sysctl = name, "turned on a sysctl that pod traffic needs");
        Ok(())
    }

    fn has_module(&self) -> bool {
        self.path(FILTER_BRIDGES[0]).exists()
    }

    async fn load_module(&self) -> Result<(), String> {
        if self.offload(Self::has_module).await {
            return Ok(());
        }
        let loaded = program::run(&self.modprobe, &["br_netfilter"], None, limits::PROGRAM).await;
        if self.offload(Self::has_module).await {
            tracing::info!("loaded the kernel module br_netfilter");
            return Ok(());
        }
        let cause = loaded.map_or_else(|error| error.summary(), |_| "its sysctls did not appear".to_owned());
        Err(format!(
            "the kernel module br_netfilter is not loaded ({cause}), so Services and NetworkPolicies do not work \
             between the pods of this node; run `modprobe br_netfilter`"
        ))
    }

    /// With forwarding on, the kernel drops a default route from router advertisements unless `accept_ra` is 2.
    /// Advertisements of pods are never accepted.
    fn keep_advertised_routes(&self, bridge: &str) -> Result<(), String> {
        let table = fs::read_to_string("/proc/thread-self/net/ipv6_route").map_err(|error| {
            format!("the kernel has no IPv6 ({error}); boot without ipv6.disable=1, or remove IPv6 from node-ip")
        })?;
        for interface in default_interfaces(&table).filter(|interface| *interface != bridge) {
            let name = format!("net/ipv6/conf/{interface}/accept_ra");
            let path = self.sysctls.join(&name);
            if fs::read_to_string(&path).is_ok_and(|value| value.trim() == "1") {
                fs::write(path, "2")
                    .map_err(|error| format!("IPv6 forwarding is off ({error}); run `sysctl -w {name}=2`"))?;
            }
        }
        Ok(())
    }
}

/// The interfaces of the default routes in `/proc/net/ipv6_route`: column 2 is the prefix length, the last the
/// interface.
fn default_interfaces(table: &str) -> impl Iterator<Item = &str> {
    let defaults = table.lines().filter(|line| line.split_whitespace().nth(1) == Some("00"));
    defaults.filter_map(|line| line.split_whitespace().last()).filter(|interface| *interface != "lo")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::RuntimeChoice;

    /// A kernel without br_netfilter, whose `modprobe` fails.
    fn stock() -> (tempfile::TempDir, Kernel, NodeOptions) {
        let dir = tempfile::tempdir().expect("directory");
        fs::create_dir_all(dir.path().join("net/ipv4")).expect("mkdir");
        let kernel = Kernel { sysctls: dir.path().into(), modprobe: "false".to_owned() };
        (dir, kernel, NodeOptions::new("w1", "/nowhere".into(), [10, 0, 0, 1].into(), RuntimeChoice::Simulated))
    }

    #[tokio::test]
    async fn the_node_is_not_ready_until_the_module_is_loaded() {
        let ((dir, mut kernel, options), readiness) = (stock(), Readiness::default());
        kernel.configure(&options, &readiness).await;
        assert!(problem(&readiness).expect("NotReady").ends_with("run `modprobe br_netfilter`"));
        assert!(kernel.is_on(FORWARD_IPV4), "the other settings do not wait for the module");

        // Written by a child process: a file that this process has open for writing cannot be executed.
        kernel.modprobe = format!("{}/modprobe", dir.path().display());
        let install = ["-c", "cat > \"$0\" && chmod +x \"$0\"", &kernel.modprobe];
        let script = "#!/bin/sh\ncd \"${0%/*}/net\" && [ \"$*\" = br_netfilter ] && mkdir bridge && \
                      echo 0 > bridge/bridge-nf-call-iptables\n";
        program::run("sh", &install, Some(script.to_owned()), limits::PROGRAM).await.expect("installed");
        kernel.check(&options, &readiness).await;
        assert_eq!(problem(&readiness), None);
        assert!(FILTER_BRIDGES.iter().all(|name| kernel.is_on(name)));
    }

    #[test]
    fn the_close_wait_timeout_is_raised_and_never_lowered() {
        let (dir, kernel, _) = stock();
        kernel.raise_close_wait().expect("conntrack need not be loaded");
        fs::create_dir(dir.path().join("net/netfilter")).expect("mkdir");
        for (before, after) in [("60\n", "3600"), ("7200\n", "7200\n")] {
            fs::write(kernel.path(CLOSE_WAIT), before).expect("written");
            kernel.raise_close_wait().expect("raised");
            assert_eq!(fs::read_to_string(kernel.path(CLOSE_WAIT)).expect("read"), after);
        }
    }

    #[tokio::test]
    async fn another_plugin_needs_forwarding_but_not_the_module() {
        let ((dir, kernel, mut options), readiness) = (stock(), Readiness::default());
        options.network.own = false;
        kernel.configure(&options, &readiness).await;
        assert_eq!(problem(&readiness), None);
        fs::remove_dir_all(dir.path().join("net")).expect("the sysctl cannot be written any more");
        kernel.check(&options, &readiness).await;
        assert!(problem(&readiness).expect("NotReady").ends_with("run `sysctl -w net.ipv4.ip_forward=1`"));
    }
}
