//! The Kubernetes API of a simulated member: the real storage layer and watch cache, called in process.
//!
//! Authorization and admission are left out, and have their own tests. A build without the feature `api-server` has no
//! API.

use pintle_base::task::Group;
use pintle_store::Store;
use tokio_util::sync::CancellationToken;

use crate::objects::Api;

/// Serves nothing: this build has no API server.
#[cfg(not(feature = "api-server"))]
pub(super) fn serve(_: &Store, _: &Group, _: &CancellationToken) -> Option<Api> {
    None
}

/// Serves the API until `alive` is cancelled. Requests get no response after that.
#[cfg(feature = "api-server")]
pub(super) fn serve(store: &Store, group: &Group, alive: &CancellationToken) -> Option<Api> {
    use futures::{StreamExt, TryStreamExt};
    use http_body_util::{BodyExt, StreamBody};
    use pintle_apiserver::types::{MASTERS, UserInfo};
    use pintle_apiserver::{ApiServer, hooks};
    use tower::Service;

    use crate::objects::Unanswered;

    let server = ApiServer::with_hooks(config()?, store.clone(), hooks::closed());
    server.start_cache(group);
    let user = UserInfo { name: "admin".into(), groups: vec![MASTERS.into()], ..UserInfo::default() };
    let (local, alive) = (server.local(user), alive.clone());
    Some(Api::new(tower::service_fn(move |request| {
        let (mut local, alive) = (local.clone(), alive.clone());
        async move {
            let lost = || Unanswered::Lost("the member crashed".to_owned());
            let response = alive.run_until_cancelled(local.call(request)).await.ok_or_else(lost)?;
            let Ok(response) = response;
            Ok(response.map(|body| {
                let data = body.into_data_stream().take_until(alive.cancelled_owned());
                StreamBody::new(data.map_ok(http_body::Frame::data).map_err(Into::into)).boxed_unsync()
            }))
        }
    })))
}

#[cfg(feature = "api-server")]
pub(super) fn config() -> Option<pintle_apiserver::Config> {
    use pintle_apiserver::types::ServiceAccountConfig;

    let service_accounts = ServiceAccountConfig {
        issuer: String::new(),
        audiences: Vec::new(),
        signing_key_pem: String::new(),
        public_keys_pem: Vec::new(),
    };
    Some(pintle_apiserver::Config {
        server_id: 1,
        server_name: "simulated".into(),
        advertise: "127.0.0.1:6443".parse().ok()?,
        service_cidr: "10.96.0.0/16".into(),
        kubernetes_service_ip: "10.96.0.1".parse().ok()?,
        node_ports: 30000..=32767,
        external_ip_ranges: Vec::new(),
        cluster_domain: "cluster.local".into(),
        ca_pem: String::new(),
        service_accounts,
        outside: Default::default(),
        audit: Default::default(),
        encryption: Default::default(),
        peer_tls: None,
        peers: std::sync::Arc::new(Vec::new),
    })
}
