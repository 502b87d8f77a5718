//! Target discovery: the nodes, servers and namespaces to collect from, with one task for each while it exists.

use std::collections::HashSet;
use std::fmt;
use std::hash::Hash;
use std::time::Duration;

use bytes::Bytes;
use k8s_openapi::api::core::v1::{Namespace, Node};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pintle_api::status::Status;
use pintle_base::clock;
use pintle_client::Key;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::{Cluster, limits};

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Target {
    Node(String),
    Server(String),
}

impl Target {
    pub fn name(&self) -> &str {
        let (Self::Node(name) | Self::Server(name)) = self;
        name
    }
}

/// Cursors and series are stored under this text.
impl fmt::Display for Target {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", if matches!(self, Self::Node(_)) { "node" } else { "server" }, self.name())
    }
}

impl Cluster {
    pub(crate) fn nodes(&self) -> Vec<Target> {
        self.reflectors.of::<Node>().keys().into_iter().map(|key| Target::Node(key.name)).collect()
    }

    pub(crate) fn namespaces(&self) -> Vec<String> {
        self.reflectors.of::<Namespace>().keys().into_iter().map(|key| key.name).collect()
    }

    /// The metadata of the namespace that has this name now.
    pub(crate) fn namespace(&self, name: &str) -> Option<ObjectMeta> {
        let cached = || Some(self.reflectors.of::<Namespace>().get(&Key::cluster(name))?.metadata.clone());
        self.server.namespace(name).or_else(cached)
    }

    pub(crate) fn has_namespace(&self, name: &str) -> bool {
        self.reflectors.of::<Namespace>().get(&Key::cluster(name)).is_some()
    }

    pub(crate) fn has_kubelet(&self, node: &str) -> bool {
        self.reflectors
            .of::<Node>()
            .get(&Key::cluster(node))
            .is_some_and(|node| pintle_client::nodes::has_kubelet(&node))
    }

    pub(crate) fn servers(&self) -> Vec<Target> {
        let witnesses = self.server.witnesses();
        let names = self.server.members().into_iter().map(|member| member.name);
        names.filter(|name| !witnesses.contains(name)).map(Target::Server).collect()
    }

    pub(crate) fn has(&self, target: &Target) -> bool {
        match target {
            Target::Node(name) => self.reflectors.of::<Node>().get(&Key::cluster(name)).is_some(),
            Target::Server(_) => self.servers().contains(target),
        }
    }

    pub(crate) async fn fetch(
        &self,
        target: &Target,
        path: &str,
        most: usize,
        time: Duration,
    ) -> Result<Bytes, Status> {
        let result = clock::timeout(time, self.server.ask(target, path, most)).await;
        result.unwrap_or_else(|_| Err(Status::service_unavailable(format!("no response within {time:?}"))))
    }
}

/// Runs `work` once for each target that `all` returns, until dropped. The work must end by itself when its target is
/// gone.
pub(crate) async fn each<T, F>(all: impl Fn() -> Vec<T>, work: impl Fn(T) -> F)
where
    T: Clone + Eq + Hash + Send + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    let (mut tasks, mut running) = (JoinSet::new(), HashSet::new());
    let mut ticker = clock::ticker(limits::DISCOVERY_INTERVAL);
    loop {
        ticker.tick().await;
        while let Some(ended) = tasks.try_join_next() {
            match ended {
                Ok(target) => drop(running.remove(&target)),
                Err(error) => tracing::error!(%error, "a target is no longer collected from"),
            }
        }
        for target in all().into_iter().filter(|target| running.insert(target.clone())) {
            let work = work(target.clone());
            tasks.spawn(async move {
                work.await;
                target
            });
        }
    }
}
