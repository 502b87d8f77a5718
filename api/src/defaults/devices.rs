//! Defaults of the kinds of dynamic resource allocation.

use serde_json::Value;

use super::rules::{self, Rules, To};
use crate::tree;

static REQUEST: Rules = &[("allocationMode", To::Text("ExactCount")), ("tolerations/*/operator", To::Text("Equal"))];

pub(super) fn claim(object: &mut Value) {
    claim_spec(object, "/spec/devices/requests");
    rules::apply(object, &[("status/allocation/devices/results/*/tolerations/*/operator", To::Text("Equal"))]);
}

pub(super) fn claim_template(object: &mut Value) {
    claim_spec(object, "/spec/spec/devices/requests");
}

fn claim_spec(object: &mut Value, requests: &str) {
    for one in tree::list_mut(object, requests) {
        one.get_mut("exactly").into_iter().for_each(request);
        tree::list_mut(one, "/firstAvailable").iter_mut().for_each(request);
    }
}

fn request(request: &mut Value) {
    rules::apply(request, REQUEST);
    if request["allocationMode"] == "ExactCount" {
        rules::apply(request, &[("count", To::NonZero(1))]);
    }
}

pub(super) fn slice(object: &mut Value) {
    for device in tree::list_mut(object, "/spec/devices") {
        let mappings = device.get_mut("nodeAllocatableResourceMappings").and_then(Value::as_object_mut);
        for mapping in mappings.into_iter().flat_map(|mappings| mappings.values_mut()) {
            tree::set_default(mapping, "allocationMultiplier", "1");
        }
    }
}
