//! `pintle status` on an installed machine: its services, the servers, the nodes, and the next command to run.

use std::time::Duration;

use anyhow::Result;
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_cluster::health::{self, CheckedStatus, Findings};
use pintle_cluster::history;
use pintle_cluster::membership::record;
use pintle_common::admin_client::store_probe;
use pintle_common::config::MemberConfig;
use pintle_common::exit::{self, Exit};
use pintle_common::pki::Authority;
use pintle_node::join::Identity;

use super::client::{Client, NodeReady};
use super::systemd::{self, Unit};
use super::{Installation, address_change};
use crate::admin::{fencing, node_health, report};
use crate::agent::AgentConfig;
use crate::server::ServerConfig;

const MEMBER_TIMEOUT: Duration = Duration::from_secs(5);
/// NotReady nodes that are named; the output is one screen.
const NODES_SHOWN: usize = 10;

pub(crate) async fn run(installed: &Installation) -> Result<()> {
    let group = Group::new("status");
    let units = [(Unit::Server, installed.server.is_some()), (Unit::Agent, installed.agent.is_some())];
    let stopped = units.into_iter().filter(|(unit, is_used)| *is_used && systemd::is_booted() && !unit.is_running());
    let mut problems: Vec<String> = stopped
        .map(|(unit, _)| match unit.is_enabled() {
            true => format!("{0} is not running: journalctl -u {0}", unit.name()),
            false => format!("{} is disabled; start it with: pintle install", unit.name()),
        })
        .collect();
    let mut details = None;
    let mut findings = Findings::default();
    let summary = match (&installed.server, &installed.agent) {
        (Some(server), _) => cluster(server, &group, &mut problems, &mut details, &mut findings).await?,
        (None, Some(agent)) => node(agent, &group, &mut problems).await?,
        (None, None) => return Err(exit::with(Exit::NotFound, "nothing is installed; run: pintle install".to_owned())),
    };
    println!("{summary}");
    let mut is_address_lost = false;
    // Only as the cause of other problems: behind NAT, a working machine does not have its address either.
    if !problems.is_empty()
        && let Ok(interfaces) = pintle_cluster::api_address::interfaces()
    {
        let own: Vec<_> = interfaces.iter().map(|(_, network)| network.addr()).collect();
        if let Some(problem) = address_change::problem(installed, &own) {
            problems.insert(0, problem);
            is_address_lost = true;
        }
    }
    if let Some(details) = details {
        report::print_details(&details);
        problems.extend(report::all_problems(&details));
    }
    problems.iter().for_each(|problem| println!("  {problem}"));
    if let Some(notice) = crate::address::notice(installed.server.is_some(), is_address_lost) {
        println!("  note: {notice}");
    }
    report::print_findings(&findings);
    match problems.is_empty() && findings.problems.is_empty() {
        true => Ok(()),
        false => Err(exit::with(Exit::Unhealthy, "the cluster is not healthy".to_owned())),
    }
}

