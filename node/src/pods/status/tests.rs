//! Tests of the status computed from a pod's observed state and the worker's memory.

use super::*;
use crate::pods::observed::ObservedSandbox;
use serde_json::{Value, json};

/// The status of a pod whose sandbox works.
fn shown(spec: Value, containers: Vec<ObservedContainer>, memory: &Memory) -> Value {
    observe(&pod(spec), true, containers, memory)
}

fn pod(spec: Value) -> Pod {
    let metadata = json!({ "name": "p", "namespace": "ns", "uid": "u", "generation": 3 });
    serde_json::from_value(json!({ "metadata": metadata, "spec": spec })).expect("pod")
}

fn observe(pod: &Pod, ready: bool, containers: Vec<ObservedContainer>, memory: &Memory) -> Value {
    let sandbox =
        ObservedSandbox { id: "s".into(), ready, ips: vec!["10.244.0.5".into()], ..ObservedSandbox::default() };
    let observed = Observed { sandboxes: vec![sandbox], containers };
    let facts = Facts {
        observed: &observed,
        memory,
        runtime: "containerd",
        host_ips: &["10.0.0.1".into()],
        termination_messages: &BTreeMap::new(),
        reported: None,
        now: 1_000_000_000,
    };
    serde_json::to_value(compute(pod, &facts)).expect("value")
}

/// The memory of a worker that has terminated the pod itself.
fn ended(verdict: Verdict) -> Memory {
    let mut memory = Memory::default();
    memory.verdict = Some(verdict);
    memory
}

/// `name state exit-code-or-reason` of each container, init containers first.
fn states(status: &Value) -> Vec<String> {
    let lists = ["initContainerStatuses", "containerStatuses"].map(|list| status[list].as_array());
    let all = lists.into_iter().flatten().flatten();
    let one = |container: &Value| {
        let name = container["name"].as_str().unwrap_or_default();
        let (state, content) = container["state"].as_object().and_then(|state| state.iter().next()).expect("state");
        let what = if state == "terminated" { &content["exitCode"] } else { &content["reason"] };
        format!("{name} {state} {what}").replace(['"'], "")
    };
    all.map(one).collect()
}

fn container(name: &str, state: State, exit_code: i32) -> ObservedContainer {
    ObservedContainer {
        id: format!("{name}-id"),
        name: name.into(),
        sandbox_id: "s".into(),
        state,
        exit_code,
        finished_at: 900_000_000,
        ..ObservedContainer::default()
    }
}

fn condition<'a>(status: &'a Value, kind: &str) -> &'a Value {
    status["conditions"].as_array().and_then(|all| all.iter().find(|one| one["type"] == kind)).unwrap_or(&Value::Null)
}

#[test]
fn running_and_ready() {
    let status =
        shown(json!({ "containers": [{ "name": "a" }] }), vec![container("a", State::Running, 0)], &Memory::default());
    assert_eq!(
        (&status["phase"], &status["podIP"], &status["qosClass"]),
        (&json!("Running"), &json!("10.244.0.5"), &json!("BestEffort"))
    );
    assert_eq!(condition(&status, "Ready")["status"], "True");
    assert_eq!(status["containerStatuses"][0]["containerID"], "containerd://a-id");
    assert_eq!(status["observedGeneration"], 3);
}

#[test]
fn not_ready_names_the_containers() {
    let spec = json!({ "containers": [{ "name": "a", "readinessProbe": {} }, { "name": "b" }] });
    let status =
        shown(spec, vec![container("a", State::Running, 0), container("b", State::Running, 0)], &Memory::default());
    assert_eq!(condition(&status, "Ready")["message"], "containers with unready status: [a]");
    assert_eq!(condition(&status, "ContainersReady")["reason"], "ContainersNotReady");
}

#[test]
fn initialization_is_pending() {
    let spec = json!({ "initContainers": [{ "name": "i" }], "containers": [{ "name": "a" }] });
    let status = shown(spec, vec![container("i", State::Running, 0)], &Memory::default());
    assert_eq!(status["phase"], "Pending");
    assert_eq!(status["containerStatuses"][0]["state"]["waiting"]["reason"], "PodInitializing");
    assert_eq!(condition(&status, "Initialized")["message"], "containers with incomplete status: [i]");
}

#[test]
fn a_crash_loop_waits_with_its_past() {
    let mut memory = Memory::default();
    memory.restarted("a", 0, 0);
    let status = shown(json!({ "containers": [{ "name": "a" }] }), vec![container("a", State::Exited, 1)], &memory);
    assert_eq!(status["phase"], "Running");
    let a = &status["containerStatuses"][0];
    assert_eq!(a["state"]["waiting"]["reason"], "CrashLoopBackOff");
    assert_eq!(a["state"]["waiting"]["message"], "back-off 10s restarting failed container=a pod=p_ns(u)");
    assert_eq!(a["lastState"]["terminated"]["exitCode"], 1);
}

