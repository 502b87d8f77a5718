//! Tests a cluster's Kubernetes API under the same faults as its store, with objects that many clients change and a
//! Deployment rollout.
//!
//! Objects have their own history, with the store's revisions, so the same checker verifies it.

pub(crate) mod informer;
mod rollouts;
mod wire;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use futures::future::OptionFuture;
use http::Method;
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_client::remote::{Connection, Endpoint, Options};
use serde_json::{Value, json};

use crate::findings::Findings;
use crate::history::{Opening, Outcome, Writer};
use crate::port::Port;
use crate::recorder::Recorder;
use crate::run::Ran;
use crate::session::{Load, Session, WHOLE as LIMIT, WatchedKeys};
use crate::wire::Client;
pub use wire::{Api, Unanswered};
pub(crate) use wire::{Server, WHOLE};

/// The history beside that of the store.
const HISTORY: &str = "kubernetes-api.jsonl";
/// The API gets the store's request rate divided by this.
const SHARE: u32 = 3;

/// Where the Kubernetes API of each member is.
#[derive(Clone, Debug)]
pub struct Access {
    pub servers: Vec<Endpoint>,
    pub tls: Arc<rustls::ClientConfig>,
}

impl Access {
    /// Connections to all of them, which end with `group`.
    ///
    /// # Errors
    /// If they cannot be begun.
    pub fn connect(&self, group: &Group) -> Result<Vec<Api>> {
        let options = |endpoint: &Endpoint| Options::new(vec![endpoint.clone()], Arc::clone(&self.tls));
        let connect = |endpoint| Ok(wire::remote(Connection::start(options(endpoint), group)?));
        self.servers.iter().map(connect).collect()
    }
}

pub struct Objects {
    session: Session<Server>,
    history: PathBuf,
    /// Whether the namespace was created.
    made: bool,
    rolls: bool,
    findings: Findings,
}

impl Objects {
    /// `stores` are the same members' ports for etcd's clients; `opening` and `store` begin and name the history of the
    /// store.
    ///
    /// # Errors
    /// If the history cannot be made.
    pub fn new(apis: Vec<Api>, stores: Vec<Client>, opening: &Opening, store: &Path) -> Result<Self> {
        let namespace = format!("pintle-jepsen-{:08x}", pintle_base::rng::below(u64::from(u32::MAX)));
        let history = store.with_file_name(HISTORY);
        let server = |(api, store)| Server { api, store, namespace: namespace.clone() };
        let servers = apis.into_iter().zip(stores).map(server).collect();
        let (system, prefix) = ("Kubernetes API".to_owned(), Server::prefix(&namespace));
        let opening = Opening { system, prefix: prefix.clone(), objects: true, ..opening.clone() };
        let session = Session::new(servers, Recorder::new(Writer::create(&history, &opening)?), prefix);
        Ok(Self { session, history, made: false, rolls: false, findings: Findings::default() })
    }

    pub fn recorder(&self) -> &Recorder {
        &self.session.recorder
    }

    pub(crate) fn servers(&self) -> &[Server] {
        &self.session.clients
    }

    pub(crate) fn watched_keys(&self) -> WatchedKeys {
        self.session.watched_keys("/registry/podtemplates/")
    }

    /// Adds the result of checking the workloads' invariants.
    pub(crate) fn add_workloads(&mut self, checked: String, violations: Vec<String>) {
        self.findings.checked_workloads = Some(checked);
        self.findings.violations.extend(violations);
    }

    fn namespace(&self) -> String {
        format!("/api/v1/namespaces/{}", self.session.clients[0].namespace)
    }

    /// Creates a namespace, and starts repeated rollouts of a Deployment in it if the cluster has a node.
    ///
    /// # Errors
    /// If the API does not respond.
    pub async fn roll(&mut self, load: &Group, watches: &Group) -> Result<()> {
        self.roll_every(rollouts::PERIOD, load, watches).await
    }

    pub(crate) async fn roll_every(&mut self, period: Duration, load: &Group, watches: &Group) -> Result<()> {
        let servers = &self.session.clients;
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": servers[0].namespace}});
        if let Err(outcome) = servers[0].call(Method::POST, "/api/v1/namespaces", WHOLE, &namespace).await {
            bail!("the API does not make a namespace: {outcome:?}");
        }
        self.made = true;
        self.rolls = rollouts::is_possible(&servers[0]).await;
        match self.rolls {
            true => rollouts::begin(servers, period, &self.session.recorder, load, watches).await?,
            false => println!("          no rollouts: the cluster has no node"),
        }
        Ok(())
    }

    /// Starts the clients in `load`, and the watches and status polling in `watches`.
    ///
    /// # Errors
    /// If the API does not respond.
    pub async fn begin(&mut self, what: &Load, load: &Group, watches: &Group) -> Result<()> {
        let what = Load { rate: (what.rate / SHARE).max(1), compacts: false, ..*what };
        self.session.begin(&what, load, watches).await
    }

    /// Checks recovery after all faults, and records the failures.
    pub async fn look_whether_all_works(&mut self) {
        self.findings.violations.extend(self.session.look_whether_all_works().await);
        if self.rolls {
            self.findings.violations.extend(rollouts::ends(&self.session.clients[0], LIMIT).await);
        }
    }

    /// Ends the history. Nothing may record any more.
    ///
    /// # Errors
    /// If it could not be written.
    pub fn finish(self) -> Result<(Ran, PathBuf)> {
        let Self { session: Session { recorder, clients, .. }, history, findings, .. } = self;
        drop(clients);
        Ok((recorder.finish_with(findings)?, history))
    }

    /// Removes what was made.
    pub async fn remove(&mut self) {
        if self.made {
            self.findings.violations.extend(self.stays().await);
        }
    }

    /// Deletes the namespace and its content. Returns a message if it does not go away.
    async fn stays(&self) -> Option<String> {
        let (path, deadline) = (self.namespace(), clock::now() + LIMIT);
        for server in self.session.clients.iter().cycle() {
            let deleted = server.call(Method::DELETE, &path, WHOLE, &Value::Null).await;
            if matches!(&deleted, Err(Outcome::Refused(why)) if why.starts_with("404")) {
                return None;
            }
            if clock::now() > deadline {
                return Some(format!("{path} is still there {} s after it was deleted", LIMIT.as_secs()));
            }
            clock::sleep(Duration::from_millis(500)).await;
        }
        None
    }
}

/// Internal. Checks the recovery of the store and of the API, and returns the store's failures. The checks run concurrently,
/// because the load has stopped: one that waited for the other would record that time as an outage.
#[doc(hidden)]
pub async fn check_recovery(store: &Session<impl Port>, api: Option<&mut Objects>) -> Vec<String> {
    let api = OptionFuture::from(api.map(Objects::look_whether_all_works));
    tokio::join!(store.look_whether_all_works(), api).0
}
