//! The collector's routes on the API port: the Prometheus and Loki APIs, alerts, and the internal routes between
//! servers.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use pintle_api::status::Status;
use pintle_metrics::exposition::{CONTENT_TYPE, Kind, Writer};
use pintle_metrics::series::Millis;

use crate::link::Payload;
use crate::names::{JSON, RECORDS};
use crate::namespaces::NamespaceId;
use crate::permissions::Permissions;
use crate::protocol::{self, Call, Callback, Parameters};
use crate::scrape::nodes::Round;
use crate::state::Objects;
use crate::storage::{blocking, in_background, not_retained};
use crate::{Cluster, Records, Visitor, limits};

const PROMETHEUS: &str = "/pintle/v1/prometheus";
const LOKI: &str = "/pintle/v1/loki";
const ALERTS: &str = "/pintle/v1/alerts";
const STATE: &str = "/metrics/state";
/// The path prefixes that [`Records::serve`] serves.
pub const PATHS: [&str; 5] = [PROMETHEUS, LOKI, ALERTS, STATE, RECORDS];
/// The prefixes under which any user may run queries.
pub const QUERY_PATHS: [&str; 2] = [PROMETHEUS, LOKI];

const BYTES: &str = "application/octet-stream";

pub struct Response {
    pub code: u16,
    pub media_type: &'static str,
    pub body: Vec<u8>,
}

impl Records {
    /// Serves a read-only request for `path`, with its query and form parameters.
    ///
    /// # Errors
    /// 403 without permission, 404 for data that is not retained, 503 while it is unavailable. Query errors are
    /// ordinary responses, in the format of Prometheus or Loki.
    pub async fn serve(
        &self,
        cluster: &Cluster,
        visitor: Arc<dyn Visitor>,
        path: &str,
        parameters: Parameters,
    ) -> Result<Response, Status> {
        let below = |root| path.strip_prefix(root)?.strip_prefix("/api/v1/").map(str::to_owned);
        if let Some(path) = below(PROMETHEUS) {
            self.require(&[protocol::Kind::Metrics], "metrics")?;
            if ["alerts", "rules", "targets"].contains(&path.as_str()) {
                let reports = self.reports.lock().clone();
                let cluster = cluster.clone();
                let namespaces = Box::new(move |name: &str| cluster.namespace(name).as_ref().map(NamespaceId::of));
                let data = move || reports.respond(&path, &Permissions::new(visitor, namespaces));
                return self.in_thread(|| json(&serde_json::json!({"status": "success", "data": data()}))).await;
            }
            return self.query(cluster, &*visitor, Call::PromQl { path, parameters }).await;
        }
        if let Some(path) = below(LOKI) {
            self.require(&[protocol::Kind::Logs, protocol::Kind::Audit, protocol::Kind::Events], "logs")?;
            return self.query(cluster, &*visitor, Call::LogQl { path, parameters }).await;
        }
        let (needed, permission) = match path {
            ALERTS => ("/api/v1/namespaces/kube-system", "get the namespace kube-system".to_owned()),
            STATE => (STATE, format!("get the non-resource URL {STATE}")),
            // These responses are not filtered, so they need a permission that only a wildcard role has.
            _ => ("/apis/pintle.io/v1/records", "list records.pintle.io".to_owned()),
        };
        if !visitor.may_get(needed) {
            return Err(Status {
                message: format!("this needs the right to {permission}"),
                ..Status::forbidden("", "", "", "")
            });
        }
        match path {
            ALERTS => Ok(json(&*self.alerts.lock())),
            STATE => self.of_state(Objects::new(&cluster.reflectors)).await,
            _ => self.of_server(cluster, path.strip_prefix(RECORDS).unwrap_or_default(), parameters).await,
        }
    }

    /// Fails unless one of `kinds` is retained. If none at all is, there is no process to ask.
    fn require(&self, kinds: &[protocol::Kind], what: &str) -> Result<(), Status> {
        if kinds.iter().any(|kind| self.retains(*kind)) { Ok(()) } else { Err(not_retained(what)) }
    }

