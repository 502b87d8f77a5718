//! `bench scale`: creates Deployments of a hundred replicas until the requested number of pods runs, while measuring
//! API latency.
//!
//! Latency is measured with small requests at a steady rate, each on its own connection: creating a ConfigMap, reading
//! a Deployment, listing 500 pods, and listing all of them. Results during and after pod startup are reported
//! separately.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use http::Request;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::{PartialObjectMeta, PostParams};
use parking_lot::Mutex;
use pintle_base::task::Group;
use pintle_base::{clock, sample};
use pintle_client::SharedReflector;
use pintle_client::reflector::Selection;
use serde_json::{Value, json};

use super::{Common, Target, make_namespace, remove_namespace, usage, write_json};

const NAMESPACE: &str = "pintle-bench-scale";
/// Replicas of one Deployment; the last one takes what is left.
const REPLICAS: u32 = 100;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    common: Common,
    /// Number of pods to run
    #[arg(long, default_value_t = 5000)]
    pods: u32,
    /// Create no further Deployment while this many pods have yet to start; by default all are created at once
    #[arg(long, value_name = "PODS", value_parser = clap::value_parser!(u32).range(1..))]
    starting: Option<u32>,
    /// How long to measure API latency once all pods run
    #[arg(long, default_value_t = 20, value_name = "SECONDS")]
    seconds: u64,
    /// Give up when not all pods run after this many seconds
    #[arg(long, default_value_t = 900, value_name = "SECONDS")]
    limit: u64,
    /// Leave the pods running, in the namespace pintle-bench-scale
    #[arg(long)]
    keep: bool,
}

pub async fn run(args: Args) -> Result<()> {
    let target = Target::of(&args.common.name)?;
    target.within(measure(&target, &args)).await
}

async fn measure(target: &Target, args: &Args) -> Result<()> {
    let limit = Duration::from_secs(args.limit);
    let (client, nodes) = (target.client()?, target.status().await?.ready_nodes);
    make_namespace(&client, NAMESPACE, Duration::from_secs(30)).await?;
    let (term, idle) = (target.term().await?, usage::read(target));

    let selection = Selection::fields(format!("metadata.namespace={NAMESPACE},status.phase=Running"));
    let running = Running::start(client.clone(), selection, &target.group);
    running.ready().await;
    let (busy, load) = (Latencies::default(), target.group.child("load"));
    start_probes(target, args.pods, &busy, &load)?;
    let (created, all) = start_pods(&client, &running, args).await?;
    let full = usage::read(target);
    load.stop(super::STOP).await.context("end the load")?;

    eprintln!("\n{} pods run; measuring API latency for {} s ...", args.pods, args.seconds);
    let (quiet, load, settled) = (Latencies::default(), target.group.child("load"), clock::now());
    start_probes(target, args.pods, &quiet, &load)?;
    clock::sleep(Duration::from_secs(args.seconds)).await;
    load.stop(super::STOP).await.context("end the load")?;
    let (after, quiet_time) = (usage::read(target), settled.elapsed());
    let elections = target.term().await? - term;
    let removed = if args.keep { None } else { Some(remove_namespace(&client, NAMESPACE, limit).await?) };

    println!("{nodes} nodes, {} pods", args.pods);
    println!("{:<34} {:>6.1} s", "create requests answered", created.as_secs_f64());
    println!(
        "{:<34} {:>6.1} s   {:.0} pods/s",
        "all pods Running",
        all.as_secs_f64(),
        f64::from(args.pods) / all.as_secs_f64()
    );
    if let Some(removed) = removed {
        println!("{:<34} {:>6.1} s", "namespace with all pods removed", removed.as_secs_f64());
    }
    busy.print("while pods start");
    quiet.print("while all run");
    println!("processes while pods start");
    print!("{}", usage::lines(&idle, &full, all.as_secs_f64()));
    println!("processes while all run");
    print!("{}", usage::lines(&full, &after, quiet_time.as_secs_f64()));
    println!("{:<34} {elections}", "elections");
    let results = json!({
        "nodes": nodes, "pods": args.pods, "running_seconds": all.as_secs_f64(),
        "removed_seconds": removed.map(|removed| removed.as_secs_f64()),
        "busy": busy.summary(), "quiet": quiet.summary(), "elections": elections,
        "processes_busy": usage::summary(&idle, &full, all.as_secs_f64()),
        "processes_quiet": usage::summary(&full, &after, quiet_time.as_secs_f64()),
    });
    write_json(args.common.json.as_deref(), &results)
}

/// A metadata-only cache of the Running pods. Caching whole pods would take more memory than a server uses.
type Running = SharedReflector<PartialObjectMeta<Pod>>;

/// Creates Deployments until `args.pods` pods run. Returns the times until the last was created and until all pods ran.
async fn start_pods(client: &kube::Client, running: &Running, args: &Args) -> Result<(Duration, Duration)> {
    let (started, mut reported) = (clock::now(), clock::now());
    let (mut made, mut created) = (0, Duration::ZERO);
    loop {
        let runs = u32::try_from(running.len()).unwrap_or(u32::MAX);
        if runs >= args.pods {
            return Ok((created, started.elapsed()));
        }
        if started.elapsed().as_secs() > args.limit {
            bail!("{runs} of {} pods run after {} s", args.pods, args.limit);
        }
        if reported.elapsed() >= Duration::from_secs(2) {
            eprintln!("  {runs:>6} of {} pods run   {:>5.0} s", args.pods, started.elapsed().as_secs_f64());
            reported = clock::now();
        }
        if made == args.pods || args.starting.is_some_and(|most| made.saturating_sub(runs) >= most) {
            clock::sleep(Duration::from_millis(20)).await;
            continue;
        }
        let replicas = REPLICAS.min(args.pods - made);
        if make_deployment(client, &format!("scale-{}", made / REPLICAS), replicas).await? {
            (made, created) = (made + replicas, started.elapsed());
        }
    }
}

