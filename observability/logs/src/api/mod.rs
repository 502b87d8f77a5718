//! Loki's HTTP query API, as Grafana and logcli call it: a request in, a response out. Of HTTP it knows only the status
//! codes.
//!
//! Flow: [`respond`] → [`parameters`] → [`crate::logql`] → [`write`]. Always holds: no response, and no error, reveals
//! anything about a stream that [`Request::may_see`] rejects.

mod parameters;
#[cfg(test)]
mod tests;
mod write;

use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use pintle_base::error::Chain;
use serde_json::json;

use crate::batch::{Labels, Nanos};
use crate::logql::buckets::Steps;
use crate::logql::limits::{SAMPLED_LINES, SELECTORS};
use crate::logql::metric::Expression;
use crate::logql::parse::{self, Query};
use crate::logql::pipeline::Pipeline;
use crate::logql::{QueryError, SECOND, Search, refuse};
use crate::search::{Direction, SearchError, Source};

#[doc(hidden)]
pub use crate::compat::api::*;

/// Default lookback of a request without `start`.
const QUERIES_SINCE: Nanos = 3_600 * SECOND;
const LABELS_SINCE: Nanos = 6 * QUERIES_SINCE;
/// The Loki version whose API this implements. Clients choose their requests by it.
const LOKI_VERSION: &str = "3.0.0";

pub struct Request<'a> {
    /// The path below `/loki/api/v1/`, such as `query_range` or `label/pod/values`.
    pub path: &'a str,
    /// The decoded query string and form body. A name may occur more than once.
    pub parameters: &'a [(String, String)],
    pub now: Nanos,
    /// Authorizes the user for a stream. It receives the stored labels, never labels that a query produced.
    pub may_see: &'a (dyn Fn(&Labels) -> bool + Sync),
    /// Reports cancellation. It is polled as often as once a line, so it has to be cheap. Once it returns true it must
    /// keep doing so, and the response has status 504.
    pub is_given_up: &'a (dyn Fn() -> bool + Sync),
}

#[derive(Debug)]
pub struct Response {
    pub code: u16,
    pub media_type: &'static str,
    pub body: Vec<u8>,
}

/// Handles one request, and blocks while `source` searches. An error is plain text, as in Loki.
pub fn respond(source: &dyn Source, request: &Request<'_>) -> Response {
    let search = Search { source, may_see: request.may_see, is_given_up: request.is_given_up };
    let body = match request.path.splitn(4, '/').collect::<Vec<_>>()[..] {
        ["query_range"] => query_range(&search, request),
        ["query"] => query(&search, request),
        ["labels" | "label"] => labels(&search, request, None),
        ["label", name, "values"] => labels(&search, request, Some(name)),
        ["series"] => series(&search, request),
        ["index", "stats"] => statistics(&search, request),
        ["status", "buildinfo"] => Ok(build()),
        _ => return failure(404, "404 page not found"),
    };
    match body {
        Ok(body) => Response { code: 200, media_type: "application/json", body: body.into_bytes() },
        Err(error @ (QueryError::Refused(_) | QueryError::Search(SearchError::TooLarge))) => failure(400, error),
        Err(error @ QueryError::Search(SearchError::GivenUp)) => failure(504, error),
        Err(QueryError::Search(error)) => {
            tracing::warn!(error = %Chain(&error), "log query failed");
            failure(500, "cannot read the stored logs; see the server's log for the cause")
        }
    }
}

fn failure(code: u16, text: impl ToString) -> Response {
    Response { code, media_type: "text/plain; charset=utf-8", body: text.to_string().into_bytes() }
}

fn query_range(search: &Search<'_>, request: &Request<'_>) -> Result<String, QueryError> {
    let time = request.time_range(QUERIES_SINCE)?;
    match parse::query(request.get("query").unwrap_or_default())? {
        Query::Lines(_) if request.duration("interval")?.is_some_and(|interval| interval > 0) => {
            refuse("the parameter interval is not supported")
        }
        Query::Lines(pipeline) => {
            Ok(write::streams(&search.lines(&pipeline, time, request.direction()?, request.limit()?)?))
        }
        Query::Metric(expression) => {
            let steps = Steps::new(time.start, time.end, request.step(&time)?)?;
            Ok(write::matrix(&expression.evaluate(search, steps)?, steps))
        }
    }
}

