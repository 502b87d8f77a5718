//! Connects the dashboard (`pintle-dashboard`) to the API server, the store and Raft, none of which it may import.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use futures::future::{BoxFuture, join_all};
use http::{Method, StatusCode};
use http_body_util::{BodyExt, Limited};
use parking_lot::Mutex;
use pintle_api::names;
use pintle_api::status::Status;
use pintle_apiserver::endpoints::mounts::{Access, Mount};
use pintle_apiserver::protocol::negotiate;
use pintle_apiserver::protocol::request::Query;
use pintle_apiserver::types::{MASTERS, Request, Response};
use pintle_apiserver::{ApiServer, Collector, UserInfo};
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_base::task::Group;
use pintle_client::{Key, Reflectors};
use pintle_cluster::history;
use pintle_cluster::identity::Identity;
use pintle_dashboard::{API, Endpoints, Member, MemberState, Members, PAGE, Term, files};
use pintle_diagnose::{Refusal, Source};
use pintle_proto::etcdserverpb::{RangeRequest, RangeResponse};
use pintle_raft as raft;
use pintle_store::Store;
use serde_json::Value;
use tower::ServiceExt;

/// The number of leader changes that a server remembers.
const TERMS: usize = 200;
/// How long member statuses are cached, however many dashboards are open.
const MEMBERS_AGE: Duration = Duration::from_secs(1);
/// The timeout and the size limit of an agent's report on a pod's sockets.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(6);
const INSPECT_BYTES: usize = 1 << 20;
/// The largest API response that a diagnosis reads: 500 large pods.
const RESPONSE_BYTES: usize = 32 << 20;

/// Mounts the dashboard's routes on `api`.
pub fn mount(
    api: &ApiServer,
    store: &Store,
    raft: &raft::Handle,
    identity: &Identity,
    reflectors: &Reflectors,
    group: &Group,
) {
    let servers = Arc::new(Servers {
        store: store.clone(),
        raft: raft.clone(),
        identity: identity.clone(),
        terms: Mutex::default(),
        cached_members: Default::default(),
    });
    group.spawn_until_stopped("terms", Arc::clone(&servers).remember_terms());
    let serve = |request: Request| -> BoxFuture<'static, Response> {
        Box::pin(std::future::ready(files::serve(&request).map(Body::from)))
    };
    api.mount(Mount { path: PAGE, access: Access::Anybody, serve: Arc::new(serve) });
    let dashboard = Endpoints { servers, pods: reflectors.of(), nodes: reflectors.of() };
    let routes =
        Arc::new(Routes { dashboard, api: api.clone(), collector: api.collector(), reflectors: reflectors.clone() });
    let serve = move |request: Request| -> BoxFuture<'static, Response> {
        Box::pin(Arc::clone(&routes).handle(request.into_parts().0))
    };
    api.mount(Mount { path: API, access: Access::Authenticated, serve: Arc::new(serve) });
}

struct Routes {
    dashboard: Endpoints,
    api: ApiServer,
    collector: Collector,
    reflectors: Reflectors,
}

impl Routes {
    async fn handle(self: Arc<Self>, request: http::request::Parts) -> Response {
        let user = request.extensions.get().cloned().unwrap_or_else(UserInfo::anonymous);
        let (visitor, query) = (Visitor { api: self.api.clone(), user }, Query::parse(request.uri.query()));
        let result = match (&request.method, request.uri.path().strip_prefix(API).unwrap_or_default().trim_matches('/'))
        {
            (&Method::GET, "health") => {
                pintle_dashboard::health_with_routes(&self.reflectors, &visitor, query.text("namespace")).await
            }
            (&Method::GET, "sockets") => {
                self.sockets(&visitor.user, ["namespace", "pod", "service"].map(|name| query.text(name))).await
            }
            (&Method::GET, name) => self.dashboard.serve(&visitor, name, &|name| query.text(name).to_owned()).await,
            _ => Err(Status::method_not_allowed()),
        };
        match result {
            Ok(value) => negotiate::json_response(StatusCode::OK, &value),
            Err(status) => negotiate::status_response(&status),
        }
    }

    /// Asks a pod's agent what listens in it. That tells no more than the pod's log, so it needs the same permission.
    async fn sockets(&self, user: &UserInfo, [namespace, pod, service]: [&str; 3]) -> Result<Value, Status> {
        let is_name = |name: &str| names::dns_subdomain(name).is_empty();
        if !is_name(namespace) || !is_name(pod) || !(service.is_empty() || is_name(service)) {
            return Err(Status::bad_request("name a namespace, a pod and optionally a service"));
        }
        if !self.api.allows(user, &format!("/api/v1/namespaces/{namespace}/pods/{pod}/log")) {
            return Err(Status {
                message: "this needs the right to get pods/log".to_owned(),
                ..Status::forbidden("", "", "", "")
            });
        }
        let node =
            self.dashboard.pods.get(&Key::new(namespace, pod)).and_then(|pod| pod.spec.as_ref()?.node_name.clone());
        let (node, path) =
            (node.ok_or_else(|| Status::not_found("", "pods", pod))?, format!("/sockets/{namespace}/{pod}/{service}"));
        let response = clock::timeout(INSPECT_TIMEOUT, self.collector.of_node(&node, &path, INSPECT_BYTES)).await;
        match response.map_err(|_| Status::service_unavailable(format!("the agent of {node} does not respond")))? {
            Ok(body) => serde_json::from_slice(&body).map_err(|error| Status::internal(error.to_string())),
            Err(status) if status.code == 404 => {
                Err(Status::service_unavailable(format!("{node} runs a kubelet, or an older agent")))
            }
            Err(status) => Err(status),
        }
    }
}

