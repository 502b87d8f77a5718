//! The collector's routes on the API port: the Prometheus and Loki APIs, alerts, and the internal routes between
//! servers.
//!
//! Invariant: a query runs in its own low-priority thread, and ends when its client disconnects or it times out.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use pintle_api::status::Status;
use pintle_base::{clock, priority};
use pintle_logs::search::Several;
use pintle_metrics::exposition::{CONTENT_TYPE, Kind, Writer};
use tokio::sync::oneshot;

use crate::names::RECORDS;
use crate::permissions::{Filtered, Permissions};
use crate::state::Objects;
use crate::storage::{blocking, now_millis, now_nanos};
use crate::{Cluster, Records, Visitor, limits};

const PROMETHEUS: &str = "/pintle/v1/prometheus";
const LOKI: &str = "/pintle/v1/loki";
const ALERTS: &str = "/pintle/v1/alerts";
const STATE: &str = "/metrics/state";
/// The path prefixes that [`Records::serve`] serves.
pub const PATHS: [&str; 5] = [PROMETHEUS, LOKI, ALERTS, STATE, RECORDS];

const JSON: &str = "application/json";
const BYTES: &str = "application/octet-stream";

pub struct Response {
    pub code: u16,
    pub media_type: &'static str,
    pub body: Vec<u8>,
}

type Parameters = Vec<(String, String)>;

impl Records {
    /// Serves a read-only request for `path`, with its query and form parameters.
    ///
    /// # Errors
    /// 403 without permission, 404 for data that is not retained, 503 while it is being opened. Query errors are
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
            return self.of_metrics(visitor, path, parameters).await;
        }
        if let Some(path) = below(LOKI) {
            return self.of_logs(visitor, path, parameters).await;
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

    async fn of_metrics(
        &self,
        visitor: Arc<dyn Visitor>,
        path: String,
        parameters: Parameters,
    ) -> Result<Response, Status> {
        let tsdb = self.storage.metrics.get()?.ok_or_else(|| not_retained("metrics"))?;
        self.query(move |is_given_up| {
            let request =
                pintle_metrics::api::Request { path: &path, parameters: &parameters, now: now_millis(), is_given_up };
            let response = pintle_metrics::api::respond(&Filtered(&*tsdb, &Permissions::new(visitor)), &request);
            Response { code: response.code, media_type: JSON, body: response.json }
        })
        .await
    }

    async fn of_logs(
        &self,
        visitor: Arc<dyn Visitor>,
        path: String,
        parameters: Parameters,
    ) -> Result<Response, Status> {
        let archives = self.storage.archives().into_iter().filter_map(|dir| dir.get().transpose());
        let archives = archives.collect::<Result<Vec<_>, _>>()?;
        if archives.is_empty() {
            return Err(not_retained("logs"));
        }
        self.query(move |is_given_up| {
            let permissions = Permissions::new(visitor);
            let may_see = &|labels: &_| permissions.stream(labels);
            let request = pintle_logs::api::Request {
                path: &path,
                parameters: &parameters,
                now: now_nanos(),
                may_see,
                is_given_up,
            };
            let all = Several(archives.iter().map(|archive| &**archive as _).collect());
            let response = pintle_logs::api::respond(&all, &request);
            Response { code: response.code, media_type: response.media_type, body: response.body }
        })
        .await
    }

    async fn of_state(&self, objects: Objects) -> Result<Response, Status> {
        if !objects.are_ready() {
            return Err(Status::too_many_requests("this server is still reading the cluster", 1));
        }
        self.query(move |_| {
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
        let tsdb = || self.storage.metrics.get()?.ok_or_else(|| not_retained("metrics"));
        let read = match path {
            "/standing" => return Ok(json(&self.standing(&*cluster.server).await)),
            "/store" => {
                let server = Arc::clone(&cluster.server);
                blocking(move || Ok(server.store_metrics().into_bytes())).await
            }
            "/gaps" => return Ok(json(&tsdb()?.gaps(now_millis()))),
            "/metrics" => {
                let (tsdb, time) = (tsdb()?, time("start")?..time("end")?);
                blocking(move || {
                    tsdb.export(time).map(|export| [&export.until.to_be_bytes()[..], &export.block].concat())
                })
                .await
            }
            "/audit" => {
                let (spool, cursor) = (
                    self.storage.audit_spool().ok_or_else(|| not_retained("audit events"))?,
                    parameter("cursor").to_owned(),
                );
                blocking(move || spool.read(&cursor)).await
            }
            _ => return Err(Status::no_such_path()),
        };
        read.map(|body| Response { code: 200, media_type: BYTES, body }).map_err(failed)
    }

    /// Runs `work` in a query thread. It must poll its argument to learn whether it is cancelled.
    async fn query(
        &self,
        work: impl FnOnce(&(dyn Fn() -> bool + Sync)) -> Response + Send + 'static,
    ) -> Result<Response, Status> {
        let permit = Arc::clone(&self.queries).acquire_owned().await;
        let ((reply, receiver), deadline) = (oneshot::channel(), clock::now() + limits::QUERY_TIME);
        let run = move || {
            let _permit = permit;
            priority::set_niceness(limits::QUERY_NICENESS);
            let response = work(&|| reply.is_closed() || clock::now() > deadline);
            let _ = reply.send(response);
        };
        std::thread::Builder::new().name("query".to_owned()).spawn(run).map_err(failed)?;
        receiver.await.map_err(|_| Status::internal("the query has failed; the server's log says why"))
    }
}

fn json(value: &impl serde::Serialize) -> Response {
    Response { code: 200, media_type: JSON, body: serde_json::to_vec(value).unwrap_or_default() }
}

fn not_retained(what: &str) -> Status {
    Status {
        message: format!("this server keeps no {what}; see `records` in its configuration"),
        ..Status::no_such_path()
    }
}

fn failed(error: io::Error) -> Status {
    Status::internal(format!("read records: {error}"))
}
