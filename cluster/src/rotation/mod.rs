//! Advances a key rotation by one step for each request. `pintle rotate` repeats the request; all state is in the
//! store, so any server can take the next one. [`plan`] decides the step, and each server's [`follower`] applies it.
//!
//! | key | Add | Use | Retire |
//! |---|---|---|---|
//! | CA | servers, unsigned CSRs | servers, nodes | join tokens, servers, nodes |
//! | service account | servers | servers, nodes | servers, token Secrets |
//! | encryption | servers | servers, stored objects | servers, on request |
//! | backup secret | servers | servers | |

mod backup_secret;
pub mod follower;
pub mod keys;
mod nodes;
mod objects;
pub(crate) mod old_keys;
pub mod plan;
mod requests;
#[cfg(test)]
mod simulation;

use pintle_api::status::Status;
use pintle_apiserver::types::PeerCerts;
use pintle_common::admin_api::{Credentials, RotationState, RotationStep};
use pintle_common::pki::{self, Leaf};

use self::plan::{Conclusion, Request, Selection, Step, Work};
use crate::coordinator::Coordinator;
use crate::errors::{conflict, internal, no_quorum};
use crate::view::{Phase, Rotation, RotationKind, View};
use crate::{limits, upgrade};

impl Coordinator {
    pub async fn rotate(&self, mut request: Request) -> Result<RotationState, Status> {
        let view = self.parts.shared.current().await.map_err(no_quorum)?;
        if request.kind == RotationKind::BackupSecret {
            upgrade::plan::require_format(&view, upgrade::plan::FORMAT_3, "a new backup secret")?;
        }
        if request.drop_old {
            upgrade::plan::require_format(&view, upgrade::plan::FORMAT_3, "dropping encryption keys")?;
        }

        match plan::select(&view, &mut request)? {
            Selection::Finished(state) => Ok(state),
            Selection::Begin => self.begin_rotation(&view, &request).await,
            Selection::Advance(rotation) => {
                let mut state = self.advance(&view, rotation, &request).await?;
                // A rotation that begins again has a new id.
                if state.id.is_empty() {
                    state.id.clone_from(&rotation.id);
                }
                Ok(state)
            }
        }
    }

    /// Refuses a rotation that could not finish.
    async fn begin_rotation(&self, view: &View, request: &Request) -> Result<RotationState, Status> {
        upgrade::plan::require_confirmed(view, "a key rotation")?;
        let probe = move || async move {
            let status = self.status_within(limits::ROTATION_PROBE_TIMEOUT).await;
            let down: Vec<String> = plan::unresponsive(&status).collect();
            Probe { down, key_conflicts: status.key_conflicts }
        };
        let servers = probe_servers(probe).await;
        plan::check_servers(&servers.down, &servers.key_conflicts)?;
        match request.kind {
            RotationKind::EncryptionKey if self.parts.encryption.replaceable_keys().is_none() => {
                let text = "encryption-provider-config leaves Secrets to a KMS plugin or in plain text; rotate the key in \
                            the KMS, or put a provider with a key first";
                if request.all {
                    let notes = vec![format!("the encryption key is not rotated: {text}")];
                    return Ok(RotationState { notes, ..RotationState::new(RotationStep::Finished, 0) });
                }
                return Err(conflict(text.to_owned()));
            }
            RotationKind::Ca | RotationKind::ServiceAccountKey if !request.force => self.refuse_absent_nodes().await?,
            _ => (),
        }
        self.store_new_key(view, request).await
    }

    async fn store_new_key(&self, view: &View, request: &Request) -> Result<RotationState, Status> {
        let keys = self.parts.identity.authority();
        let members = self.parts.raft.description().members;
        let rotation =
            keys::begin(request.kind, view, &members, &keys).map_err(|error| conflict(format!("{error:#}")))?;
        tracing::info!(key = %request.kind, "starting a key rotation");
        self.store_rotation(view, &rotation).await
    }

