//! Jobs whose pods start together: which group they have, and which pods are in it.

use pintle_api::names;

use super::*;

impl Server {
    /// Workloads and PodGroups, of which the job has one each at most.
    pub(super) fn serve_part(&mut self, method: &str, resource: &str, mut body: Value) -> Value {
        let refusal = |code: u16, reason: &str| json!({"kind": "Status", "status": "Failure", "code": code, "reason": reason, "message": ""});
        let stored = self.parts.get(resource).cloned();
        self.version += u64::from(method != "GET");
        match (method, stored) {
            ("POST", Some(_)) => refusal(409, "AlreadyExists"),
            ("POST", None) => {
                body["metadata"]["namespace"] = json!("ns");
                body["metadata"]["uid"] = json!(format!("{resource}-{}", self.version));
                body["metadata"]["resourceVersion"] = json!(self.version.to_string());
                self.parts.insert(resource.to_owned(), body.clone());
                body
            }
            (_, None) => refusal(404, "NotFound"),
            ("DELETE", Some(stored)) => {
                assert_eq!(body["preconditions"]["resourceVersion"], stored["metadata"]["resourceVersion"]);
                self.parts.remove(resource);
                stored
            }
            (_, Some(stored)) => stored,
        }
    }
}

impl World {
    fn gang(annotation: &str, spec: Value) -> Self {
        let world = Self::new(spec);
        world.tell(&format!("gang {annotation}"));
        world
    }

    /// The size of the group, whether it has started, and the pods that name it and have not ended.
    fn group(&self) -> String {
        let server = self.server.lock();
        let Some(group) = server.parts.get("podgroups") else { return "none".to_owned() };
        let policy = &group["spec"]["schedulingPolicy"];
        assert_eq!(*policy, server.parts["workloads"]["spec"]["podGroupTemplates"][0]["schedulingPolicy"]);
        let members = server.pods.iter().filter(|(_, pod)| {
            pod["spec"]["schedulingGroup"]["podGroupName"] == group["metadata"]["name"]
                && pod["status"]["phase"] == "Pending"
        });
        let started = if group.get("status").is_some() { " started" } else { "" };
        format!("{}{started} {:?}", policy["gang"]["minCount"], members.map(|(number, _)| number).collect::<Vec<_>>())
    }
}

/// Each command, and the group when the controller is done after it.
async fn check(annotation: &str, spec: Value, steps: &[(&str, &str)]) {
    let world = World::gang(annotation, spec);
    for (command, want) in steps {
        command.split(';').filter(|command| !command.is_empty()).for_each(|command| world.tell(command));
        world.settle().await.expect("reconcile");
        assert_eq!(world.group(), *want, "after {command:?}");
    }
}

fn sized(parallelism: i32, completions: i32) -> Value {
    json!({"parallelism": parallelism, "completions": completions})
}

#[tokio::test]
async fn gang_size_is_capped_at_concurrent_pods() {
    check("true", sized(3, 9), &[("", "3 [0, 1, 2]")]).await;
    check("true", sized(3, 2), &[("", "2 [0, 1]")]).await;
    check("true", json!({"parallelism": 2}), &[("", "2 [0, 1]")]).await;
    check("2", sized(3, 3), &[("", "2 [0, 1, 2]")]).await;
    check("7", sized(2, 9), &[("", "2 [0, 1]")]).await;
    check("true", sized(0, 9), &[("", "none")]).await;
}

#[tokio::test]
async fn invalid_gang_annotation_creates_pods_without_pod_group() {
    for text in ["false", "yes", "0", "-1", "1.5", "99999999999"] {
        let world = World::gang(text, sized(2, 2));
        world.settle().await.expect("reconcile");
        assert_eq!((world.summary(), world.group()), ("[0 1] active=2".into(), "none".into()), "{text}");
        let job = world.jobs.owned.owners.list().remove(0);
        assert_eq!(gang::requested_size(&job, job.spec.as_ref().expect("spec")).is_err(), text != "false", "{text}");
    }
}

#[tokio::test]
async fn template_with_scheduling_group_is_unchanged() {
    let (world, theirs) = (World::gang("true", sized(2, 2)), json!({"podGroupName": "theirs"}));
    world.server.lock().job["spec"]["template"]["spec"]["schedulingGroup"] = theirs.clone();
    world.settle().await.expect("reconcile");
    let server = world.server.lock();
    assert!(server.parts.is_empty());
    assert_eq!(server.pods[&1]["spec"]["schedulingGroup"], theirs);
}

#[tokio::test]
async fn gang_is_resized_with_its_job_only_until_started() {
    let steps = [
        ("", "2 [0, 1]"),
        ("size 3", "3 [0, 1, 2]"),
        ("start;size 4", "3 started [0, 1, 2, 3]"),
        ("ok 0;fail 1", "3 started [2, 3, 4]"),
    ];
    check("true", sized(2, 2), &steps).await;
    let world = World::gang("true", sized(3, 3));
    world.settle().await.expect("reconcile");
    world.tell("size 1");
    world.settle().await.expect("reconcile");
    assert!(world.group().starts_with("1 [") && world.summary().ends_with("active=1"), "{}", world.group());
}

