//! CRDs of well-known projects are accepted unchanged, and can be served.

use jiff::Timestamp;
use pintle_api::codec::{self, FieldValidation, YAML};
use pintle_api::openapi::Grammar;
use pintle_api::{defaults, kinds, table};
use pintle_custom::{Definition, conditions, openapi, prepare_create, validate, warnings};
use serde_json::{Value, json};

fn read() -> Vec<(String, Value)> {
    let kind = kinds::by_gvk("apiextensions.k8s.io", "v1", "CustomResourceDefinition").expect("the kind");
    let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data")).expect("data");
    let mut definitions = Vec::new();
    for path in files.map(|file| file.expect("an entry").path()) {
        let body = std::fs::read(&path).expect("read");
        let decoded = codec::decode(kind, Some(YAML), &body, FieldValidation::Strict).expect("decode");
        let mut definition = decoded.object;
        defaults::apply(kind, &mut definition);
        prepare_create(&mut definition);
        definitions.push((path.display().to_string(), definition));
    }
    assert!(!definitions.is_empty());
    definitions
}

#[test]
fn definitions_are_accepted_and_served() {
    for (path, mut definition) in read() {
        assert_eq!(validate::create(&definition), [], "{path}");
        assert_eq!(warnings::of_definition(&definition, None), [""; 0], "{path}");
        let group = definition["spec"]["group"].as_str().unwrap_or_default().to_owned();
        let taken = conditions::Taken::of(&group, [&definition]);
        definition["status"] = conditions::status(&definition, &taken, true, Timestamp::UNIX_EPOCH).expect("a status");
        assert_eq!(validate::update(&definition, &definition).len(), 1, "{path}: only the resourceVersion is missing");
        let parsed = Definition::parse(&definition).expect("parse");
        assert!(parsed.established && parsed.names == parsed.accepted, "{path}");
        for kind in parsed.kinds() {
            let object = json!({"apiVersion": kind.api_version(), "kind": kind.kind(), "metadata": {"name": "n"}});
            assert_eq!(table::row(&kind, &object, Timestamp::UNIX_EPOCH).cells.len(), table::columns(&kind).len());
            for grammar in [Grammar::V2, Grammar::V3] {
                let described = openapi::describe(&definition, &kind, grammar).expect("described");
                assert_eq!(described.schemas.len(), 2, "{path}");
            }
        }
    }
}