    async fn advance(&self, view: &View, rotation: &Rotation, request: &Request) -> Result<RotationState, Status> {
        let work = match plan::advance(view, &self.parts.raft.description().members, rotation) {
            Step::Wait(state) => return Ok(state),
            Step::Store(next) => return self.store_rotation(view, &next).await,
            Step::Restart => return self.store_new_key(view, request).await,
            Step::Work(work) => work,
        };

        let state = match work {
            Work::Reencrypt => self.reencrypt(&request.cursor, request.drop_old).await?,
            Work::DeleteRequests => self.delete_requests(request.all).await?,
            Work::ReplaceTokens => self.replace_secret_tokens().await?,
            Work::RenewNodes => self.renew_nodes(rotation, request.force).await?,
        };

        let notes = state.notes.clone();
        match plan::conclude(rotation, state, request) {
            Conclusion::Respond(state) => Ok(state),
            Conclusion::Store(next) => {
                // Join tokens from before the phase Use pin the old CA, but only their holders check that.
                let retires_ca = next.kind == RotationKind::Ca && next.phase == Phase::Retire;
                if retires_ca && !self.revoke_join_tokens(view.rotation_revision).await? {
                    return Ok(requests::waiting_for_tokens(RotationStep::Retire));
                }
                if next.drops_encryption_keys() {
                    old_keys::compact(&self.parts.store).await.map_err(no_quorum)?;
                }
                Ok(RotationState { notes, ..self.store_rotation(view, &next).await? })
            }
            Conclusion::Finish(finished, state) => self.store_rotation(view, &finished).await.map(|_| state),
        }
    }

    async fn store_rotation(&self, view: &View, rotation: &Rotation) -> Result<RotationState, Status> {
        if !self.parts.shared.replace_rotation(view, rotation).await.map_err(no_quorum)? {
            return Err(Status::service_unavailable("another command has advanced the rotation; run this one again"));
        }
        let state = plan::servers_in_phase(view, &self.parts.raft.description().members, rotation);
        Ok(RotationState { id: rotation.id.clone(), ..state })
    }

    /// Reissues the caller's client certificate from the current CA. Returns `None` if the caller has none, or needs no
    /// new one.
    pub fn reissue(&self, presented: Option<&PeerCerts>) -> Result<Option<Credentials>, Status> {
        let keys = self.parts.identity.authority();
        let certificate = presented.filter(|presented| presented.trusted).and_then(|presented| presented.chain.first());
        let is_due =
            |it: &&_| pki::issuer_position(&keys.certificate, it) != Some(0) && !self.parts.clients.is_revoked(it);
        let leaf =
            certificate.filter(is_due).map(|certificate| keys.reissue(certificate)).transpose().map_err(internal)?;
        Ok(leaf.map(|Leaf { certificate, key }| Credentials { ca: keys.certificate.clone(), certificate, key }))
    }
}

/// The result of probing all servers.
struct Probe {
    down: Vec<String>,
    key_conflicts: Vec<String>,
}

/// Repeats `probe` while a server fails it. Returns the servers that failed every time, and the latest conflicts.
async fn probe_servers<F: Future<Output = Probe>>(mut probe: impl FnMut() -> F) -> Probe {
    let mut result = probe().await;
    for _ in 1..limits::ROTATION_FAILURE_THRESHOLD {
        if result.down.is_empty() {
            break;
        }
        let mut next = probe().await;
        next.down.retain(|name| result.down.contains(name));
        result = next;
    }
    result
}

#[cfg(test)]
mod tests {
    use super::{Probe, probe_servers};

    /// Each of `rounds` names the servers that fail one probe. All rounds must be used.
    async fn check(rounds: &[&str], want: &str) {
        let mut remaining = rounds.iter();
        let probe = || {
            let down = remaining.next().expect("no further probe").split_whitespace().map(str::to_owned).collect();
            std::future::ready(Probe { down, key_conflicts: Vec::new() })
        };
        let result = probe_servers(probe).await;
        assert_eq!(result.down.join(" "), want, "{rounds:?}");
        assert_eq!(remaining.next(), None, "{rounds:?}");
    }

    #[tokio::test]
    async fn server_is_down_only_after_three_failed_probes_in_a_row() {
        check(&[""], "").await;
        check(&["s2", ""], "").await;
        check(&["s2", "s3"], "").await;
        check(&["s2", "s2", ""], "").await;
        check(&["s2", "s2", "s2"], "s2").await;
        check(&["s2 s3", "s3", "s2 s3"], "s3").await;
    }
}