pub(super) struct Visitor {
    pub api: ApiServer,
    pub user: UserInfo,
}

impl Source for Visitor {
    fn get(&self, path: String) -> BoxFuture<'_, Result<Vec<u8>, Refusal>> {
        Box::pin(async move {
            let broken = |message: String| Refusal { code: 0, message };
            let request = http::Request::get(path).body(Body::empty()).map_err(|error| broken(error.to_string()))?;
            let Ok(response) = self.api.local(self.user.clone()).oneshot(request).await;
            let code = response.status();
            let body = Limited::new(response.into_body(), RESPONSE_BYTES)
                .collect()
                .await
                .map_err(|error| broken(error.to_string()))?
                .to_bytes();
            if code.is_success() { Ok(body.into()) } else { Err(Refusal::of(code.as_u16(), &body)) }
        })
    }
}

impl pintle_dashboard::Visitor for Visitor {
    fn may_get(&self, path: &str) -> bool {
        self.api.allows(&self.user, path)
    }

    fn may_use_the_store(&self) -> bool {
        self.user.in_group(MASTERS)
    }
}

struct Servers {
    store: Store,
    raft: raft::Handle,
    identity: Identity,
    terms: Mutex<VecDeque<Term>>,
    cached_members: tokio::sync::Mutex<Option<(clock::Instant, Vec<Member>)>>,
}

impl Servers {
    fn name_of(&self, id: Option<u64>) -> Option<String> {
        Some(self.raft.status().peer(id?)?.name.clone())
    }

    async fn remember_terms(self: Arc<Self>) {
        let mut leadership = self.store.leadership();
        loop {
            let now = *leadership.borrow_and_update();
            let term = Term { since: clock::unix_millis(), term: now.term, leader: self.name_of(now.leader) };
            {
                let mut terms = self.terms.lock();
                // Consecutive elections without a winner count as one leaderless period.
                if terms
                    .back()
                    .is_none_or(|last| last.leader != term.leader || (term.leader.is_some() && last.term != term.term))
                {
                    let surplus = (terms.len() + 1).saturating_sub(TERMS);
                    terms.drain(..surplus);
                    terms.push_back(term);
                }
            }
            if leadership.changed().await.is_err() {
                return;
            }
        }
    }

    /// A server of another history may respond at a member's address. That member is unreachable.
    async fn query_members(&self, status: &raft::Status) -> Vec<Member> {
        let peers = status.peers.iter().map(|member| &member.peer);
        let addresses: Vec<_> = peers.map(|peer| (peer.name.clone(), peer.client_addr.clone())).collect();
        let own_name = self.name_of(Some(status.id)).unwrap_or_default();
        let find_foreign = async {
            let Ok(https) = self.identity.https() else { return BTreeMap::new() };
            history::foreign(&https, &addresses, &own_name).await
        };

        let queries = join_all(status.peers.iter().map(|peer| self.query_member(peer)));
        let (mut members, foreign) = tokio::join!(queries, find_foreign);
        for member in members.iter_mut().filter(|member| foreign.contains_key(&member.name)) {
            member.state = None;
        }
        members
    }

    async fn query_member(&self, status: &raft::PeerStatus) -> Member {
        let peer = &status.peer;
        let state = self.identity.member_status(&peer.client_addr).await.map(|status_response| MemberState {
            term: status_response.raft_term,
            applied: status_response.raft_applied_index,
            database_bytes: status_response.db_size,
            errors: status_response.errors,
        });
        Member { name: peer.name.clone(), address: peer.api_addr.clone(), is_voter: status.voter, state }
    }
}

impl pintle_dashboard::Servers for Servers {
    fn members(&self) -> BoxFuture<'_, Members> {
        Box::pin(async {
            let mut cached = self.cached_members.lock().await;
            let status = self.raft.status();
            let members = match &*cached {
                Some((at, members)) if at.elapsed() < MEMBERS_AGE => members.clone(),
                _ => {
                    let members = self.query_members(&status).await;
                    cached.insert((clock::now(), members)).1.clone()
                }
            };
            let terms = self.terms.lock().iter().cloned().collect();
            Members {
                asked: self.name_of(Some(status.id)).unwrap_or_default(),
                leader: self.name_of(status.leader),
                members,
                terms,
            }
        })
    }

    fn range(&self, request: RangeRequest) -> BoxFuture<'_, Result<RangeResponse, String>> {
        Box::pin(async {
            // Keys beyond the page are not counted, because that would read the whole store.
            let found =
                if request.limit > 0 { self.store.page(request).await } else { self.store.range(request).await };
            found.map_err(|error| Chain(&error).to_string())
        })
    }

    fn oldest_revision(&self) -> i64 {
        self.store.compact_revision()
    }
}
