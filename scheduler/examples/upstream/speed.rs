//! Benchmarks the whole scheduler, with its default configuration, against an in-memory API that responds immediately.
//!
//! Flow: request → [`respond`] → [`Write`] → [`apply_writes`] → the pod reflector, as a watch would deliver it.
//!
//! Invariants: the clock runs from the creation of the first measured pod to the binding of the last. A process
//! measures one scenario, because the decision histogram is process-wide.

use std::convert::Infallible;
use std::io::BufRead;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use http::{Method, Request, Response};
use http_body_util::StreamBody;
use hyper::body::Frame;
use k8s_openapi::api::core::v1::{Pod, PodCondition};
use kube::client::Body;
use pintle_base::{clock, task};
use pintle_client::{Clients, Key, LeaderGate, Leadership, Reflectors, SharedReflector};
use pintle_rules::pod_view::PodView;
use pintle_scheduler::Options;
use pintle_scheduler::framework::Sources;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};

use crate::{Failure, objects};

/// A scheduler that binds nothing for this long is stuck. It is longer than the longest backoff.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Capacity of the write queue per measured pod: more than a preempting pod causes, so that no response waits.
const WRITES_PER_POD: usize = 20;
const DECISIONS: &str = "scheduler_decision_seconds";

/// Lists are empty and at version 1. The objects are applied directly, and are newer.
const LIST: &str = r#"{"metadata":{"resourceVersion":"1"},"items":[]}"#;
const END_OF_LIST: &str = concat!(
    r#"{"type":"BOOKMARK","object":{"apiVersion":"v1","kind":"Any","metadata":"#,
    r#"{"resourceVersion":"1","annotations":{"k8s.io/initial-events-end":"true"}}}}"#,
    "\n"
);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Workload {
    set_up: Vec<Value>,
    /// This pod is scheduled before the clock starts: a scheduler that has bound it is running and has seen all nodes.
    first: Pod,
    measured: Vec<Pod>,
}

/// The effect of a request on a pod.
enum Write {
    Bind(Value),
    Patch(Value),
    Delete,
}

type ApiResponse = Response<StreamBody<BoxStream<'static, Result<Frame<Bytes>, Infallible>>>>;

/// Prints pods a second, and the 99th percentile of a decision in seconds.
pub fn run(input: impl BufRead) -> Result<(), Failure> {
    let workload = serde_json::from_reader(input)?;
    let (rate, p99) = tokio::runtime::Runtime::new()?.block_on(measure(workload))?;
    println!("{rate} {p99}");
    Ok(())
}

async fn measure(workload: Workload) -> Result<(f64, f64), Failure> {
    let count = workload.measured.len();
    let (writes, written) = mpsc::channel(WRITES_PER_POD * (count + 1));
    let clients = Clients::in_process(tower::service_fn(move |request| respond(request, writes.clone())));
    let group = task::Group::new("speed");
    let reflectors = Reflectors::for_controllers(clients.unfenced(), &group);
    let (leadership, gate) = watch::channel(Leadership::default());
    pintle_scheduler::run(clients, reflectors.clone(), LeaderGate::new(gate), &Options::default(), &group)?;

    let sources = Sources::new(&reflectors);
    objects::start_reflectors(&sources);
    clock::timeout(TIMEOUT, reflectors.ready()).await.map_err(|_| "the reflectors got no lists")?;
    objects::apply(&sources, workload.set_up)?;
    let pods = reflectors.of::<PodView>();
    let (bindings, mut bound) = mpsc::channel(count + 1);
    group.spawn_until_stopped("pods", apply_writes(written, pods.clone(), bindings));
    leadership.send_replace(Leadership { leading: true, term: 1 });
    place(vec![workload.first], &pods, &mut bound).await?;

    let (before, began) = (decisions()?, clock::now());
    place(workload.measured, &pods, &mut bound).await?;
    let rate = count as f64 / (clock::now() - began).as_secs_f64();
    Ok((rate, p99(&before, &decisions()?)))
}

/// Creates the pods and waits until all are bound.
async fn place(
    new: Vec<Pod>,
    pods: &SharedReflector<PodView>,
    bound: &mut mpsc::Receiver<bool>,
) -> Result<(), Failure> {
    let count = new.len();
    new.iter().for_each(|pod| pods.apply(pod.into()));
    for _ in 0..count {
        if !clock::timeout(TIMEOUT, bound.recv()).await.ok().flatten().ok_or("pods are left unbound")? {
            return Err("a pod is bound twice".into());
        }
    }
    Ok(())
}