#[tokio::test]
async fn remaining_pods_of_resumed_job_start_as_a_gang() {
    let steps = [
        ("suspend 1", "none"),
        ("suspend 0", "3 [0, 1, 2]"),
        ("start;ok 0", "3 started [1, 2]"),
        ("suspend 1", "none"),
        ("suspend 0", "2 [3, 4]"),
    ];
    check("true", sized(3, 3), &steps).await;
}

#[tokio::test]
async fn previous_pod_group_in_stale_cache_is_not_used() {
    let world = World::gang("true", sized(2, 2));
    world.settle().await.expect("reconcile");
    world.tell("start");
    world.show();
    let stale = PodGroup::clone(&world.jobs.groups.list()[0]);
    world.tell("suspend 1");
    world.settle().await.expect("reconcile");
    world.tell("suspend 0");
    world.show();
    world.jobs.groups.apply(stale);
    world.reconcile().await.expect("reconcile");
    assert_eq!(world.group(), "2 [2, 3]");
}

#[tokio::test]
async fn adding_or_removing_gang_annotation_strands_no_pod() {
    check("false", sized(3, 9), &[("", "none"), ("gang true", "none"), ("ok 0;ok 1", "2 [3, 4]")]).await;
    check("true", sized(2, 2), &[("", "2 [0, 1]"), ("gang false", "1 [0, 1]"), ("suspend 1", "none")]).await;
}

#[tokio::test]
async fn deleted_pod_group_is_recreated_and_foreign_one_is_not_used() {
    let world = World::gang("true", sized(2, 2));
    world.settle().await.expect("reconcile");
    world.server.lock().parts.clear();
    world.settle().await.expect("reconcile");
    assert_eq!(world.group(), "2 [0, 1]");
    world.server.lock().parts.get_mut("podgroups").expect("group")["metadata"]["ownerReferences"] = json!([]);
    world.tell("size 3");
    assert!(world.settle().await.is_err());
    assert_eq!((world.group(), world.summary()), ("2 [0, 1]".into(), "[0 1] active=2".into()));
}

/// The server of these tests refuses a pod whose group is not there.
#[tokio::test]
async fn leader_change_leaves_one_pod_group_with_all_pods() {
    for (resized, fault, applied) in (0..40).map(|case| (case >= 20, case % 20 / 2, case % 2 == 1)) {
        let world = World::gang("true", sized(2, 2));
        if resized {
            world.settle().await.expect("reconcile");
        }
        world.tell("size 3");
        world.server.lock().fault = Some((fault, applied));
        let _ = world.settle().await;
        world.server.lock().fault = None;
        let world = World::lead(world.server);
        world.settle().await.expect("reconcile");
        assert_eq!(world.group(), "3 [0, 1, 2]", "request {fault}, done: {applied}, resized: {resized}");
    }
}

#[tokio::test]
async fn names_and_owner_references_match_upstream() {
    let world = World::gang("true", sized(2, 2));
    world.settle().await.expect("reconcile");
    assert_eq!(groups::job_of(&world.jobs.groups.list()[0]), Some(Key::new("ns", "j")));
    let server = world.server.lock();
    let (workload, group) = (&server.parts["workloads"], &server.parts["podgroups"]);
    assert_eq!(workload["spec"]["controllerRef"], json!({"apiGroup": "batch", "kind": "Job", "name": "j"}));
    let template = json!({"workloadName": "j-8465554dcd", "podGroupTemplateName": "j-pgt-0"});
    assert_eq!(group["spec"]["podGroupTemplateRef"]["workload"], template);
    assert_eq!(
        [&workload["metadata"]["name"], &group["metadata"]["name"]],
        ["j-8465554dcd", "j-8465554dcd-j-pgt-0-7fb88b4b5c"]
    );
    for (object, owner) in [(group, workload), (&server.pods[&0], group)] {
        let (owners, meta) = (&object["metadata"]["ownerReferences"], &owner["metadata"]);
        assert_eq!((&owners[0]["uid"], &owners[0]["controller"]), (&json!("job"), &json!(true)));
        let want = json!({"apiVersion": "scheduling.k8s.io/v1alpha2", "kind": owner["kind"], "name": meta["name"], "uid": meta["uid"]});
        assert_eq!(owners[1], want);
    }
}

#[test]
fn generated_names_are_valid_for_any_job_name() {
    for length in 1..=253 {
        let name = "a".repeat(2 - length % 2) + &".a".repeat((length - 1) / 2);
        let job: Job = serde_json::from_value(json!({"metadata": {"name": name, "uid": "u"}})).expect("job");
        let workload = gang::workload(&job, 1);
        let complaints = [
            names::dns_subdomain(workload.metadata.name.as_deref().expect("name")),
            names::dns_label(&workload.spec.pod_group_templates[0].name),
            names::dns_subdomain(&gang::group_name(&job)),
        ];
        assert_eq!(complaints.concat(), [""; 0], "{name}");
    }
}
