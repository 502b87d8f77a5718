//! Publishes a server's record, through which it takes part in upgrades and key rotations.

use pintle_base::clock;
use pintle_base::task::Group;
use sha2::{Digest, Sha256};

use crate::data_dir::FORMAT;
use crate::limits;
use crate::parts::Parts;
use crate::view::{ServerRecord, View};

/// The record of a server that runs `version`: what its tasks have set in `own`, and its response to the last probe.
pub fn compose(own: &ServerRecord, version: &str, view: &View) -> ServerRecord {
    ServerRecord { version: version.to_owned(), format: FORMAT, probe: view.probe.clone(), ..own.clone() }
}

/// Keeps this server's record current.
pub fn start_publishing(parts: &Parts, group: &Group) {
    group.spawn_until_stopped("server-record", publish(parts.clone()));
}

async fn publish(parts: Parts) {
    let is_witness = parts.settings.me.witness;
    let mut backup = parts.backups.state();
    let mut own = parts.shared.descriptions();
    let mut views = parts.shared.views();

    loop {
        let view = views.borrow_and_update().clone();
        let mut record = compose(&own.borrow_and_update(), parts.settings.version, &view);
        let keys = parts.identity.authority();
        if keys.has_rotated_backup_secret() {
            record.backup_secret_id = keys.backup_secret().ok().map(|secret| secret.id());
        }
        if !is_witness {
            let public_keys = keys.service_account_public_keys();
            record.service_account_keys =
                public_keys.iter().map(|key| hex::encode(&Sha256::digest(key)[..4])).collect();
            record.encryption_keys = parts.encryption.fingerprints();
            record.api_address = parts.settings.api_address;
            record.disabled.clone_from(&parts.settings.disabled);
            record.protections = Some(parts.settings.protections.clone());
            record.backup = backup.borrow_and_update().clone();
        }

        if let Err(error) = parts.shared.publish(&record).await {
            tracing::debug!(error = format!("{error:#}"), "this server's record is not stored, will retry");
        }

        tokio::select! {
            Ok(()) = backup.changed(), if !is_witness => (),
            Ok(()) = own.changed() => (),
            Ok(()) = views.changed() => (),
            () = clock::sleep(limits::RECORD_INTERVAL) => (),
        }
    }
}