#[test]
fn ends() {
    let phase = |policy: &str, code| {
        let pod = pod(json!({ "restartPolicy": policy, "containers": [{ "name": "a" }] }));
        observe(&pod, false, vec![container("a", State::Exited, code)], &Memory::default())["phase"].clone()
    };
    assert_eq!((phase("Never", 0), phase("Never", 1)), (json!("Succeeded"), json!("Failed")));
    assert_eq!((phase("OnFailure", 1), phase("Always", 0)), (json!("Running"), json!("Running")));
}

#[test]
fn a_final_phase_is_reported_when_nothing_runs_any_more() {
    let spec = json!({ "restartPolicy": "Never", "containers": [{ "name": "a" }],
        "initContainers": [{ "name": "s", "restartPolicy": "Always" }] });
    let mut pod = pod(spec);
    pod.status = Some(PodStatus { phase: Some("Running".into()), ..PodStatus::default() });
    let observe = |ready, sidecar, memory: &Memory| {
        let containers = vec![container("a", State::Exited, 0), container("s", sidecar, 0)];
        let status = observe(&pod, ready, containers, memory);
        (status["phase"].as_str().unwrap_or_default().to_owned(), status["reason"].clone())
    };
    let late = |rejected| {
        let verdict =
            Verdict { reason: "DeadlineExceeded".into(), message: String::new(), rejected, ..Verdict::default() };
        ended(verdict)
    };
    let running = ("Running".to_owned(), Value::Null);
    assert_eq!(observe(true, State::Running, &Memory::default()), running, "the sidecar runs");
    assert_eq!(observe(true, State::Exited, &Memory::default()), running, "the sandbox holds its address");
    assert_eq!(observe(false, State::Exited, &Memory::default()), ("Succeeded".to_owned(), Value::Null));
    assert_eq!(observe(true, State::Running, &late(false)), running);
    assert_eq!(observe(false, State::Exited, &late(false)), ("Failed".to_owned(), json!("DeadlineExceeded")));
}

#[test]
fn containers_that_never_ran() {
    let with_init = |policy: &str| json!({ "restartPolicy": policy, "initContainers": [{ "name": "i" }, { "name": "j" }], "containers": [{ "name": "a" }] });
    let plain = || json!({ "restartPolicy": "Never", "containers": [{ "name": "a" }] });
    let (failed, done) = (|| container("i", State::Exited, 1), || container("i", State::Exited, 0));
    // (spec, whether it is deleted, observed containers, phase, states)
    let table = [
        (
            with_init("Never"),
            false,
            vec![failed()],
            "Failed",
            "i terminated 1, j waiting PodInitializing, a waiting PodInitializing",
        ),
        (
            with_init("Always"),
            true,
            vec![failed()],
            "Failed",
            "i terminated 1, j waiting PodInitializing, a waiting PodInitializing",
        ),
        (
            with_init("Always"),
            true,
            vec![done()],
            "Failed",
            "i terminated 0, j waiting PodInitializing, a waiting PodInitializing",
        ),
        (
            with_init("Always"),
            true,
            vec![],
            "Failed",
            "i terminated 137, j waiting PodInitializing, a waiting PodInitializing",
        ),
        (plain(), true, vec![], "Failed", "a terminated 137"),
        (plain(), true, vec![container("a", State::Created, 0)], "Failed", "a terminated 137"),
        (plain(), true, vec![container("a", State::Exited, 0)], "Succeeded", "a terminated 0"),
    ];
    for (spec, deleted, observed, phase, want) in table {
        let mut pod = pod(spec);
        pod.metadata.deletion_timestamp = if deleted { time(1_000_000_000) } else { None };
        let names: Vec<_> = observed.iter().map(|one| one.name.clone()).collect();
        let status = observe(&pod, false, observed, &Memory::default());
        assert_eq!((status["phase"].as_str(), states(&status).join(", ").as_str()), (Some(phase), want), "{names:?}");
        let started = status["containerStatuses"][0]["started"].clone();
        assert_eq!(started, json!(false));
    }
}

#[test]
fn a_rejected_pod_tells_why_and_nothing_of_containers() {
    let verdict =
        Verdict { reason: "OutOfcpu".into(), message: "no room".into(), rejected: true, ..Verdict::default() };
    let memory = ended(verdict);
    let status = shown(json!({ "containers": [{ "name": "a" }] }), vec![], &memory);
    let want = json!({ "phase": "Failed", "reason": "OutOfcpu", "message": "Pod was rejected: no room", "qosClass": "BestEffort",
        "startTime": "1970-01-01T00:00:01Z", "observedGeneration": 3, "conditions": [] });
    assert_eq!(status, want);
}