/// Accepts every write. Those to pods take effect; others, such as events, are discarded.
async fn respond(request: Request<Body>, writes: mpsc::Sender<(Key, Write)>) -> Result<ApiResponse, Failure> {
    let (head, body) = request.into_parts();
    let text = |text: &'static str| stream::iter([Ok(Frame::data(Bytes::from_static(text.as_bytes())))]);
    let reply = |stream: BoxStream<'static, _>| Ok(Response::new(StreamBody::new(stream)));
    if head.method == Method::GET && head.uri.query().is_some_and(|query| query.contains("watch=true")) {
        return reply(text(END_OF_LIST).chain(stream::pending()).boxed());
    }
    if head.method == Method::GET {
        return reply(text(LIST).boxed());
    }
    let path: Vec<&str> = head.uri.path().split('/').collect();
    if let ["", "api", "v1", "namespaces", namespace, "pods", name, rest @ ..] = path.as_slice() {
        let body = body.collect_bytes().await?;
        let write = match (head.method, rest) {
            (Method::POST, ["binding"]) => Write::Bind(serde_json::from_slice(&body)?),
            (Method::PATCH, ["status"]) => Write::Patch(serde_json::from_slice(&body)?),
            (Method::DELETE, []) => Write::Delete,
            (method, _) => return Err(format!("{method} {} is not served", head.uri).into()),
        };
        writes.send((Key::new(*namespace, *name), write)).await.map_err(|_| "the measurement is over")?;
    }
    reply(text("{}").boxed())
}

/// Applies writes to the pods. For each binding, sends to `bindings` whether it was the pod's first.
async fn apply_writes(
    mut written: mpsc::Receiver<(Key, Write)>,
    pods: SharedReflector<PodView>,
    bindings: mpsc::Sender<bool>,
) {
    while let Some((key, write)) = written.recv().await {
        let Some(mut pod) = pods.get(&key).map(|pod| (*pod).clone()) else { continue };
        let version = pintle_client::object::resource_version(&pod.metadata);
        pod.metadata.resource_version = Some((version + 1).to_string());
        match write {
            Write::Bind(binding) => {
                let node = binding["target"]["name"].as_str().map(str::to_owned);
                let earlier = std::mem::replace(&mut pod.spec.get_or_insert_default().node_name, node);
                patch(&mut pod, &json!({"nominatedNodeName": null}));
                pods.apply(pod);
                let _ = bindings.send(earlier.is_none()).await;
            }
            Write::Patch(change) => {
                patch(&mut pod, &change["status"]);
                pods.apply(pod);
            }
            // Victims are deleted without a grace period.
            Write::Delete => pods.remove(pod),
        }
    }
}

/// Merges the fields of a status that a scheduler writes.
fn patch(pod: &mut PodView, change: &Value) {
    let status = pod.status.get_or_insert_default();
    if let Some(node) = change.get("nominatedNodeName") {
        status.nominated_node_name = node.as_str().map(str::to_owned);
    }
    for condition in Vec::<PodCondition>::deserialize(&change["conditions"]).unwrap_or_default() {
        let conditions = status.conditions.get_or_insert_default();
        conditions.retain(|old| old.type_ != condition.type_);
        conditions.push(condition);
    }
}

/// The buckets of the histogram of decisions: a bound in seconds, and the decisions that took no longer.
fn decisions() -> Result<Vec<(f64, u64)>, Failure> {
    let families = prometheus::gather();
    let series =
        families.iter().find(|family| family.name() == DECISIONS).and_then(|family| family.get_metric().first());
    let histogram = series.ok_or_else(|| format!("there is no series {DECISIONS}"))?.get_histogram();
    let buckets = histogram.get_bucket().iter().map(|bucket| (bucket.upper_bound(), bucket.cumulative_count()));
    Ok(buckets.chain([(f64::INFINITY, histogram.get_sample_count())]).collect())
}

/// Returns the upper bound of the percentile's bucket, so it never underestimates.
fn p99(before: &[(f64, u64)], after: &[(f64, u64)]) -> f64 {
    let mut since = after.iter().zip(before).map(|((bound, after), (_, before))| (*bound, after - before));
    let all = since.clone().next_back().map_or(0, |(_, count)| count);
    since.find(|(_, count)| count * 100 >= all * 99).map_or(f64::INFINITY, |(bound, _)| bound)
}
