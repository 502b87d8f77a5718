//! Presents a [`ClusterStatus`] to an operator: the member table and the problems that need attention.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use pintle_cluster::health::{CheckedStatus, Findings};
use pintle_cluster::view::History;
use pintle_common::admin_api::{ClusterStatus, MemberStatus};
use pintle_common::output::plain;
use serde_json::{Value, json};

use super::{ago, print_table};

const CA_NOTICE: SignedDuration = SignedDuration::from_hours(180 * 24);

pub(crate) fn print_members(checked: &CheckedStatus) {
    let cluster = &checked.cluster;
    let state = |status: &MemberStatus| match status.revision {
        Some(_) => "up",
        None if checked.foreign.contains_key(&status.member.name) => "foreign",
        None => "down",
    };
    let or_dash = |text: &str| if text.is_empty() { "-".to_owned() } else { text.to_owned() };
    let row = |status: &MemberStatus| {
        [
            status.member.name.clone(),
            role(status).to_owned(),
            state(status).to_owned(),
            or_dash(&status.version),
            or_dash(&status.member.api),
            status.member.peer.clone(),
            or_dash(&status.backup.last.map(ago).unwrap_or_default()),
        ]
    };
    print_table(["NAME", "ROLE", "STATE", "VERSION", "API", "PEER", "LAST BACKUP"], cluster.members.iter().map(row));
}

/// The part of `pintle status` below its first line.
pub(crate) fn print_details(checked: &CheckedStatus) {
    let cluster = &checked.cluster;
    println!();
    print_members(checked);
    if let Some(end) = cluster.ca_expires {
        println!("\nThe CA certificate expires on {}.", end.strftime("%Y-%m-%d"));
    }
    if let Some(history) = &checked.history {
        println!("{}", history_line(history));
    }
    for line in checked.restorable.iter().flat_map(|restorable| restorable.describe()) {
        println!("{line}");
    }
    for name in checked.unrecorded.iter().map(|name| plain(name)) {
        println!("{name} cannot write to its pki-dir, so it would not notice a lost data directory; see its log.");
    }
    match checked.verified.iter().max_by_key(|(_, time)| **time) {
        Some((server, time)) => println!("Backups were last restored as a test {}, by {}.", ago(*time), plain(server)),
        None => println!("No server has restored the backups as a test yet. To do it now: pintle backup verify"),
    }
    let disabled = disabled_anywhere(checked);
    if !disabled.is_empty() {
        println!("Turned off by the configuration: {}.", plain(&disabled.join(", ")));
    }
    print_missing_protections(checked);
    let of_older_server = cluster.unfinished_rotation.map(|key| key.to_string());
    if let Some(key) = checked.rotation.map(|key| key.to_string()).or(of_older_server) {
        println!("A key rotation is unfinished, and the old key may still be in use. Finish it: pintle rotate {key}");
    }
    if let Some(upgrade) = &checked.upgrade {
        println!("{}", plain(upgrade));
    }
    if cluster.is_upgrade_unconfirmed {
        println!("The last upgrade can still be undone. When all servers run it: pintle upgrade confirm");
    }
}

fn history_line(history: &History) -> String {
    let id = history.id;
    let Some(branch) = &history.branch else { return format!("History {id:016x}.") };

    let kind = if branch.is_rehearsal { "a rehearsal, restored" } else { "restored" };
    let parent = if branch.parent == 0 { String::new() } else { format!(" from history {:016x}", branch.parent) };
    let moment = branch.time.map(|time| format!(" ({time:.0})")).unwrap_or_default();
    format!("History {id:016x}: {kind} on {:.0}{parent} to revision {}{moment}.", branch.restored_at, branch.revision)
}

/// The history for `-o json`. Its ids are text, because many programs read JSON numbers as floats.
pub(crate) fn history_document(history: &History) -> Value {
    let mut document = json!({ "id": format!("{:016x}", history.id) });
    if let Some(branch) = &history.branch {
        document["branch"] = json!({
            "parent": format!("{:016x}", branch.parent),
            "revision": branch.revision,
            "time": branch.time,
            "restoredAt": branch.restored_at,
            "isRehearsal": branch.is_rehearsal,
        });
    }
    document
}

