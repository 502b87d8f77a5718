//! The refusals and timeouts that the simulation does not reach.

use std::time::Duration;

use super::machine::{self, Readiness, Verdict};
use super::plan::{self, Begin, Cluster, Node, Server};
use super::wire::{Build, Options, Report, Request, Rollout, Stage, State, node_machine, server_machine};

const OLD: &str = "0.4.0+1";
const NEW: &str = "0.5.0+2";
const LONG: Duration = Duration::from_secs(3600);

fn report(state: State) -> Option<Report> {
    Some(Report { rollout: "id".to_owned(), state })
}

/// The leader `a`, the witness `b`, the follower `c`, and the nodes `v` and `w`. All have prepared.
fn cluster() -> Cluster {
    let server = |name: &str| Server {
        machine: server_machine(name),
        version: OLD.to_owned(),
        is_leader: name == "a",
        is_voter: true,
        is_witness: name == "b",
        responds: true,
        is_caught_up: true,
        report: report(State::Prepared),
    };
    let node = |name: &str| Node {
        name: name.to_owned(),
        machine: node_machine(name),
        version: Some(OLD.replace('+', "-")),
        is_ready: Some(true),
        trigger: "id".to_owned(),
        report: report(State::Prepared),
    };
    Cluster {
        format: 2,
        servers: ["a", "b", "c"].map(server).into(),
        nodes: ["v", "w"].map(node).into(),
        problems: vec![],
    }
}

fn request() -> Request {
    let build = Build { version: NEW.to_owned(), format: 2, bytes: 1, ..Build::default() };
    Request { build, options: Options { parallel: 1, timeout_seconds: 600, ..Options::default() } }
}

fn rollout() -> Rollout {
    let Request { build, options } = request();
    Rollout { id: "id".to_owned(), user: "ann".to_owned(), build, options, ..Rollout::default() }
}

/// What a step does after a long wait, with a changed cluster and changed options.
fn outcome(change: impl FnOnce(&mut Cluster, &mut Options)) -> String {
    let mut cluster = cluster();
    let mut rollout = rollout();
    change(&mut cluster, &mut rollout.options);

    let next = plan::step(&rollout, &cluster, LONG).rollout;
    format!("{:?} {:?} {:?}", next.stage, next.turn, next.silent)
}

#[track_caller]
fn contains(text: &str, wanted: &str) {
    assert!(text.contains(wanted), "{wanted:?} is not in {text:?}");
}

#[test]
fn follower_goes_first_then_witness_then_leader_then_nodes() {
    let mut cluster = cluster();
    let mut rollout = rollout();
    let mut turns = Vec::new();
    while rollout.is_active() {
        rollout = plan::step(&rollout, &cluster, Duration::ZERO).rollout;
        turns.extend(rollout.turn.clone());

        let servers = cluster.servers.iter_mut().map(|server| (&server.machine, &mut server.report));
        for (machine, last) in servers.chain(cluster.nodes.iter_mut().map(|node| (&node.machine, &mut node.report))) {
            if rollout.turn.contains(machine) {
                *last = report(State::Installed);
            }
        }
    }
    assert_eq!(turns, ["server c", "server b", "server a", "node v", "node w"]);
    assert_eq!(rollout.stage, Stage::Finished);
}

#[test]
fn incompatible_build_is_refused_at_once() {
    let refusal = |change: fn(&mut Cluster)| {
        let mut cluster = cluster();
        change(&mut cluster);
        plan::begin(&request(), None, &cluster, 0).expect_err("refused").message
    };
    contains(&refusal(|cluster| cluster.format = 3), "only a restore leads back");
    contains(&refusal(|cluster| cluster.servers[1].version = "0.3.9".into()), "one minor version at a time");
    contains(&refusal(|cluster| cluster.servers[1].version = "0.1.0".into()), "without this command: server b");
    contains(&refusal(|cluster| cluster.servers[1].responds = false), "server b does not respond");
    contains(&refusal(|cluster| cluster.nodes[1].version = Some("0.2.0-1".into())), "would refuse node w");
}

