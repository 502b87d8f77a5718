//! Tests of plans: a pod, its observed state, and the resulting actions.

use super::*;
use crate::pods::observed::ObservedSandbox;
use serde_json::{Value, json};

const SECOND: i64 = 1_000_000_000;

fn pod(spec: Value) -> Pod {
    serde_json::from_value(json!({ "metadata": { "name": "p" }, "spec": spec })).expect("pod")
}

fn sandbox() -> ObservedSandbox {
    ObservedSandbox { id: "s".into(), ready: true, ..ObservedSandbox::default() }
}

/// `a running`, `a exited 1 @5`: name, state, exit code, second of the end.
fn container(text: &str, attempt: u32) -> ObservedContainer {
    let words: Vec<&str> = text.split(' ').collect();
    let state = match words[1] {
        "running" => State::Running,
        "exited" => State::Exited,
        "created" => State::Created,
        _ => State::Unknown,
    };
    ObservedContainer {
        id: format!("{}{attempt}", words[0]),
        name: words[0].into(),
        sandbox_id: "s".into(),
        attempt,
        state,
        exit_code: words.get(2).and_then(|code| code.parse().ok()).unwrap_or(0),
        finished_at: words.get(3).and_then(|at| at.trim_start_matches('@').parse::<i64>().ok()).unwrap_or(0) * SECOND,
        ..ObservedContainer::default()
    }
}

fn observed(containers: &[&str]) -> Observed {
    Observed { sandboxes: vec![sandbox()], containers: containers.iter().map(|text| container(text, 0)).collect() }
}

fn shown(plan: &Plan) -> String {
    let actions = plan.actions.iter().map(|action| match action {
        Action::StopPod => "stop pod".to_owned(),
        Action::DropSandbox { id } => format!("drop {id}"),
        Action::StopSandbox { id } => format!("halt {id}"),
        Action::RunSandbox { attempt } => format!("sandbox {attempt}"),
        Action::Start { name, attempt } => format!("start {name} {attempt}"),
        Action::Stop { name, why, .. } => format!("stop {name} {why:?}"),
        Action::Remove { id } => format!("remove {id}"),
        Action::Resize { id, .. } => format!("resize {id}"),
    });
    let mut words: Vec<String> = actions.collect();
    words.extend(plan.wake.map(|at| format!("wake @{}", at / SECOND)));
    words.join(", ")
}

#[track_caller]
fn check(spec: Value, observed: &Observed, want: &str) {
    assert_eq!(shown(&plan(&pod(spec), observed, &Memory::default(), 100 * SECOND)), want);
}

fn two() -> Value {
    json!({ "initContainers": [{ "name": "i" }, { "name": "j" }], "containers": [{ "name": "a" }, { "name": "b" }] })
}

#[test]
fn a_new_pod_begins_with_its_sandbox() {
    check(two(), &Observed::default(), "sandbox 0");
}

/// The observed state after the sandbox has died.
fn lost(containers: &[&str]) -> Observed {
    let mut observed = observed(containers);
    observed.sandboxes[0].ready = false;
    observed
}

#[test]
fn a_dead_sandbox_is_replaced_by_the_next_one() {
    check(two(), &lost(&["a running"]), "stop pod");
    check(two(), &lost(&["a exited 137"]), "halt s, sandbox 1");
}

#[test]
fn containers_that_are_over_stay_over_when_their_sandbox_is_lost() {
    let spec = |policy: &str| json!({ "restartPolicy": policy, "containers": [{ "name": "a" }, { "name": "b" }] });
    // (policy, containers, plan, outcome)
    let table: [(&str, &[&str], &str, Option<bool>); 9] = [
        ("Never", &["a exited 0", "b running"], "stop pod", None),
        ("Never", &["a exited 0", "b exited 137"], "", Some(false)),
        ("Never", &["a exited 0", "b exited 0"], "", Some(true)),
        ("Never", &["a exited 0"], "", Some(false)),
        ("Never", &["a created"], "drop s, sandbox 1", None),
        ("OnFailure", &["a exited 0", "b exited 137"], "halt s, sandbox 1", None),
        ("OnFailure", &["a exited 0", "b exited 0"], "", Some(true)),
        ("OnFailure", &["a exited 0"], "halt s, sandbox 1", None),
        ("Always", &["a exited 0", "b exited 0"], "halt s, sandbox 1", None),
    ];
    for (policy, containers, want, end) in table {
        let (pod, observed) = (pod(spec(policy)), lost(containers));
        assert_eq!(shown(&plan(&pod, &observed, &Memory::default(), 0)), want, "{policy} {containers:?}");
        assert_eq!(outcome(&pod, &observed, &Memory::default()), end, "{policy} {containers:?}");
    }
}

