//! Tests of a claim's life from PreFilter to PreBind.

use super::*;

/// One node with one device, and the claims `a` and `b` that want it.
fn scarce() -> World {
    let world = World::new(2);
    world.offer("n1", plain(1));
    world.claim("a", asking(json!({})));
    world.claim("b", asking(json!({})));
    world
}

fn is_free(world: &World) -> bool {
    world.filter(&pod("other", &["b"])).expect("a claim").1[1] == "fits"
}

fn consumers(world: &World, claim: &str) -> Vec<String> {
    consumers_of(&from(world.stored(claim))).iter().map(|one| one.uid.clone()).collect()
}

#[test]
fn arguments_are_checked() {
    let error = |args| DynamicResources::build(&args, &Sources::default()).err().unwrap_or_default();
    assert_eq!(error(json!({"filterTimeout": "0s", "bindingTimeout": "1s"})), "");
    assert_eq!(error(json!({"filterTimeout": "-1s"})), "filterTimeout: must be zero or positive");
    assert_eq!(error(json!({"bindingTimeout": "10ms"})), "bindingTimeout: must be at least 1 second");
    assert!(error(json!({"timeout": "1s"})).contains("timeout"));
}

#[test]
fn a_pod_without_claims_is_not_filtered() {
    let (world, pod) = (scarce(), pod("p", &[]));
    let state = world.filter(&pod).expect("nothing is missing").0;
    assert!(!world.points.filter.expect("a point").filters(&state, &pod));
}

#[test]
fn a_pod_is_told_what_is_wrong_with_its_claims() {
    let world = scarce();
    let templated = |made: Value| {
        let spec = json!({"containers": [], "resourceClaims": [{"name": "g", "resourceClaimTemplateName": "t"}]});
        let metadata = json!({"namespace": "ns", "name": "p", "uid": "p"});
        let pod: Pod = from(json!({"metadata": metadata, "spec": spec, "status": {"resourceClaimStatuses": made}}));
        world.sources.of::<Pod>().apply(pod.clone());
        world.reserve(&PodInfo::new(Arc::new(pod))).map_or_else(|why| why, |(_, node)| node)
    };
    let named = |name| templated(json!([{"name": "g", "resourceClaimName": name}]));
    assert_eq!(templated(json!([])), "pod \"ns/p\": ResourceClaim not created yet");
    world.woken();
    assert_eq!(templated(json!([{"name": "g"}])), "n0");
    assert!(world.woken());
    assert_eq!(named("x"), "could not find ResourceClaim \"ns/x\"");
    assert_eq!(named("a"), "ResourceClaim ns/a was not created for Pod ns/p (Pod is not owner)");
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "p", "controller": true});
    world.edit("a", json!({"metadata": {"ownerReferences": [owner]}}));
    world.edit("b", json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}));
    ["a", "b"].into_iter().for_each(|claim| world.reflect(claim));
    assert_eq!(named("b"), "resourceclaim \"b\" is being deleted");
    assert_eq!(named("a"), "n1");
}

#[test]
fn a_device_in_flight_is_taken_for_all_profiles_until_its_last_pod_lets_go() {
    let mut world = scarce();
    let (first, second, late) = (pod("1", &["a", "a"]), pod("2", &["a"]), pod("3", &["b"]));
    let mut verdicts = world.filter(&late).expect("a claim").0;
    let one = world.reserve(&first).expect("a device");
    world.points = DynamicResources::build(&Value::Null, &world.sources).expect("another profile");
    let refusal = world.points.reserve.as_ref().expect("a point").reserve(&mut verdicts, &late, "n1");
    assert_eq!(refusal, Err(Rejection::unresolvable(NO_DEVICES)));
    let two = world.reserve(&second).expect("the same device");
    assert_eq!(two.1, "n1");
    world.unreserve(&one.0, &first);
    assert!(!is_free(&world));
    world.unreserve(&two.0, &second);
    assert!(is_free(&world));
}

#[test]
fn a_device_comes_back_from_a_cycle_that_was_dropped() {
    let world = scarce();
    let reserved = world.reserve(&pod("p", &["a"]));
    world.tracker().lock().sweep(clock::now() + limits::FLIGHT_TIME);
    assert!(!is_free(&world));
    drop(reserved);
    world.tracker().lock().sweep(clock::now() + limits::FLIGHT_TIME * 2);
    assert!(is_free(&world));
}

#[tokio::test]
async fn pods_that_share_a_claim_write_one_allocation_which_stays_taken_while_the_reflector_lags() {
    let world = scarce();
    let (first, second) = (pod("1", &["a"]), pod("2", &["a"]));
    let (one, two) = (world.reserve(&first).expect("a device"), world.reserve(&second).expect("the same"));
    world.edit("a", json!({"metadata": {"finalizers": ["other"]}}));
    let older = world.stored("a");
    assert_eq!(tokio::join!(world.pre_bind(&two, &second), world.pre_bind(&one, &first)), (Ok(()), Ok(())));
    let stored = world.stored("a");
    assert_eq!(stored["metadata"]["finalizers"], json!(["other", "resource.kubernetes.io/delete-protection"]));
    let results = json!([{"request": "r", "driver": "gpu.io", "pool": "n1", "device": "d0"}]);
    assert_eq!(stored["status"]["allocation"]["devices"]["results"], results);
    assert_eq!((consumers(&world, "a"), world.stored.lock().writes), (vec!["2".to_owned(), "1".to_owned()], 4));
    world.unreserve(&one.0, &first);
    world.unreserve(&two.0, &second);
    world.woken();
    world.sources.of::<ResourceClaim>().apply(from(older));
    assert!(!is_free(&world));
    world.reflect("a");
    assert!(!is_free(&world) && !world.woken());
    world.edit("a", json!({"status": null}));
    world.reflect("a");
    assert!(is_free(&world) && world.woken());
}

