//! APIServices.

use serde_json::{Value, json};

use super::{compare, create, kind};
use crate::{defaults, patch};

/// The errors of a valid APIService into which `change` is merged.
#[track_caller]
fn check(change: Value, want: &[&str]) {
    let object = json!({"metadata": {"name": "v1.example.com"}, "spec": {"group": "example.com", "version": "v1",
        "groupPriorityMinimum": 2000, "versionPriority": 200, "service": {"namespace": "a", "name": "api"}}});
    let mut object = patch::merge(object, &change).expect("merge patch");
    let kind = kind("apiregistration.k8s.io", "APIService");
    defaults::apply(kind, &mut object);
    compare(create(kind, &object), want);
}

#[test]
fn the_name_says_what_is_registered() {
    check(json!({}), &[]);
    let core = json!({"group": "", "service": null});
    check(json!({"metadata": {"name": "v1."}, "spec": core}), &[]);
    check(
        json!({"metadata": {"name": "v2.example.com"}}),
        &[
            "metadata.name: Invalid value: \"v2.example.com\": must be `spec.version+\".\"+spec.group`: \"v1.example.com\"",
        ],
    );
    check(
        json!({"metadata": {"name": "v2."}, "spec": {"group": "", "version": "v2"}}),
        &["spec.group: Required value: only v1 may have an empty group and it better be legacy kube"],
    );
}

#[test]
fn priorities_and_trust() {
    check(
        json!({"spec": {"groupPriorityMinimum": 0, "versionPriority": 1001}}),
        &[
            "groupPriorityMinimum: Invalid value: 0: must be positive and less than 20000",
            "versionPriority: Invalid value: 1001: must be positive and less than 1000",
        ],
    );
    check(
        json!({"spec": {"service": null, "caBundle": "AAAA", "insecureSkipTLSVerify": true}}),
        &[
            "caBundle: Invalid value: \"3 bytes\": local APIServices may not have a caBundle",
            "insecureSkipTLSVerify: Invalid value: true: local APIServices may not have insecureSkipTLSVerify",
        ],
    );
    check(
        json!({"spec": {"caBundle": "AAAA", "insecureSkipTLSVerify": true, "service": {"name": null, "port": 70000}}}),
        &[
            "spec.service.name: Required value",
            "spec.service.port: Invalid value: 70000: port is not valid: must be between 1 and 65535, inclusive",
            "insecureSkipTLSVerify: Invalid value: true: may not be true if caBundle is present",
        ],
    );
}