#[test]
fn the_record_of_an_init_container_may_be_lost() {
    let spec = json!({ "initContainers": [{ "name": "i" }], "containers": [{ "name": "a" }] });
    let status = shown(spec, vec![container("a", State::Running, 0)], &Memory::default());
    assert_eq!(states(&status), ["i terminated 0", "a running null"]);
    assert_eq!(status["phase"], "Running");
}

#[test]
fn a_pod_that_lost_its_sandbox_for_good_has_ended_with_all_its_containers() {
    let spec = json!({ "restartPolicy": "Never", "containers": [{ "name": "a" }, { "name": "b" }] });
    let status = observe(&pod(spec), false, vec![container("a", State::Exited, 0)], &Memory::default());
    assert_eq!(
        (status["phase"].as_str(), states(&status)),
        (Some("Failed"), vec!["a terminated 0".into(), "b terminated 137".into()])
    );
    assert_eq!(status["containerStatuses"][1]["state"]["terminated"]["reason"], "ContainerStatusUnknown");
}

#[test]
fn a_pull_that_fails_shows_its_reason() {
    let mut memory = Memory::default();
    memory.failed("a", "ErrImagePull", "no such image".into(), 1, 1);
    let status = shown(json!({ "containers": [{ "name": "a" }] }), vec![], &memory);
    assert_eq!(
        status["containerStatuses"][0]["state"]["waiting"],
        json!({ "reason": "ErrImagePull", "message": "no such image" })
    );
    assert_eq!(status["phase"], "Pending");
}

#[test]
fn a_pod_is_ready_only_while_the_conditions_of_its_readiness_gates_are_true() {
    let gated = |kind: &str, status: &str| {
        let mut pod = pod(json!({ "containers": [{ "name": "a" }], "readinessGates": [{ "conditionType": "lb" }] }));
        pod.status =
            serde_json::from_value(json!({ "conditions": [{ "type": kind, "status": status }] })).expect("status");
        let status = observe(&pod, true, vec![container("a", State::Running, 0)], &Memory::default());
        condition(&status, "Ready").clone()
    };
    assert_eq!(gated("lb", "True")["status"], "True");
    let closed = gated("lb", "False");
    assert_eq!(closed["status"], "False");
    assert_eq!(closed["message"], "the status of pod readiness gate \"lb\" is not \"True\", but False");
    assert_eq!(gated("other", "True")["reason"], "ReadinessGatesNotReady");
}

#[test]
fn lost_container_keeps_its_restart_count_and_becomes_the_last_state() {
    let mut pod = pod(json!({ "containers": [{ "name": "a" }] }));
    let memory = Memory::default();
    let running = |attempt| vec![ObservedContainer { attempt, ..container("a", State::Running, 0) }];
    for containers in [running(4), vec![], vec![]] {
        pod.status = serde_json::from_value(observe(&pod, true, containers, &memory)).expect("status");
    }
    assert_eq!(plan::next_attempt(&pod, &Observed::default(), "a"), 5);

    let status = observe(&pod, true, running(5), &memory);
    assert_eq!(status["containerStatuses"][0]["lastState"]["terminated"]["reason"], "ContainerStatusUnknown");
}

#[test]
fn volume_mounts_are_recursively_read_only_only_if_the_runtime_supports_it() {
    let mount =
        serde_json::json!({ "name": "v", "mountPath": "/v", "readOnly": true, "recursiveReadOnly": "IfPossible" });
    let container = serde_json::json!({ "name": "c", "volumeMounts": [mount] });
    let container: Container = serde_json::from_value(container).expect("container");
    let mut memory = Memory::default();
    for (is_supported, mode) in [(false, "Disabled"), (true, "Enabled")] {
        memory.recursive_read_only = Some(is_supported);
        let mounts = volume_mounts(&container, &memory).expect("listed");
        assert_eq!(mounts[0].recursive_read_only.as_deref(), Some(mode));
    }
}

#[test]
fn pod_without_its_own_resources_reports_the_totals_of_its_containers() {
    let container = |name: &str| json!({ "name": name, "resources": { "requests": { "cpu": "100m" } } });
    let status = shown(json!({ "containers": [container("a"), container("b")] }), Vec::new(), &Memory::default());
    assert_eq!(status["resources"], json!({ "requests": { "cpu": "200m" } }));
}