#[tokio::test]
async fn a_refused_write_frees_the_device_and_an_unanswered_one_does_not() {
    for (fate, is_freed) in [(Fate::Refused, true), (Fate::Unanswered, false)] {
        let (world, pod) = (scarce(), pod("p", &["a"]));
        let reserved = world.reserve(&pod).expect("a device");
        world.stored.lock().fate = Some(fate);
        assert!(world.pre_bind(&reserved, &pod).await.is_err());
        world.unreserve(&reserved.0, &pod);
        assert_eq!(is_free(&world), is_freed);
        assert_eq!(world.pre_bind(&world.reserve(&pod).expect("a device"), &pod).await, Ok(()));
        assert_eq!(consumers(&world, "a"), ["p"]);
    }
}

#[tokio::test]
async fn a_claim_that_changed_after_reserve_is_not_written() {
    let cases = [
        (json!({"metadata": {"uid": "new"}}), "got deleted"),
        (json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}), "got deleted"),
        (json!({"status": {"allocation": {"devices": {"results": []}}}}), "got allocated elsewhere"),
    ];
    for (change, want) in cases {
        let (world, pod) = (scarce(), pod("p", &["a"]));
        let reserved = world.reserve(&pod).expect("a device");
        world.edit("a", change);
        let before = world.stored("a");
        assert_eq!(
            world.pre_bind(&reserved, &pod).await,
            Err(format!("{NAME} refused: claim ns/a {want} in the meantime"))
        );
        assert_eq!(world.stored("a"), before);
    }
}

#[test]
fn a_claim_takes_256_consumers_with_those_on_their_way() {
    let world = scarce();
    let others: Value = (1..256).map(|at| json!({"resource": "pods", "name": "p", "uid": at.to_string()})).collect();
    world.edit("a", json!({"status": {"allocation": {"devices": {"results": []}}, "reservedFor": others}}));
    world.reflect("a");
    let _last = world.reserve(&pod("last", &["a"])).expect("a place");
    assert_eq!(world.reserve(&pod("late", &["a"])).err().as_deref(), Some(IN_USE));
    assert!(world.reserve(&pod("7", &["a"])).is_ok());
}

#[tokio::test]
async fn an_allocation_that_keeps_a_pod_from_every_node_is_cleared_unless_another_pod_has_it() {
    let (mut world, first, second) = (scarce(), pod("1", &["a"]), pod("2", &["a"]));
    assert_eq!(world.pre_bind(&world.reserve(&first).expect("a device"), &first).await, Ok(()));
    assert_eq!(world.pre_bind(&world.reserve(&second).expect("the same"), &second).await, Ok(()));
    world.nodes.pop();
    assert_eq!(world.fail(&pod("3", &["a"])).await, "still not schedulable");
    assert_eq!(consumers(&world, "a"), ["1", "2"]);
    assert_eq!(world.fail(&first).await, "still not schedulable");
    assert_eq!(consumers(&world, "a"), ["2"]);
    assert_eq!(world.fail(&second).await, "deallocation of ResourceClaim completed");
    assert!(world.stored("a")["status"]["allocation"].is_null() && consumers(&world, "a").is_empty());
}

#[tokio::test]
async fn a_pod_waits_for_binding_conditions_and_gives_up_devices_that_fail_or_take_too_long() {
    let report = |kind| {
        let condition = json!({"type": kind, "status": "True", "reason": "r", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"});
        json!({"devices": [{"driver": "gpu.io", "pool": "n1", "device": "d", "conditions": [condition]}]})
    };
    let late = json!({"allocation": {"allocationTimestamp": "2001-01-01T00:00:00Z"}});
    for (status, is_bound) in [(report("Attached"), true), (report("Broken"), false), (late, false)] {
        let (world, pod) = (scarce(), pod("p", &["a"]));
        world.offer(
            "n1",
            json!([{"name": "d", "bindingConditions": ["Attached"], "bindingFailureConditions": ["Broken"]}]),
        );
        let reserved = world.reserve(&pod).expect("a device");
        assert_eq!(
            world.pre_bind(&reserved, &pod).await,
            Err("waiting for binding conditions for device on node n1".to_owned())
        );
        world.unreserve(&reserved.0, &pod);
        world.reflect("a");
        world.woken();
        world.edit("a", json!({"status": status}));
        world.reflect("a");
        assert!(world.woken() && !is_free(&world));
        if is_bound {
            assert_eq!(world.pre_bind(&world.reserve(&pod).expect("its device"), &pod).await, Ok(()));
        } else {
            assert_eq!(world.fail(&pod).await, "deallocation of ResourceClaim completed");
            assert!(is_free(&world));
        }
    }
}

#[tokio::test]
async fn a_pod_that_lets_go_wakes_only_those_that_lack_devices() {
    let (world, served, lacking) = (scarce(), pod("served", &["a"]), pod("lacking", &["b"]));
    assert_eq!(world.pre_bind(&world.reserve(&served).expect("a device"), &served).await, Ok(()));
    let is_helped = |waiting, gone| {
        let change = Change { event: ClusterEvent::POD_GONE, node: None, pod: Some(gone) };
        world.points.filter.as_ref().expect("a point").is_helped(waiting, &change)
    };
    let plain = pod("plain", &[]);
    assert!(is_helped(&lacking, &served) && !is_helped(&served, &lacking) && !is_helped(&lacking, &plain));
}