/// One problem for each member at whose address a server of another history runs.
pub(crate) fn foreign_problems(foreign: &BTreeMap<String, String>) -> Vec<String> {
    let problem = |(name, what): (&String, &String)| {
        plain(&format!(
            "{name} serves {what}: stop the servers of the history that you do not want, and join them to the other"
        ))
    };
    foreign.iter().map(problem).collect()
}

/// Lists the problems other than servers that are down, each with the next step.
pub(crate) fn problems(cluster: &ClusterStatus) -> Vec<String> {
    let mut problems = Vec::new();
    for MemberStatus { member, voter, revision, backup, rotation_error, .. } in &cluster.members {
        let name = &member.name;
        if !voter && revision.is_none() {
            problems.push(format!("{name} has not finished joining: start it, or run `pintle member remove {name}`"));
        }
        problems.extend(backup.errors.iter().map(|(job, error)| format!("{job} fails on {name}: {error}")));
        problems.extend(rotation_error.iter().map(|error| format!("key rotation fails on {name}: {error}")));
    }
    if let Some(address) = cluster.members.iter().find_map(|status| status.api_address) {
        let reported = cluster.members.iter().filter(|status| !status.member.witness && !status.version.is_empty());
        for MemberStatus { member, .. } in reported.filter(|status| status.api_address != Some(address)) {
            problems.push(format!("{address} is down while {} leads: set api-address there, too", member.name));
        }
    }
    problems.extend(cluster.key_conflicts.iter().map(|conflict| format!("{conflict}: give all servers the same keys")));
    problems.extend(cluster.skewed_nodes.iter().cloned());
    if cluster.ca_expires.is_some_and(|end| end.duration_since(Timestamp::now()) < CA_NOTICE) {
        problems.push(
            "the CA certificate expires soon: run `pintle rotate ca`, or renew it as in docs/operate/keys.md"
                .to_owned(),
        );
    }
    problems.iter().map(|problem| plain(problem)).collect()
}

/// Only a warning, because servers get new settings one at a time.
fn print_missing_protections(checked: &CheckedStatus) {
    let anywhere: BTreeSet<&String> = checked.protections.values().flatten().collect();
    for (server, own) in &checked.protections {
        let missing: Vec<_> = anywhere.iter().filter(|one| !own.contains(one)).map(|one| plain(one)).collect();
        if !missing.is_empty() {
            println!(
                "Warning: {} lacks security settings of another server: {}. Give all the same ones.",
                plain(server),
                missing.join(", ")
            );
        }
    }
}

fn disabled_anywhere(checked: &CheckedStatus) -> Vec<String> {
    let names: BTreeSet<&String> = checked.disabled.values().flatten().collect();
    names.into_iter().cloned().collect()
}

/// Adds to [`problems`] each server that runs something which another has turned off: a failover would start or stop it.
pub(crate) fn all_problems(checked: &CheckedStatus) -> Vec<String> {
    let mut problems = foreign_problems(&checked.foreign);
    problems.extend(self::problems(&checked.cluster));
    for (server, disabled) in &checked.disabled {
        let mut running = disabled_anywhere(checked);
        running.retain(|name| !disabled.contains(name));
        if !running.is_empty() {
            problems.push(plain(&format!(
                "{server} runs {}, which another server has turned off: give all servers the same settings",
                running.join(", ")
            )));
        }
    }
    problems
}

/// The problem of a cluster without a leader, in which `up` of the `voters` respond.
pub(crate) fn no_leader(up: usize, voters: usize) -> String {
    let next = if up > voters / 2 {
        "a majority of the servers runs, so check their disks and the network between them"
    } else {
        "start a majority of the servers"
    };
    format!("without a leader nothing can be changed; {next}")
}

pub(crate) fn print_findings(findings: &Findings) {
    findings.problems.iter().for_each(|problem| println!("  {}", plain(problem)));
    findings.warnings.iter().for_each(|warning| println!("  warning: {}", plain(warning)));
}

fn role(status: &MemberStatus) -> &'static str {
    match (status.voter, status.leader, status.member.witness) {
        (false, ..) => "learner",
        (_, true, _) => "leader",
        (_, _, true) => "witness",
        _ => "follower",
    }
}