#[test]
fn init_container_that_exits_on_deletion_leaves_the_apps_waiting() {
    let mut pod = pod(json!({ "initContainers": [{ "name": "i" }], "containers": [{ "name": "a" }] }));
    pod.metadata.deletion_timestamp = Some(Time(Timestamp::UNIX_EPOCH));
    let status = observe(&pod, false, vec![container("i", State::Exited, 0)], &Memory::default());
    assert_eq!(status["phase"], "Failed");
    assert_eq!(status["containerStatuses"][0]["state"]["waiting"]["reason"], "PodInitializing");
}

#[test]
fn pod_is_pending_while_its_init_containers_run_again() {
    let spec = json!({ "initContainers": [{ "name": "i" }], "containers": [{ "name": "a" }] });
    let containers = vec![container("i", State::Running, 0), container("a", State::Exited, 255)];
    assert_eq!(shown(spec, containers, &Memory::default())["phase"], "Pending");
}

#[test]
fn pod_stays_running_while_a_stopped_container_awaits_its_restart() {
    let pod = pod(json!({ "restartPolicy": "OnFailure", "containers": [{ "name": "a" }] }));
    let lost = Observed { sandboxes: Vec::new(), containers: vec![container("a", State::Running, 0)] };
    let mut memory = Memory::default();
    memory.expect_restarts(&pod, &lost, &plan::Action::StopPod);
    let status = observe(&pod, false, vec![container("a", State::Exited, 0)], &memory);
    assert_eq!(status["phase"], "Running");
    assert_eq!(states(&status), ["a waiting ContainerCreating"], "the API would not let it leave `terminated`");
}

#[test]
fn sidecar_of_a_finished_pod_keeps_its_exit_code_despite_an_earlier_crash() {
    let sidecars = json!([{ "name": "s", "restartPolicy": "Always" }]);
    let pod = pod(json!({ "restartPolicy": "Never", "initContainers": sidecars, "containers": [{ "name": "a" }] }));
    let mut memory = Memory::default();
    memory.restarted("s", 0, 0);
    let exited = vec![container("s", State::Exited, 0), container("a", State::Exited, 0)];
    assert_eq!(states(&observe(&pod, false, exited, &memory)), ["s terminated 0", "a terminated 0"]);
}

#[test]
fn evicted_pod_keeps_its_resources_and_is_not_always_a_disruption_target() {
    let requests = json!({ "cpu": "100m", "ephemeral-storage": "1Mi" });
    let mut pod = pod(json!({ "containers": [{ "name": "a", "resources": { "requests": requests } }] }));
    pod.status = Some(PodStatus { phase: Some("Running".into()), ..PodStatus::default() });
    for is_disruption in [false, true] {
        let memory = ended(Verdict { evicted: Some(1), is_disruption, ..Verdict::default() });
        let status = observe(&pod, false, vec![container("a", State::Exited, 137)], &memory);
        assert_eq!(condition(&status, "DisruptionTarget").is_object(), is_disruption);
        assert_eq!(status["resources"], json!({ "requests": { "cpu": "100m" } }));
    }
}

#[test]
fn ephemeral_container_is_never_ready() {
    let spec = json!({ "containers": [{ "name": "a" }], "ephemeralContainers": [{ "name": "e" }] });
    let status = shown(spec, vec![container("e", State::Running, 0)], &Memory::default());
    assert_eq!(status["ephemeralContainerStatuses"][0]["ready"], false);
}

#[test]
fn short_lived_pod_keeps_the_address_and_start_time_that_the_api_lacks() {
    let pod = pod(json!({ "restartPolicy": "Never", "containers": [{ "name": "a" }] }));
    let running = observe(&pod, true, vec![container("a", State::Running, 0)], &Memory::default());
    let running: PodStatus = serde_json::from_value(running).expect("status");
    let facts = Facts {
        observed: &Observed { sandboxes: Vec::new(), containers: vec![container("a", State::Exited, 0)] },
        memory: &Memory::default(),
        runtime: "containerd",
        host_ips: &[],
        termination_messages: &BTreeMap::new(),
        reported: Some(&running),
        now: 9_000_000_000,
    };
    let status = compute(&pod, &facts);
    assert_eq!(status.pod_ip.as_deref(), Some("10.244.0.5"));
    assert_eq!(status.start_time, running.start_time);
}

#[test]
fn lost_container_that_does_not_restart_is_terminated() {
    let mut pod = pod(json!({ "restartPolicy": "Never", "containers": [{ "name": "a" }, { "name": "b" }] }));
    let running = |name: &str| container(name, State::Running, 0);
    let before = observe(&pod, true, vec![running("a"), running("b")], &Memory::default());
    pod.status = serde_json::from_value(before).expect("status");
    let status = observe(&pod, true, vec![running("b")], &Memory::default());
    assert_eq!(states(&status), ["a terminated 137", "b running null"]);
}
