//! Brings restored data up to the newest keys and revocations, so that a restore undoes no protection and leaves no
//! object that the server cannot decrypt.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use pintle_base::text;
use pintle_cluster::bundle::{Bundle, ENCRYPTION};
use pintle_cluster::data_dir::Scratch;
use pintle_cluster::restore::recover::NewestKeys;
use pintle_cluster::restore::{revocations, rotation};
use pintle_cluster::verify::objects::{self, Keys};
use pintle_common::exit::{self, Exit};
use pintle_common::output::plain;
use pintle_common::pki::Authority;
use pintle_common::progress::Progress;

use super::destination::Loaded;
use crate::server::ServerConfig;

/// The revoked users that the output names.
const NAMED_USERS: usize = 10;

pub(super) struct Protections<'a> {
    pub(super) newest: NewestKeys,
    /// The keys that were in use at the restored moment, if they are known.
    pub(super) earlier_keys: Option<Authority>,
    /// The configuration that stays in place, if the machine has one.
    pub(super) kept_config: Option<&'a ServerConfig>,
    pub(super) allows_undecryptable: bool,
    pub(super) scratch: &'a Scratch,
    pub(super) progress: &'a Progress,
}

impl Protections<'_> {
    pub(super) async fn apply(self, loaded: &mut Loaded) -> Result<()> {
        // Without any keys, the destination refuses the restore and says what to do.
        let Some(effective) = self.effective_bundle()? else { return Ok(()) };
        // A source without keys of its own may be restored beside a `pki-dir` from before a rotation.
        if loaded.bundle.is_none() && self.has_outdated_keys(&effective) {
            loaded.bundle = self.newest.bundles.last().cloned();
        }

        let step = self.progress.begin("objects");
        let summary = self.progress.during(&step, self.reconcile(&effective, loaded)).await?;
        self.progress.done(step, &summary.text);
        summary.notes.iter().for_each(|note| self.progress.note(note));
        Ok(())
    }

    fn has_outdated_keys(&self, effective: &Bundle) -> bool {
        let Some(config) = self.kept_config else { return false };
        !Authority::load(&config.pki_dir).is_ok_and(|own| own.keyring.serial >= effective.keys.keyring.serial)
    }

    async fn reconcile(&self, effective: &Bundle, loaded: &mut Loaded) -> Result<Summary> {
        let mut notes = Vec::new();

        // A server applies at most the next phase by itself.
        let serial = effective.keys.keyring.serial;
        if let Some(latest) = self.newest.rotation.as_ref().filter(|latest| latest.serial <= serial + 1)
            && let Some(patched) = rotation::carry_over(&loaded.snapshot, latest, self.scratch).await?
        {
            loaded.snapshot = patched;
            // Only the last rotation has a record, and others may have preceded it.
            let signing_key = &effective.keys.service_account_key;
            if self.earlier_keys.as_ref().is_none_or(|earlier| earlier.service_account_key != *signing_key) {
                notes.push(
                    "warning: restored token Secrets are signed with an earlier key; `pintle rotate \
                     service-account-key` renews them"
                        .to_owned(),
                );
            }
        }

        // The moment may be of a history that was abandoned together with its later keys.
        if self.newest.bundles.iter().any(|bundle| bundle.keys.keyring.serial > serial) {
            let latest = self.newest.rotation.as_ref();
            loaded.changes.extend(rotation::set_back(&loaded.snapshot, serial, latest).await?);
            notes.push(
                "warning: the keys are those of the history that ran last, and an abandoned one had rotated its own \
                 further; repeat those `pintle rotate` commands, unless you have already"
                    .to_owned(),
            );
        }

        let keys = Keys::new(effective, &self.newest.bundles).await?;
        let reconciled = objects::reconcile(&loaded.snapshot, &keys).await?;
        if let Err(error) = reconciled.report.ensure_decryptable() {
            ensure!(self.allows_undecryptable, "{error:#}, or pass --allow-undecryptable");
            let objects = reconciled.report.undecryptable.to_string();
            notes.push(format!("warning: no known key decrypts {}", plain(&objects)));
        }
        notes.extend(reconciled.report.warnings().iter().map(|warning| format!("warning: {}", plain(warning))));
        let mut text = format!("{} read", reconciled.report.objects);
        if !reconciled.changes.is_empty() {
            text += &format!(", {} stored again under the newest encryption settings", reconciled.changes.len());
        }
        loaded.changes.extend(reconciled.changes);

        let carried = revocations::carry_over(&loaded.snapshot, &self.newest.revoked, &keys).await?;
        if !carried.users.is_empty() {
            let named = carried.users[..carried.users.len().min(NAMED_USERS)].join(", ");
            let others = if carried.users.len() > NAMED_USERS { ", and others" } else { "" };
            notes.push(format!("Users who were revoked later stay revoked: {}{others}.", plain(&named)));
        }
        loaded.changes.extend(carried.changes);
        Ok(Summary { text, notes })
    }

    /// The keys and the encryption configuration with which the restored server will run.
    fn effective_bundle(&self) -> Result<Option<Bundle>> {
        let recorded = self.newest.bundles.last();
        let Some(config) = self.kept_config else { return Ok(recorded.cloned()) };

        // The newer of the two is installed. On a tie, the machine's stay.
        let own_keys = Authority::load(&config.pki_dir);
        if let Err(error) = &own_keys
            && recorded.is_some()
            && config.pki_dir.join("ca.crt").exists()
        {
            self.progress.note(&format!(
                "warning: this server's keys cannot be read, so a rotation that the backups lack is undone: {error:#}"
            ));
        }
        let candidates = recorded.map(|bundle| bundle.keys.clone()).into_iter().chain(own_keys);
        let Some(keys) = candidates.max_by_key(|keys| keys.keyring.serial) else { return Ok(None) };

        let recorded_file = recorded.and_then(|bundle| bundle.files.get(ENCRYPTION));
        let settings = serde_json::to_value(config)?;
        let mut files = BTreeMap::new();
        if let Some(path) = settings.pointer(ENCRYPTION).and_then(|path| path.as_str()) {
            let content = text::read(path.as_ref()).with_context(|| {
                format!("read {path}; restore it, or move server.yaml away to get the cluster's settings")
            })?;
            if recorded_file.is_some_and(|recorded| *recorded != content) {
                self.progress.note(&format!(
                    "warning: {path} differs from the cluster's last encryption configuration; the restored objects \
                     follow this file"
                ));
            }
            files.insert(ENCRYPTION.to_owned(), content);
        } else if recorded_file.is_some() {
            let text = "the cluster encrypts Secrets, and this server has no encryption-provider-config; set it, or move \
                        server.yaml away to get the cluster's settings";
            return Err(exit::with(Exit::Conflict, text.to_owned()));
        }

        let members = Vec::new();
        Ok(Some(Bundle { keys, settings, files, ports: [0; 3], listens_on_all_addresses: false, members }))
    }
}

struct Summary {
    text: String,
    notes: Vec<String>,
}
