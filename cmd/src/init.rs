//! `pintle init`: creates the files that `pintle server` needs. Existing files are left unchanged, so the command can
//! be repeated, and can run on a second server with the CA copied from the first.
//!
//! Invariants: a CA is never replaced, and no file is left half written.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use pintle_base::durable;
use pintle_cluster::membership::record;
use pintle_common::config::MemberConfig;
use pintle_common::exit::{self, Exit};
pub(crate) use pintle_common::kubeconfig_file::ADMIN_KUBECONFIG;
use pintle_common::kubeconfig_file::{self, Access};
use pintle_common::pki::{self, Authority, Subject};

use crate::networks;
use crate::server::{ServerConfig, cluster_admins};

/// The configuration directory of the packaged systemd services.
pub const SERVICE_DIRECTORY: &str = "/etc/pintle";

pub(crate) const ADMINISTRATOR: &str = "pintle-admin";

pub(crate) const API: u16 = 6443;
const CLIENT: u16 = 2379;
const PEER: u16 = 2380;

#[derive(clap::Args)]
pub struct InitArgs {
    /// Name of this server (default: the machine's host name)
    #[arg(long)]
    name: Option<String>,
    /// A server of the cluster, including this one; repeat for each, with the same list on all servers (default: only
    /// this machine)
    #[arg(long = "server", value_name = "NAME=ADDRESS")]
    servers: Vec<String>,
    /// Virtual IP for the API: an unused address in the servers' network, which follows the leader
    #[arg(long, value_name = "ADDRESS")]
    api_address: Option<IpAddr>,
    /// Directory for configuration and certificates
    #[arg(long, default_value = SERVICE_DIRECTORY, value_name = "DIRECTORY")]
    directory: PathBuf,
    /// Data directory of the server
    #[arg(long, default_value = "/var/lib/pintle", value_name = "DIRECTORY")]
    data_dir: PathBuf,
}

pub fn run(args: InitArgs) -> Result<()> {
    let directory = std::path::absolute(&args.directory).context("find the directory")?;
    let path = directory.join("server.yaml");
    let written = path.exists();
    let config = if written { ServerConfig::read(&path)? } else { config_from_args(&args, &directory)? };
    let me = config.myself()?;
    let Written { new_authority, new_kubeconfig, .. } = write_files(&directory, &config)?;
    if !written && !args.servers.is_empty() {
        crate::address::mark_fixed(&directory)?;
    }
    print_file_status(!new_authority, &config.pki_dir);
    print_file_status(written, &path);
    if written && differs(&args, &config)? {
        println!("         it differs from this command line; to regenerate it, move it away");
    } else if !written && args.servers.is_empty() {
        println!("         with the address {}; to choose another, remove it and pass --server NAME=ADDRESS", me.api);
    }
    let access = directory.join(ADMIN_KUBECONFIG);
    print_file_status(!new_kubeconfig, &access);

    println!("\nnext:");
    let others: Vec<&str> = config.members.iter().map(|other| &*other.name).filter(|other| *other != me.name).collect();
    if !others.is_empty() && new_authority {
        let pki = config.pki_dir.display();
        println!("  these keys make a new cluster; if one exists, use its keys instead of copying these");
        println!("  on {}: copy {pki} there, and run this command with --name NAME", others.join(" and "));
    }
    print_start(&directory);
    println!("  KUBECONFIG={} kubectl get --raw /readyz", access.display());
    println!("  KUBECONFIG={} pintle backup secret     keep it outside the cluster", access.display());
    Ok(())
}

/// Prints the command that starts the server whose files are in `directory`.
pub(crate) fn print_start(directory: &Path) {
    match directory == Path::new(SERVICE_DIRECTORY) {
        true => println!("  systemctl enable --now --no-block pintle-server"),
        false => println!("  pintle server --config {}", directory.join("server.yaml").display()),
    }
}

/// The result of [`write_files`].
pub(crate) struct Written {
    pub(crate) authority: Authority,
    new_authority: bool,
    new_kubeconfig: bool,
}

