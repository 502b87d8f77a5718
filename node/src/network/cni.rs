//! The CNI configuration of this node: a bridge, addresses from the node's range, bandwidth limits.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use pintle_api::family::{self, Family};
use serde_json::{Value, json};

const FILE: &str = "10-pintle.conflist";
/// The name of the network. Plugins and the runtime put it into the names of their files and rules.
pub const NETWORK: &str = "pintle";
/// The directories in which upstream's archive, Debian and Fedora install CNI plugins.
const PLUGIN_DIRS: [&str; 3] = ["/opt/cni/bin", "/usr/lib/cni", "/usr/libexec/cni"];

/// The data directory of the host-local plugin.
pub fn addresses_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("cni-addresses")
}

/// Whether the runtime will find the bandwidth plugin. If it does not, no pod starts; and which of `dirs` it uses is
/// unknown. So the plugin has to be wherever the bridge plugin is.
fn has_bandwidth_plugin(dirs: &[impl AsRef<Path>]) -> bool {
    let mut usable = dirs.iter().map(AsRef::as_ref).filter(|dir| dir.join("bridge").is_file()).peekable();
    usable.peek().is_some() && usable.all(|dir| dir.join("bandwidth").is_file())
}

/// The configuration's text. Address records are kept below the node's own data directory: several nodes may share a
/// file system.
fn configuration(data_dir: &Path, bridge: &str, cidr: &str, mtu: u32, bandwidth: bool) -> String {
    let ranges: Vec<_> = family::parts(cidr).map(|block| json!([{ "subnet": block }])).collect();
    let everywhere = |block| json!({ "dst": Family::of_text(block).choose("0.0.0.0/0", "::/0") });
    let routes: Vec<_> = family::parts(cidr).map(everywhere).collect();
    // No plugin may write firewall rules: nobody would restore them after a flush.
    let mut plugins = vec![json!({
        "type": "bridge", "bridge": bridge, "isGateway": true, "hairpinMode": true, "ipMasq": false,
        "forceAddress": true, "mtu": mtu,
        "ipam": { "type": "host-local", "dataDir": addresses_dir(data_dir), "ranges": ranges, "routes": routes },
    })];
    plugins.extend(bandwidth.then(|| json!({ "type": "bandwidth", "capabilities": { "bandwidth": true } })));
    format!("{:#}\n", json!({ "cniVersion": "0.4.0", "name": NETWORK, "plugins": plugins }))
}

fn written(conf_dir: &Path) -> Value {
    let text = fs::read_to_string(conf_dir.join(FILE)).unwrap_or_default();
    serde_json::from_str(&text).unwrap_or_default()
}

/// The MTU in the written configuration.
pub fn written_mtu(conf_dir: &Path) -> Option<u32> {
    written(conf_dir)["plugins"][0]["mtu"].as_u64()?.try_into().ok()
}

/// The pod ranges in the written configuration; none if there is none.
pub fn written_ranges(conf_dir: &Path) -> Vec<IpNet> {
    let conf = written(conf_dir);
    let ranges = conf["plugins"][0]["ipam"]["ranges"].as_array().into_iter().flatten();
    ranges.filter_map(|range| range[0]["subnet"].as_str()?.parse().ok()).collect()
}

/// The suffix keeps a runtime that watches the directory from reading the half-written file.
fn partial(conf_dir: &Path) -> PathBuf {
    conf_dir.join(format!(".{FILE}.partial"))
}

/// Removes the configuration, so that the one of another plugin counts.
pub fn remove(conf_dir: &Path) -> io::Result<()> {
    for path in [conf_dir.join(FILE), partial(conf_dir)].iter().filter(|path| path.exists()) {
        fs::remove_file(path)?;
    }
    Ok(())
}

/// Writes the configuration so that a reader sees the old or the new one.
pub fn write(conf_dir: &Path, data_dir: &Path, bridge: &str, cidr: &str, mtu: u32) -> io::Result<()> {
    let bandwidth = has_bandwidth_plugin(&PLUGIN_DIRS);
    if !bandwidth {
        tracing::warn!(dirs = ?PLUGIN_DIRS, "no CNI bandwidth plugin: bandwidth annotations of pods have no effect");
    }
    let text = configuration(data_dir, bridge, cidr, mtu, bandwidth);
    let path = conf_dir.join(FILE);
    if fs::read_to_string(&path).is_ok_and(|now| now == text) {
        return Ok(());
    }
    fs::create_dir_all(conf_dir)?;
    let partial = partial(conf_dir);
    fs::write(&partial, text)?;
    fs::rename(partial, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_json_with_the_nodes_range() {
        let dir = tempfile::tempdir().expect("directory");
        write(dir.path(), Path::new("/data"), "br0", "10.244.3.0/24", 1500).expect("write");
        let text = fs::read_to_string(dir.path().join(FILE)).expect("read");
        let conf: serde_json::Value = serde_json::from_str(&text).expect("json");
        assert_eq!(conf["plugins"][0]["ipam"]["ranges"][0][0]["subnet"], "10.244.3.0/24");
        assert_eq!(fs::read_dir(dir.path()).expect("list").count(), 1);
    }

    #[test]
    fn the_bandwidth_plugin_is_used_only_if_it_is_beside_every_bridge_plugin() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().expect("directory"));
        assert!(!has_bandwidth_plugin(&dirs));
        for (dir, plugin, used) in [(0, "bridge", false), (0, "bandwidth", true), (1, "bridge", false)] {
            fs::write(dirs[dir].path().join(plugin), "").expect("write");
            assert_eq!(has_bandwidth_plugin(&dirs), used, "after {plugin} in {dir}");
        }
        for used in [false, true] {
            assert_eq!(
                configuration(Path::new("/data"), "br0", "10.244.3.0/24", 1500, used).contains("bandwidth"),
                used
            );
        }
    }
}
