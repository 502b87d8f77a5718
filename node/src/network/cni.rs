//! The CNI configuration of this node: a bridge, addresses from the node's range, bandwidth limits.
//!
//! Add-ons such as service meshes chain their plugins by appending them to the file. Those entries are kept.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use pintle_api::family::{self, Family};
use serde_json::{Value, json};

const FILE: &str = "10-pintle.conflist";
/// The name of the network. Plugins and the runtime put it into the names of their files and rules.
pub const NETWORK: &str = "pintle";
/// The directories in which upstream's archive, Debian and Fedora install CNI plugins.
const PLUGIN_DIRS: [&str; 3] = ["/opt/cni/bin", "/usr/lib/cni", "/usr/libexec/cni"];
/// The plugins whose entries the agent manages. Older releases used portmap, whose work the agent now does itself.
const OWN_PLUGINS: [&str; 3] = ["bridge", "bandwidth", "portmap"];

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

/// The configuration that replaces `previous`. Address records are kept below the node's own data directory: several
/// nodes may share a file system.
fn configuration(data_dir: &Path, bridge: &str, cidr: &str, mtu: u32, bandwidth: bool, previous: &Value) -> Value {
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
    plugins.extend(chained_plugins(previous));
    json!({ "cniVersion": "0.4.0", "name": NETWORK, "plugins": plugins })
}

/// Returns the entries that others added, in their order.
fn chained_plugins(conf: &Value) -> Vec<Value> {
    let mut plugins = conf["plugins"].as_array().cloned().unwrap_or_default();
    plugins.retain(|plugin| plugin["type"].as_str().is_some_and(|name| !OWN_PLUGINS.contains(&name)));
    plugins
}

/// Reads the configuration; null if it is missing or not JSON.
fn read(conf_dir: &Path) -> io::Result<Value> {
    match fs::read(conf_dir.join(FILE)) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes).unwrap_or_default()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Value::Null),
        Err(error) => Err(error),
    }
}

fn written(conf_dir: &Path) -> Value {
    read(conf_dir).unwrap_or_default()
}

/// The MTU in the written configuration.
pub fn written_mtu(conf_dir: &Path) -> Option<u32> {
    written(conf_dir)["plugins"][0]["mtu"].as_u64()?.try_into().ok()
}

/// The MTU that a chained plugin, such as tuning, sets in every pod.
pub fn chained_mtu(conf_dir: &Path) -> Option<u32> {
    chained_plugins(&written(conf_dir)).iter().rev().find_map(|plugin| plugin["mtu"].as_u64())?.try_into().ok()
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

    let previous = read(conf_dir)?;
    let conf = configuration(data_dir, bridge, cidr, mtu, bandwidth, &previous);
    // Values are compared, because an add-on's installer reformats the file, and reacts to every write.
    if conf == previous {
        return Ok(());
    }

    let path = conf_dir.join(FILE);
    if previous.is_null() && path.exists() {
        tracing::warn!(?path, "replacing a damaged CNI configuration; restart add-ons that chain a plugin to it");
    }
    fs::create_dir_all(conf_dir)?;
    let partial = partial(conf_dir);
    let mut file = fs::File::create(&partial)?;
    // Chained entries may hold credentials, and cannot be recreated after a power failure.
    if !previous.is_null() {
        file.set_permissions(fs::metadata(&path)?.permissions())?;
    }
    file.write_all(format!("{conf:#}\n").as_bytes())?;
    file.sync_all()?;
    fs::rename(partial, path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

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
            let conf = configuration(Path::new("/data"), "br0", "10.244.3.0/24", 1500, used, &Value::Null);
            assert_eq!(conf.to_string().contains("bandwidth"), used);
        }
    }

    #[test]
    fn chained_plugins_survive_restarts_and_mtu_changes() {
        let dir = tempfile::tempdir().expect("directory");
        let path = dir.path().join(FILE);
        let configure = |mtu| write(dir.path(), Path::new("/data"), "br0", "10.244.3.0/24", mtu).expect("write");
        configure(1500);
        let mut conf = written(dir.path());
        let chained = [json!({ "type": "mesh", "log_level": "info" }), json!({ "type": "tuning" })];
        conf["plugins"].as_array_mut().expect("plugins").extend(chained);
        let installed = conf.to_string();
        fs::write(&path, &installed).expect("write");

        configure(1500);
        assert_eq!(fs::read_to_string(&path).expect("read"), installed, "the file is not rewritten");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("chmod");
        configure(1400);
        assert_eq!(fs::metadata(&path).expect("stat").permissions().mode() & 0o777, 0o600);
        conf["plugins"][0]["mtu"] = json!(1400);
        assert_eq!(written(dir.path()), conf);
    }

    #[test]
    fn portmap_of_an_older_release_and_malformed_content_are_dropped() {
        let dir = tempfile::tempdir().expect("directory");
        let configure = || write(dir.path(), Path::new("/data"), "br0", "10.244.3.0/24", 1500).expect("write");
        configure();
        let fresh = written(dir.path());
        for text in [r#"{"plugins": [{"type": "bridge"}, {"type": "portmap"}, {}, 7]}"#, r#"{"plugins": ["#, "[]"] {
            fs::write(dir.path().join(FILE), text).expect("write");
            configure();
            assert_eq!(written(dir.path()), fresh, "{text}");
        }
    }
}