/// Writes whichever of a server's files are missing: the CA, `server.yaml` and the administrator's kubeconfig.
pub(crate) fn write_files(directory: &Path, config: &ServerConfig) -> Result<Written> {
    let me = config.myself()?;
    let new_authority = lacks_authority(config)?;
    pki::private_directory(directory)?;
    if new_authority {
        create_authority(&config.pki_dir, &me.name)?;
    }
    let authority = Authority::load(&config.pki_dir)?;

    let path = directory.join("server.yaml");
    if !path.exists() {
        let count = config.members.len();
        if count.is_multiple_of(2) {
            eprintln!("warning: {count} servers tolerate no more failures than {}; use an odd number", count - 1);
        }
        pki::write_private(&path, &serde_saphyr::to_string(config).context("write the configuration as YAML")?)?;
    }
    let path = directory.join(ADMIN_KUBECONFIG);
    let new_kubeconfig = !path.exists() || has_retired_ca(&path, &authority);
    if new_kubeconfig {
        write_kubeconfig(&path, config, &authority)?;
    }
    // A server must not store data under a CA that a power cut can take away.
    durable::sync_dir(directory).with_context(|| format!("sync {}", directory.display()))?;
    Ok(Written { authority, new_authority, new_kubeconfig })
}

/// Whether a rotation, or a restore from before one, has left the kubeconfig at `path` without a valid certificate.
fn has_retired_ca(path: &Path, authority: &Authority) -> bool {
    let certificates = kubeconfig_file::client_certificates(path);
    let is_valid = |certificate| pki::issuer_position(&authority.certificate, certificate).is_some();
    authority.has_replaced_keys() && !certificates.is_empty() && !certificates.iter().any(is_valid)
}

/// Writes the administrator's kubeconfig, with a new certificate.
pub(crate) fn write_kubeconfig(path: &Path, config: &ServerConfig, authority: &Authority) -> Result<()> {
    let group = if config.restrict_admin_kubeconfig { cluster_admins::GROUP } else { "system:masters" };
    let leaf = authority.issue(&Subject { common_name: ADMINISTRATOR, organizations: &[group], names: &[] })?;
    let server = format!("https://{}", config.public_api()?);
    let access = Access { context: "pintle", server: &server, authority: &authority.certificate, leaf: &leaf };
    let members = record::current_members(&config.pki_dir, &config.name, &config.members);
    let document = access.document_with_servers(&members)?;
    pki::write_private(path, &serde_saphyr::to_string(&document).context("write the kubeconfig as YAML")?)
}

/// Creates the CA beside `pki_dir` and renames it, so that an interruption leaves no keys without their certificate.
fn create_authority(pki_dir: &Path, cluster: &str) -> Result<()> {
    // An existing directory may be a mount point or hold other files.
    let staging = if pki_dir.exists() { pki_dir.to_owned() } else { pki_dir.with_extension("new") };
    pki::private_directory(&staging)?;
    Authority::load_or_create_encrypting(&staging, cluster)?;
    if staging == pki_dir {
        return Ok(());
    }
    std::fs::rename(&staging, pki_dir).with_context(|| format!("create {}", pki_dir.display()))
}

/// Builds the configuration from the command line.
fn config_from_args(args: &InitArgs, directory: &Path) -> Result<ServerConfig> {
    let name = match &args.name {
        Some(name) => name.clone(),
        None => host_name()?,
    };
    let servers = match args.servers.is_empty() {
        true => vec![(
            name.clone(),
            networks::default_address().context("choose an address (--server NAME=ADDRESS names one)")?,
        )],
        false => args.servers.iter().map(|server| named_address(server)).collect::<Result<_>>()?,
    };
    let data_dir = std::path::absolute(&args.data_dir).context("find the data directory")?;
    let mut config = configuration(&name, &servers, directory, &data_dir)?;
    config.set_api_address(args.api_address)?;
    Ok(config)
}

/// Whether the cluster's CA has yet to be created. One server creates it for all.
fn lacks_authority(config: &ServerConfig) -> Result<bool> {
    let pki = &config.pki_dir;
    if pki.join("ca.crt").exists() {
        return Ok(false);
    }
    if let Some(key) = ["ca.key", "sa.key", pki::KEYRING].iter().find(|key| pki.join(key).exists()) {
        let text = format!(
            "{} has {key} and no ca.crt: copy all files of a server, or empty it if the cluster has none yet",
            pki.display()
        );
        return Err(exit::with(Exit::Usage, text));
    }
    match config.members.first() {
        Some(first) if first.name != config.name => {
            let text = format!(
                "{} is empty: run this command on {} first, then copy that directory from there; servers with different CAs \
                 refuse each other",
                pki.display(),
                first.name
            );
            Err(exit::with(Exit::Usage, text))
        }
        _ => Ok(true),
    }
}

