//! Applies a sequence of patches to one evolving object, with the steps of the API server's registry.
//!
//! The first byte of the input selects the kind. Each further line is a patch: a letter for its type (see
//! [`Stored::patched`]), a letter for its field manager, and its body. The fuzzer bounds time and memory.

use std::sync::{Arc, LazyLock};

use pintle_api::apply::{self, KindVersions, Managers, Writer};
use pintle_api::codec::{self, Encoding, FieldValidation, Outline};
use pintle_api::kinds::{self, Kind};
use pintle_api::limits::{DEPTH_MAX, JSON_PATCH_COPY_BYTES};
use pintle_api::{defaults, patch, tree, validate};
use serde_json::{Value, json};

/// The deepest object that still decodes inside a table in a watch event. The server's own limit is a little lower.
const STORED_DEPTH: usize = DEPTH_MAX - 5;
/// A sequence ends once its results add up to this, because instrumented code is slow. `tests/limits` has the large
/// objects.
const SEQUENCE_BYTES: usize = 256 << 10;

static KINDS: LazyLock<[Arc<Kind>; 3]> = LazyLock::new(|| {
    let built_in = |group, name| Arc::clone(kinds::by_gvk(group, "v1", name).expect("a served kind"));
    [built_in("apps", "Deployment"), built_in("", "Service"), custom_kind()]
});

const SEEDS: [&str; 3] = [
    r#"0
aa{"spec":{"selector":{"matchLabels":{"a":"b"}},"template":{"metadata":{"labels":{"a":"b"}},"spec":{"containers":[{"name":"c","image":"i"}]}}}}
ab{"spec":{"template":{"spec":{"containers":[{"name":"d","image":"i","env":[{"name":"E","value":"1"}],"ports":[{"containerPort":53}]}]}}}}
sc{"spec":{"template":{"spec":{"$setElementOrder/containers":[{"name":"d"},{"name":"c"}],"containers":[{"name":"c","args":["x"]}]}}}}
sc{"spec":{"strategy":{"$retainKeys":["type"],"type":"Recreate"}}}
jd[{"op":"copy","from":"/metadata/managedFields/0/fieldsV1","path":"/metadata/managedFields/0/fieldsV1/f:x"}]
fb{"spec":{"replicas":3}}"#,
    r#"1
aa{"metadata":{"finalizers":["a.io/a","a.io/b"]},"spec":{"ports":[{"name":"a","port":53},{"name":"b","port":53,"protocol":"UDP"}]}}
sb{"metadata":{"$deleteFromPrimitiveList/finalizers":["a.io/a"]},"spec":{"ports":[{"port":1,"$patch":"delete"},{"name":"c","port":80}]}}
mc{"metadata":{"labels":{"a":"b","c":null}},"spec":{"selector":{"a":"b"}}}
fa{"spec":{"selector":{"c":"d"}}}"#,
    r#"2
aa{"spec":{"map":[{"k":"a"}],"set":[1,2],"free":{"a":{"a":[{}]}}}}
ab{"spec":{"map":[{"k":"b","v":"c"}],"set":[3]}}
jc[{"op":"copy","from":"/spec/free","path":"/spec/free/a/a/0/a"},{"op":"move","from":"/spec/set/0","path":"/spec/set/-"}]
md{"spec":{"free":{"a":{"b":1.5,"c":null}}}}
fa{"spec":{"free":{"a":true}}}"#,
];

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    SEEDS.iter().map(|seed| seed.as_bytes().to_vec()).collect()
}

pub(crate) fn run(data: &[u8]) {
    replay(data);
}

fn replay(data: &[u8]) -> Stored {
    let kind = &KINDS[usize::from(data.first().copied().unwrap_or_default()) % KINDS.len()];
    let mut stored = Stored { kind, object: None, managers: String::new(), writes: 0, bytes: 0 };
    for line in data.split(|byte| *byte == b'\n').skip(1) {
        stored.write(line);
    }
    stored
}

struct Stored {
    kind: &'static Kind,
    /// Without its `managedFields`. `None` until an apply creates it.
    object: Option<Value>,
    managers: String,
    writes: usize,
    /// Counts towards [`SEQUENCE_BYTES`].
    bytes: usize,
}

