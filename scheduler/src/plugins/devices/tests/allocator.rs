//! Tests of which devices a claim gets.

use super::*;

fn numbered(attribute: &str, values: &[i64]) -> Value {
    let device = |(at, value)| json!({"name": format!("d{at}"), "attributes": {attribute: {"int": value}}});
    values.iter().enumerate().map(device).collect()
}

#[test]
fn devices_are_given_in_order_and_once() {
    let world = World::new(2);
    world.offer("n0", plain(3));
    world.offer("n1", plain(70));
    world.slice("other", json!({"driver": "nic.io", "allNodes": true, "devices": plain(4)}));
    assert_eq!(world.give("a", asking(json!({"count": 2}))), "n0 r=d0 r=d1");
    assert_eq!(world.give("b", asking(json!({"count": 2}))), "n1 r=d0 r=d1");
    assert_eq!(world.give("c", asking(json!({}))), "n0 r=d2");
    assert!(world.give("d", asking(json!({"count": 32}))).ends_with("r=d33"));
    assert!(world.give("e", asking(json!({"count": 32}))).ends_with("r=d63 r=d64 r=d65"));
    assert_eq!(world.give("f", asking(json!({"count": 5}))), NO_DEVICES);
    world.offer("n1", plain(71));
    assert_eq!(world.give("f", asking(json!({"count": 5}))), "n1 r=d66 r=d67 r=d68 r=d69 r=d70");
    assert_eq!(world.give("g", json!({})), "n0");
}

#[test]
fn selectors_see_attributes_capacities_and_versions() {
    let check = |expression: &str, want: &str| {
        let world = World::new(1);
        let device = |name, model, version, memory| {
            let attributes = json!({"model": {"string": model}, "driver": {"version": version}, "pci.io/fast": {"bool": model == "b"}});
            json!({"name": name, "attributes": attributes, "capacity": {"memory": {"value": memory}}})
        };
        world.offer("n0", json!([device("old", "a", "1.9.0", "16Gi"), device("new", "b", "1.10.0", "80Gi")]));
        let got = world.give("c", asking(selecting(expression)));
        assert!(got.starts_with(want), "{expression}: {got}");
    };
    check("device.attributes['gpu.io'].model == 'b'", "n0 r=new");
    check("device.attributes['pci.io'].fast", "n0 r=new");
    check("device.attributes['gpu.io'].driver.isGreaterThan(semver('1.9.5'))", "n0 r=new");
    check("device.capacity['gpu.io'].memory.compareTo(quantity('40Gi')) >= 0", "n0 r=new");
    check(
        "cel.bind(g, device.attributes['gpu.io'], g.model.startsWith('a') && !device.allowMultipleAllocations)",
        "n0 r=old",
    );
    check("has(device.attributes['none.io'].model) || size(device.capacity['none.io']) > 0", NO_DEVICES);
    check(
        "device.attributes['none.io'].model == 'a'",
        "claim ns/c: selector #0: CEL runtime error: no such key: model",
    );
    check("device.attributes['gpu.io'].model", "claim ns/c: selector #0: CEL runtime error: CEL result of type string");
    check("device.driver", "claim ns/c: selector #0: CEL compile error: must evaluate to bool");
    check("device.colour", "claim ns/c: selector #0: CEL compile error: compilation failed");
    let costly = (0..6).fold("true".to_owned(), |inner, at| format!("[0,1,2,3,4,5,6,7,8,9].all(x{at}, {inner})"));
    check(&costly, "claim ns/c: selector #0: CEL runtime error: operation cancelled: actual cost limit exceeded");
}

#[test]
fn the_error_of_a_selector_ends_the_cycle_although_a_node_fits() {
    let world = World::new(2);
    world.class("gpu", selecting("device.attributes['gpu.io'].size > 0"));
    world.offer("n0", numbered("size", &[1]));
    world.offer("n1", plain(1));
    for _ in 0..2 {
        assert_eq!(world.give("c", asking(json!({}))), "class gpu: selector #0: CEL runtime error: no such key: size");
    }
    world.offer("n1", numbered("size", &[0]));
    assert_eq!(world.give("c", asking(json!({}))), "n0 r=d0");
}