/// Whether the command line names another server, or other members, than the existing file.
fn differs(args: &InitArgs, config: &ServerConfig) -> Result<bool> {
    let servers = args.servers.iter().map(|server| named_address(server)).collect::<Result<Vec<_>>>()?;
    let requested: Vec<_> = servers.into_iter().map(|(name, address)| (name, at(address, PEER))).collect();
    let listed: Vec<_> = config.members.iter().map(|member| (member.name.clone(), member.peer.clone())).collect();
    let has_other_address = args.api_address.is_some() && args.api_address != config.api_address;
    Ok(has_other_address
        || args.name.as_ref().is_some_and(|name| *name != config.name)
        || (!requested.is_empty() && requested != listed))
}

/// The configuration of server `name`. Identifiers follow the order of the list, which is the same on every server.
pub(crate) fn configuration(
    name: &str,
    servers: &[(String, IpAddr)],
    directory: &Path,
    data_dir: &Path,
) -> Result<ServerConfig> {
    let mut names: Vec<&str> = servers.iter().map(|(name, _)| name.as_str()).collect();
    names.sort_unstable();
    if let Some(twice) = names.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(exit::with(Exit::Usage, format!("two servers are called {:?}", twice[0])));
    }
    if !names.contains(&name) {
        let text = format!("this server, {name:?}, is not among --server {}; give its --name", names.join(" "));
        return Err(exit::with(Exit::Usage, text));
    }
    let mut addresses: Vec<IpAddr> = servers.iter().map(|(_, address)| *address).collect();
    addresses.sort_unstable();
    if let Some(twice) = addresses.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(exit::with(Exit::Usage, format!("two servers have the address {}", twice[0])));
    }
    let member = |((name, address), id): (&(String, IpAddr), u64)| MemberConfig {
        name: name.clone(),
        id,
        api: at(*address, API),
        client: at(*address, CLIENT),
        peer: at(*address, PEER),
        witness: false,
    };
    let mut config = ServerConfig {
        name: name.to_owned(),
        pki_dir: directory.join("pki"),
        members: servers.iter().zip(1..).map(member).collect(),
        ..ServerConfig::generated(data_dir)
    };

    if servers.iter().any(|(server, address)| server == name && address.is_ipv6()) {
        for listener in [&mut config.listen_api, &mut config.listen_client, &mut config.listen_peer] {
            listener.set_ip(std::net::Ipv6Addr::UNSPECIFIED.into());
        }
    }
    Ok(config)
}

fn at(address: IpAddr, port: u16) -> String {
    SocketAddr::new(address, port).to_string()
}

pub(crate) fn named_address(text: &str) -> Result<(String, IpAddr)> {
    let parsed: Option<(&str, IpAddr)> =
        text.split_once('=').and_then(|(name, address)| Some((name.trim(), address.trim().parse().ok()?)));
    match parsed {
        Some((name, address)) if address.is_unspecified() => {
            Err(exit::with(Exit::Usage, format!("--server {name} needs the address that the other servers reach")))
        }
        Some((name, address)) if !name.is_empty() => Ok((name.to_owned(), address)),
        _ => Err(exit::with(Exit::Usage, format!("--server {text:?} is not NAME=ADDRESS, as in a=10.0.0.1"))),
    }
}

pub(crate) fn host_name() -> Result<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").context("read the machine's name")?;
    Ok(name.trim().to_owned())
}