impl Stored {
    /// Handles one patch. `None` if the server would refuse it.
    fn write(&mut self, line: &[u8]) -> Option<()> {
        let [patch_type, manager, body @ ..] = line else { return None };
        if self.bytes > SEQUENCE_BYTES {
            return None;
        }
        let manager = format!("manager-{}", manager % 16);
        let api_version = self.kind.api_version();
        let writer =
            Writer { manager: &manager, api_version: &api_version, subresource: "", now: "2026-01-01T00:00:00Z" };

        let (patched, applied) = self.patched(*patch_type, body, &writer)?;
        self.bytes += patched.to_string().len();
        if self.bytes > SEQUENCE_BYTES {
            return None;
        }

        let mut object = codec::conform(self.kind, patched, FieldValidation::Ignore).ok()?.object;
        defaults::apply(self.kind, &mut object);
        let sent = tree::remove(&mut object["metadata"], "managedFields");
        let managers = applied.unwrap_or_else(|| self.updated_managers(&object, sent.as_ref(), &writer));

        // The verdict is ignored, because mutating admission may repair an invalid object.
        match &self.object {
            Some(old) => validate::update(self.kind, &object, old),
            None => validate::create(self.kind, &object),
        };

        let text = encode(&object, &managers);
        let outline = Outline::of(text.as_bytes());
        if outline.depth > STORED_DEPTH || outline.has_reserved_key {
            return None;
        }
        assert_readable(self.kind, &text, &outline);
        assert!(Managers::check(&managers).is_ok(), "the next apply could not read {managers}");

        self.object = Some(object);
        self.managers = managers;
        self.writes += 1;
        Some(())
    }

    /// The result of a JSON patch (`j`), a merge patch (`m`), a strategic merge patch (`s`), an apply (`a`) or a forced
    /// apply (`f`). An apply also yields the new `managedFields`.
    fn patched(&self, patch_type: u8, body: &[u8], writer: &Writer<'_>) -> Option<(Value, Option<String>)> {
        let is_apply = matches!(patch_type, b'a' | b'f');
        let mut body = codec::parse(if is_apply { Encoding::Yaml } else { Encoding::Json }, body).ok()?;
        if is_apply {
            let head = json!({"apiVersion": writer.api_version, "kind": self.kind.kind(), "metadata": {"name": "a"}});
            body = patch::merge(body, &head).ok()?;
        }

        let old = self.read();
        let old_bytes = old.clone().unwrap_or_else(|| codec::blank(self.kind)).to_string().len();
        let (object, managers) = match patch_type {
            b'j' => (patch::json(old?, &body).ok()?, None),
            b'm' => (patch::merge(old?, &body).ok()?, None),
            b's' if self.kind.rules().is_none() => (patch::strategic(old?, &body, self.kind.schema()).ok()?, None),
            b'a' | b'f' => {
                let applied = self.apply(&body, writer, patch_type == b'f')?;
                (applied.object.or_else(|| self.object.clone())?, Some(applied.managed))
            }
            _ => return None,
        };

        let copied = if patch_type == b'j' { JSON_PATCH_COPY_BYTES } else { 0 };
        assert!(!codec::is_deeper_than(&object, DEPTH_MAX), "the result is too deep");
        // Twice, because an apply may leave `null` where `{}` was.
        let allowed = 2 * (old_bytes + body.to_string().len()) + copied;
        assert!(object.to_string().len() <= allowed, "the result is larger than its inputs explain");
        Some((object, managers))
    }

    fn apply(&self, config: &Value, writer: &Writer<'_>, force: bool) -> Option<apply::Applied> {
        let live = self.object.as_ref();
        let result = match self.kind.rules() {
            Some(rules) => rules.apply(self.kind, live, config, &self.managers, writer, force),
            None => apply::apply(&KindVersions::of(self.kind, writer), live, config, &self.managers, writer, force),
        };
        result.inspect_err(|status| assert!(!force || status.code != 409, "a forced apply has a conflict")).ok()
    }

    /// The `managedFields` after a patch other than an apply, which may have edited them into `sent`.
    fn updated_managers(&self, new: &Value, sent: Option<&Value>, writer: &Writer<'_>) -> String {
        let sent = sent.map(apply::text_of).and_then(|text| Managers::check(&text).ok().map(Managers::text));
        let before = sent.unwrap_or_else(|| self.managers.clone());

        let old = self.object.as_ref();
        let result = match self.kind.rules() {
            Some(rules) => rules.update(self.kind, old, new, &before, writer),
            None => apply::update(&KindVersions::of(self.kind, writer), old, new, &before, writer),
        };
        result.map(|changed| changed.unwrap_or(before)).unwrap_or_default()
    }

    /// The object with its `managedFields`.
    fn read(&self) -> Option<Value> {
        let text = encode(self.object.as_ref()?, &self.managers);
        Some(serde_json::from_str(&text).expect("a stored object decodes"))
    }
}

