//! The default of `cni-conf-dir`.

use std::path::{Path, PathBuf};

use pintle_node::{NodeOptions, RuntimeChoice};

/// The directory that containerd and CRI-O read by default.
const MACHINE: &str = "/etc/cni/net.d";
/// The name under which the agent writes its CNI configuration.
pub(crate) const CONFLIST: &str = "10-pintle.conflist";

/// Returns the system directory if the agent uses the system's runtime, and otherwise the private one in `options`.
pub(super) fn default(options: &NodeOptions) -> PathBuf {
    let private = &options.network.cni_conf_dir;
    // A runtime with its socket elsewhere has a configuration of its own, and must not change the machine's network.
    let is_machines = matches!(&options.runtime, RuntimeChoice::Cri { socket }
        if socket.starts_with("/run") || socket.starts_with("/var/run"));
    // Earlier releases defaulted to the private directory. If pods got addresses that way, the runtime reads it.
    let is_in_use = private.join(CONFLIST).exists()
        && options.data_dir.join("cni-addresses").exists()
        && !Path::new(MACHINE).join(CONFLIST).exists();
    if is_machines && !is_in_use { MACHINE.into() } else { private.clone() }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn a_private_directory_that_the_runtime_has_read_stays() {
        if Path::new(MACHINE).join(CONFLIST).exists() {
            return pintle_base::testing::skip("an agent is installed on this machine");
        }
        let data = tempfile::tempdir().expect("tempdir");
        let runtime = RuntimeChoice::Cri { socket: "/run/containerd/containerd.sock".into() };
        let options = NodeOptions::new("a", data.path().to_owned(), Ipv4Addr::LOCALHOST.into(), runtime);
        fs::create_dir(data.path().join("cni")).expect("mkdir");
        fs::write(data.path().join("cni").join(CONFLIST), "{}").expect("write");
        assert_eq!(default(&options), Path::new(MACHINE));
        fs::create_dir(data.path().join("cni-addresses")).expect("mkdir");
        assert_eq!(default(&options), data.path().join("cni"));
    }
}