fn print_file_status(known: bool, path: &Path) {
    println!("{:<8} {}", if known { "kept" } else { "made" }, path.display());
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    fn servers(list: &[&str]) -> Vec<(String, IpAddr)> {
        list.iter().map(|server| named_address(server).expect("a server")).collect()
    }

    #[test]
    fn a_server_listens_in_the_family_of_its_address() {
        let list = servers(&["a=10.0.0.1", "b=10.0.0.2", "c=fd00::3"]);
        for (name, expected) in [("a", "0.0.0.0"), ("c", "::")] {
            let config = configuration(name, &list, Path::new("/e"), Path::new("/d")).expect("valid");
            for listener in [config.listen_api, config.listen_client, config.listen_peer] {
                assert_eq!(listener.ip().to_string(), expected);
            }
        }
    }

    #[test]
    fn every_server_gets_the_same_members() {
        let list = servers(&["a=10.0.0.1", "b=10.0.0.2", "c=fd00::3"]);
        let [a, c] =
            ["a", "c"].map(|name| configuration(name, &list, Path::new("/e"), Path::new("/d")).expect("valid"));
        assert_eq!(a.members.iter().map(|member| member.id).collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!(a.members[1].peer, "10.0.0.2:2380");
        assert_eq!(c.myself().expect("a member").api, "[fd00::3]:6443");
        assert_eq!(serde_saphyr::to_string(&a.members).ok(), serde_saphyr::to_string(&c.members).ok());
    }

    #[test]
    fn what_cannot_be_a_cluster_is_refused_with_the_reason() {
        let refused = |name: &str, list: &[&str]| {
            let error = configuration(name, &servers(list), Path::new("/e"), Path::new("/d")).expect_err("refused");
            error.to_string()
        };
        assert!(refused("a", &["a=10.0.0.1", "a=10.0.0.2"]).contains("two servers are called"));
        assert!(refused("a", &["a=10.0.0.1", "b=10.0.0.1"]).contains("two servers have the address"));
        assert!(refused("x", &["a=10.0.0.1"]).contains("--name"));
        for wrong in ["a", "=10.0.0.1", "a=", "a=10.0.0.1:6443", "a=host", "a=0.0.0.0", "a=::"] {
            assert!(named_address(wrong).is_err(), "{wrong}");
        }
    }

    fn init(directory: &Path, name: &str) -> Result<()> {
        let servers = vec!["a=10.0.0.1".to_owned(), "b=10.0.0.2".to_owned()];
        let (directory, data_dir) = (directory.join("etc"), directory.join("data"));
        run(InitArgs { name: Some(name.to_owned()), servers, api_address: None, directory, data_dir })
    }

    #[test]
    fn the_kubeconfig_has_a_context_for_each_server() {
        let directory = tempfile::tempdir().expect("tempdir");
        init(directory.path(), "a").expect("init");
        let text = std::fs::read_to_string(directory.path().join("etc/admin.kubeconfig")).expect("made");
        let file: serde_json::Value = serde_saphyr::from_str(&text).expect("YAML");
        assert_eq!(file["current-context"], "pintle");
        assert_eq!(file["contexts"][2]["context"], serde_json::json!({"cluster": "pintle-b", "user": "pintle"}));
        assert_eq!(file["clusters"][2]["name"], "pintle-b");
        assert_eq!(file["clusters"][2]["cluster"]["server"], "https://10.0.0.2:6443");
    }

    #[test]
    fn what_exists_is_kept() {
        let directory = tempfile::tempdir().expect("tempdir");
        init(directory.path(), "a").expect("init");
        let files = ["pki/ca.crt", "pki/sa.key", "server.yaml", "admin.kubeconfig"]
            .map(|file| directory.path().join("etc").join(file));
        let read = || files.clone().map(|file| std::fs::read_to_string(file).expect("written"));
        let first = read();
        init(directory.path(), "b").expect("init again");
        assert_eq!(first, read());
    }

    /// The administrator's kubeconfig follows the existing configuration file, not the current defaults.
    #[test]
    fn a_configuration_from_before_is_followed() {
        let directory = tempfile::tempdir().expect("tempdir");
        let (etc, pki) = (directory.path().join("etc"), directory.path().join("keys"));
        let authority = Authority::load_or_create(&pki, "old").expect("authority");
        let member = r#"{ name: old, id: 7, api: "10.9.9.9:7443", client: "10.9.9.9:1", peer: "10.9.9.9:2" }"#;
        let text = format!("name: old\npki-dir: {}\nmembers:\n  - {member}\n", pki.display());
        std::fs::create_dir(&etc).expect("create");
        std::fs::write(etc.join("server.yaml"), &text).expect("write");
        init(directory.path(), "a").expect("init");
        assert_eq!(std::fs::read_to_string(etc.join("server.yaml")).expect("kept"), text);
        assert!(!etc.join("pki").exists());
        let access = std::fs::read_to_string(etc.join("admin.kubeconfig")).expect("made");
        let access: serde_json::Value = serde_saphyr::from_str(&access).expect("YAML");
        let cluster = &access["clusters"][0]["cluster"];
        assert_eq!(cluster["server"], "https://10.9.9.9:7443");
        let trusted = STANDARD.decode(cluster["certificate-authority-data"].as_str().expect("text")).expect("base64");
        assert_eq!(trusted, authority.certificate.as_bytes());
    }

    #[test]
    fn a_second_authority_is_not_made() {
        let directory = tempfile::tempdir().expect("tempdir");
        let refused = || init(directory.path(), "b").expect_err("refused").to_string();
        assert!(refused().contains("run this command on a first"));
        assert!(!directory.path().join("etc").exists(), "nothing is left behind");
        let pki = directory.path().join("etc/pki");
        std::fs::create_dir_all(&pki).expect("create");
        std::fs::write(pki.join("ca.key"), "copied").expect("write");
        for name in ["a", "b"] {
            let error = init(directory.path(), name).expect_err("refused").to_string();
            assert!(error.contains("no ca.crt"), "{error}");
        }
        assert_eq!(std::fs::read_to_string(pki.join("ca.key")).expect("kept"), "copied");
    }
}