#[test]
fn only_what_failed_runs_again_in_the_next_sandbox() {
    let spec = json!({ "restartPolicy": "OnFailure", "initContainers": [{ "name": "i" }],
        "containers": [{ "name": "a" }, { "name": "b" }] });
    let mut observed = lost(&["a exited 0", "b exited 1"]);
    observed
        .sandboxes
        .insert(0, ObservedSandbox { id: "t".into(), ready: true, attempt: 1, ..ObservedSandbox::default() });
    check(spec.clone(), &observed, "start i 0");
    let inside = |text: &str, attempt| ObservedContainer { sandbox_id: "t".into(), ..container(text, attempt) };
    observed.containers.insert(0, inside("i exited 0", 0));
    check(spec.clone(), &observed, "start b 1");
    observed.containers.insert(0, inside("b exited 0", 1));
    check(spec.clone(), &observed, "stop pod");
    assert_eq!(outcome(&pod(spec), &observed, &Memory::default()), Some(true));
}

#[test]
fn what_the_api_was_told_counts_where_the_runtime_has_no_record() {
    let reported = |policy: &str, state: Value| {
        let mut pod = pod(json!({ "restartPolicy": policy, "containers": [{ "name": "a" }] }));
        pod.status = serde_json::from_value(json!({ "containerStatuses": [
            { "name": "a", "restartCount": 0, "image": "", "imageID": "", "ready": false, "state": state },
        ] }))
        .expect("status");
        shown(&plan(&pod, &Observed::default(), &Memory::default(), 0))
    };
    let ended = |code: i32| json!({ "terminated": { "exitCode": code } });
    assert_eq!(reported("Never", ended(0)), "");
    assert_eq!(reported("Never", json!({ "running": {} })), "");
    assert_eq!(reported("OnFailure", ended(0)), "");
    assert_eq!(reported("OnFailure", ended(1)), "sandbox 0");
    assert_eq!(reported("Always", json!({ "running": {} })), "sandbox 0");
    assert_eq!(reported("Never", json!({ "waiting": {} })), "sandbox 0");
}

#[test]
fn init_containers_run_one_after_the_other() {
    check(two(), &observed(&[]), "start i 0");
    check(two(), &observed(&["i running"]), "");
    check(two(), &observed(&["i exited 0"]), "start j 0");
    check(two(), &observed(&["i exited 0", "j exited 0"]), "start a 0, start b 0");
    check(two(), &observed(&["i exited 1"]), "start i 1");
    check(two(), &observed(&["a running"]), "start b 0");
}

#[test]
fn a_failed_init_container_ends_a_pod_that_never_restarts() {
    let mut spec = two();
    spec["restartPolicy"] = json!("Never");
    check(spec.clone(), &observed(&["i exited 1"]), "stop pod");
    assert_eq!(outcome(&pod(spec), &observed(&["i exited 1"]), &Memory::default()), Some(false));
}

#[test]
fn sidecars_start_first_and_stay() {
    let spec = json!({
        "initContainers": [{ "name": "s", "restartPolicy": "Always", "startupProbe": {} }], "containers": [{ "name": "a" }],
    });
    check(spec.clone(), &observed(&[]), "start s 0");
    check(spec.clone(), &observed(&["s running"]), "");
    let mut memory = Memory::default();
    memory.probed.insert("s0".into(), Probed { started: true, ready: true, failed: None });
    assert_eq!(shown(&plan(&pod(spec.clone()), &observed(&["s running"]), &memory, 0)), "start a 0");
    check(spec, &observed(&["a running", "s exited 0"]), "start s 1");
}

#[test]
fn policies() {
    let spec = |policy: &str| json!({ "restartPolicy": policy, "containers": [{ "name": "a" }] });
    check(spec("Always"), &observed(&["a exited 0"]), "start a 1");
    check(spec("OnFailure"), &observed(&["a exited 1"]), "start a 1");
    check(spec("OnFailure"), &observed(&["a exited 0"]), "stop pod");
    check(spec("Never"), &observed(&["a exited 1"]), "stop pod");
    assert_eq!(outcome(&pod(spec("OnFailure")), &observed(&["a exited 0"]), &Memory::default()), Some(true));
    assert_eq!(outcome(&pod(spec("Always")), &observed(&["a exited 0"]), &Memory::default()), None);
}