#[test]
fn only_a_complete_and_valid_newest_generation_counts() {
    let world = World::new(1);
    let part = |name, generation, count, device| {
        let pool = json!({"name": "p", "generation": generation, "resourceSliceCount": count});
        world.slice(name, json!({"nodeName": "n0", "pool": pool, "devices": [{"name": device}]}));
    };
    let all = || world.give("c", asking(json!({"allocationMode": "All"})));
    part("old", 1, 1, "x");
    ["a", "b", "c", "d"].into_iter().for_each(|name| part(name, 2, 5, name));
    assert_eq!(world.give("c", asking(json!({}))), NO_DEVICES);
    assert_eq!(
        all(),
        "claim ns/c, request r: asks for all devices, but resource pool gpu.io/p is currently being updated"
    );
    part("e", 2, 5, "a");
    assert_eq!(world.give("c", asking(json!({}))), "invalid resource pools were encountered");
    part("e", 2, 5, "e");
    assert_eq!(all(), "n0 r=a r=b r=c r=d r=e");
}

#[test]
fn all_needs_every_selected_device_free_but_for_administration() {
    let world = World::new(1);
    assert_eq!(world.give("all", asking(json!({"allocationMode": "All"}))), NO_DEVICES);
    world.offer("n0", plain(2));
    assert_eq!(world.give("one", asking(json!({}))), "n0 r=d0");
    assert_eq!(world.give("all", asking(json!({"allocationMode": "All"}))), NO_DEVICES);
    assert!(world.give("nosy", asking(json!({"adminAccess": true}))).contains(ADMIN_ACCESS));
    world.sources.of::<Namespace>().apply(from(json!({"metadata": {"name": "ns", "labels": {ADMIN_ACCESS: "true"}}})));
    assert_eq!(world.give("admin", asking(json!({"allocationMode": "All", "adminAccess": true}))), "n0 r=d0 r=d1");
    assert_eq!(world.give("two", asking(json!({}))), "n0 r=d1");
    world.offer("n0", plain(33));
    let want = "claim ns/all: number of requested devices 33 exceeds the claim limit of 32";
    assert_eq!(world.give("all", asking(json!({"allocationMode": "All"}))), want);
}

