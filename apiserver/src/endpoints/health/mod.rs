//! `/healthz`, `/livez`, `/readyz` (summary, verbose and per check), `/statusz`, `/version` and `/metrics`.
//!
//! Live means that a restart is not needed. Ready means that the cache is filled, the bootstrap objects exist, the
//! store has a leader, no task of the controllers or the scheduler is down, and the server is not draining. The checks
//! that upstream has too have its names, because users exclude them and tools look for them by name.

pub(crate) mod components;

use std::fmt::Write as _;

use http::{HeaderValue, StatusCode};
use pintle_api::kinds::KINDS;
use pintle_api::status::Status;
use pintle_base::task::Outage;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::context::Ctx;
use crate::endpoints::call::Call;
use crate::endpoints::metrics::Metrics;
use crate::protocol::negotiate;
use crate::storage::keys;
use crate::storage::lister::{GroupResource, SERVICE_RANGES, SERVICES};
use crate::types::Response;
use crate::{registry, skew};

/// The parts of a server that these endpoints report on.
pub(crate) struct Server<'a> {
    pub ctx: &'a Ctx,
    pub metrics: &'a Metrics,
    /// Cancelled when the server drains.
    pub stop: &'a CancellationToken,
}

pub fn owns(path: &str) -> bool {
    let first = path.trim_start_matches('/').split('/').next().unwrap_or("");
    matches!(first, "healthz" | "livez" | "readyz" | "version" | "metrics") || path == "/statusz"
}

/// The component that a check tests.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Component {
    /// The process responds. If one of its components ends, so does the process.
    Process,
    Store,
    /// The KMS plugins. Without any, the check is omitted.
    Keys,
    Cache,
    /// The namespaces, roles and classes that the leader of a new cluster creates.
    Bootstrap,
    /// A component that restarts its tasks after a panic.
    Supervised(&'static str),
    Draining,
}

struct Check {
    name: &'static str,
    component: Component,
    /// True if only `/readyz` runs the check.
    ready_only: bool,
}

const fn check(name: &'static str, component: Component) -> Check {
    Check { name, component, ready_only: false }
}

const fn ready(name: &'static str, component: Component) -> Check {
    Check { name, component, ready_only: true }
}

/// The checks, in upstream's order. Most of upstream's post-start hooks correspond here to the cache being filled.
static CHECKS: &[Check] = &[
    check("ping", Component::Process),
    check("log", Component::Process),
    check("etcd", Component::Store),
    check("kms-providers", Component::Keys),
    ready("etcd-readiness", Component::Store),
    ready("informer-sync", Component::Cache),
    check("poststarthook/start-apiserver-admission-initializer", Component::Cache),
    check("poststarthook/generic-apiserver-start-informers", Component::Cache),
    check("poststarthook/priority-and-fairness-filter", Component::Process),
    check("poststarthook/storage-object-count-tracker-hook", Component::Cache),
    check("poststarthook/start-apiextensions-informers", Component::Cache),
    check("poststarthook/start-apiextensions-controllers", Component::Cache),
    check("poststarthook/crd-informer-synced", Component::Cache),
    check("poststarthook/start-system-namespaces-controller", Component::Bootstrap),
    check("poststarthook/start-cluster-authentication-info-controller", Component::Cache),
    check("poststarthook/start-kube-apiserver-identity-lease-controller", Component::Cache),
    check("poststarthook/start-legacy-token-tracking-controller", Component::Cache),
    check("poststarthook/start-service-ip-repair-controllers", Component::Cache),
    check("poststarthook/rbac/bootstrap-roles", Component::Bootstrap),
    check("poststarthook/scheduling/bootstrap-system-priority-classes", Component::Bootstrap),
    check("poststarthook/bootstrap-controller", Component::Bootstrap),
    check("poststarthook/start-kubernetes-service-cidr-controller", Component::Cache),
    check("poststarthook/storage-readiness", Component::Cache),
    check("poststarthook/start-kube-aggregator-informers", Component::Cache),
    check("poststarthook/apiservice-status-local-available-controller", Component::Cache),
    check("poststarthook/apiservice-status-remote-available-controller", Component::Cache),
    check("poststarthook/apiservice-registration-controller", Component::Cache),
    check("poststarthook/kube-apiserver-autoregistration", Component::Cache),
    check("autoregister-completion", Component::Cache),
    check("poststarthook/apiservice-openapi-controller", Component::Cache),
    ready("pintle-apiserver-controllers", Component::Supervised("apiserver-controllers")),
    ready("pintle-informers", Component::Supervised(Outage::INFORMERS)),
    ready("pintle-controllers", Component::Supervised(Outage::CONTROLLERS)),
    ready("pintle-scheduler", Component::Supervised(Outage::SCHEDULER)),
    ready("shutdown", Component::Draining),
];