#[test]
fn crashes_wait_longer_each_time() {
    let pod = pod(json!({ "containers": [{ "name": "a" }] }));
    let mut memory = Memory::default();
    let mut waits = Vec::new();
    let mut now = 0;
    for attempt in 0..7 {
        let mut observed = observed(&[]);
        observed.containers.push(ObservedContainer { finished_at: now, ..container("a exited 1", attempt) });
        let first = plan(&pod, &observed, &memory, now);
        let at = first.wake.unwrap_or(now);
        assert_eq!(shown(&plan(&pod, &observed, &memory, at)), format!("start a {}", attempt + 1));
        memory.restarted("a", now, at);
        waits.push((at - now) / SECOND);
        now = at + SECOND;
    }
    assert_eq!(waits, [0, 10, 20, 40, 80, 160, 300]);
    assert_eq!(memory.may_restart_at("a", now + FORGET + SECOND), None, "a good run is forgiven");
}

#[test]
fn trouble_waits_and_doubles() {
    let pod = pod(json!({ "containers": [{ "name": "a" }] }));
    let mut memory = Memory::default();
    memory.failed("a", "ErrImagePull", String::new(), 10 * SECOND, 100 * SECOND);
    assert_eq!(shown(&plan(&pod, &observed(&[]), &memory, 101 * SECOND)), "wake @110");
    assert_eq!(shown(&plan(&pod, &observed(&[]), &memory, 110 * SECOND)), "start a 0");
    memory.failed("a", "ErrImagePull", String::new(), 10 * SECOND, 110 * SECOND);
    assert_eq!(memory.trouble["a"].until, 130 * SECOND);
}

#[test]
fn a_healthy_container_is_left_alone_and_a_failed_probe_is_not() {
    let spec = json!({ "containers": [{ "name": "a", "image": "x" }] });
    let mut observed = observed(&["a running"]);
    observed.containers[0].hash = hash(&pod(spec.clone()).spec.expect("spec").containers[0]);
    check(spec.clone(), &observed, "");
    let changed = json!({ "containers": [{ "name": "a", "image": "y" }] });
    check(changed, &observed, "stop a SpecChanged");
    let mut memory = Memory::default();
    let failed = Some(StopReason::Liveness("dead".into()));
    memory.probed.insert("a0".into(), Probed { started: true, ready: false, failed });
    assert_eq!(shown(&plan(&pod(spec), &observed, &memory, 0)), "stop a Liveness(\"dead\")");
}

#[test]
fn deletion_stops_what_runs_and_then_does_nothing() {
    let mut pod = pod(two());
    pod.metadata.deletion_timestamp =
        Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(jiff::Timestamp::UNIX_EPOCH));
    let memory = Memory::default();
    assert_eq!(shown(&plan(&pod, &observed(&["a running"]), &memory, 0)), "stop pod");
    assert_eq!(shown(&plan(&pod, &Observed::default(), &memory, 0)), "");
}

#[test]
fn an_unstarted_container_is_recreated_and_old_ones_are_removed() {
    let spec = json!({ "containers": [{ "name": "a" }] });
    check(spec.clone(), &observed(&["a created"]), "remove a0, start a 0");
    let mut observed = observed(&[]);
    for (text, attempt) in [("a running", 3), ("a exited 1", 2), ("a exited 1", 1), ("a exited 1", 0)] {
        observed.containers.push(container(text, attempt));
    }
    check(spec, &observed, "remove a1, remove a0");
}

#[test]
fn counts_survive_the_loss_of_the_runtimes_records() {
    let mut pod = pod(json!({ "containers": [{ "name": "a" }] }));
    pod.status = serde_json::from_value(json!({ "containerStatuses": [
        { "name": "a", "containerID": "containerd://x", "restartCount": 4, "image": "", "imageID": "", "ready": false },
    ] }))
    .expect("status");
    assert_eq!(next_attempt(&pod, &Observed::default(), "a"), 5);
}

