//! `pintle status`: a one-screen summary with the leader, the Ready nodes and the next command to run.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use pintle_base::clock;
use pintle_cluster::health::{self, CheckedStatus};
use pintle_cluster::history;
use pintle_common::admin_api;
use pintle_common::exit::{self, Exit};
use pintle_common::output::{Format, plain};
use pintle_local::control;
use pintle_local::state::{DEFAULT, Layout, clusters, command};

use crate::access::{Access, AccessArgs};
use crate::admin::{any_server, node_health, report};
use crate::init::{ADMIN_KUBECONFIG, SERVICE_DIRECTORY};
use crate::install::{self, Installation};

const DETAILS_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(clap::Args)]
pub struct StatusArgs {
    /// Name of the local cluster; if there is no default cluster, the installation on this machine is used, or else the
    /// kubeconfig's cluster
    #[arg(long, default_value = DEFAULT, conflicts_with_all = ["kubeconfig", "context", "local_cluster"])]
    pub name: String,
    /// Output format; `json` and `yaml` describe the servers
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    output: Format,
    #[command(flatten)]
    access: AccessArgs,
}

pub async fn run(mut args: StatusArgs) -> Result<()> {
    args.name = args.access.local_cluster.take().unwrap_or(args.name);
    let of =
        async |access: &AccessArgs| by_kubeconfig(with_nodes(&Access::open(access).await?, access).await?, args.output);
    if args.access.is_given() {
        return of(&args.access).await;
    }
    if let Some(installed) = Installation::selected_by(&args.name)? {
        return match args.output {
            Format::Table => install::status::run(&installed).await,
            _ => of(&AccessArgs::file(std::path::Path::new(SERVICE_DIRECTORY).join(ADMIN_KUBECONFIG))).await,
        };
    }
    let layout = Layout::of(&args.name)?;
    let Some(state) = layout.load()? else {
        if args.name == DEFAULT
            && let Ok(current) = Access::open(&args.access).await
        {
            match with_nodes(&current, &args.access).await {
                Ok(status) => return by_kubeconfig(status, args.output),
                Err(error) => println!("The kubeconfig names no running pintle cluster: {error:#}"),
            }
        }
        let up = command(&args.name, "cluster up");
        println!("There is no cluster {:?} on this machine.\n\n  {up}      start one", args.name);
        clusters()?.iter().for_each(|other| println!("  pintle status --cluster {other}"));
        return Err(exit::with(Exit::NotFound, "nothing to show".to_owned()));
    };
    if args.output != Format::Table {
        return of(&AccessArgs::file(layout.kubeconfig())).await;
    }
    let status = control::read(&layout, &state).await?;

    // The servers are asked directly, because the API may be unavailable without a leader.
    let https = control::store_client(&layout)?;
    let running = status.servers.iter().filter(|server| server.role != "down");
    let addresses: Vec<_> = running.clone().map(|server| (server.name.clone(), server.client.to_string())).collect();
    let leader = running.clone().find(|server| server.role == "leader");
    let foreign = history::foreign(&https, &addresses, leader.map_or("", |server| &server.name)).await;

    let up: Vec<_> = running.filter(|server| !foreign.contains_key(&server.name)).collect();
    let leader = up.iter().find(|server| server.role == "leader");
    let ready = status.agents.iter().filter(|agent| agent.ready).count();
    println!(
        "{}/{} servers up, {}, {}/{} nodes Ready. API at https://{}.",
        up.len(),
        status.servers.len(),
        leader.map_or("no leader".to_owned(), |server| format!("{} leads since term {}", server.name, server.term)),
        ready,
        status.agents.len(),
        status.api
    );
    control::published_ports(&layout)?.iter().for_each(|port| println!("{port}"));
    let down = status.servers.iter().filter(|server| server.role == "down").map(|server| &server.name);
    let gone = status.agents.iter().filter(|agent| agent.pid.is_none()).map(|agent| &agent.name);
    let mut healthy = leader.is_some() && ready == status.agents.len() && status.balancer_runs;
    if let Some(problem) = &status.network_problem {
        println!("  {problem}");
        return Err(exit::with(Exit::Unhealthy, "the cluster is not healthy".to_owned()));
    }

    let voters = status.servers.iter().map(|server| (server.name.clone(), server.client.to_string())).collect();
    let (details, mut findings) = tokio::join!(details(&layout, status.api), health::check(&https, voters));
    if leader.is_some()
        && let Ok(access) = Access::open(&AccessArgs::file(layout.kubeconfig())).await
    {
        findings.problems.extend(node_health::fetch(&access).await.problems);
    }
    // The balancer may have led to a server of another history.
    let details = details.filter(|details| !foreign.contains_key(&details.cluster.server));
    let mut unreported = foreign;
    if let Some(details) = details {
        unreported.retain(|name, _| !details.foreign.contains_key(name));
        report::print_details(&details);
        for problem in report::all_problems(&details) {
            println!("  {problem}");
            healthy = false;
        }
    }
    findings.problems.extend(report::foreign_problems(&unreported));
    findings.problems.extend(control::other_problems(&layout, &state)?);
    if !status.balancer_runs {
        println!("  the balancer at {} does not run: {}", status.api, state.command("cluster start balancer"));
    }
    for member in down.chain(gone) {
        println!("  {member} does not run or does not respond: {}", state.command(&format!("cluster start {member}")));
        healthy = false;
    }
    if leader.is_none() {
        println!("  {}", report::no_leader(up.len(), status.servers.len()));
    }
    report::print_findings(&findings);
    healthy &= findings.problems.is_empty();
    if healthy {
        let members = state.command("cluster status");
        let width = members.len();
        println!("\n  {:<width$}     what runs\n  {members}     members in detail", "kubectl get pods -A");
        return Ok(());
    }
    for agent in status.agents.iter().filter(|agent| agent.pid.is_some() && !agent.ready) {
        println!("  {} is not Ready; its log: {}", agent.name, layout.log(&agent.name).display());
    }
    Err(exit::with(Exit::Unhealthy, "the cluster is not healthy".to_owned()))
}