pub(crate) async fn serve(server: &Server<'_>, path: &str, call: &Call) -> Result<Response, Status> {
    match path {
        "/version" => Ok(negotiate::json_response(StatusCode::OK, &version())),
        "/statusz" => Ok(status_page(server)),
        "/metrics" => Ok(metrics(server)),
        "/metrics/slis" => Ok(metrics_response(server.metrics.checks())),
        _ => health(server, path, call).await,
    }
}

fn version() -> serde_json::Value {
    json!({
        "major": "1",
        "minor": pintle_api::KUBERNETES_MINOR,
        "gitVersion": skew::GIT_VERSION,
        "gitCommit": pintle_base::build::commit(),
        "gitTreeState": if pintle_base::build::is_dirty() { "dirty" } else { "clean" },
        "buildDate": option_env!("PINTLE_BUILD_DATE").unwrap_or("1970-01-01T00:00:00Z"),
        "goVersion": "none",
        "compiler": "rustc",
        "platform": format!("{}/{}", std::env::consts::OS, architecture()),
    })
}

/// The text form of upstream's page, which is for people.
fn status_page(server: &Server<'_>) -> Response {
    let started = server.metrics.started;
    let seconds = (registry::now().as_second() - started.as_second()).max(0);
    let uptime = format!("{} hr {:02} min {:02} sec", seconds / 3600, seconds / 60 % 60, seconds % 60);
    let text = format!(
        "apiserver statusz\n\nStarted: {started}\nUp: {uptime}\nBinary version: {}\n\
         Paths: /healthz /livez /metrics /readyz /statusz /version\n",
        skew::GIT_VERSION
    );
    negotiate::bytes_response(StatusCode::OK, "text/plain; charset=utf-8", text)
}

fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

fn metrics(server: &Server<'_>) -> Response {
    let cache = &server.ctx.cache;
    let objects = KINDS
        .iter()
        .filter(|kind| keys::slot(kind).and_then(keys::stored_kind) == Some(*kind))
        // A count of zero would look like lost objects.
        .filter(|kind| cache.is_ready() && cache.is_kind_loaded(kind))
        .map(|kind| (pintle_api::status::qualified(kind.group(), kind.resource()), cache.count(kind)));
    let registrations = server.ctx.aggregation.registrations(cache);
    metrics_response(server.metrics.text(objects, registrations.availability(), cache.revision()))
}