/// Splices the text of `managers` into the JSON without parsing it, as the server does.
fn encode(object: &Value, managers: &str) -> String {
    if managers.is_empty() {
        return object.to_string();
    }
    let members_but = |value: &Value, left_out: &str| -> String {
        let members = value.as_object().into_iter().flatten().filter(|(name, _)| *name != left_out);
        members.map(|(name, value)| format!("{}:{value},", json!(name))).collect()
    };

    let others = members_but(object, "metadata");
    let metadata = members_but(&object["metadata"], "managedFields");
    format!(r#"{{{others}"metadata":{{{metadata}"managedFields":{managers}}}}}"#)
}

/// Decodes `text` as the watch cache does, as a client does, and as the body of the next update.
fn assert_readable(kind: &Kind, text: &str, outline: &Outline) {
    let read = codec::parse_untrusted(text.as_bytes()).expect("the watch cache decodes it");
    assert!(codec::is_deeper_than(&read, outline.depth - 1) && !codec::is_deeper_than(&read, outline.depth));

    let event = format!(r#"{{"object":{{"rows":[{{"object":{text}}}]}}}}"#);
    serde_json::from_str::<Value>(&event).expect("a client decodes it");
    codec::decode(kind, None, text.as_bytes(), FieldValidation::Ignore).expect("it can be sent back");
    if kind.rules().is_none() {
        codec::decode_any_protobuf(&codec::encode_protobuf(kind, &read)).expect("it decodes from protobuf");
    }
}

fn custom_kind() -> Arc<Kind> {
    let entry = json!({"k": {"type": "string"}, "v": {"type": "string", "default": "d"}});
    let fields = json!({
        "map": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"],
            "items": {"type": "object", "required": ["k"], "properties": entry}},
        "set": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "integer"}},
        "free": {"x-kubernetes-preserve-unknown-fields": true},
    });
    let schema = json!({"type": "object", "properties": {"spec": {"type": "object", "properties": fields}}});
    let names = json!({"plural": "foos", "singular": "foo", "kind": "Foo", "listKind": "FooList"});
    let crd = json!({
        "metadata": {"name": "foos.example.com"},
        "spec": {"group": "example.com", "scope": "Cluster", "names": names,
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}]},
        "status": {"acceptedNames": names},
    });

    let definition = pintle_crd::Definition::parse(&crd).expect("a valid CRD");
    definition.kind(definition.storage().expect("a storage version"))
}

#[cfg(test)]
mod tests {
    use std::hash::{DefaultHasher, Hasher};

    use super::*;

    /// Makes patches that fit the current object, which random bytes rarely do.
    struct Generator(DefaultHasher);

    impl Generator {
        fn below(&mut self, bound: usize) -> usize {
            self.0.write_u8(0);
            self.0.finish() as usize % bound
        }

        fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
            choices[self.below(choices.len())].clone()
        }

        fn value(&mut self) -> Value {
            let levels = self.pick(&[1, 60, 110, 118]) + self.below(8);
            let nested = (0..levels).fold(json!({}), |inner, _| json!({"f:a": inner}));
            let directive = json!({"$patch": self.pick(&["delete", "replace"])});
            self.pick(&[Value::Null, json!(""), json!("a\"\n"), json!(-1), json!([]), json!([{}]), directive, nested])
        }

        fn pointer(&mut self, value: &Value) -> String {
            let children: Vec<(String, &Value)> = match value {
                Value::Object(map) => map.iter().map(|(name, child)| (name.replace('/', "~1"), child)).collect(),
                Value::Array(list) => list.iter().enumerate().map(|(at, child)| (at.to_string(), child)).collect(),
                _ => Vec::new(),
            };
            if children.is_empty() || self.below(8) == 0 {
                return String::new();
            }
            let (name, child) = self.pick(&children);
            format!("/{name}{}", self.pointer(child))
        }

        fn operation(&mut self, object: &Value) -> Value {
            let op = self.pick(&["add", "remove", "replace", "copy", "move"]);
            let reserved = format!("/{}", codec::RESERVED_KEY);
            let path = self.pointer(object) + self.pick(&["", "", "/f:a", "/-", &reserved]);
            json!([{"op": op, "path": path, "from": self.pointer(object), "value": self.value()}])
        }

        fn line(&mut self, stored: &Stored) -> String {
            let patch_type = self.pick(&['j', 'j', 'm', 's', 'a', 'f']);
            let object = stored.object.clone().expect("created");
            let body = if patch_type == 'j' {
                self.operation(&stored.read().expect("created"))
            } else {
                patch::json(object.clone(), &self.operation(&object)).unwrap_or(object)
            };
            format!("{patch_type}{}{body}", self.pick(&['a', 'b', 'c', 'd']))
        }
    }

    #[test]
    fn every_patch_of_the_seeds_is_stored() {
        for seed in SEEDS {
            assert_eq!(replay(seed.as_bytes()).writes, seed.lines().count() - 1, "{seed}");
        }
    }

    #[test]
    fn generated_patch_sequences_leave_a_readable_object() {
        let sequences = std::env::var("PINTLE_PATCH_SEQUENCES").map_or(150, |count| count.parse().expect("a number"));
        let mut generator = Generator(DefaultHasher::new());
        let mut writes = 0;

        for seed in SEEDS.iter().cycle().take(sequences) {
            let mut stored = replay(seed.as_bytes());
            for _ in 0..30 {
                let line = generator.line(&stored);
                writes += usize::from(stored.write(line.as_bytes()).is_some());
            }
        }
        assert!(writes > 5 * sequences, "only {writes} patches were accepted");
    }
}
