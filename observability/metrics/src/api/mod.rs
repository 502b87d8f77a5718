//! The HTTP query API of Prometheus 3, below `/api/v1/`: a path and parameters in, a status code and JSON out.
//!
//! Flow: the caller's HTTP server → [`respond`] → [`crate::promql::Engine`] → [`Source`]. All data is read through the
//! source, so a response reveals only what the source does. The caller enforces deadlines: the parameter `timeout` is
//! ignored here.

pub mod limits;

mod json;
mod parameters;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use crate::promql::{Engine, Error, Value};
use crate::series::{Labels, Millis, NAME, Source};
use json::Json;

#[doc(hidden)]
pub use crate::compat::api::*;

/// The build info. Clients choose their requests by the version, so it is that of the Prometheus whose API this
/// implements.
const BUILD: &str =
    r#"{"version":"3.0.0","revision":"pintle","branch":"","buildUser":"","buildDate":"","goVersion":""}"#;

/// The paths with a constant response. The database has no help texts or exemplars, and the collector serves rules and
/// alerts.
const CONSTANT: [(&str, &str); 5] = [
    ("status/buildinfo", BUILD),
    ("metadata", "{}"),
    ("rules", r#"{"groups":[]}"#),
    ("alerts", r#"{"alerts":[]}"#),
    ("query_exemplars", "[]"),
];

pub struct Request<'a> {
    /// The decoded path below `/api/v1/`, such as `query_range` or `label/pod/values`.
    pub path: &'a str,
    /// The decoded query string and form body. The first occurrence of a repeated name wins, except that every
    /// `match[]` is used.
    pub parameters: &'a [(String, String)],
    pub now: Millis,
    /// Reports cancellation. It is polled about once per millisecond of work; if it returns true, the response has
    /// status 503.
    pub is_given_up: &'a dyn Fn() -> bool,
}

pub struct Response {
    pub code: u16,
    pub json: Vec<u8>,
}

/// An error response.
struct Failure {
    code: u16,
    kind: &'static str,
    text: String,
}

/// Whether `limit` has truncated the data.
type IsCut = bool;

/// Handles a request. It blocks while it reads and computes.
pub fn respond(source: &dyn Source, request: &Request<'_>) -> Response {
    let mut out = Json::default();
    out.raw(r#"{"status":"success","data":"#);
    let mut outcome = route(Engine::new(source, request.is_given_up), request, &mut out);
    if out.is_full() {
        let text =
            format!("the result has more than {} MiB; select fewer series or steps", limits::RESPONSE_BYTES >> 20);
        outcome = Err(Failure { code: 422, kind: "execution", text });
    }
    match outcome {
        Ok(is_cut) => {
            out.raw(if is_cut { r#","warnings":["results truncated due to limit"]}"# } else { "}" });
            Response { code: 200, json: out.0 }
        }
        Err(Failure { code, kind, text }) => {
            let mut out = Json::default();
            out.raw(r#"{"status":"error","errorType":"#).string(kind).raw(r#","error":"#).string(&text).raw("}");
            Response { code, json: out.0 }
        }
    }
}

fn route(mut engine: Engine<'_>, request: &Request<'_>, out: &mut Json) -> Result<IsCut, Failure> {
    if let Some((_, data)) = CONSTANT.iter().find(|(path, _)| *path == request.path) {
        out.raw(data);
        return Ok(false);
    }
    engine.lookback = request.duration("lookback_delta")?.filter(|millis| *millis > 0).unwrap_or(engine.lookback);
    let label = request.path.strip_prefix("label/").and_then(|rest| rest.strip_suffix("/values"));
    match (request.path, label) {
        ("query", _) => query(&engine, request, out),
        ("query_range", _) => query_range(&engine, request, out),
        ("series", _) => series(&engine, request, out),
        ("labels", _) => label_names(&engine, request, out),
        (_, Some(label)) if !label.is_empty() => label_values(&engine, request, &parameters::label_name(label), out),
        (path, _) => Err(Failure { code: 404, kind: "not_found", text: format!("unknown path {path:?}") }),
    }
}

fn query(engine: &Engine<'_>, request: &Request<'_>, out: &mut Json) -> Result<IsCut, Failure> {
    let (at, limit) = (request.time("time")?.unwrap_or(request.now), request.limit()?);
    let value =
        engine.instant(request.get("query").unwrap_or_default(), at).map_err(|error| failure("query", error))?;
    Ok(result(value, at, limit, out))
}

fn query_range(engine: &Engine<'_>, request: &Request<'_>, out: &mut Json) -> Result<IsCut, Failure> {
    let needed = |name: &str, value: Option<Millis>| value.ok_or_else(|| invalid(name, "no value is given"));
    let (start, end) = (needed("start", request.time("start")?)?, needed("end", request.time("end")?)?);
    let (step, limit) = (needed("step", request.duration("step")?)?, request.limit()?);
    let matrix = engine.range(request.get("query").unwrap_or_default(), start..=end, step);
    Ok(result(Value::Matrix(matrix.map_err(|error| failure("query", error))?), end, limit, out))
}

fn result(value: Value, at: Millis, limit: usize, out: &mut Json) -> IsCut {
    let mut is_cut = false;
    match value {
        Value::Scalar(value) => _ = out.raw(r#"{"resultType":"scalar","result":"#).point(at, value),
        Value::Text(text) => {
            _ = out.raw(r#"{"resultType":"string","result":["#).time(at).raw(",").string(&text).raw("]")
        }
        Value::Vector(all) => {
            is_cut = out.raw(r#"{"resultType":"vector","result":"#).list(all, limit, |out, (labels, value)| {
                out.raw(r#"{"metric":"#).labels(&labels).raw(r#","value":"#).point(at, value).raw("}");
            });
        }
        Value::Matrix(all) => {
            is_cut = out.raw(r#"{"resultType":"matrix","result":"#).list(all, limit, |out, (labels, samples)| {
                out.raw(r#"{"metric":"#).labels(&labels).raw(r#","values":"#);
                out.list(samples, usize::MAX, |out, sample| _ = out.point(sample.at, sample.value));
                out.raw("}");
            });
        }
    }
    out.raw("}");
    is_cut
}

fn series(engine: &Engine<'_>, request: &Request<'_>, out: &mut Json) -> Result<IsCut, Failure> {
    if request.selectors()?.is_empty() {
        return Err(invalid("match[]", "no value is given"));
    }
    let mut found = Listed::new(request.limit()?);
    each_series(engine, request, &mut |labels| found.add(labels))?;
    Ok(out.list(found.items, found.limit, |out, labels| _ = out.labels(&labels)))
}

fn label_names(engine: &Engine<'_>, request: &Request<'_>, out: &mut Json) -> Result<IsCut, Failure> {
    let mut found = Listed::new(request.limit()?);
    each_series(engine, request, &mut |labels| labels.iter().try_for_each(|(name, _)| found.add(name)))?;
    Ok(out.list(found.items, found.limit, |out, name| _ = out.string(&name)))
}

fn label_values(engine: &Engine<'_>, request: &Request<'_>, name: &str, out: &mut Json) -> Result<IsCut, Failure> {
    let mut found = Listed::new(request.limit()?);
    each_series(engine, request, &mut |labels| match labels.get(name) {
        "" => Ok(()),
        value => found.add(value),
    })?;
    if name == NAME && request.selectors()?.is_empty() {
        let views = engine.views(request.period()?);
        let added = views.and_then(|views| views.into_iter().try_for_each(|view| found.add(view)));
        added.map_err(|error| failure("match[]", error))?;
    }
    Ok(out.list(found.items, found.limit, |out, value| _ = out.string(&value)))
}

/// Visits the series of each `match[]`, or all series if there is none.
fn each_series(
    engine: &Engine<'_>,
    request: &Request<'_>,
    each: &mut dyn FnMut(&Labels) -> Result<(), Error>,
) -> Result<(), Failure> {
    let (selectors, time) = (request.selectors()?, request.period()?);
    let outcome = match selectors[..] {
        [] => engine.series(None, time, each),
        _ => selectors.iter().try_for_each(|selector| engine.series(Some(selector), time.clone(), each)),
    };
    outcome.map_err(|error| failure("match[]", error))
}

/// The smallest distinct items in sorted order: up to the limit, plus one to detect truncation.
struct Listed<T: Item + ?Sized> {
    items: BTreeSet<T::Owned>,
    limit: usize,
    bytes: usize,
}

trait Item: Ord + ToOwned<Owned: Ord> {
    /// The memory of the item in a set.
    fn bytes(&self) -> usize;
}

impl Item for str {
    fn bytes(&self) -> usize {
        48 + self.len()
    }
}

impl Item for Labels {
    fn bytes(&self) -> usize {
        48 + self.iter().map(|(name, value)| 32 + name.len() + value.len()).sum::<usize>()
    }
}

impl<T: Item + ?Sized> Listed<T> {
    fn new(limit: usize) -> Self {
        Self { items: BTreeSet::new(), limit, bytes: 0 }
    }

    fn add(&mut self, item: &T) -> Result<(), Error> {
        if self.items.contains(item) {
            return Ok(());
        }
        self.items.insert(item.to_owned());
        self.bytes += item.bytes();
        if self.items.len() - 1 > self.limit {
            self.bytes -= self.items.pop_last().map_or(0, |last| T::bytes(std::borrow::Borrow::borrow(&last)));
        }
        if self.bytes > limits::LISTED_BYTES { Err(Error::Limit("list too many series or values")) } else { Ok(()) }
    }
}

/// Converts a query error to an error response. `parameter` is the one that held the text of the query.
fn failure(parameter: &str, error: Error) -> Failure {
    let text = error.to_string();
    match error {
        Error::Parse { .. } => invalid(parameter, &text),
        Error::Invalid(_) => Failure { code: 400, kind: "bad_data", text },
        Error::Execution(_) | Error::Limit(_) | Error::Memory => Failure { code: 422, kind: "execution", text },
        Error::GivenUp => Failure { code: 503, kind: "timeout", text },
        Error::Source(cause) => Failure { code: 500, kind: "internal", text: format!("{text}: {cause}") },
    }
}

fn invalid(parameter: &str, why: &str) -> Failure {
    Failure { code: 400, kind: "bad_data", text: format!("invalid parameter {parameter:?}: {why}") }
}
