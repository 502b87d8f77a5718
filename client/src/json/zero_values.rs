//! Spells out the Go zero values that the API leaves out or writes as `null`, but that the structs of `k8s-openapi`
//! require. Pure.

use pintle_api::codec;
use pintle_api::schema::{Cardinality, Message, Shape};
use serde_json::Value;

/// Go's `time.Time{}`.
const ZERO_TIME: &str = "0001-01-01T00:00:00Z";

/// The only fields for which the structs have no default, with their messages.
const REQUIRED_TIMES: [(&str, &str); 2] = [("Condition", "lastTransitionTime"), ("EventSeries", "lastObservedTime")];

/// Returns `json`, an object of type `message`, with its zero values filled in.
pub(crate) fn fill(message: &Message, json: &str) -> Option<String> {
    let mut object = codec::parse_untrusted(json.as_bytes()).ok()?;
    fill_value(message, &mut object);
    Some(object.to_string())
}

fn fill_value(message: &Message, value: &mut Value) {
    match (message.shape, &*value) {
        (Shape::Struct, Value::Object(_)) => fill_struct(message, value),
        (Shape::Wrapper, Value::Null) => *value = Value::Array(Vec::new()),
        (Shape::Time | Shape::MicroTime, Value::Null) => *value = ZERO_TIME.into(),
        // A UTC offset or protobuf can give a negative year, which RFC 3339 cannot express.
        (Shape::Time | Shape::MicroTime, Value::String(time)) if time.starts_with('-') => *value = ZERO_TIME.into(),
        _ => (),
    }
}

fn fill_struct(message: &Message, object: &mut Value) {
    for (owner, field) in REQUIRED_TIMES {
        if message.name == owner && object[field].is_null() {
            object[field] = ZERO_TIME.into();
        }
    }

    for field in message.flat() {
        let (Some(inner), Some(member)) = (field.message(), object.get_mut(field.json)) else { continue };
        match (field.cardinality, member) {
            (_, Value::Null) => (),
            (Cardinality::List, Value::Array(list)) => list.iter_mut().for_each(|one| fill_value(inner, one)),
            (Cardinality::Map, Value::Object(map)) => map.values_mut().for_each(|one| fill_value(inner, one)),
            (_, member) => fill_value(inner, member),
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::{apps, batch, certificates, core, networking, policy, resource};
    use pintle_api::codec::FieldValidation;
    use pintle_api::kinds;
    use serde_json::json;

    use super::*;

    /// A value with every struct, list and map of `message`, and `null` for each leaf.
    fn hollow(message: &Message) -> Value {
        if message.shape != Shape::Struct {
            return Value::Null;
        }
        let mut object = json!({});
        for field in message.flat() {
            let element = field.message().map_or(Value::Null, hollow);
            object[field.json] = match field.cardinality {
                Cardinality::List => json!([element, null]),
                Cardinality::Map => json!({"some": element, "none": null}),
                Cardinality::One | Cardinality::Optional => element,
            };
        }
        object
    }

    fn check<K: kube::Resource<DynamicType = ()> + serde::de::DeserializeOwned>() {
        let kind = kinds::by_gvk(&K::group(&()), &K::version(&()), &K::kind(&())).expect("a built-in kind");
        let schema = kind.schema().expect("a schema");
        let accepted = codec::conform(kind, hollow(schema), FieldValidation::Strict).expect("accepted").object;
        let filled = fill(schema, &accepted.to_string()).expect("JSON");
        if let Err(error) = crate::json::decode::<K>(&filled) {
            panic!("{}: {error}", kind.kind());
        }
    }

    #[test]
    fn every_zero_value_that_the_api_accepts_decodes() {
        check::<apps::v1::StatefulSet>();
        check::<batch::v1::Job>();
        check::<certificates::v1::CertificateSigningRequest>();
        check::<core::v1::Node>();
        check::<core::v1::PersistentVolume>();
        check::<core::v1::Pod>();
        check::<core::v1::Secret>();
        check::<core::v1::Service>();
        check::<networking::v1::NetworkPolicy>();
        check::<policy::v1::PodDisruptionBudget>();
        check::<resource::v1::ResourceClaim>();
    }
}