    async fn query(&self, cluster: &Cluster, visitor: &dyn Visitor, call: Call) -> Result<Response, Status> {
        let _permit = self.queries.acquire().await;
        let answers = |callback| match callback {
            Callback::MayGet(path) => visitor.may_get(&path).then(|| "yes".to_owned()),
            Callback::Namespace(name) => serde_json::to_string(&NamespaceId::of(&cluster.namespace(&name)?)).ok(),
            _ => None,
        };
        self.link.call(call, Payload::None, &answers).await
    }

    async fn of_state(&self, objects: Objects) -> Result<Response, Status> {
        if !objects.are_ready() {
            return Err(Status::too_many_requests("this server is still reading the cluster", 1));
        }
        self.in_thread(move || {
            // The text format requires the samples of a metric to be adjacent.
            let mut families: BTreeMap<String, Writer> = BTreeMap::new();
            objects.each(&mut |name, labels, value| {
                let family = families.entry(name.to_owned()).or_insert_with(|| {
                    let mut writer = Writer::default();
                    writer.family(
                        name,
                        if name.ends_with("_total") { Kind::Counter } else { Kind::Gauge },
                        "As kube-state-metrics has it.",
                    );
                    writer
                });
                family.sample(name, labels, None, value);
            });
            let text: String = families.into_values().map(Writer::finish).collect();
            Response { code: 200, media_type: CONTENT_TYPE, body: text.into_bytes() }
        })
        .await
    }

    /// Serves the internal routes that other servers call.
    async fn of_server(&self, cluster: &Cluster, path: &str, parameters: Parameters) -> Result<Response, Status> {
        let parameter = |name: &str| parameters.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value);
        let time = |name| {
            parameter(name).parse::<i64>().map_err(|_| Status::bad_request(format!("{name} is not a timestamp")))
        };
        let metrics = || self.require(&[protocol::Kind::Metrics], "metrics");
        let read = match path {
            "/standing" => return Ok(json(&self.health_report(&*cluster.server).await)),
            "/store" => {
                let server = Arc::clone(&cluster.server);
                blocking(move || Ok(server.store_metrics().into_bytes())).await
            }
            "/scrapes" => {
                let nodes: Vec<&str> = parameter("nodes").split(',').collect();
                if nodes.len() > limits::SCRAPE_BATCH {
                    return Err(Status::bad_request(format!("more than {} nodes", limits::SCRAPE_BATCH)));
                }
                Round::new(self, cluster, time("at")?).respond(&nodes).await
            }
            "/gaps" => {
                metrics()?;
                return Ok(json(&self.link.get::<Vec<Range<Millis>>>(Call::Gaps).await?));
            }
            "/metrics" => {
                metrics()?;
                let call = Call::Export(time("start")?..time("end")?);
                Ok(self.link.call(call, Payload::None, &|_| None).await?.body)
            }
            "/placements" => {
                self.require(&[protocol::Kind::Logs], "logs")?;
                let placements = Arc::clone(&self.placements);
                let storage = Arc::clone(&self.storage);
                let cursor = parameter("cursor").to_owned();
                blocking(move || {
                    placements.save(&storage)?;
                    storage.open_journal()?.read(&cursor)
                })
                .await
            }
            "/audit" | "/audit-overflow" | "/changes" => {
                let (kind, what) = match path {
                    "/audit" => (protocol::Kind::Audit, "audit events"),
                    "/audit-overflow" => (protocol::Kind::AuditOverflow, "audit events"),
                    _ => (protocol::Kind::Changes, "changes of objects"),
                };
                let (spool, cursor) =
                    (self.storage.spool(kind).ok_or_else(|| not_retained(what))?, parameter("cursor").to_owned());
                blocking(move || spool.read(&cursor)).await
            }
            _ => return Err(Status::no_such_path()),
        };
        read.map(|body| Response { code: 200, media_type: BYTES, body }).map_err(failed)
    }

    /// Runs `work` in a low-priority thread, and counts it as a query.
    async fn in_thread(&self, work: impl FnOnce() -> Response + Send + 'static) -> Result<Response, Status> {
        let permit = Arc::clone(&self.queries).acquire_owned().await;
        in_background("query", limits::QUERY_NICENESS, move || (work(), permit).0).await.map_err(failed)
    }
}

fn json(value: &impl serde::Serialize) -> Response {
    Response { code: 200, media_type: JSON, body: serde_json::to_vec(value).unwrap_or_default() }
}

fn failed(error: io::Error) -> Status {
    Status::internal(format!("read records: {error}"))
}
