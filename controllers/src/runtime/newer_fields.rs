//! Controllers copy templates through the structs of `k8s-openapi`. This checks that the API stores no field of a
//! template that they lack, which would be missing from the pods and Jobs that are made from it.

use k8s_openapi::api::batch::v1::CronJob;
use pintle_api::kinds;
use pintle_api::schema::{Cardinality, Message, Shape};
use pintle_api::warnings::drop_alpha_fields;
use serde_json::{Value, json};

/// One object for each field below `message`, which has only that field, with a value that no field's type accepts.
fn probes(message: &Message) -> Vec<Value> {
    let mut all = Vec::new();
    for field in message.flat().filter(|field| field.json != "metadata") {
        all.push(json!({field.json: [[[true]]]}));
        let Some(child) = field.message().filter(|child| child.shape == Shape::Struct) else { continue };
        for probe in probes(child) {
            let value = match field.cardinality {
                Cardinality::List => json!([probe]),
                Cardinality::Map => json!({"key": probe}),
                Cardinality::One | Cardinality::Optional => probe,
            };
            all.push(json!({field.json: value}));
        }
    }
    all
}

/// A CronJob has the template of a Job, which has that of a pod.
#[test]
fn fields_of_templates_that_the_structs_lack_are_never_stored() {
    let kind = kinds::by_gvk("batch", "v1", "CronJob").expect("a built-in kind");
    let mut unknown = 0;
    for probe in probes(kind.schema().expect("a schema")) {
        if serde_json::from_value::<CronJob>(probe.clone()).is_err() {
            continue;
        }
        unknown += 1;
        let mut stored = probe.clone();
        drop_alpha_fields(kind, &mut stored);
        assert_ne!(stored, probe, "controllers would drop this field");
    }
    assert!(unknown > 0, "the probes find no field that is newer than the structs");
}
