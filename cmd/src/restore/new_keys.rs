//! Gives restored data a new CA and service account key: for a rehearsal, or because the old ones are lost.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result};
use pintle_base::durable;
use pintle_cluster::bundle::Bundle;
use pintle_cluster::data_dir::Scratch;
use pintle_cluster::restore::snapshot::Contents;
use pintle_cluster::view::encrypts_secrets;
use pintle_common::exit::{self, Exit};
use pintle_common::pki::{self, Authority};
use pintle_common::progress::Progress;

use crate::server::ServerConfig;

/// The certificate is first: a directory without it counts as incomplete.
const KEY_FILES: [&str; 4] = ["ca.crt", "ca.key", "sa.key", pki::KEYRING];

pub(super) const WHAT_MUST_REJOIN: &str = "\
The cluster has new keys, so nothing that was issued under the old ones works:
  backups   save the new `pintle backup secret`; earlier backups need the old one
  servers   on each other one, move away pki, server.yaml and admin.kubeconfig before it joins
  nodes     on each, move away the directory pki in its data-dir, and join it with a new token;
            approve its request with `kubectl certificate approve`, since its Node exists
  pods      delete those that use the API, so that they restart with the new CA and tokens
  users     issue new kubeconfigs; `pintle rotate service-account-key` renews token Secrets
";

/// Creates keys in the scratch directory. `purpose` becomes part of the CA's name.
pub(super) fn generate(scratch: &Scratch, purpose: &str) -> Result<Authority> {
    Authority::load_or_create(&scratch.join("new-keys"), &ca_name(purpose))
}

/// Creates the successors of the lost keys in `pki_dir`. Encryption stays on, with the old keys if they have survived.
pub(super) fn replace_lost(scratch: &Scratch, contents: &Contents, pki_dir: &Path) -> Result<Authority> {
    if !contents.servers.values().any(|record| encrypts_secrets(&record.encryption_keys)) {
        return generate(scratch, "restored");
    }

    let mut keys = Authority::load_or_create_encrypting(&scratch.join("new-keys"), &ca_name("restored"))?;
    if let Some(surviving) = Authority::surviving_encryption_keys(pki_dir) {
        keys.keyring.encryption.keys.splice(..0, surviving.keys);
    }
    Ok(keys)
}

/// Verifiers look an issuer up by its name, so no two CAs share one.
fn ca_name(purpose: &str) -> String {
    format!("{purpose}-{:08x}", pintle_base::rng::below(1 << 32))
}

/// Refuses objects that `keys` cannot decrypt, unless that `is_allowed`. Join tokens are deleted anyway.
pub(super) fn check_decryptable(
    contents: &Contents,
    keys: &Authority,
    is_allowed: bool,
    progress: &Progress,
) -> Result<()> {
    let is_known = |name: Option<&String>| keys.keyring.encryption.keys.iter().any(|key| Some(&key.name) == name);
    let encrypted = contents.encrypted_objects.iter();
    let count =
        encrypted.filter(|(key, name)| !contents.join_tokens.contains(*key) && !is_known(name.as_ref())).count();
    if count == 0 {
        return Ok(());
    }

    let problem = format!("{count} objects in this source are encrypted, and it holds no keys");
    if !is_allowed {
        let text = format!("{problem}; use a backup, which has them, or pass --allow-undecryptable");
        return Err(exit::with(Exit::Conflict, text));
    }
    progress.note(&format!("warning: {problem}; delete those that the alert ObjectsUnreadable names"));
    Ok(())
}

/// Refuses to replace keys that are not lost.
pub(super) fn check_lost(has_bundle: bool, contents: &Contents, pki_dir: &Path) -> Result<()> {
    let holder = if has_bundle {
        "this backup".to_owned()
    } else if has_keys_of(contents, pki_dir) {
        pki_dir.display().to_string()
    } else {
        return Ok(());
    };
    let text = format!(
        "{holder} has the cluster's keys; restore without --new-keys, and replace them afterwards with `pintle rotate`"
    );
    Err(exit::with(Exit::Usage, text))
}

fn has_keys_of(contents: &Contents, pki_dir: &Path) -> bool {
    let (Ok(keys), Some(published)) = (Authority::load(pki_dir), &contents.ca_certificate) else { return false };
    keys.knows_ca(published).unwrap_or(false)
}

/// The bundle for a source that has none: `keys`, the networks and ports that the data records, and else the defaults.
pub(super) fn bundle(contents: &Contents, keys: Authority, existing: Option<&ServerConfig>) -> Result<Bundle> {
    let base = existing.cloned().unwrap_or_default();
    let mut settings = base.shared_settings();
    for (key, value) in &mut settings {
        if let Some(recorded) = contents.settings.get(key) {
            value.clone_from(recorded);
        }
    }

    let default_ports = [base.listen_api, base.listen_client, base.listen_peer].map(|address| address.port());
    Ok(Bundle {
        keys,
        settings: serde_json::to_value(settings)?,
        files: Default::default(),
        ports: recorded_ports(contents).unwrap_or(default_ports),
        listens_on_all_addresses: true,
        members: Vec::new(),
    })
}

fn recorded_ports(contents: &Contents) -> Option<[u16; 3]> {
    let port = |address: &str| address.parse::<SocketAddr>().ok().map(|address| address.port());
    let mut members = contents.servers.values().filter_map(|record| record.member.as_ref());
    members.find_map(|member| Some([port(&member.api)?, port(&member.client)?, port(&member.peer)?]))
}

/// Writes `keys` to `pki_dir`. Whatever keys are there, complete or not, move into a subdirectory.
pub(super) fn install(keys: &Authority, pki_dir: &Path) -> Result<()> {
    let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%.3fZ");
    let aside = pki_dir.join(format!("replaced-{time}"));
    for name in KEY_FILES.into_iter().filter(|name| pki_dir.join(name).exists()) {
        pki::private_directory(&aside)?;
        let moved = fs::rename(pki_dir.join(name), aside.join(name)).and_then(|()| durable::sync_dir(&aside));
        moved.with_context(|| format!("move {name} to {}", aside.display()))?;
    }
    keys.install(pki_dir, |_| false)
}