/// Fetches the status of the servers, and adds what the nodes report.
async fn with_nodes(access: &Access, args: &AccessArgs) -> Result<CheckedStatus> {
    let (status, nodes) = tokio::join!(any_server::status(access, args), node_health::fetch(access));
    let mut status = status?;
    status.findings.problems.extend(nodes.problems);
    status.findings.warnings.extend(nodes.warnings);
    Ok(status)
}

/// Fetches the detailed status. Returns `None` if no server provides it; the rest of the output shows why.
async fn details(layout: &Layout, api: SocketAddr) -> Option<CheckedStatus> {
    let https = control::admin(layout).ok()?;
    let (_, body) =
        clock::timeout(DETAILS_TIMEOUT, https.get(api, admin_api::ROOT)).await.ok()?.ok().filter(|it| it.0 == 200)?;
    serde_json::from_slice(&body).ok()
}

fn by_kubeconfig(mut checked: CheckedStatus, output: Format) -> Result<()> {
    let mut findings = std::mem::take(&mut checked.findings);
    let status = &checked.cluster;
    let voters = || status.members.iter().filter(|member| member.voter);
    let down = voters().filter(|member| member.revision.is_none());
    let up = voters().count() - down.clone().count();
    let mut problems: Vec<String> = down
        .filter(|it| !checked.foreign.contains_key(&it.member.name))
        .map(|it| format!("server {} does not respond: run `pintle status` there", plain(&it.member.name)))
        .collect();
    let leader = voters().find(|member| member.leader);
    let leads = leader
        .map_or("no leader".to_owned(), |it| format!("{} leads since term {}", plain(&it.member.name), status.term));
    if leader.is_none() {
        problems.push(report::no_leader(up, voters().count()));
    }
    problems.append(&mut findings.problems);
    problems.extend(report::all_problems(&checked));
    findings.problems = problems;

    let healthy = findings.problems.is_empty();
    let document = serde_json::json!({
        "healthy": healthy, "problems": findings.problems, "warnings": findings.warnings, "cluster": status,
        "history": checked.history.as_ref().map(report::history_document), "foreign": checked.foreign,
        "upgrade": checked.upgrade, "restorable": checked.restorable,
    });
    output.print(&document, || {
        println!("{up}/{} servers up, {leads}.", voters().count());
        report::print_details(&checked);
        report::print_findings(&findings);
    })?;
    match healthy {
        true => Ok(()),
        false => Err(exit::with(Exit::Unhealthy, "the cluster is not healthy".to_owned())),
    }
}
