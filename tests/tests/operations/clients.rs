//! Clients that run beside a test: writers, an open watch, and the checker of `pintle-jepsen`.

use std::sync::{Arc, RwLock};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use k8s_openapi::api::core::v1::ConfigMap;
use pintle_base::task::Group;
use pintle_client::SharedReflector;
use pintle_client::reflector::Selection;
use pintle_client::remote::{Connection, Endpoint, Options, tls};
use pintle_harness::history::{FORMAT, Opening};
use pintle_harness::objects::{Access, Objects};
use pintle_harness::session::Load;
use pintle_harness::wire::{Client, Security};
use pintle_harness::writers::{self, Log};
use rustls::client::ResolvesClientCert;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, SignatureScheme};
use tokio::runtime::Runtime;

use crate::operations::servers::Servers;

const WRITERS: u32 = 5;
const WRITES_PER_SECOND: u32 = 50;
/// The checker's requests are a third of this.
const CHECKED_RATE: u32 = 60;
const STOP: Duration = Duration::from_secs(30);

/// A client certificate that can be replaced, as client-go reloads one from its file.
#[derive(Debug)]
struct Reloaded(RwLock<Arc<dyn ResolvesClientCert>>);

impl ResolvesClientCert for Reloaded {
    fn resolve(&self, hints: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.read().expect("lock").resolve(hints, schemes)
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// They trust only the CA that the cluster had at their start.
pub struct Clients {
    pub log: Log,
    tls: Arc<ClientConfig>,
    certificate: Arc<Reloaded>,
    connections: Vec<Connection>,
    watch: SharedReflector<ConfigMap>,
    writing: Group,
    reading: Group,
    runtime: Runtime,
}

fn administrator(servers: &Servers, name: char) -> Arc<ClientConfig> {
    let [ca, certificate, key] =
        ["clusters[0].cluster.certificate-authority", "users[0].user.client-certificate", "users[0].user.client-key"]
            .map(|field| servers.kubectl(name, &format!("config view --raw -o jsonpath={{.{field}-data}}")).ok())
            .map(|text| BASE64_STANDARD.decode(text).expect("base64"));
    tls::client_config(&ca, Some((&certificate, &key))).expect("TLS")
}

fn endpoints(addresses: &[String]) -> Vec<Endpoint> {
    addresses.iter().map(|address| address.parse().expect("an endpoint")).collect()
}

impl Clients {
    /// As the administrator of server `a`, at any of `apis`. `writers` is false for the watch alone.
    pub fn start(servers: &Servers, apis: &[String], writers: bool) -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("runtime");
        let _entered = runtime.enter();
        let mut tls = ClientConfig::clone(&administrator(servers, 'a'));
        let certificate = Arc::new(Reloaded(RwLock::new(tls.client_auth_cert_resolver)));
        tls.client_auth_cert_resolver = Arc::clone(&certificate) as _;
        let (tls, log) = (Arc::new(tls), Log::default());
        let [writing, reading] = ["writing", "reading"].map(Group::new);
        let connect = || Connection::start(Options::new(endpoints(apis), Arc::clone(&tls)), &reading).expect("started");
        let mut connections = vec![connect()];
        let watch = SharedReflector::start(connections[0].kube_client(), Selection::all(), &reading);
        for number in (0..WRITERS).filter(|_| writers) {
            let (connection, period) = (connect(), Duration::from_secs(1) * WRITERS / WRITES_PER_SECOND);
            writers::start(
                connection.kube_client(),
                "default",
                &format!("write-{number}"),
                period,
                log.clone(),
                &writing,
            );
            connections.push(connection);
        }
        Self { log, tls, certificate, connections, watch, writing, reading, runtime }
    }

    pub fn use_address(&self, api: &str) {
        for connection in &self.connections {
            self.runtime.block_on(connection.set_endpoints(endpoints(&[api.to_owned()])));
        }
    }

    /// New connections show the certificate that the administrator of server `name` has now.
    pub fn reload_certificate(&self, servers: &Servers, name: char) {
        *self.certificate.0.write().expect("lock") =
            Arc::clone(&administrator(servers, name).client_auth_cert_resolver);
    }

    pub fn has_seen(&self, config_map: &str) -> bool {
        self.watch.list().iter().any(|it| it.metadata.name.as_deref() == Some(config_map))
    }

    /// Runs `work` while the checker validates requests, watches and a rollout at each of `hosts`.
    pub fn checked(&self, servers: &Servers, hosts: &[String], work: impl FnOnce()) {
        let _entered = self.runtime.enter();
        let [load, watches, connections] = ["load", "watches", "connections"].map(Group::new);
        let apis: Vec<String> = hosts.iter().map(|host| servers.api_at(host)).collect();
        let apis =
            Access { servers: endpoints(&apis), tls: Arc::clone(&self.tls) }.connect(&connections).expect("APIs");
        let security = Security(Some(Arc::clone(&self.tls)));
        let stores =
            hosts.iter().map(|host| Client::new(&servers.store_at(host), &security).expect("client")).collect();
        let opening = Opening { format: FORMAT, members: hosts.to_vec(), seed: 1, ..Opening::default() };
        let mut objects = Objects::new(apis, stores, &opening, &servers.path("history")).expect("a history");
        self.runtime.block_on(async {
            objects.roll(&load, &watches).await.expect("a rollout");
            let what = Load { rate: CHECKED_RATE, value_bytes: 64, seed: 1, compacts: false };
            objects.begin(&what, &load, &watches).await.expect("the load");
        });
        work();
        self.runtime.block_on(async {
            load.stop(STOP).await.expect("requests end");
            objects.look_whether_all_works().await;
            watches.stop(STOP).await.expect("watches end");
            objects.remove().await;
            connections.stop(STOP).await.expect("connections end");
        });
        let (ran, history) = objects.finish().expect("the history is complete");
        std::fs::remove_file(history).expect("remove the history");
        let checked = &ran.verdict.checked;
        println!("checked {} requests and {} watch events at {hosts:?}", checked.requests, checked.events);
        assert_eq!(checked.hashes, hosts.len() as u64, "the data of every server is compared");
        assert_eq!((ran.verdict.violations, ran.unhealed), (Vec::new(), Vec::new()));
        assert!(checked.acknowledged_writes > 0 && checked.events > 0, "the checker has seen nothing");
    }

    /// Stops the writers. Every acknowledged write must be in the watch and in a list.
    pub fn finish(self, servers: &Servers) {
        let _entered = self.runtime.enter();
        self.runtime.block_on(self.writing.stop(STOP)).expect("the writers end");
        let writes = self.log.writes();
        servers.until("the watch has every write", || {
            let seen: std::collections::HashSet<_> =
                self.watch.list().iter().map(|it| it.metadata.name.clone()).collect();
            writes.iter().all(|write| seen.contains(&Some(write.name.clone())))
        });
        let lost = self.runtime.block_on(self.log.lost(&self.connections[0].kube_client(), "default")).expect("list");
        assert_eq!(lost, [""; 0], "acknowledged writes are lost");
        self.runtime.block_on(self.reading.stop(STOP)).expect("the connections end");
    }
}