#[test]
fn other_package_waits_until_running_rollout_is_abandoned() {
    let other = Request { build: Build { version: OLD.to_owned(), ..request().build }, ..request() };
    let begin = |request: &Request, now| plan::begin(request, Some(&rollout()), &cluster(), now);
    assert_eq!(begin(&request(), 5), Ok(Begin::Join));
    contains(&begin(&other, 5).expect_err("refused").message, "ann is applying");
    assert_eq!(begin(&other, 60), Ok(Begin::Start));
}

#[test]
fn machine_that_cannot_take_part_needs_partial_unless_it_opted_out() {
    let changes: [fn(&mut Node); 5] = [
        |node| node.version = None,
        |node| node.version = Some("0.1.0".to_owned()),
        |node| node.is_ready = None,
        |node| node.is_ready = Some(false),
        |node| node.report = report(State::Unable("its disk is full".to_owned())),
    ];
    for change in changes {
        contains(&outcome(|cluster, _| change(&mut cluster.nodes[0])), "add --partial");
        let partial = outcome(|cluster, options| {
            change(&mut cluster.nodes[0]);
            options.partial = true;
        });
        contains(&partial, r#"Installing {"server c"}"#);
    }
    contains(&outcome(|cluster, _| cluster.servers[2].report = report(State::OptedOut)), r#"{"server b"}"#);
}

#[test]
fn no_flag_restarts_a_server_while_another_is_behind_or_silent() {
    let changes: [fn(&mut Server); 5] = [
        |server| server.responds = false,
        |server| server.is_caught_up = false,
        |server| server.is_leader = false,
        |server| server.report = None,
        |server| server.report = report(State::Busy("installing".to_owned())),
    ];
    for change in changes {
        let forced = outcome(|cluster, options| {
            change(&mut cluster.servers[0]);
            *options = Options { partial: true, force: true, allow_downtime: true, ..options.clone() };
        });
        contains(&forced, "Refused");
    }
}

#[test]
fn other_problems_and_downtime_need_their_flags() {
    for is_allowed in [false, true] {
        let with_problem = outcome(|cluster, options| {
            cluster.problems.push("the scheduler fails".to_owned());
            options.force = is_allowed;
        });
        contains(&with_problem, if is_allowed { "Installing" } else { "the scheduler fails; --force" });

        let with_two = outcome(|cluster, options| {
            cluster.servers.pop();
            options.allow_downtime = is_allowed;
        });
        contains(&with_two, if is_allowed { "Installing" } else { "--allow-downtime" });
    }
}

#[test]
fn upgraded_node_that_fails_later_stops_the_rollout() {
    let stopped = outcome(|cluster, _| {
        cluster.servers.iter_mut().for_each(|server| server.report = report(State::Installed));
        cluster.nodes[0].report = report(State::Installed);
        cluster.nodes[0].is_ready = None;
    });
    contains(&stopped, "node v is not Ready with the new build");
}

#[test]
fn node_that_never_reports_is_skipped_only_with_partial() {
    for (partial, wanted) in [(false, "still waiting for node v"), (true, r#"Preparing {} {"node v"}"#)] {
        let found = outcome(|cluster, options| {
            cluster.nodes[0].report = None;
            options.partial = partial;
        });
        contains(&found, wanted);
    }
}

#[test]
fn only_some_nodes_fetch_at_the_same_time() {
    let mut cluster = cluster();
    let idle = Node { trigger: String::new(), report: None, ..cluster.nodes[0].clone() };
    cluster.nodes[0].report = report(State::Busy("fetching".to_owned()));
    cluster.nodes.extend(vec![idle; 100]);
    assert_eq!(plan::triggers(&rollout(), &cluster).len(), super::limits::PARALLEL_DOWNLOADS - 1);
}

#[test]
fn status_mentions_rollout_until_it_no_longer_matters() {
    let notice = |stage: Stage, versions: [&str; 2], now| {
        plan::notice(&Rollout { stage, ..rollout() }, &versions.map(str::to_owned), now).unwrap_or_default()
    };
    let stopped = || Stage::Stopped("it crashes".to_owned());
    contains(&notice(Stage::Installing, [OLD, NEW], 1), "ann is upgrading");
    contains(&notice(Stage::Installing, [OLD, NEW], 100), "is paused");
    contains(&notice(stopped(), [OLD, OLD], 100), "has stopped: it crashes");
    contains(&notice(stopped(), [OLD, NEW], 1_000_000), "1 of 2");
    assert_eq!(notice(stopped(), [OLD, OLD], 1_000_000), "");
    assert_eq!(notice(stopped(), [NEW, NEW], 100), "", "it was finished by hand");
}

#[test]
fn only_lasting_readiness_of_the_current_process_counts() {
    let ready = Readiness { invocation: "now".to_owned(), version: NEW.to_owned(), passed: 10, ..Readiness::default() };
    let judge = |readiness: Readiness, crashes| machine::judge(Some(&readiness), NEW, "now", crashes);
    assert_eq!(judge(ready.clone(), 0), Verdict::Ready);
    assert_eq!(judge(ready.clone(), 3), Verdict::Crashes);

    let earlier = Readiness { invocation: "earlier".to_owned(), ..ready.clone() };
    let old = Readiness { version: OLD.to_owned(), ..ready.clone() };
    for readiness in [earlier, old, Readiness { passed: 9, ..ready }] {
        assert!(matches!(judge(readiness, 0), Verdict::Pending(_)));
    }
}

#[test]
fn server_restarts_only_while_the_quorum_can_spare_it() {
    let spare = Readiness::default();
    let needed = Readiness { restart_risk: Some("server c does not respond".to_owned()), ..Readiness::default() };
    for is_going_back in [false, true] {
        assert_eq!(machine::restart_obstacle(Some(&spare), is_going_back), None);
        assert_eq!(machine::restart_obstacle(Some(&needed), is_going_back), needed.restart_risk);
        assert_eq!(machine::restart_obstacle(None, is_going_back).is_none(), is_going_back);
    }
}

#[test]
fn node_that_went_down_on_trial_does_not_count_as_upgraded() {
    for (state, wanted) in [(State::Busy("installing".to_owned()), "add --partial"), (State::Installed, "Installing")] {
        let found = outcome(|cluster, _| {
            cluster.nodes[0].version = Some(NEW.to_owned());
            cluster.nodes[0].is_ready = None;
            cluster.nodes[0].report = Some(Report { rollout: "earlier".to_owned(), state });
        });
        contains(&found, wanted);
    }
}

#[test]
fn unready_agent_on_a_server_is_found_before_that_server_installs() {
    let refused = outcome(|cluster, options| {
        options.partial = true;
        cluster.nodes[0].report = report(State::FollowsServer);
        cluster.nodes[0].is_ready = Some(false);
    });
    contains(&refused, "Refused(\"node v is not Ready, and restarts with the server");
}

#[test]
fn only_server_with_an_api_restarts_only_if_downtime_is_allowed() {
    contains(&outcome(|cluster, _| cluster.servers[2].is_witness = true), "--allow-downtime");
}

#[test]
fn broken_node_has_its_turn_last() {
    let turn = outcome(|cluster, options| {
        cluster.servers.iter_mut().for_each(|server| server.report = report(State::Current));
        cluster.nodes[0].is_ready = Some(false);
        options.force = true;
    });
    contains(&turn, r#"Installing {"node w"}"#);
}

#[test]
fn machine_that_would_start_another_build_is_not_up_to_date() {
    let order = plan::order(&rollout(), "node v").expect("it is active");
    let local = machine::Local { version: NEW.to_owned(), installed: Some(OLD.to_owned()), ..Default::default() };
    assert!(matches!(machine::follow(&order, &local), machine::Action::Report(State::Unable(_))));
}
