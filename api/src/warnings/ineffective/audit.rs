//! Checks `api/fields/` against the schema: every field that a user can write is accounted for. The format is in
//! `api/fields/README.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::super::{Warnings, unenforced};
use super::{alpha, drop_alpha_fields, rows, warn};
use crate::kinds::{self, KINDS, Kind};
use crate::schema::{self, Cardinality, Field, Message, Shape};

/// The class and the evidence of each `message.field`.
type Entries = BTreeMap<String, (String, String)>;

/// A field, with the kind and the fields through which it was first reached.
struct Reached {
    name: String,
    kind: &'static Kind,
    path: Vec<&'static Field>,
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn read(file: &str) -> Result<String, String> {
    fs::read_to_string(root().join(file)).map_err(|error| format!("{file}: {error}"))
}

fn entries() -> Entries {
    let mut entries = Entries::new();
    let files = fs::read_dir(root().join("api/fields")).expect("api/fields").map(|file| file.expect("entry").path());
    for file in files.filter(|file| file.extension().is_some_and(|extension| extension == "txt")) {
        let (text, mut message) = (fs::read_to_string(&file).expect("text"), "");
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            if !line.starts_with(' ') {
                message = line;
                continue;
            }
            let mut words = line.split_whitespace();
            let name = format!("{message}.{}", words.next().unwrap_or_default());
            let entry = (words.next().unwrap_or_default().to_owned(), words.collect::<Vec<_>>().join(" "));
            assert!(entries.insert(name.clone(), entry).is_none(), "{name} is listed twice");
        }
    }
    for row in alpha::ROWS {
        entries.insert(format!("{}.{}", row.message, row.field), ("alpha".to_owned(), String::new()));
    }
    entries
}

/// Returns the fields of all served kinds and their subresources, except those below a field that is `info`, `warns`,
/// `rejected` or `alpha`.
fn reachable(entries: &Entries) -> Vec<Reached> {
    let bodies = KINDS.iter().flat_map(|kind| kind.subresources().iter().map(|sub| kind.gvk_of(sub)));
    let bodies = bodies.filter(|(.., kind)| !kind.ends_with("Options"));
    let bodies = bodies.filter_map(|(group, version, kind)| kinds::by_gvk(group, version, kind));
    let mut todo: Vec<(&'static Kind, &'static Message, Vec<&'static Field>)> =
        KINDS.iter().chain(bodies).filter_map(|kind| Some((&**kind, kind.schema()?, Vec::new()))).collect();
    let (mut seen, mut reached) = (BTreeSet::new(), Vec::new());
    let mut next = 0;
    while let Some((kind, message, path)) = todo.get(next).cloned() {
        next += 1;
        if message.shape != Shape::Struct || !seen.insert(message.id) {
            continue;
        }
        for field in message.fields() {
            if field.inline {
                todo.extend(field.message().map(|inlined| (kind, inlined, path.clone())));
                continue;
            }
            let (name, path) = (format!("{}.{}", message.short_name(), field.json), [&path[..], &[field]].concat());
            if !entries
                .get(&name)
                .is_some_and(|(class, _)| matches!(&class[..], "info" | "warns" | "rejected" | "alpha"))
            {
                todo.extend(field.message().map(|child| (kind, child, path.clone())));
            }
            reached.push(Reached { name, kind, path });
        }
    }
    reached
}

fn check(reached: &Reached, class: &str, evidence: &str) -> Result<(), String> {
    let field = reached.path.last().expect("a field");
    let is_group = field.message().is_some_and(|message| message.shape == Shape::Struct);
    let holds = |is_true: bool, problem: &str| if is_true { Ok(()) } else { Err(problem.to_owned()) };
    match class {
        "group" => holds(is_group, "a group must have fields"),
        "info" => holds(!evidence.is_empty(), "give the reason why it is only information"),
        "conformance" => {
            let is_known = evidence.len() > 15 && read("tests/conformance/tests.txt")?.contains(evidence);
            holds(is_known, "no conformance test has this name")
        }
        "test" | "rejected" => {
            let (file, test) = evidence.split_once("::").ok_or("name a test as FILE::FUNCTION")?;
            let source = read(file)?;
            holds(source.contains(&format!("fn {test}(")), &format!("{file} has no such test"))?;
            let squeezed = source.replace('_', "").to_lowercase();
            let name = field.json.replace(['-', '$'], "").to_lowercase();
            holds(squeezed.replace('-', "").contains(&name), &format!("{file} never names the field"))
        }
        "alpha" => {
            let mut object = object_with(&reached.path, json!(1));
            holds(drop_alpha_fields(reached.kind, &mut object).len() == 1, "it is not dropped")
        }
        "warns" => {
            let value = serde_json::from_str(evidence).map_err(|_| "give a JSON value that gets the warning")?;
            let (object, mut warnings) = (object_with(&reached.path, value), Warnings::default());
            unenforced::warn(reached.kind, &object, &mut warnings);
            warn(reached.kind, &object, &mut warnings);
            holds(!warnings.0.is_empty(), &format!("no warning for the {} {object}", reached.kind.kind()))
        }
        _ => Err("it is in no list: implement it, or warn about it; see api/fields/README.md".to_owned()),
    }
}

/// Returns an object that has only the field at `path`.
fn object_with(path: &[&Field], value: Value) -> Value {
    let Some((last, parents)) = path.split_last() else { return value };
    parents.iter().rev().fold(json!({last.json: value}), |inner, field| match field.cardinality {
        Cardinality::List => json!({field.json: [inner]}),
        Cardinality::Map => json!({field.json: {"key": inner}}),
        Cardinality::One | Cardinality::Optional => json!({field.json: inner}),
    })
}

fn problems(mut entries: Entries) -> Vec<String> {
    let mut problems = Vec::new();
    for reached in reachable(&entries) {
        let (class, evidence) = entries.remove(&reached.name).unwrap_or_default();
        problems.extend(check(&reached, &class, &evidence).err().map(|why| format!("{}: {why}", reached.name)));
    }
    // An alpha field may lie below a status that is not listed.
    entries.retain(|_, (class, _)| class != "alpha");
    problems.extend(entries.into_keys().map(|name| format!("{name}: no served kind has this field")));
    problems
}

#[test]
fn every_field_takes_effect_or_says_that_it_does_not() {
    let problems = problems(entries());
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn a_new_field_and_false_evidence_are_reported() {
    let mut entries = entries();
    entries.remove("core.v1.PodSpec.hostPID");
    entries.insert("core.v1.PodSpec.hostIPC".into(), ("warns".into(), "true".into()));
    entries.insert("core.v1.PodSpec.hostname".into(), ("test".into(), "api/src/lib.rs::missing".into()));
    let problems = problems(entries);
    for want in ["hostPID: it is in no list", "hostIPC: no warning", "hostname: api/src/lib.rs has no such test"] {
        assert!(problems.iter().any(|problem| problem.contains(want)), "{want}: {problems:?}");
    }
}

#[test]
fn every_row_names_a_field_and_is_in_the_manual() {
    let manual = read("docs/reference/ineffective-fields.md").expect("the page");
    for row in rows().chain(alpha::ROWS) {
        let name = format!("{}.{}", row.message, row.field);
        assert!(schema::message(row.message).and_then(|message| message.field(row.field)).is_some(), "{name}");
        assert!(manual.contains(&format!("{}`", row.field)), "{name} is not in the manual");
    }
}