fn metrics_response(text: String) -> Response {
    negotiate::bytes_response(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", text)
}

async fn health(server: &Server<'_>, path: &str, call: &Call) -> Result<Response, Status> {
    let mut parts = path.trim_start_matches('/').splitn(2, '/');
    let (group, only) = (parts.next().unwrap_or(""), parts.next());
    let mut excluded: Vec<&str> = call.query.all("exclude").collect();
    let mut report = String::new();
    let (mut checked, mut failed) = (0, false);
    let ready = group == "readyz";
    let mut verdicts = Verdicts { server, ready, store: None };
    let plugins = server.ctx.config.encryption.plugins();
    let asked_for =
        |check: &&Check| (ready || !check.ready_only) && (check.component != Component::Keys || plugins.is_some());
    for check in CHECKS.iter().filter(asked_for) {
        let name = check.name;
        if only.is_some_and(|only| only != name) {
            continue;
        }
        checked += 1;
        if let Some(at) = excluded.iter().position(|one| *one == name) {
            excluded.remove(at);
            let _ = writeln!(report, "[+]{name} excluded: ok");
            continue;
        }
        let verdict = verdicts.of(check.component).await;
        server.metrics.checked(name, group, verdict.is_ok());
        match verdict {
            Ok(()) => {
                let _ = writeln!(report, "[+]{name} ok");
            }
            Err(reason) => {
                // The reason is only logged, because health endpoints are public.
                tracing::debug!(check = name, reason, "health check failed");
                let _ = writeln!(report, "[-]{name} failed: reason withheld");
                failed = true;
            }
        }
    }
    if checked == 0 {
        return Err(Status::no_such_path());
    }
    if !excluded.is_empty() {
        excluded.sort_unstable();
        let names: Vec<String> = excluded.iter().map(|name| format!("{name:?}")).collect();
        let _ = writeln!(report, "warn: some health checks cannot be excluded: no matches for {}", names.join(","));
    }
    let _ = writeln!(report, "{group} check {}", if failed { "failed" } else { "passed" });
    let code = if failed { StatusCode::INTERNAL_SERVER_ERROR } else { StatusCode::OK };
    let is_verbose = failed || call.query.get("verbose").is_some();
    let text = if is_verbose { report } else { "ok".to_owned() };
    let mut response = negotiate::bytes_response(code, "text/plain; charset=utf-8", text);
    response.headers_mut().insert(http::header::CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    Ok(response)
}

/// Check results for one request, so that the store is queried only once.
struct Verdicts<'a> {
    server: &'a Server<'a>,
    ready: bool,
    store: Option<Result<(), String>>,
}

impl Verdicts<'_> {
    async fn of(&mut self, component: Component) -> Result<(), String> {
        // Restarting a server helps neither a store without a leader nor a cache that is being filled.
        if !self.ready {
            return Ok(());
        }
        match component {
            Component::Process => Ok(()),
            Component::Cache if self.server.ctx.cache.is_ready() => Ok(()),
            Component::Cache => Err("the watch cache is being filled".to_owned()),
            Component::Bootstrap if is_bootstrapped(self.server.ctx) => Ok(()),
            Component::Bootstrap => Err("the leader is creating the bootstrap objects".to_owned()),
            Component::Keys => self.server.ctx.config.encryption.plugins().unwrap_or(Ok(())),
            Component::Supervised(name) => Outage::of(name).pop().map_or(Ok(()), Err),
            Component::Draining if self.server.stop.is_cancelled() => Err("the server is shutting down".to_owned()),
            Component::Draining => Ok(()),
            Component::Store => match &self.store {
                Some(known) => known.clone(),
                None => self.store.insert(store(self.server).await).clone(),
            },
        }
    }
}

/// The leader creates these two after the namespaces, roles and classes. Either is proof, so that deleting one by
/// mistake does not take all servers out of their load balancer.
fn is_bootstrapped(ctx: &Ctx) -> bool {
    let exists = |(resource, namespace): (GroupResource, &str)| {
        resource.kind().is_some_and(|kind| ctx.cache.get(kind, namespace, "kubernetes").is_some())
    };
    [(SERVICES, "default"), (SERVICE_RANGES, "")].into_iter().any(exists)
}

/// Succeeds if a linearizable read is possible.
async fn store(server: &Server<'_>) -> Result<(), String> {
    let barrier = pintle_base::clock::timeout(crate::limits::CACHE_WAIT, server.ctx.store.read_barrier()).await;
    match barrier {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("timed out".to_owned()),
    }
}