fn query(search: &Search<'_>, request: &Request<'_>) -> Result<String, QueryError> {
    let at = request.time("time")?.unwrap_or(request.now);
    match parse::query(request.get("query").unwrap_or_default())? {
        Query::Lines(_) => refuse("log queries are not supported as an instant query type; use query_range"),
        Query::Metric(Expression::Number(value)) => Ok(write::scalar(at, value)),
        Query::Metric(expression) => Ok(write::vector(&expression.evaluate(search, Steps::new(at, at, SECOND)?)?, at)),
    }
}

/// Lists the values of the label `name`, or without one the names of all labels.
fn labels(search: &Search<'_>, request: &Request<'_>, name: Option<&str>) -> Result<String, QueryError> {
    let streams = streams(search, &selector(request.get("query"))?, request.time_range(LABELS_SINCE)?)?;
    let found: BTreeSet<&String> = match name {
        Some(name) => streams.iter().filter_map(|stream| stream.get(name)).collect(),
        None => streams.iter().flat_map(|stream| stream.keys()).collect(),
    };
    Ok(write::data(&found))
}

fn series(search: &Search<'_>, request: &Request<'_>) -> Result<String, QueryError> {
    let mut selectors: Vec<_> = request.all("match[]").chain(request.all("match")).map(Some).collect();
    if selectors.len() > SELECTORS {
        return refuse(format!("a request for series takes at most {SELECTORS} selectors"));
    }
    selectors.resize(selectors.len().max(1), None);
    let mut found = BTreeSet::new();
    for text in selectors {
        found.extend(streams(search, &selector(text)?, request.time_range(QUERIES_SINCE)?)?);
    }
    Ok(write::data(&found))
}

/// Serves `index/stats`. Grafana calls it while the user types, so no text is scanned, and the bytes are estimated from
/// the newest lines.
fn statistics(search: &Search<'_>, request: &Request<'_>) -> Result<String, QueryError> {
    let (chunks, entries) = (AtomicUsize::new(0), AtomicUsize::new(0));
    search.select(&selector(request.get("query"))?, request.time_range(QUERIES_SINCE)?, |selection| {
        search.source.scan(selection, false, &|_, lines| {
            chunks.fetch_add(1, Ordering::Relaxed);
            entries.fetch_add(lines.count(), Ordering::Relaxed);
            ControlFlow::Continue(())
        })?;
        let (chunks, entries) = (chunks.load(Ordering::Relaxed), entries.load(Ordering::Relaxed));
        let sample = search.source.first(selection, Direction::Backward, SAMPLED_LINES, &|_, _| true)?;
        let bytes =
            sample.iter().map(|entry| entry.line.len()).sum::<usize>().saturating_mul(entries) / sample.len().max(1);
        let streams = search.source.streams(selection)?.len();
        Ok(json!({"streams": streams, "chunks": chunks, "entries": entries, "bytes": bytes}).to_string())
    })
}

fn build() -> String {
    let revision = concat!("pintle-", env!("CARGO_PKG_VERSION"));
    json!({"version": LOKI_VERSION, "revision": revision, "branch": "", "buildUser": "", "buildDate": "", "goVersion": ""}).to_string()
}

/// Parses the stream selector of a log query. A missing query selects all streams.
fn selector(text: Option<&str>) -> Result<Pipeline, QueryError> {
    match text.map(parse::query).transpose()? {
        Some(Query::Lines(pipeline)) => Ok(pipeline.without_stages()),
        Some(Query::Metric(_)) => refuse("only a stream selector is supported here"),
        None => Ok(Pipeline::default()),
    }
}

fn streams(search: &Search<'_>, selector: &Pipeline, time: Range<Nanos>) -> Result<Vec<Arc<Labels>>, SearchError> {
    search.select(selector, time, |selection| search.source.streams(selection))
}