#[test]
fn an_allocation_names_the_nodes_that_reach_its_devices() {
    let world = World::new(4);
    let rack =
        json!({"nodeSelectorTerms": [{"matchExpressions": [{"key": "rack", "operator": "In", "values": ["r1"]}]}]});
    let only = |node| json!({"nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}]});
    let devices = json!([{"name": "any", "allNodes": true}, {"name": "bound", "allNodes": true, "bindsToNode": true},
        {"name": "own", "nodeName": "n1"}, {"name": "near", "nodeSelector": rack}]);
    world.slice("a", json!({"perDeviceNodeSelection": true, "devices": devices}));
    world.slice("b", json!({"nodeSelector": rack, "devices": plain(2)}));
    let cases = [
        (1, "n0 r=any", Value::Null),
        (1, "n0 r=bound", only("n0")),
        (1, "n1 r=own", only("n1")),
        (3, "n2 r=near r=d0 r=d1", rack),
    ];
    for (at, (count, want, nodes)) in cases.into_iter().enumerate() {
        assert_eq!(world.give(&format!("c{at}"), asking(json!({"count": count}))), want);
        assert_eq!(world.allocation(&format!("c{at}"))["nodeSelector"], nodes);
    }
}

#[test]
fn the_search_goes_back_for_constraints_and_later_requests() {
    let check = |requests: Value, constraint: Value, want: &str| {
        let world = World::new(1);
        world.offer("n0", numbered("numa", &[0, 1, 1, 2]));
        let constraints = if constraint.is_null() { json!([]) } else { json!([constraint]) };
        assert_eq!(world.give("c", json!({"requests": requests, "constraints": constraints})), want);
    };
    let (one, count) = (|name| request(name, json!({})), |count: i64| json!([request("r", json!({"count": count}))]));
    check(count(2), json!({"matchAttribute": "gpu.io/numa"}), "n0 r=d1 r=d2");
    check(count(3), json!({"matchAttribute": "gpu.io/numa"}), NO_DEVICES);
    check(count(1), json!({"matchAttribute": "other.io/numa"}), NO_DEVICES);
    check(count(3), json!({"distinctAttribute": "gpu.io/numa"}), "n0 r=d0 r=d1 r=d3");
    let some = json!({"matchAttribute": "gpu.io/numa", "requests": ["a", "c"]});
    check(json!([one("a"), one("b"), one("c")]), some, "n0 a=d1 b=d0 c=d2");
    check(
        json!([one("a"), request("b", selecting("device.attributes['gpu.io'].numa == 0"))]),
        Value::Null,
        "n0 a=d1 b=d0",
    );
}

#[test]
fn the_first_available_choice_is_taken_scored_and_configured() {
    let world = World::new(2);
    let opaque = |text| json!({"driver": "gpu.io", "parameters": {"from": text}});
    world.class("gpu", json!({"config": [{"opaque": opaque("class")}]}));
    world.offer("n0", plain(2));
    world.offer("n1", plain(4));
    let choice = |name, count| json!({"name": name, "deviceClassName": "gpu", "count": count});
    let config = ["r/many", "r/few", "r"].map(|name| json!({"requests": [name], "opaque": opaque(name)}));
    let requests =
        json!([{"name": "r", "firstAvailable": [choice("many", 3), choice("few", 1)]}, request("s", json!({}))]);
    let (devices, pod) = (json!({"requests": requests, "config": config}), pod("c", &["c"]));
    world.claim("c", devices.clone());
    let (state, score) = (world.filter(&pod).expect("a claim").0, world.points.score.as_ref().expect("a point"));
    let mut scores: Vec<_> =
        world.nodes.iter().map(|node| score.score(&state, &pod, node, &Snapshot::default())).collect();
    score.normalize(&state, &[], &mut scores);
    assert_eq!((score.scores(&state, &pod), scores), (true, vec![87, 100]));
    assert_eq!(world.give("c", devices), "n0 r/few=d0 s=d1");
    let want = json!([{"source": "FromClass", "requests": ["r/few", "s"], "opaque": opaque("class")},
        {"source": "FromClaim", "requests": ["r/few"], "opaque": opaque("r/few")},
        {"source": "FromClaim", "requests": ["r"], "opaque": opaque("r")}]);
    assert_eq!(world.allocation("c")["devices"]["config"], want);
}

#[test]
fn a_tainted_device_needs_a_toleration() {
    let world = World::new(1);
    let tainted = |name, effect| json!({"name": name, "taints": [{"key": "hot", "value": "very", "effect": effect}]});
    world.offer("n0", json!([tainted("a", "NoSchedule"), tainted("b", "NoExecute"), tainted("c", "None")]));
    let tolerating = |toleration| asking(json!({"tolerations": [toleration]}));
    assert_eq!(world.give("1", asking(json!({}))), "n0 r=c");
    assert_eq!(world.give("2", tolerating(json!({"key": "hot", "value": "a bit"}))), NO_DEVICES);
    assert_eq!(world.give("2", tolerating(json!({"operator": "Exists", "effect": "NoExecute"}))), "n0 r=b");
    assert_eq!(world.give("3", tolerating(json!({"key": "hot", "value": "very"}))), "n0 r=a");
}

#[test]
fn a_taint_rule_taints_the_devices_that_it_selects_while_it_exists() {
    let world = World::new(1);
    world.offer("n0", plain(2));
    let spec = json!({"deviceSelector": {"driver": "gpu.io", "device": "d0"}, "taint": {"key": "hot", "effect": "NoSchedule"}});
    let rule: DeviceTaintRule = from(json!({"metadata": {"name": "hot"}, "spec": spec}));
    world.sources.of().apply(rule.clone());
    assert_eq!(world.give("1", asking(json!({}))), "n0 r=d1");
    assert_eq!(world.give("2", asking(json!({}))), NO_DEVICES);
    world.woken();
    world.sources.of().remove(rule);
    assert!(world.woken());
    assert_eq!(world.give("2", asking(json!({}))), "n0 r=d0");
}

#[test]
fn partitions_draw_on_shared_counters() {
    let world = World::new(1);
    let (pool, memory) = (json!({"name": "p", "resourceSliceCount": 2}), |value| json!({"memory": {"value": value}}));
    let part =
        |name, value| json!({"name": name, "consumesCounters": [{"counterSet": "card", "counters": memory(value)}]});
    let counters = |value| json!({"nodeName": "n0", "pool": pool, "sharedCounters": [{"name": "card", "counters": memory(value)}]});
    world.slice("counters", counters("8Gi"));
    world.slice("parts", json!({"nodeName": "n0", "pool": pool, "devices": [part("whole", "8Gi"), part("left", "4Gi"), part("right", "4Gi")]}));
    assert_eq!(world.give("halves", asking(json!({"count": 2}))), "n0 r=left r=right");
    assert_eq!(world.give("c", asking(json!({}))), NO_DEVICES);
    world.slice("counters", counters("15Gi"));
    assert_eq!(world.give("c", asking(json!({}))), NO_DEVICES);
    world.sources.of::<ResourceClaim>().remove(from(world.stored("halves")));
    assert_eq!(world.give("c", asking(json!({}))), "n0 r=whole");
}

#[test]
fn shares_of_a_device_are_rounded_up_and_add_up() {
    let world = World::new(1);
    let range = json!({"default": "2", "validRange": {"min": "2", "step": "2", "max": "6"}});
    let capacity = json!({"lanes": {"value": "12", "requestPolicy": range},
        "memory": {"value": "8Gi", "requestPolicy": {"default": "1Gi", "validValues": ["1Gi", "4Gi"]}}});
    world.offer("n0", json!([{"name": "d", "allowMultipleAllocations": true, "capacity": capacity}]));
    let share = |requests| asking(json!({"capacity": {"requests": requests}}));
    for beyond in [json!({"lanes": "7"}), json!({"memory": "5Gi"}), json!({"other": "1"}), json!({"lanes": "1e28"})] {
        assert_eq!(world.give("a", share(beyond)), NO_DEVICES);
    }
    assert_eq!(world.give("a", share(json!({"lanes": "3", "memory": "2Gi"}))), "n0 r=d");
    let result = &world.allocation("a")["devices"]["results"][0];
    assert_eq!(
        (&result["consumedCapacity"], result["shareID"].is_string()),
        (&json!({"lanes": "4", "memory": "4Gi"}), true)
    );
    let several =
        |count| json!({"requests": (0..count).map(|at| request(&format!("r{at}"), json!({}))).collect::<Value>()});
    assert_eq!(world.give("b", several(5)), NO_DEVICES);
    assert_eq!(world.give("b", several(3)), "n0 r0=d r1=d r2=d");
    assert_eq!(world.give("c", share(json!({"lanes": "3"}))), NO_DEVICES);
    assert_eq!(world.give("c", share(json!({"lanes": "1"}))), "n0 r=d");
}

#[test]
fn claims_beyond_the_rules_are_told_why() {
    let world = World::new(1);
    let check = |devices, want: &str| assert_eq!(world.give("c", devices), want);
    check(asking(json!({"deviceClassName": "tpu"})), "request r: device class tpu does not exist");
    check(json!({"requests": [{"name": "r"}]}), "resource claim ns/c, request r: unknown request type");
    check(asking(json!({"count": -1})), "claim ns/c, request r: count must be greater than zero");
    check(asking(json!({"allocationMode": "Some"})), "claim ns/c, request r: unsupported count mode Some");
    check(
        asking(json!({"capacity": {"requests": {"m": "-1"}}})),
        "claim ns/c, request r: \"-1\" is not a quantity of zero or more",
    );
    check(asking(selecting(&" ".repeat(20_000))), "claim ns/c, request r: selector #0: longer than 10240 bytes");
    let huge = |count| json!({"requests": vec![request("r", json!({"count": i64::MAX})); count]});
    check(huge(3), &format!("claim ns/c: number of requested devices {} exceeds the claim limit of 32", usize::MAX));
    check(huge(300), "the pod's claims have more than 256 requests");
}

#[test]
fn the_largest_pod_gets_its_devices() {
    let world = World::new(1);
    world.offer("n0", plain(limits::POD_DEVICES));
    let names: Vec<String> = (0..limits::POD_DEVICES).map(|at| format!("c{at}")).collect();
    names.iter().for_each(|name| world.claim(name, asking(json!({}))));
    assert!(world.reserve(&pod("p", &names.iter().map(String::as_str).collect::<Vec<_>>())).is_ok());
    assert_eq!(world.allocation("c255")["devices"]["results"][0]["device"], "d255");
}

#[test]
fn a_node_with_one_device_too_few_is_not_tried_in_every_order() {
    let world = World::new(1);
    world.offer("n0", plain(31));
    assert_eq!(world.give("c", asking(json!({"count": 32}))), NO_DEVICES);
    world.class("gpu", selecting("device.driver != ''"));
    let requests: Value = (0..32).map(|at| request(&format!("r{at}"), json!({}))).collect();
    assert_eq!(world.give("c", json!({"requests": requests})), NO_DEVICES);
}

#[test]
fn a_search_without_end_is_cut_off_and_leaves_steps_to_other_nodes() {
    let world = World::new(4);
    let pairs: Vec<i64> = (0..60).map(|at| at / 2).collect();
    ["n0", "n1", "n2"].into_iter().for_each(|node| world.offer(node, numbered("numa", &pairs)));
    world.offer("n3", numbered("numa", &(0..31).collect::<Vec<_>>()));
    world.claim("c", json!({"requests": [request("r", json!({"count": 31}))], "constraints": [{"distinctAttribute": "gpu.io/numa"}]}));
    assert_eq!(world.filter(&pod("p", &["c"])).expect("a claim").1, [TIMED_OUT, TIMED_OUT, TIMED_OUT, "fits"]);
}

#[tokio::test]
async fn a_pod_whose_selectors_ran_out_of_steps_is_woken_and_gets_further() {
    let mut world = World::new(1);
    world.points =
        DynamicResources::build(&json!({"filterTimeout": "150us"}), &world.sources).expect("valid arguments");
    world.offer("n0", numbered("size", &(0..100).collect::<Vec<_>>()));
    world.claim("c", asking(selecting("device.attributes['gpu.io'].size == 99")));
    let pod = pod("p", &["c"]);
    world.woken();
    world.fail(&pod).await;
    assert!(world.woken());
    assert!((0..5).any(|_| world.reserve(&pod).is_ok()));
}

#[test]
fn the_answer_is_that_of_trying_everything() {
    /// The first way in order: `wanted` has for each device to pick the least size and its request.
    fn first(sizes: &[i64], wanted: &[(i64, usize)], is_matched: bool, picked: &mut Vec<usize>) -> bool {
        let Some(&(least, request)) = wanted.get(picked.len()) else { return true };
        let after = picked.last().filter(|_| wanted[picked.len() - 1].1 == request).map_or(0, |last| last + 1);
        (after..sizes.len()).any(|at| {
            let fits = sizes[at] >= least && !picked.contains(&at);
            if !fits || is_matched && picked.iter().any(|other| sizes[*other] != sizes[at]) {
                return false;
            }
            picked.push(at);
            first(sizes, wanted, is_matched, picked) || picked.pop().is_none()
        })
    }
    pintle_base::rng::seed(7);
    let below = |bound| pintle_base::rng::below(bound) as i64;
    for _ in 0..300 {
        let world = World::new(1);
        let sizes: Vec<i64> = (0..1 + below(7)).map(|_| below(3)).collect();
        world.offer("n0", numbered("size", &sizes));
        let (mut requests, mut wanted, is_matched) = (Vec::new(), Vec::new(), below(3) == 0);
        for at in 0..1 + below(3) as usize {
            let (least, count) = (below(3), 1 + below(3));
            let mut claim = selecting(&format!("device.attributes['gpu.io'].size >= {least}"));
            claim["count"] = count.into();
            requests.push(request(&at.to_string(), claim));
            wanted.extend((0..count).map(|_| (least, at)));
        }
        let constraints = Vec::from_iter(is_matched.then(|| json!({"matchAttribute": "gpu.io/size"})));
        let mut picked = Vec::new();
        let want = match first(&sizes, &wanted, is_matched, &mut picked) {
            true => picked
                .iter()
                .zip(&wanted)
                .fold("n0".to_owned(), |line, (at, (_, request))| format!("{line} {request}=d{at}")),
            false => NO_DEVICES.to_owned(),
        };
        assert_eq!(
            world.give("c", json!({"requests": requests, "constraints": constraints})),
            want,
            "{sizes:?} {wanted:?}"
        );
    }
}

#[test]
fn a_subrequest_selects_devices_as_an_exact_request_does() {
    let check = |fields: Value, want: &str| {
        let world = World::new(1);
        let sized = |name: &str, memory: &str| json!({"name": name, "capacity": {"memory": {"value": memory}}});
        let (mut hot, mut big) = (sized("hot", "1Gi"), sized("big", "8Gi"));
        hot["taints"] = json!([{"key": "hot", "effect": "NoSchedule"}]);
        big["attributes"] = json!({"fast": {"bool": true}});
        world.offer("n0", json!([hot, sized("small", "1Gi"), big]));
        let mut choice = json!({"name": "s", "deviceClassName": "gpu"});
        merge(&mut choice, &fields);
        assert_eq!(world.give("c", json!({"requests": [{"name": "r", "firstAvailable": [choice]}]})), want, "{fields}");
    };
    let any = json!([{"operator": "Exists"}]);
    check(json!({}), "n0 r/s=small");
    check(selecting("has(device.attributes['gpu.io'].fast)"), "n0 r/s=big");
    check(json!({"capacity": {"requests": {"memory": "4Gi"}}}), "n0 r/s=big");
    check(json!({"tolerations": any}), "n0 r/s=hot");
    check(json!({"tolerations": any, "allocationMode": "All"}), "n0 r/s=hot r/s=small r/s=big");
}

#[test]
fn a_slice_for_all_nodes_is_reached_from_each() {
    let world = World::new(2);
    world.slice("s", json!({"allNodes": true, "devices": plain(1)}));
    world.claim("c", asking(json!({})));
    assert_eq!(world.filter(&pod("p", &["c"])).expect("a claim").1, ["fits", "fits"]);
}

#[test]
fn devices_and_selectors_stop_exactly_at_their_limits() {
    // Divides each size among claims of at most `per_claim`.
    let check = |most: usize, per_claim: usize, devices: fn(usize) -> Value, refusal: &str| {
        let reserve = |size: usize| {
            let world = World::new(1);
            world.class("gpu", json!({}));
            world.offer("n0", plain(limits::POD_DEVICES + 1));
            let names: Vec<String> = (0..size.div_ceil(per_claim)).map(|at| format!("c{at}")).collect();
            for (at, name) in names.iter().enumerate() {
                world.claim(name, asking(devices(per_claim.min(size - at * per_claim))));
            }
            // Only PreFilter's verdict counts: the search may need several cycles for long selectors.
            world.filter(&pod("p", &names.iter().map(String::as_str).collect::<Vec<_>>())).err()
        };
        assert_eq!([most - 1, most].map(reserve), [None, None], "{refusal}");
        assert!(reserve(most + 1).is_some_and(|error| error.contains(refusal)), "{refusal}");
    };

    let counted = |count: usize| json!({"count": count});
    check(limits::CLAIM_DEVICES, usize::MAX, counted, "exceeds the claim limit");
    check(limits::POD_DEVICES, limits::CLAIM_DEVICES, counted, "ask for more than");
    check(limits::POD_DEVICES, 1, counted, "resource claims");
    check(limits::POD_SELECTOR_BYTES, 10_000, |bytes| selecting(&format!("{:bytes$}", "true")), "the selectors of");
}
