//! Extreme pods that the API accepts, for tests of the code that simulated nodes skip: volumes, devices and cgroups.
//! See docs/internals/extreme-objects.md.

use std::sync::LazyLock;

use k8s_openapi::api::core::v1::Pod;
use pintle_api::{defaults, kinds, strategy, validate};
use serde_json::{Value, json};

/// Each pod, after a description of how it differs from `extreme_pod.yaml`.
pub(crate) static PODS: LazyLock<Vec<(String, Pod)>> = LazyLock::new(|| {
    let sample: Value = serde_saphyr::from_str(include_str!("extreme_pod.yaml")).expect("YAML");
    // Pod-level resources bound those of the containers.
    let mut unbounded = sample.clone();
    unbounded["spec"].as_object_mut().expect("spec").remove("resources");

    let mut pods = accepted_variants(&sample, "with pod-level resources");
    pods.extend(accepted_variants(&unbounded, "without pod-level resources"));
    assert!(pods.len() > 200, "only {} pods are valid", pods.len());
    pods
});

fn accepted_variants(sample: &Value, title: &str) -> Vec<(String, Pod)> {
    let mut pods = vec![(title.to_owned(), admit(sample.clone()).expect("a valid sample"))];
    let fields = leaves(sample, "");

    // Fields of the same name also change together, so that sums overflow and requests keep to their limits.
    let mut suffixes: Vec<&str> = fields.iter().map(String::as_str).collect();
    suffixes.extend(["/cpu", "/memory", "/example.com~1gpu"]);
    for suffix in suffixes {
        let group: Vec<&String> = fields.iter().filter(|field| field.ends_with(suffix)).collect();
        for value in extremes(suffix, sample.pointer(group[0]).expect("a field")) {
            let mut changed = sample.clone();
            for field in &group {
                changed.pointer_mut(field).expect("a field").clone_from(&value);
            }
            if let Ok(pod) = admit(changed) {
                pods.push((format!("{title}, {suffix} = {value}"), pod));
            }
        }
    }
    pods
}

/// The JSON pointers of all scalars in `value`, which is itself at `pointer`.
fn leaves(value: &Value, pointer: &str) -> Vec<String> {
    let below = |key: String, inner: &Value| leaves(inner, &format!("{pointer}/{key}"));
    match value {
        Value::Object(fields) => fields.iter().flat_map(|(key, inner)| below(key.replace('/', "~1"), inner)).collect(),
        Value::Array(items) => items.iter().enumerate().flat_map(|(at, inner)| below(at.to_string(), inner)).collect(),
        _ => vec![pointer.to_owned()],
    }
}

fn extremes(pointer: &str, current: &Value) -> Vec<Value> {
    let values = match current.as_str() {
        None => json!([0, -1, 0o777, i32::MAX, 1_i64 << 32, i64::MAX]),
        Some(text) if text.starts_with(|first: char| first.is_ascii_digit()) => {
            json!(["0", "1n", "3", "1Ei", "8Ei", "9e15", "1e29", format!("{}m", i64::MAX), i64::MAX.to_string()])
        }
        Some(_) if pointer.ends_with("/path") || pointer.ends_with("/mountPath") => {
            json!(["./a", "a/", "a//b/.", "a/..b", "../a", "/", "é\n", "a".repeat(255), "a/".repeat(20)])
        }
        Some(_) => json!([]),
    };
    serde_json::from_value(values).expect("a list")
}

fn admit(mut pod: Value) -> Result<Pod, String> {
    let kind = kinds::by_gvk("", "v1", "Pod").expect("a known kind");
    defaults::apply(kind, &mut pod);
    strategy::prepare_for_create(kind, &mut pod);
    let errors = validate::create(kind, &pod);
    if !errors.is_empty() {
        return Err(format!("{errors:?}"));
    }
    serde_json::from_value(pod).map_err(|error| error.to_string())
}