#[test]
fn an_app_with_a_policy_of_its_own_is_no_sidecar() {
    let spec = json!({ "restartPolicy": "Never", "containers": [
        { "name": "a" }, { "name": "b", "restartPolicy": "Always" }, { "name": "c", "restartPolicy": "OnFailure" },
    ] });
    check(spec.clone(), &observed(&["a exited 1", "b exited 0", "c exited 0"]), "start b 1");
    let rule = json!([{ "action": "Restart", "exitCodes": { "operator": "In", "values": [42] } }]);
    let spec = json!({ "containers": [{ "name": "a", "restartPolicy": "Never", "restartPolicyRules": rule }] });
    check(spec.clone(), &observed(&["a exited 42"]), "start a 1");
    check(spec, &observed(&["a exited 1"]), "stop pod");
}

#[test]
fn an_ephemeral_container_starts_at_any_time_and_only_once() {
    let spec = json!({ "initContainers": [{ "name": "i" }], "containers": [{ "name": "a" }],
        "ephemeralContainers": [{ "name": "e", "targetContainerName": "a" }] });
    check(spec.clone(), &observed(&["i running"]), "start e 0");
    check(spec.clone(), &observed(&["i exited 0", "a running", "e running"]), "");
    check(spec.clone(), &observed(&["i exited 0", "a running", "e exited 1"]), "");
    let mut pod = pod(spec);
    pod.status = serde_json::from_value(json!({ "ephemeralContainerStatuses": [
        { "name": "e", "restartCount": 0, "image": "", "imageID": "", "ready": false, "state": { "terminated": { "exitCode": 0 } } },
    ] }))
    .expect("status");
    let plan = plan(&pod, &observed(&["i exited 0", "a running"]), &Memory::default(), 0);
    assert_eq!(shown(&plan), "", "its record is lost, but the API was told");
}

#[test]
fn a_container_gets_its_new_size_while_it_runs_or_by_a_restart() {
    let spec = |policy: &str| {
        json!({ "containers": [{ "name": "a", "resources": { "limits": { "cpu": "2" } },
            "resizePolicy": [{ "resourceName": "cpu", "restartPolicy": policy }] }] })
    };
    let mut memory = Memory::default();
    let now = 100 * SECOND;
    let shown =
        |policy: &str, memory: &Memory| shown(&plan(&pod(spec(policy)), &observed(&["a running"]), memory, now));
    assert_eq!(shown("NotRequired", &memory), "", "nobody knows what it has");
    memory.given.insert("a0".into(), Default::default());
    assert_eq!(shown("NotRequired", &memory), "resize a0");
    assert_eq!(shown("RestartContainer", &memory), "stop a Resized");
    memory.failed("a0", "ResizeError", String::new(), SECOND, now);
    assert_eq!(shown("NotRequired", &memory), "wake @101");
}

#[test]
fn a_restart_rule_can_name_the_exit_codes_that_do_not_restart() {
    let rule = json!([{ "action": "Restart", "exitCodes": { "operator": "NotIn", "values": [42] } }]);
    let spec = json!({ "containers": [{ "name": "a", "restartPolicy": "Never", "restartPolicyRules": rule }] });
    check(spec.clone(), &observed(&["a exited 42"]), "stop pod");
    check(spec, &observed(&["a exited 1"]), "start a 1");
}

#[test]
fn backoff_ceiling_depends_on_the_cause() {
    let last_delay = |reason: &'static str, reported: &'static str| {
        let mut memory = Memory::default();
        for _ in 0..12 {
            memory.failed("a", reason, String::new(), SECOND, 0);
            memory.trouble.get_mut("a").expect("failure").reason = reported;
        }
        memory.trouble["a"].delay / SECOND
    };
    assert_eq!(last_delay(PULL_FAILED, PULL_BACKOFF), 300);
    assert_eq!(last_delay("CreateContainerConfigError", "CreateContainerConfigError"), 10);
    assert_eq!(last_delay("ContainerCreating", "ContainerCreating"), 60);
}

#[test]
fn changed_image_ends_the_backoff_of_its_container() {
    let with = |image: &str| pod(json!({ "containers": [{ "name": "a", "image": image }, { "name": "b" }] }));
    let mut memory = Memory::default();
    for name in ["a", "b"] {
        memory.failed(name, PULL_FAILED, String::new(), MAX, 0);
    }

    memory.forget_replaced_images(&with("typo"), &with("right"));
    assert_eq!(shown(&plan(&with("right"), &observed(&[]), &memory, 0)), "start a 0, wake @300");
}

