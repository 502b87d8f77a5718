//! Finds out who answers at the API address while this server does not hold it.

use std::net::SocketAddr;

use pintle_base::clock;
use pintle_base::task::Outage;
use pintle_common::server_probe::{self, Found, KnownCas, ServerChain};
use pintle_node::history::{self, History};
use pintle_raft as raft;

use super::plan::{self, Occupancy, Occupant};
use crate::identity::Identity;
use crate::limits;

/// Probes the address in the background of a follower, so that a new leader need not.
pub(super) struct Guard {
    address: SocketAddr,
    identity: Identity,
    raft: raft::Handle,
    occupancy: Occupancy,
    /// The last server that has named its history. A process keeps that, so it is asked once.
    known: Option<(ServerChain, Occupant)>,
    /// Shows a foreign occupant in the status and the alerts.
    outage: Option<Outage>,
    reminder_due: clock::Instant,
}

impl Guard {
    pub(super) fn new(address: SocketAddr, identity: Identity, raft: raft::Handle) -> Self {
        let occupancy = Occupancy::Unchecked;
        Self { address, identity, raft, occupancy, known: None, outage: None, reminder_due: clock::now() }
    }

    /// Makes [`Self::wait_for_turn`] probe before it returns.
    pub(super) fn distrust(&mut self) {
        self.occupancy = Occupancy::Unchecked;
    }

    /// Returns once this server leads, and no server of another history has the address. False if Raft has stopped.
    pub(super) async fn wait_for_turn(&mut self) -> bool {
        let mut status = self.raft.status_watch();
        loop {
            let is_free = self.occupancy == Occupancy::Free;
            let leads = async { status.wait_for(plan::should_hold).await.is_ok() };
            tokio::select! {
                biased;
                leads = leads, if is_free => return leads,
                () = self.check() => (),
            }
        }
    }

    /// Cancel-safe.
    async fn check(&mut self) {
        clock::sleep(self.occupancy.pause()).await;
        let occupant = self.probe().await;
        self.occupancy = self.occupancy.after(occupant);
        self.report();
    }

    async fn identify(&self) -> Found {
        let address = self.address.to_string();
        server_probe::probe(&address, limits::ADDRESS_CONNECT_TIMEOUT, limits::ADDRESS_QUERY_TIMEOUT).await
    }

    async fn probe(&mut self) -> Occupant {
        let server = match self.identify().await {
            Found::Server(server) => server,
            Found::Silent => return Occupant::Unknown,
            Found::OtherProgram | Found::Refused | Found::Unreachable => return Occupant::NoServer,
        };
        if let Some((known, occupant)) = &self.known
            && *known == server
        {
            return occupant.clone();
        }

        let mut cas = KnownCas::default();
        if cas.add_keys(&self.identity.authority()).is_ok() && !cas.recognize(&server) {
            return Occupant::Foreign(format!("server {} of another cluster", server.name));
        }

        match self.request_history().await {
            Some((200, body)) => {
                let Ok(history) = serde_json::from_slice::<History>(&body) else { return Occupant::Unknown };
                // If two servers compete for the address, the other may have sent this response.
                if self.identify().await != Found::Server(server.clone()) {
                    return Occupant::Unknown;
                }
                let occupant = plan::occupant_by_history(&server.name, history.id, self.raft.history_id());
                self.known = Some((server, occupant.clone()));
                occupant
            }
            // The servers of one history accept each other's certificates in every phase of a rotation.
            Some((401, _)) => Occupant::Foreign(format!("server {} of another history", server.name)),
            Some((404, _)) => plan::occupant_by_name(&server.name, &self.raft.status()),
            Some(_) | None => Occupant::Unknown,
        }
    }

    async fn request_history(&self) -> Option<(u16, bytes::Bytes)> {
        let https = self.identity.https().ok()?;
        clock::timeout(limits::ADDRESS_QUERY_TIMEOUT, https.get(self.address, history::PATH)).await.ok()?.ok()
    }

    fn report(&mut self) {
        let address = self.address.ip();
        let is_due = clock::now() >= self.reminder_due;
        match &self.occupancy {
            Occupancy::Free => {
                if self.outage.take().is_some() {
                    tracing::info!(%address, "the other history has left the API address");
                }
                self.reminder_due = clock::now();
            }
            Occupancy::Unchecked if is_due => {
                tracing::warn!(%address, "something at the API address does not say what it is, will retry");
                self.reminder_due = clock::now() + limits::ADDRESS_REMINDER;
            }
            Occupancy::Foreign { occupant, .. } if is_due || self.outage.is_none() => {
                tracing::error!(
                    %address,
                    occupant,
                    history = format!("{:016x}", self.raft.history_id()),
                    "another history answers at the API address, so this server does not take it; stop the servers \
                     of one of the two"
                );
                self.outage = Some(Outage::begin("api-address", format!("{occupant} has {address}")));
                self.reminder_due = clock::now() + limits::ADDRESS_REMINDER;
            }
            Occupancy::Unchecked | Occupancy::Foreign { .. } => (),
        }
    }
}
