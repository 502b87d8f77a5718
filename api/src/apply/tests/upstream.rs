//! Replays writes to built-in kinds recorded from upstream's field manager (v1.36). Object, managers and errors must
//! match byte for byte.

use serde::Deserialize;
use serde_json::Value;

use super::super::{KindVersions, Reset, Versions, Writer, apply, update};
use crate::codec::{self, FieldValidation};
use crate::kinds;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Script {
    name: String,
    api_version: String,
    kind: String,
    steps: Vec<Step>,
}

#[derive(Deserialize)]
#[serde(default)]
#[derive(Default)]
struct Step {
    op: String,
    manager: String,
    sub: String,
    force: bool,
    object: Value,
    error: String,
    causes: Vec<String>,
    managed: Value,
    result: Value,
}

fn run(script: &Script) {
    let (group, version) = kinds::split_api_version(&script.api_version).expect("a version");
    let kind = kinds::by_gvk(group, version, &script.kind).expect("a kind");
    let settled = |object: &Value| codec::conform(kind, object.clone(), FieldValidation::Ignore).expect("valid").object;
    let (mut live, mut managed): (Option<Value>, String) = (None, String::new());
    for (at, step) in script.steps.iter().enumerate() {
        let about = format!("{} {at}", script.name);
        let now = jiff::Timestamp::from_second(1_600_000_000 + at as i64).expect("a time").to_string();
        let writer =
            Writer { manager: &step.manager, api_version: &script.api_version, subresource: &step.sub, now: &now };
        let versions = KindVersions::of(kind, &writer);
        let object = if step.op == "update" {
            let new = settled(&step.object);
            if let Some(text) = update(&versions, live.as_ref(), &new, &managed, &writer).expect("valid") {
                managed = text;
            }
            new
        } else {
            let mut config = step.object.clone();
            config["apiVersion"] = script.api_version.clone().into();
            config["kind"] = script.kind.clone().into();
            match apply(&versions, live.as_ref(), &config, &managed, &writer, step.force) {
                Ok(applied) => {
                    managed = applied.managed;
                    let object = applied.object.as_ref().or(live.as_ref()).cloned();
                    settled(&object.unwrap_or_else(|| versions.blank()))
                }
                Err(status) => {
                    assert_eq!(status.message, step.error, "{about}");
                    let causes = status.details.map(|details| details.causes).unwrap_or_default();
                    let mut causes: Vec<String> =
                        causes.iter().map(|c| format!("{}|{}|{}", c.reason, c.message, c.field)).collect();
                    causes.sort();
                    if !step.causes.is_empty() {
                        assert_eq!(causes, step.causes, "{about}");
                    }
                    continue;
                }
            }
        };
        assert_eq!("", step.error, "{about}");
        let want = if step.managed.is_null() { String::new() } else { step.managed.to_string() };
        assert_eq!(managed, want, "{about}");
        let mut object = object;
        object["metadata"]["uid"] = "u".into();
        assert_eq!(settled(&object), settled(&step.result), "{about}");
        live = Some(settled(&object));
    }
}

#[test]
fn managers_are_upstreams() {
    let scripts = match std::env::var("PINTLE_APPLY_SCRIPTS") {
        Ok(path) => std::fs::read_to_string(path).expect("scripts"),
        Err(_) => include_str!("upstream.jsonl").to_owned(),
    };
    for line in scripts.lines().filter(|line| !line.is_empty()) {
        run(&serde_json::from_str(line).expect("a script"));
    }
}

#[test]
fn resets_are_those_of_the_kinds() {
    let of = |group: &str, resource: &str, sub: &str| {
        super::super::reset::of(kinds::by_resource(group, "v1", resource).expect("served"), sub)
    };
    assert_eq!(of("", "pods", ""), Reset::These(&[&["status"]]));
    assert_eq!(of("", "configmaps", ""), Reset::These(&[]));
    assert_eq!(of("apps", "deployments", "status"), Reset::These(&[&["spec"], &["metadata", "labels"]]));
}