/// The observed state with `old` in a dead sandbox, and `new`, oldest first, in its replacement.
fn replaced(old: &[&str], new: &[&str]) -> Observed {
    let mut observed = lost(old);
    observed.sandboxes.insert(0, ObservedSandbox { id: "t".into(), ..sandbox() });
    for (text, attempt) in new.iter().zip(1..) {
        observed.containers.insert(0, ObservedContainer { sandbox_id: "t".into(), ..container(text, attempt) });
    }
    observed
}

#[test]
fn dead_sandbox_stays_while_it_holds_the_previous_container() {
    let spec = json!({ "containers": [{ "name": "a" }] });
    check(spec.clone(), &replaced(&["a exited 255"], &[]), "start a 1");
    check(spec.clone(), &replaced(&["a exited 255"], &["a running"]), "");
    check(spec, &replaced(&["a exited 255"], &["a exited 1", "a running"]), "drop s, remove a0");
}

#[test]
fn dead_sandbox_is_left_alone_during_the_backoff() {
    let mut memory = Memory::default();
    memory.failed(SANDBOX, "ContainerCreating", String::new(), SECOND, 0);
    assert_eq!(shown(&plan(&pod(two()), &lost(&["a exited 255"]), &memory, 0)), "wake @1");
}

#[test]
fn init_container_can_fail_the_pod_in_a_second_sandbox() {
    let spec =
        json!({ "initContainers": [{ "name": "i", "restartPolicy": "Never" }], "containers": [{ "name": "a" }] });
    assert_eq!(
        outcome(&pod(spec), &replaced(&["i exited 0", "a exited 255"], &["i exited 1"]), &Memory::default()),
        Some(false)
    );
}

#[test]
fn restart_of_a_stopped_container_does_not_depend_on_its_exit_code() {
    let stop = |why| Action::Stop { id: "a0".into(), name: "a".into(), why };
    for (policy, action, want) in [
        ("OnFailure", stop(StopReason::Liveness(String::new())), "start a 1"),
        ("OnFailure", stop(StopReason::Startup(String::new())), "start a 1"),
        ("OnFailure", stop(StopReason::Resized), "start a 1"),
        ("OnFailure", Action::StopPod, "halt s, sandbox 1"),
        ("Never", stop(StopReason::SpecChanged), "start a 1"),
        ("Never", stop(StopReason::Liveness(String::new())), "stop pod"),
        ("Never", Action::StopPod, ""),
    ] {
        let pod = pod(json!({ "restartPolicy": policy, "containers": [{ "name": "a" }] }));
        let state = |text: &str| if action == Action::StopPod { lost(&[text]) } else { observed(&[text]) };
        let mut memory = Memory::default();
        memory.expect_restarts(&pod, &state("a running"), &action);
        assert_eq!(shown(&plan(&pod, &state("a exited 0"), &memory, 0)), want, "{policy} {action:?}");
    }
}

#[test]
fn new_agent_restarts_a_container_that_was_in_backoff() {
    let mut pod = pod(json!({ "restartPolicy": "OnFailure", "containers": [{ "name": "a" }] }));
    let last = json!({ "terminated": { "exitCode": 0, "containerID": "containerd://a0" } });
    let status = json!({ "containerStatuses": [{ "name": "a", "state": { "waiting": {} }, "lastState": last }] });
    pod.status = serde_json::from_value(status).expect("status");

    let mut observed = observed(&["a exited 0"]);
    assert_eq!(shown(&plan(&pod, &observed, &Memory::default(), 0)), "start a 1");
    observed.containers.insert(0, container("a exited 0", 1));
    assert_eq!(outcome(&pod, &observed, &Memory::default()), Some(true));
}

#[test]
fn new_image_does_not_stop_an_init_container() {
    let mut observed = observed(&["i running"]);
    observed.containers[0].hash = "old".into();
    check(two(), &observed, "");
}

#[test]
fn crashed_sidecar_does_not_hold_up_later_containers() {
    let mut spec = two();
    spec["initContainers"][0]["restartPolicy"] = json!("Always");
    check(spec.clone(), &observed(&["i exited 1"]), "start i 1");
    check(spec, &observed(&["i exited 1", "j exited 0"]), "start i 1, start a 0, start b 0");
}

#[test]
fn removed_init_container_does_not_run_again_beside_the_next_one() {
    check(two(), &observed(&["j running"]), "");
    check(two(), &observed(&["j exited 0"]), "start a 0, start b 0");
}
