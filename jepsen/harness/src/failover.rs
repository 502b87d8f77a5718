//! Failover benchmark: repeatedly kills the leader under load, and measures the effect on clients and controllers.
//!
//! The write gap is the longest time around a kill in which no write of any client was acknowledged. The controller
//! downtime lasts from the kill until the Deployment controller has acted on a change made after it. A write counts as
//! lost if it was acknowledged and is missing from a consistent list at the end.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Namespace;
use kube::Api;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use pintle_base::clock;
use pintle_base::task::Group;
use serde_json::json;

use crate::cluster::Cluster;
use crate::writers::{self, Log};
use pintle_base::sample;

const NAMESPACE: &str = "pintle-failover";
const PROBE: &str = "probe";
/// Timeout of every step. Exceeding it is a failure.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(clap::Args)]
pub struct Args {
    /// How often the leader is killed
    #[arg(long, default_value_t = 20)]
    kills: u32,
    /// Clients that write, each over a connection of its own
    #[arg(long, default_value_t = 5)]
    clients: u32,
    /// Writes per second, all clients together
    #[arg(long, default_value_t = 50)]
    rate: u32,
    /// Seconds to wait between the cluster's recovery and the next kill
    #[arg(long, default_value_t = 2)]
    settle: u64,
    /// Write the results to this file as JSON
    #[arg(long)]
    json: Option<std::path::PathBuf>,
}

pub async fn run(cluster: &Cluster, args: &Args) -> Result<()> {
    if args.clients == 0 || args.rate == 0 {
        bail!("there must be at least one client and one write per second");
    }
    let group = Group::new("failover");
    let client = cluster.client(&group).await?;
    cluster.whole(TIMEOUT).await?;
    prepare(&client).await?;

    let (log, load) = (Log::default(), group.child("load"));
    let period = Duration::from_secs(1) * args.clients / args.rate;
    for number in 0..args.clients {
        let writer = cluster.client(&load).await?;
        writers::start(writer, NAMESPACE, &format!("write-{number}"), period, log.clone(), &load);
    }
    clock::sleep(Duration::from_secs(args.settle)).await;

    let (mut gaps, mut away) = (Vec::new(), Vec::new());
    for kill in 1..=args.kills {
        let leader = cluster.whole(TIMEOUT).await?;
        let (gap, controllers) = one_kill(cluster, &client, &leader, kill, &log).await?;
        println!(
            "kill {kill:>3}: {leader}   write gap {:>5} ms   controllers back after {:>5} ms",
            gap.as_millis(),
            controllers.as_millis()
        );
        gaps.push(gap);
        away.push(controllers);
        cluster.start(&leader).await?;
        cluster.whole(TIMEOUT).await?;
        clock::sleep(Duration::from_secs(args.settle)).await;
    }
    load.stop(TIMEOUT).await?;

    let lost = find_lost(&log, &client).await?;
    let writes = log.writes().len();
    println!("{}", sample::line("write gap", &gaps));
    println!("{}", sample::line("controllers act again", &away));
    println!("{writes} writes acknowledged, {} lost", lost.len());
    if let Some(path) = &args.json {
        let ms = |list: &[Duration]| -> Vec<u128> { list.iter().map(Duration::as_millis).collect() };
        let results =
            json!({"write_gap_ms": ms(&gaps), "controllers_ms": ms(&away), "acknowledged": writes, "lost": lost});
        std::fs::write(path, serde_json::to_string_pretty(&results)?).context("write the results")?;
    }
    let namespaces: Api<Namespace> = Api::all(client);
    namespaces.delete(NAMESPACE, &DeleteParams::default()).await.context("remove the namespace")?;
    group.stop(TIMEOUT).await?;
    if !lost.is_empty() {
        bail!("{} acknowledged writes are lost, the first: {}", lost.len(), lost[0]);
    }
    Ok(())
}

/// Returns the lost writes. It retries, because a server that is busy with reconnecting nodes may respond too late.
async fn find_lost(log: &Log, client: &kube::Client) -> Result<Vec<String>> {
    let deadline = clock::now() + TIMEOUT;
    loop {
        match log.lost(client, NAMESPACE).await {
            Err(_) if clock::now() < deadline => clock::sleep(Duration::from_secs(1)).await,
            result => return result,
        }
    }
}

/// Creates a namespace and a Deployment with no replicas, which needs no node: the controller acts on its ReplicaSet.
async fn prepare(client: &kube::Client) -> Result<()> {
    let namespace: Namespace = serde_json::from_value(json!({"metadata": {"name": NAMESPACE}}))?;
    let namespaces: Api<Namespace> = Api::all(client.clone());
    namespaces
        .create(&PostParams::default(), &namespace)
        .await
        .context("create the namespace (left from an earlier run?)")?;
    let deployment: Deployment = serde_json::from_value(json!({
        "metadata": {"name": PROBE},
        "spec": {"replicas": 0, "selector": {"matchLabels": {"app": PROBE}}, "template": {
            "metadata": {"labels": {"app": PROBE}},
            "spec": {"containers": [{"name": "c", "image": "pintle.local/busybox:1"}]}}}}))?;
    let deployments: Api<Deployment> = Api::namespaced(client.clone(), NAMESPACE);
    let deadline = clock::now() + TIMEOUT;
    loop {
        match deployments.create(&PostParams::default(), &deployment).await {
            Ok(_) => return Ok(()),
            Err(error) if clock::now() > deadline => return Err(error).context("create the probe"),
            Err(_) => clock::sleep(Duration::from_millis(100)).await,
        }
    }
}

async fn one_kill(
    cluster: &Cluster,
    client: &kube::Client,
    leader: &str,
    number: u32,
    log: &Log,
) -> Result<(Duration, Duration)> {
    let killed = clock::now();
    cluster.kill(leader).await?;
    controllers_back(client, number).await?;
    let acted = clock::now();
    let deadline = killed + TIMEOUT;
    // Ten acknowledgements a little later make sure that the gap is over.
    while log.writes().iter().filter(|write| write.answered > acted).count() < 10 {
        if clock::now() > deadline {
            bail!("no writes get through {} s after the kill", TIMEOUT.as_secs());
        }
        clock::sleep(Duration::from_millis(20)).await;
    }
    Ok((log.longest_gap(killed, clock::now()), acted - killed))
}

/// Changes the probe until that succeeds, then waits until the controller has observed it.
async fn controllers_back(client: &kube::Client, number: u32) -> Result<()> {
    let started = clock::now();
    let deployments: Api<Deployment> = Api::namespaced(client.clone(), NAMESPACE);
    let change = json!({"spec": {"template": {"metadata": {"annotations": {"kill": number.to_string()}}}}});
    let mut generation = None;
    loop {
        if started.elapsed() > TIMEOUT {
            bail!("controllers do not act {} s after the kill", TIMEOUT.as_secs());
        }
        let attempt = Duration::from_millis(500);
        match generation {
            None => {
                let (params, patch) = (PatchParams::default(), Patch::Merge(&change));
                if let Ok(Ok(changed)) = clock::timeout(attempt, deployments.patch(PROBE, &params, &patch)).await {
                    generation = changed.metadata.generation;
                }
            }
            Some(wanted) => {
                if let Ok(Ok(found)) = clock::timeout(attempt, deployments.get(PROBE)).await
                    && found.status.and_then(|status| status.observed_generation) >= Some(wanted)
                {
                    return Ok(());
                }
            }
        }
        clock::sleep(Duration::from_millis(10)).await;
    }
}
