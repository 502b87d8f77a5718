//! The control plane of each simulated member: a complete API server, and the node lifecycle controller.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use pintle_apiserver::types::UserInfo;
use pintle_apiserver::{ApiServer, Local, limits};
use pintle_base::rng;
use pintle_client::{Clients, LeaderGate, LeaderLease, Leadership, Reflectors};
use pintle_common::pki::Authority;
use pintle_controllers::node_lifecycle::NodeLifecycle;
use pintle_controllers::runtime::{Context, Runtime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio_util::sync::CancellationToken;

use crate::sim::api;
use crate::sim::cluster::{Cluster, Process};

/// The default of `node-grace-seconds`.
const NODE_GRACE: Duration = Duration::from_secs(8);

pub(super) struct Servers {
    pub cluster: Cluster,
    pub listeners: Listeners,
    /// The key that signs service account tokens.
    key: String,
}

/// The API ports of all members; `None` where the member is down.
#[derive(Clone)]
pub(super) struct Listeners(Arc<Mutex<Vec<Option<Listener>>>>);

struct Listener {
    api: ApiServer,
    vacancies: Arc<Semaphore>,
    alive: CancellationToken,
}

/// An open connection. Clones are the same connection.
#[derive(Clone)]
pub(super) struct Link {
    pub service: Local,
    /// Cancelled when the server crashes.
    pub alive: CancellationToken,
    _permit: Arc<OwnedSemaphorePermit>,
}

impl Listeners {
    /// Connects to a random server that runs and is below its limit of connections.
    pub fn dial(&self, user: &UserInfo) -> Option<Link> {
        let listeners = self.0.lock();
        let mut running: Vec<_> = listeners.iter().flatten().collect();
        rng::shuffle(&mut running);
        running.into_iter().find_map(|Listener { api, vacancies, alive }| {
            let permit = Arc::clone(vacancies).try_acquire_owned().ok()?;
            Some(Link { service: api.local(user.clone()), alive: alive.clone(), _permit: Arc::new(permit) })
        })
    }
}

impl Servers {
    /// The fewest servers that still hold the connections of `nodes` after one has failed; at least three.
    pub fn needed_for(nodes: usize) -> usize {
        (nodes.div_ceil(limits::CONNECTIONS) + 1).max(3) | 1
    }

    pub fn new(count: usize, seed: u64, dir: &Path) -> Result<Self> {
        Ok(Self {
            cluster: Cluster::new(count, seed, dir, false)?.with_server_defaults(),
            listeners: Listeners(Arc::new(Mutex::new((0..count).map(|_| None).collect()))),
            key: Authority::load_or_create(&dir.join("pki"), "simulated")?.service_account_key,
        })
    }

    pub async fn start(&mut self, member: usize) -> Result<()> {
        self.cluster.start(member).await?;
        let process = self.cluster.process(member).context("the member has ended")?;
        let mut config = api::config().context("configure the API server")?;
        config.server_id = self.cluster.id(member);
        config.server_name = format!("m{member}");
        config.service_accounts.signing_key_pem.clone_from(&self.key);
        let api = ApiServer::new(config, process.store.clone())?;
        api.start(&process.group);
        start_controller(&api, &process);
        let vacancies = Arc::new(Semaphore::new(limits::CONNECTIONS));
        self.listeners.0.lock()[member] = Some(Listener { api, vacancies, alive: process.alive });
        Ok(())
    }

    pub async fn crash(&self, member: usize) {
        self.listeners.0.lock()[member] = None;
        self.cluster.crash(member).await;
    }

    /// An administrator's client of the leader. Drop it before that member crashes.
    pub fn admin(&self) -> Result<kube::Client> {
        let listeners = self.listeners.0.lock();
        let leader = self.cluster.leader().and_then(|leader| listeners[leader].as_ref()).context("no member leads")?;
        Ok(pintle_client::in_process(leader.api.local(UserInfo::internal()), None))
    }
}

fn start_controller(api: &ApiServer, Process { store, group, .. }: &Process) {
    let (mut source, leadership) = (store.leadership(), watch::Sender::new(Leadership { leading: false, term: 0 }));
    let gate = LeaderGate::new(leadership.subscribe());
    group.spawn_until_stopped("leadership", async move {
        source.mark_changed();
        while source.changed().await.is_ok() {
            let pintle_store::Leadership { leading, term, .. } = *source.borrow_and_update();
            let new = Leadership { leading, term };
            leadership.send_if_modified(|old| std::mem::replace(old, new) != new);
        }
    });
    let user = UserInfo { name: "system:kube-controller-manager".to_owned(), ..UserInfo::internal() };
    let clients = Clients::in_process(api.local(user));
    let reflectors = Reflectors::for_controllers(clients.unfenced(), group);
    let context = Context::new(clients, reflectors, group.child("controllers"));
    let lease = LeaderLease::new("kube-controller-manager", &api.ctx().config.server_name);
    let mut runtime = Runtime::new(context.clone(), lease);
    runtime.add(NodeLifecycle::new(&context, NODE_GRACE).with_clock(api.liveness()));
    runtime.start(gate);
}
