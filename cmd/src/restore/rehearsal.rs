//! Sets up the server of a rehearsal: where it may go, and its keys, settings and ports.
//!
//! Invariant: a rehearsal replaces nothing but an earlier rehearsal.

use std::io::ErrorKind;
use std::net::{IpAddr, TcpListener};
use std::path::Path;

use anyhow::{Context, Result};
use pintle_cluster::bundle::{ADMISSION, Bundle, ENCRYPTION, FILES_DIR};
use pintle_cluster::data_dir::RESTORE_SCRATCH;
use pintle_cluster::restore::snapshot::Contents;
use pintle_common::exit::{self, Exit};
use pintle_common::pki::Authority;

use crate::init::ADMIN_KUBECONFIG;
use crate::install::AGENT_CONFIG;
use crate::join::NewServerArgs;
use crate::server::{self, ServerConfig};
use crate::{bundle, member};

/// The distance between the ports of the cluster and those that a rehearsal tries instead.
const PORT_STEP: u16 = 1000;
const PORT_ATTEMPTS: u16 = 20;

/// Refuses directories with the files of a real server or node. Changes nothing.
pub(super) fn check_vacant(machine: &NewServerArgs, existing: Option<&ServerConfig>, data_dir: &Path) -> Result<()> {
    match existing {
        Some(config) if config.rehearsal => return Ok(()),
        Some(_) => return Err(occupied(&machine.config_path())),
        None => (),
    }

    for name in ["pki", AGENT_CONFIG, ADMIN_KUBECONFIG, FILES_DIR] {
        let path = machine.directory.join(name);
        if path.symlink_metadata().is_ok() {
            return Err(occupied(&path));
        }
    }

    let entries = match std::fs::read_dir(data_dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries.with_context(|| format!("list {}", data_dir.display()))?,
    };
    for entry in entries {
        let entry = entry.with_context(|| format!("list {}", data_dir.display()))?;
        // A failed attempt leaves the first two, and a mount point has the last.
        if ![member::LOCK, RESTORE_SCRATCH, "lost+found"].iter().any(|name| entry.file_name() == *name) {
            return Err(occupied(&entry.path()));
        }
    }
    Ok(())
}

/// Refuses a real server to whose configuration somebody has added `rehearsal: true`.
pub(super) fn check_own_keys(existing: &ServerConfig, bundle: &Bundle, contents: &Contents) -> Result<()> {
    let Ok(own) = Authority::load(&existing.pki_dir) else { return Ok(()) };
    let published = contents.ca_certificate.as_deref();
    let has_real_keys = own.knows_ca(published.unwrap_or(&bundle.keys.certificate))?;
    if has_real_keys && !contents.is_rehearsal() {
        return Err(occupied(&existing.pki_dir));
    }
    Ok(())
}

fn occupied(path: &Path) -> anyhow::Error {
    let text = format!(
        "{} may belong to a real server or node, and a rehearsal never replaces that; name new directories with \
         --directory and --data-dir",
        path.display()
    );
    exit::with(Exit::Conflict, text)
}

/// Turns a cluster's bundle into that of its rehearsal, which has `keys`. Returns the settings that are left out.
pub(super) fn confine(bundle: &mut Bundle, mut keys: Authority) -> Result<Vec<String>> {
    keys.keyring.encryption = bundle.keys.keyring.encryption.clone();
    bundle.keys = keys;
    // The others hold the credentials of the bucket and the webhooks.
    bundle.files.retain(|setting, _| setting == ENCRYPTION || setting.starts_with(ADMISSION));
    bundle.listens_on_all_addresses = false;
    server::rehearsal::confine(&mut bundle.settings)
}

/// The configuration for a confined bundle. Of an earlier rehearsal, only the name, address and ports stay.
pub(super) fn config(
    bundle: &mut Bundle,
    machine: &NewServerArgs,
    existing: Option<&ServerConfig>,
) -> Result<ServerConfig> {
    if let Some(earlier) = existing {
        bundle.ports = [earlier.listen_api, earlier.listen_client, earlier.listen_peer].map(|address| address.port());
        let directory = std::path::absolute(&machine.directory).context("find --directory")?;
        return bundle::config(bundle, &earlier.name, earlier.myself()?.ip()?, &directory, &earlier.data_dir);
    }

    let ip = machine.config(bundle)?.myself()?.ip()?;
    bundle.ports = free_ports(ip, bundle.ports)?;
    machine.config(bundle)
}

/// Never the cluster's own ports: a real server on this machine may be stopped now, and needs them on all addresses.
fn free_ports(ip: IpAddr, usual: [u16; 3]) -> Result<[u16; 3]> {
    for attempt in 1..PORT_ATTEMPTS {
        let ports = usual.map(|port| port.wrapping_add(attempt * PORT_STEP));
        if ports.iter().all(|port| *port >= 1024 && TcpListener::bind((ip, *port)).is_ok()) {
            return Ok(ports);
        }
    }
    Err(exit::with(Exit::Conflict, format!("no ports are free on {ip}; name another --address")))
}