async fn cluster(
    config: &ServerConfig,
    group: &Group,
    problems: &mut Vec<String>,
    details: &mut Option<CheckedStatus>,
    findings: &mut Findings,
) -> Result<String> {
    let authority = Authority::load(&config.pki_dir)?;
    let https = store_probe(&authority)?;
    let servers = config.api_addresses();
    // The configuration lacks the members that have joined or left since it was written.
    let client = Client::administrator(&authority, &servers, group)?;
    *details = clock::timeout(MEMBER_TIMEOUT, client.cluster()).await.ok().and_then(Result::ok);
    let recorded = record::current_members(&config.pki_dir, &config.name, &config.members);
    let members: Vec<&MemberConfig> = match &*details {
        Some(details) => details.cluster.members.iter().filter(|it| it.voter).map(|it| &it.member).collect(),
        None => recorded.iter().collect(),
    };
    let requests = members.iter().map(|member| clock::timeout(MEMBER_TIMEOUT, https.member_status_at(&member.client)));
    // The servers are asked directly, because the API may be unavailable without a leader.
    let voters: Vec<_> = members.iter().map(|member| (member.name.clone(), member.client.clone())).collect();
    let find_foreign = async {
        match &*details {
            Some(details) => details.foreign.clone(),
            None => history::foreign(&https, &voters, &config.name).await,
        }
    };
    let (responses, found, foreign) =
        tokio::join!(futures::future::join_all(requests), health::check(&https, voters.clone()), find_foreign);
    *findings = found;
    if details.is_none() {
        problems.extend(report::foreign_problems(&foreign));
    }

    let (mut reachable, mut leader) = (Vec::new(), None);
    for (member, response) in members.iter().zip(responses).filter(|(member, _)| !foreign.contains_key(&member.name)) {
        let Ok(Ok(status)) = response else {
            let next =
                if member.name == config.name { "journalctl -u pintle-server" } else { "run `pintle status` there" };
            problems.push(format!("server {} does not respond at {}: {next}", member.name, member.client));
            continue;
        };
        reachable.push(member.api.clone());
        if status.leader == member.id {
            leader = Some(format!("{} leads since term {}", member.name, status.raft_term));
        }
    }
    let (api, servers) = (config.public_api()?, format!("{}/{} servers up", reachable.len(), members.len()));
    let no_leader = report::no_leader(reachable.len(), members.len());
    reachable.retain(|api| !api.is_empty());
    let Some(leader) = leader else {
        if details.is_none() && !record::path(&config.pki_dir, &config.name).exists() {
            problems.push("the servers are counted from server.yaml, which lacks any that joined later".to_owned());
        }
        problems.push(no_leader);
        return Ok(format!("{servers}, no leader."));
    };
    let client = Client::administrator(&authority, &reachable, group)?;
    let nodes = match client.object("/api/v1/nodes").await {
        Ok(nodes) => nodes.unwrap_or_default(),
        Err(error) => {
            problems.push(format!("the API does not list the nodes ({error:#}): journalctl -u pintle-server"));
            return Ok(format!("{servers}, {leader}."));
        }
    };
    let nodes = nodes["items"].as_array().map(Vec::as_slice).unwrap_or_default();
    let not_ready: Vec<String> = nodes
        .iter()
        .filter_map(|node| {
            Some(format!("node {} is not Ready: {}", node["metadata"]["name"].as_str()?, NodeReady::of(node).problem?))
        })
        .collect();
    let ready = nodes.len() - not_ready.len();
    problems.extend(not_ready.into_iter().take(NODES_SHOWN));
    problems.extend(node_health::broken_paths(nodes));
    problems.extend(fencing::problems(nodes));
    Ok(format!("{servers}, {leader}, {ready}/{} nodes Ready. API at https://{api}.", nodes.len()))
}

async fn node(config: &AgentConfig, group: &Group, problems: &mut Vec<String>) -> Result<String> {
    let (name, servers) = (&config.name, config.servers.join(", "));
    let Some(identity) = Identity::load(&config.data_dir)? else {
        problems.push("join it with: pintle install --token TOKEN".to_owned());
        return Ok(format!("Node {name} has not joined the cluster at {servers}."));
    };
    let client = Client::node(&identity, &config.servers, group)?;
    if let Some(known) = pintle_node::saved_history(&config.data_dir)
        && let Ok(Some(offered)) = client.object(pintle_node::history::PATH).await
        && let Ok(offered) = serde_json::from_value::<pintle_node::history::History>(offered)
        && let Some(refusal) = offered.refusal(&known, &config.data_dir)
    {
        problems.push(format!("the agent does not use the server that has responded: {refusal}"));
        return Ok(format!("Node {name} cannot read its state. API at {servers}."));
    }
    let (state, problem) = match client.object(&format!("/api/v1/nodes/{name}")).await {
        Ok(Some(node)) => match NodeReady::of(&node).problem {
            None => {
                problems.extend(fencing::problems(std::slice::from_ref(&node)));
                ("is Ready", node_health::broken_paths(std::slice::from_ref(&node)).pop())
            }
            problem => ("is not Ready", problem),
        },
        Ok(None) => ("is not registered", Some("register it again: systemctl restart pintle-agent".to_owned())),
        Err(error) => ("cannot read its state", Some(format!("{error:#}; run `pintle status` on a server"))),
    };
    problems.extend(problem);
    Ok(format!("Node {name} {state}. API at {servers}."))
}
