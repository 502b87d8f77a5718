//! Advances a key rotation by one step for each request. `pintle rotate` repeats the request; all state is in the
//! store, so any server can take the next one.
//!
//! | key | Add | Use | Retire |
//! |---|---|---|---|
//! | CA | servers | servers, nodes | servers, nodes |
//! | service account | servers | servers, nodes | servers, token Secrets |
//! | encryption | servers | servers, stored objects | |

mod nodes;
mod objects;

use pintle_api::status::Status;
use pintle_apiserver::types::PeerCerts;
use pintle_cluster::errors::{conflict, internal, no_quorum};
use pintle_cluster::upgrade;
use pintle_cluster::view::{Phase, Rotation, View};
use pintle_common::admin_api::{ClusterStatus, Credentials, RotationRequest, RotationState, RotationStep};
use pintle_common::pki::rotation::KeyKind;
use pintle_common::pki::{self, Leaf};

pub(super) use self::nodes::agent_version;
use super::Routes;
use crate::server::keys;

/// A server counts as down after this many failed probes in a row. A busy one may miss a single probe.
const FAILURE_THRESHOLD: usize = 3;

fn unresponsive(status: &ClusterStatus) -> impl Iterator<Item = String> {
    status.members.iter().filter(|status| status.revision.is_none()).map(|status| status.member.name.clone())
}

impl Routes {
    pub(super) async fn rotate(&self, mut request: RotationRequest) -> Result<RotationState, Status> {
        let view = self.parts.shared.current().await.map_err(no_quorum)?;
        let rotation = match &view.rotation {
            Some(rotation) if rotation.is_finished && rotation.id == request.id => {
                return Ok(RotationState { id: request.id, ..RotationState::new(RotationStep::Finished, 0) });
            }
            Some(rotation) if !rotation.is_finished => rotation,
            _ => return self.begin_rotation(&view, &request).await,
        };
        if rotation.kind != request.kind {
            return Err(conflict(format!(
                "another rotation is unfinished; first run `pintle rotate {}`",
                rotation.kind
            )));
        }
        if rotation.id != request.id {
            (request.may_retire, request.cursor) = (false, String::new());
        }
        Ok(RotationState { id: rotation.id.clone(), ..self.advance(&view, rotation, &request).await? })
    }

    /// Refuses a rotation that could not finish.
    async fn begin_rotation(&self, view: &View, request: &RotationRequest) -> Result<RotationState, Status> {
        upgrade::plan::require_confirmed(view, "a key rotation")?;
        let mut status = self.status().await;
        let mut down: Vec<String> = unresponsive(&status).collect();
        for _ in 1..FAILURE_THRESHOLD {
            if !down.is_empty() {
                status = self.status().await;
                down = unresponsive(&status).filter(|name| down.contains(name)).collect();
            }
        }
        if let Some(name) = down.first() {
            return Err(conflict(format!("server {name} is down; start it, or run `pintle member remove {name}`")));
        }
        if let Some(text) = status.key_conflicts.first() {
            return Err(conflict(format!("{text}; first give all servers the same keys")));
        }
        match request.kind {
            KeyKind::EncryptionKey if self.parts.encryption.replaceable_keys().is_none() => {
                let text = "encryption-provider-config leaves Secrets to a KMS plugin or in plain text; rotate the key in \
                            the KMS, or put a provider with a key first";
                return Err(conflict(text.to_owned()));
            }
            KeyKind::Ca | KeyKind::ServiceAccountKey if !request.force => self.refuse_absent_nodes().await?,
            _ => (),
        }
        let keys = self.parts.identity.authority();
        let acknowledged = view.servers.values().map(|record| record.keys.serial);
        let serial =
            acknowledged.chain(view.rotation.as_ref().map(|last| last.serial)).fold(keys.keyring.serial, u64::max);
        let rotation = keys::begin(request.kind, serial + 1, &keys).map_err(|error| conflict(format!("{error:#}")))?;
        tracing::info!(key = %request.kind, "starting a key rotation");
        self.store_rotation(view, &rotation).await
    }

    async fn advance(
        &self,
        view: &View,
        rotation: &Rotation,
        request: &RotationRequest,
    ) -> Result<RotationState, Status> {
        let servers = self.servers_in_phase(view, rotation);
        if !servers.waiting.is_empty() {
            return Ok(servers);
        }
        let work = match (rotation.kind, rotation.phase) {
            (_, Phase::Add) => return self.store_rotation(view, &rotation.in_phase(Phase::Use)).await,
            (KeyKind::EncryptionKey, _) => self.reencrypt(&request.cursor).await?,
            (KeyKind::ServiceAccountKey, Phase::Retire) => self.replace_secret_tokens().await?,
            _ => self.renew_nodes(rotation, request.force).await?,
        };
        if !work.waiting.is_empty() || !work.cursor.is_empty() {
            return Ok(work);
        }
        match (rotation.kind, rotation.phase) {
            (KeyKind::EncryptionKey, _) | (_, Phase::Retire) => {
                let mut finished = rotation.clone();
                finished.is_finished = true;
                self.store_rotation(view, &finished).await.map(|_| work)
            }
            _ if request.may_retire => self.store_rotation(view, &rotation.in_phase(Phase::Retire)).await,
            _ => Ok(RotationState { is_ready_to_retire: true, ..work }),
        }
    }

    async fn store_rotation(&self, view: &View, rotation: &Rotation) -> Result<RotationState, Status> {
        if !self.parts.shared.replace_rotation(view, rotation).await.map_err(no_quorum)? {
            return Err(Status::service_unavailable("another command has advanced the rotation; run this one again"));
        }
        Ok(RotationState { id: rotation.id.clone(), ..self.servers_in_phase(view, rotation) })
    }

    fn servers_in_phase(&self, view: &View, rotation: &Rotation) -> RotationState {
        let members = self.parts.raft.description().members;
        let step = match rotation.phase {
            Phase::Add => RotationStep::Add,
            Phase::Use => RotationStep::Use,
            Phase::Retire => RotationStep::Retire,
        };
        let mut state = RotationState::new(step, members.len());
        for member in members {
            let keys = view.servers.get(&member.id).map(|record| record.keys.clone()).unwrap_or_default();
            match keys.error {
                _ if keys.serial >= rotation.serial => state.done += 1,
                Some(error) => state.waiting.push(format!("server {} ({error})", member.name)),
                None => state.waiting.push(format!("server {}", member.name)),
            }
        }
        state
    }

    /// Reissues the caller's client certificate from the current CA. Returns `None` if the caller has none, or needs no
    /// new one.
    pub(super) fn reissue(&self, presented: Option<&PeerCerts>) -> Result<Option<Credentials>, Status> {
        let keys = self.parts.identity.authority();
        let certificate = presented.filter(|presented| presented.trusted).and_then(|presented| presented.chain.first());
        let is_due =
            |it: &&_| pki::issuer_position(&keys.certificate, it) != Some(0) && !self.parts.clients.is_revoked(it);
        let leaf =
            certificate.filter(is_due).map(|certificate| keys.reissue(certificate)).transpose().map_err(internal)?;
        Ok(leaf.map(|Leaf { certificate, key }| Credentials { ca: keys.certificate.clone(), certificate, key }))
    }
}
