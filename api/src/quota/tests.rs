use serde_json::json;

use super::*;

fn now() -> Timestamp {
    "2026-01-01T00:01:00Z".parse().expect("time")
}

fn quota(hard: Value, used: Value) -> Value {
    json!({"metadata": {"name": "q"}, "spec": {"hard": hard}, "status": {"hard": hard, "used": used}})
}

fn pod(requests: Value, limits: Value) -> Value {
    let container = json!({"name": "c", "resources": {"requests": requests, "limits": limits}});
    json!({"metadata": {"name": "p"}, "spec": {"containers": [container]}})
}

/// Charges `new` (replacing `old`) to one quota, and returns the new usage or the error.
fn charged(quota: &Value, resource: (&str, &str), new: &Value, old: Option<&Value>) -> String {
    let (name, subresource) = resource.1.split_once('/').unwrap_or((resource.1, ""));
    let resource = Resource { group: resource.0, name };
    match charge(&[quota], &Change { resource, subresource, new, old }, now()) {
        Ok(charged) => charged.first().map(|(_, used)| used.to_string()).unwrap_or_default(),
        Err(why) => why,
    }
}

#[test]
fn pods_are_charged_until_the_quota_is_full() {
    let full = quota(
        json!({"pods": "2", "cpu": "1", "requests.example.com/gpu": "1"}),
        json!({"pods": "1", "cpu": "600m", "requests.example.com/gpu": "0"}),
    );
    let check = |requests: Value, want: &str| {
        assert_eq!(charged(&full, ("", "pods"), &pod(requests, json!({})), None), want);
    };
    check(json!({"cpu": "400m"}), "cpu=1,pods=2,requests.example.com/gpu=0");
    check(json!({"cpu": "500m"}), "exceeded quota: q, requested: cpu=500m, used: cpu=600m, limited: cpu=1");
    check(
        json!({"cpu": "1", "example.com/gpu": "2"}),
        "exceeded quota: q, requested: cpu=1,requests.example.com/gpu=2, used: cpu=600m,requests.example.com/gpu=0, limited: cpu=1,requests.example.com/gpu=1",
    );
    check(json!({"memory": "1"}), "failed quota: q: must specify cpu for: c");
    let unknown = quota(json!({"pods": "2"}), json!({}));
    let want = "status unknown for quota: q, resources: pods";
    assert_eq!(charged(&unknown, ("", "pods"), &pod(json!({}), json!({})), None), want);
    let uncounted = json!({"metadata": {"name": "q"}, "spec": {"hard": {"pods": "0"}}});
    assert_eq!(charged(&uncounted, ("", "pods"), &pod(json!({}), json!({})), None), "");
}

#[test]
fn an_update_costs_what_it_adds() {
    let quota = quota(
        json!({"requests.cpu": "2", "services.nodeports": "1"}),
        json!({"requests.cpu": "1", "services.nodeports": "0"}),
    );
    let (small, large) = (pod(json!({"cpu": "1"}), json!({})), pod(json!({"cpu": "1500m"}), json!({})));
    assert_eq!(charged(&quota, ("", "pods/resize"), &large, Some(&small)), "requests.cpu=1500m,services.nodeports=0");
    assert_eq!(charged(&quota, ("", "pods/resize"), &small, Some(&large)), "");
    assert_eq!(charged(&quota, ("", "pods"), &large, Some(&small)), "", "nothing of a pod's size changes so");
    let service = |kind: &str| json!({"spec": {"type": kind, "ports": [{"port": 1}, {"port": 2}]}});
    let want =
        "exceeded quota: q, requested: services.nodeports=2, used: services.nodeports=0, limited: services.nodeports=1";
    assert_eq!(charged(&quota, ("", "services"), &service("NodePort"), Some(&service("ClusterIP"))), want);
}

#[test]
fn every_resource_can_be_counted() {
    let hard =
        json!({"count/deployments.apps": "1", "secrets": "1", "count/secrets": "5", "count/widgets.example.com": "0"});
    let quota = quota(
        hard,
        json!({"count/deployments.apps": "0", "secrets": "0", "count/secrets": "0", "count/widgets.example.com": "0"}),
    );
    let one = json!({});
    let used = "count/deployments.apps=1,count/secrets=0,count/widgets.example.com=0,secrets=0";
    assert_eq!(charged(&quota, ("apps", "deployments"), &one, None), used);
    assert_eq!(charged(&quota, ("other", "deployments"), &one, None), "");
    let used = "count/deployments.apps=0,count/secrets=1,count/widgets.example.com=0,secrets=1";
    assert_eq!(charged(&quota, ("", "secrets"), &one, None), used);
    assert!(
        charged(&quota, ("example.com", "widgets"), &one, None)
            .starts_with("exceeded quota: q, requested: count/widgets")
    );
    assert_eq!(charged(&quota, ("", "secrets"), &one, Some(&one)), "");
}