/// Creates a Deployment. Returns false if the outcome is unknown and it must be retried: an overloaded server drops its
/// clients.
async fn make_deployment(client: &kube::Client, name: &str, replicas: u32) -> Result<bool> {
    let deployment: Deployment = serde_json::from_value(json!({
        "metadata": {"name": name},
        "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": {
            "metadata": {"labels": {"app": name}},
            "spec": {"containers": [{"name": "c", "image": "pintle.local/busybox:1",
                "resources": {"requests": {"cpu": "10m", "memory": "16Mi"}}}]}}}}))?;
    match Api::namespaced(client.clone(), NAMESPACE).create(&PostParams::default(), &deployment).await {
        Ok(_) => Ok(true),
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(true),
        Err(kube::Error::Api(status)) if status.code < 429 => bail!("create {name}: {}", status.message),
        Err(error) => {
            eprintln!("  {name} is retried: {error}");
            clock::sleep(Duration::from_secs(1)).await;
            Ok(false)
        }
    }
}

/// The requests whose latency is measured, with their rates per second.
const PROBES: [(&str, u64); 4] =
    [("create a ConfigMap", 10), ("get a Deployment", 10), ("list 500 pods", 2), ("list all pods", 1)];

/// The pod count up to which the last request has its full rate. Above that it is sent less often, to keep its bytes
/// per second constant.
const LISTED: u32 = 5000;

/// The latencies of each request, in the order of [`PROBES`], and the number of errors.
#[derive(Clone, Default)]
struct Latencies {
    samples: Arc<Mutex<[Vec<Duration>; PROBES.len()]>>,
    failed: Arc<AtomicUsize>,
}

impl Latencies {
    fn print(&self, when: &str) {
        println!("API latency {when} ({} errors)", self.failed.load(Ordering::Relaxed));
        for ((name, _), sample) in PROBES.iter().zip(self.samples.lock().iter()) {
            println!("{}", sample::line(&format!("  {name}"), sample));
        }
    }

    fn summary(&self) -> Value {
        let mut results = json!({"errors": self.failed.load(Ordering::Relaxed)});
        for ((name, _), sample) in PROBES.iter().zip(self.samples.lock().iter()) {
            let ms = |percent| sample::percentile(sample, percent).as_secs_f64() * 1000.0;
            results[*name] = json!({"p50_ms": ms(50), "p99_ms": ms(99), "max_ms": ms(100), "n": sample.len()});
        }
        results
    }
}

/// Starts one task per request, each with its own connection. A late response delays the next request.
fn start_probes(target: &Target, pods: u32, latencies: &Latencies, group: &Group) -> Result<()> {
    for (index, (name, rate)) in PROBES.iter().enumerate() {
        let (client, latencies) = (target.client()?, latencies.clone());
        let seconds = if index == PROBES.len() - 1 { (pods / LISTED).max(1) } else { 1 };
        let mut ticker = clock::ticker(Duration::from_secs(seconds.into()) / u32::try_from(*rate).unwrap_or(1));
        let mut number = 0u64;
        group.spawn_until_stopped("probe", async move {
            loop {
                ticker.tick().await;
                number += 1;
                let Ok(request) = probe_request(index, number) else { continue };
                let started = clock::now();
                match read(&client, request).await {
                    Ok(()) => latencies.samples.lock()[index].push(started.elapsed()),
                    // The probes start before the first Deployment exists.
                    Err(error) if is_not_found(&error) && latencies.samples.lock()[index].is_empty() => (),
                    Err(error) => {
                        eprintln!("  {name} failed: {error:#}");
                        latencies.failed.fetch_add(1, Ordering::Relaxed);
                    }
                }
            }
        });
    }
    Ok(())
}

fn is_not_found(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(kube::Error::Api(status)) if status.code == 404)
}

/// Reads a response to its end and discards it.
async fn read(client: &kube::Client, request: Request<Vec<u8>>) -> Result<()> {
    futures::io::copy_buf(client.request_stream(request).await?, &mut futures::io::sink()).await?;
    Ok(())
}

fn probe_request(index: usize, number: u64) -> Result<Request<Vec<u8>>> {
    let namespace = format!("/api/v1/namespaces/{NAMESPACE}");
    let get = |path: String| Request::get(path).header("accept", "application/json").body(Vec::new());
    let request = match index {
        0 => {
            let name = format!("ask-{}-{number}", clock::unix_millis());
            let body = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"k": "v"}});
            Request::post(format!("{namespace}/configmaps"))
                .header("content-type", "application/json")
                .body(serde_json::to_vec(&body)?)
        }
        1 => get(format!("/apis/apps/v1/namespaces/{NAMESPACE}/deployments/scale-0")),
        2 => get(format!("{namespace}/pods?limit=500")),
        _ => get("/api/v1/pods?resourceVersion=0".to_owned()),
    };
    request.context("build a request")
}
