//! Runs PromQL and LogQL queries.
//!
//! Invariant: a query runs at low priority, and ends when its client disconnects, it times out, or memory is short.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use pintle_api::status::Status;
use pintle_base::priority;
use pintle_logs::search::Several;

use super::aliases::Aliased;
use super::caller::Caller;
use super::visible::{VisibleLines, VisibleSeries};
use super::{Databases, failed};
use crate::names::JSON;
use crate::permissions::Permissions;
use crate::protocol::{Callback, Parameters};
use crate::storage::{not_retained, now_millis, now_nanos};
use crate::{Response, limits};

pub(super) fn metrics(
    databases: &Databases,
    caller: &Arc<Caller>,
    path: &str,
    parameters: &Parameters,
) -> Result<Response, Status> {
    let tsdb = databases.metrics.open_soon()?;
    run(databases, caller, |permissions, is_given_up| {
        let request = pintle_metrics::api::Request { path, parameters, now: now_millis(), is_given_up };
        let visible = VisibleSeries {
            source: tsdb,
            since: &|labels| permissions.series(labels.get("job"), labels.get("namespace")),
        };
        let response = pintle_metrics::api::respond(&Aliased(&visible), &request);
        Response { code: response.code, media_type: JSON, body: response.json }
    })
}

pub(super) fn logs(
    databases: &Databases,
    caller: &Arc<Caller>,
    path: &str,
    parameters: &Parameters,
) -> Result<Response, Status> {
    let retained = databases.archives().into_iter().filter(|directory| directory.is_retained());
    let archives = retained.map(|directory| directory.open_soon()).collect::<Result<Vec<_>, _>>()?;
    if archives.is_empty() {
        return Err(not_retained("logs"));
    }
    run(databases, caller, |permissions, is_given_up| {
        let may_see = &|labels: &_| permissions.stream(labels).is_some();
        let request = pintle_logs::api::Request { path, parameters, now: now_nanos(), may_see, is_given_up };
        let source = &Several(archives.iter().map(|one| *one as _).collect());
        let visible = VisibleLines { source, since: &|labels| permissions.stream(labels) };
        let response = pintle_logs::api::respond(&visible, &request);
        Response { code: response.code, media_type: response.media_type, body: response.body }
    })
}

/// Runs `query`, which must poll its second argument to learn whether it is cancelled.
fn run(
    databases: &Databases,
    caller: &Arc<Caller>,
    query: impl FnOnce(&Permissions, &(dyn Fn() -> bool + Sync)) -> Response,
) -> Result<Response, Status> {
    caller.only_payload().map_err(failed)?;
    priority::set_niceness(limits::QUERY_NICENESS);
    let (began, checked_millis) = (Instant::now(), AtomicU64::new(0));
    let (is_cancelled, lacked_memory) = (AtomicBool::new(false), AtomicBool::new(false));
    // A log query polls once per line, which is too often for a system call.
    let is_given_up = || {
        let elapsed = began.elapsed();
        let millis = elapsed.as_millis() as u64;
        if checked_millis.load(Relaxed) != millis {
            checked_millis.store(millis, Relaxed);
            let is_short = databases.is_short_of_memory.load(Relaxed);
            lacked_memory.fetch_or(is_short, Relaxed);
            is_cancelled.fetch_or(is_short || elapsed > limits::QUERY_TIME || caller.has_left(), Relaxed);
        }
        is_cancelled.load(Relaxed)
    };
    let server = Arc::clone(caller);
    let namespaces = move |name: &str| serde_json::from_str(&server.ask(Callback::Namespace(name.to_owned()))?).ok();
    let response = query(&Permissions::new(caller.clone(), Box::new(namespaces)), &is_given_up);
    if lacked_memory.into_inner() {
        let text = "the query was cancelled at the memory limit for metrics and logs; \
                    narrow it, or raise `records: memory-limit` in the server's configuration";
        return Err(Status::too_many_requests(text, 1));
    }
    Ok(response)
}