#[test]
fn storage_is_counted_by_class_too() {
    let claim = json!({"spec": {"storageClassName": "gold", "resources": {"requests": {"storage": "1.5Gi"}}}});
    let usage = PVCS.usage(&claim, now()).to_string();
    let of_gold = "gold.storageclass.storage.k8s.io/persistentvolumeclaims=1,gold.storageclass.storage.k8s.io/requests.storage=1536Mi";
    assert_eq!(
        usage,
        format!("count/persistentvolumeclaims=1,{of_gold},persistentvolumeclaims=1,requests.storage=1536Mi")
    );
    assert!(PVCS.is_limited_by("gold.storageclass.storage.k8s.io/requests.storage"));
    assert!(!PODS.is_limited_by("gold.storageclass.storage.k8s.io/requests.storage"));
    let devices = json!({"spec": {"devices": {"requests": [
        {"exactly": {"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": 2}},
        {"exactly": {"deviceClassName": "gpu", "allocationMode": "ExactCount"}},
        {"firstAvailable": [{"deviceClassName": "gpu", "allocationMode": "All"}, {"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": 1}]},
    ]}}});
    let want = "count/resourceclaims.resource.k8s.io=1,gpu.deviceclass.resource.k8s.io/devices=35";
    assert_eq!(RESOURCE_CLAIMS.usage(&devices, now()).to_string(), want);
}

#[test]
fn scopes_choose_the_pods() {
    let mut scoped = quota(json!({"pods": "0"}), json!({"pods": "0"}));
    let plain = pod(json!({}), json!({}));
    let with = |field: &str, value: Value| {
        let mut pod = pod(json!({"cpu": "1"}), json!({}));
        pod["spec"][field] = value;
        pod
    };
    let elsewhere = json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"namespaces": ["x"]}]}});
    for (scope, inside, outside) in [
        ("Terminating", with("activeDeadlineSeconds", json!(5)), plain.clone()),
        ("NotTerminating", plain.clone(), with("activeDeadlineSeconds", json!(5))),
        ("BestEffort", plain.clone(), with("x", json!(1))),
        ("NotBestEffort", with("x", json!(1)), plain.clone()),
        ("PriorityClass", with("priorityClassName", json!("high")), plain.clone()),
        ("CrossNamespacePodAffinity", with("affinity", elsewhere), plain.clone()),
    ] {
        scoped["spec"]["scopes"] = json!([scope]);
        assert!(charged(&scoped, ("", "pods"), &inside, None).starts_with("exceeded quota"), "{scope}");
        assert_eq!(charged(&scoped, ("", "pods"), &outside, None), "", "{scope}");
        assert_eq!(charged(&scoped, ("", "secrets"), &plain, None), "", "{scope}");
    }
    scoped["spec"]["scopes"] = Value::Null;
    for (operator, values, high, none) in [
        ("In", json!(["high"]), true, false),
        ("NotIn", json!(["high"]), false, true),
        ("DoesNotExist", json!([]), false, true),
    ] {
        let expression = json!({"scopeName": "PriorityClass", "operator": operator, "values": values});
        scoped["spec"]["scopeSelector"] = json!({"matchExpressions": [expression]});
        let is_in = |pod: &Value| !charged(&scoped, ("", "pods"), pod, None).is_empty();
        assert_eq!((is_in(&with("priorityClassName", json!("high"))), is_in(&plain)), (high, none), "{operator}");
    }
}

#[test]
fn pods_that_ended_do_not_count() {
    let with = |metadata: Value, phase: &str| json!({"metadata": metadata, "spec": {}, "status": {"phase": phase}});
    let deleted = |at: &str| json!({"deletionTimestamp": at, "deletionGracePeriodSeconds": 30});
    for (pod, want) in [
        (with(json!({}), "Running"), true),
        (with(json!({}), "Succeeded"), false),
        (with(json!({}), "Failed"), false),
        (with(deleted("2026-01-01T00:00:45Z"), "Running"), true),
        (with(deleted("2026-01-01T00:00:15Z"), "Running"), false),
    ] {
        assert_eq!(is_counted(&pod, now()), want, "{pod}");
        let all = if want { "count/pods=1,pods=1" } else { "count/pods=1" };
        assert_eq!(PODS.usage(&pod, now()).to_string(), all);
    }
}

#[test]
fn a_recount_says_what_there_is() {
    let hard = json!({"pods": "5", "cpu": "2", "secrets": "3", "count/widgets.example.com": "1", "what": "1"});
    let quota = json!({"spec": {"hard": hard}, "status": {"used": {"count/widgets.example.com": "1"}}});
    let resources: Vec<&str> = limited_resources(&quota).into_iter().map(|resource| resource.name).collect();
    assert_eq!(resources, ["pods", "secrets", "widgets"]);
    let mut recount = Recount::new(&quota, now());
    recount.objects(PODS, &[pod(json!({"cpu": "500m"}), json!({})), pod(json!({"cpu": "1"}), json!({}))]);
    recount.number(Resource { group: "", name: "secrets" }, 2);
    let status = recount.status().expect("changed");
    let used = json!({"pods": "2", "cpu": "1500m", "secrets": "2", "count/widgets.example.com": "1"});
    assert_eq!(status, json!({"hard": hard, "used": used}));
    let counted =
        json!({"spec": {"hard": {"secrets": "3"}}, "status": {"hard": {"secrets": "3"}, "used": {"secrets": "2"}}});
    let mut recount = Recount::new(&counted, now());
    recount.number(Resource { group: "", name: "secrets" }, 2);
    assert_eq!(recount.status(), None);
}
