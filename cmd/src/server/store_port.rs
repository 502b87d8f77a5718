//! The store's client port on a server.
//!
//! It admits only administrators and servers, because reading the store exposes every Secret and writing to it controls
//! the cluster (I13). Nodes have certificates from the same CA, and are refused. With `trusted-ca-file`, the clients of
//! that CA take the place of the administrators.

use std::sync::Arc;

use anyhow::Result;
use pintle_apiserver::auth::authz::SERVERS;
use pintle_apiserver::endpoints::edge::ClientCertificates;
use pintle_apiserver::types::MASTERS;
use pintle_base::task::Group;
use pintle_cluster::identity::Identity;
use pintle_cluster::shared::Shared;
use pintle_common::pki;
use pintle_store::{Store, etcd};
use rustls_pki_types::CertificateDer;
use tokio::net::TcpListener;

use super::store_ca::StoreCa;
use crate::member;

/// The CAs of the port's clients.
pub(super) struct Trust {
    pub cluster: ClientCertificates,
    pub store_ca: Option<StoreCa>,
}

pub(super) fn start(
    store: &Store,
    shared: &Shared,
    routes: axum::Router,
    identity: &Identity,
    trust: Trust,
    listener: TcpListener,
    group: &Group,
) -> Result<tokio::task::JoinHandle<()>> {
    let policy_loaded = shared.policy_loaded();
    let front = etcd::router(store)
        .with_routes(routes)
        .with_refusals_after(policy_loaded.clone())
        .with_policy_changes(trust.cluster.changes());

    let store_ca = trust.store_ca.clone();
    let config = identity.current(move |authority, leaf| {
        let config = authority.server_config(leaf, &["h2", "http/1.1"])?;
        match &store_ca {
            Some(ca) => ca.add_to(&config, authority),
            None => Ok(config),
        }
    })?;
    let tls = etcd::Tls { config, admit: Arc::new(move |chain| admit(policy_loaded.is_cancelled(), &trust, chain)) };
    Ok(member::spawn_listener(etcd::serve(front, listener, Some(tls), group.token())))
}

/// Also judges open connections, whose CA may have been retired since the handshake.
fn admit(knows_revocations: bool, trust: &Trust, chain: &[CertificateDer<'_>]) -> etcd::Admission {
    let Some(leaf) = chain.first() else { return etcd::Admission::Refused };
    if trust.cluster.is_revoked(leaf) {
        return etcd::Admission::Refused;
    }

    let is_admitted = if trust.cluster.trusts(chain) {
        let admits_masters = knows_revocations && trust.store_ca.is_none();
        pki::organizations(leaf).iter().any(|group| group == SERVERS || (admits_masters && group == MASTERS))
    } else {
        knows_revocations && trust.store_ca.as_ref().is_some_and(|ca| ca.trusts(chain))
    };
    if is_admitted { etcd::Admission::As(None) } else { etcd::Admission::Refused }
}
