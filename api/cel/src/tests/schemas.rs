use std::sync::Arc;

use super::{check, compile, json};
use crate::{AdmissionVariables, Budget, Entries, Environment, EvaluationError, Map, Schema, Value, Variables};

const SCHEMA: &str = r#"{
    "type": "object",
    "required": ["replicas"],
    "properties": {
        "replicas": {"type": "integer"},
        "ratio": {"type": "number"},
        "name": {"type": "string", "maxLength": 10},
        "kebab-case": {"type": "string"},
        "namespace": {"type": "string"},
        "since": {"type": "string", "format": "date-time"},
        "every": {"type": "string", "format": "duration"},
        "port": {"x-kubernetes-int-or-string": true},
        "maybe": {"type": "string", "nullable": true},
        "raw": {"x-kubernetes-preserve-unknown-fields": true},
        "labels": {"type": "object", "additionalProperties": {"type": "string"}},
        "set": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}},
        "ports": {
            "type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
            "items": {"type": "object", "properties": {"name": {"type": "string"}, "port": {"type": "integer"}}}
        }
    }
}"#;

const OBJECT: &str = r#"{
    "kind": "Thing", "metadata": {"name": "one"},
    "replicas": 3, "ratio": 2, "name": "a", "kebab-case": "k", "namespace": "n", "since": "2023-01-01T00:00:00Z", "every": "3 days",
    "port": "80%", "maybe": null, "raw": {"a": 1}, "labels": {"app": "x"}, "set": ["a", "b"],
    "ports": [{"name": "a", "port": 1}, {"name": "b", "port": 2}]
}"#;

fn environment() -> Environment {
    let schema = Schema::from_openapi(&json(SCHEMA), "self", true).expect("an object");
    Environment::new().variable("self", schema.clone()).optional_variable("oldSelf", schema)
}

#[test]
fn objects_have_the_types_of_their_schema() {
    let object = json(OBJECT);
    let lines = r#"
        self.replicas + 1 => 4
        self.ratio / 4.0 => 0.5
        self.kebab__dash__case + self.__namespace__ => kn
        has(self.namespace) ? self.namespace : 'absent' => n
        self.since.getFullYear() => 2023
        self.every => 259200s
        type(self.port) == string && self.port.endsWith('%') => true
        has(self.maybe) => false
        has(self.raw) => !undefined field 'raw'
        self.metadata.name + self.kind => oneThing
        self.labels.app => x
        self.labels.all(k, self.labels[k] == 'x') => true
        'app' in self.labels => true
        self.set == ['a', 'b'] => true
        ['b', 'a'] == self.set => false
        self.set == ['b', 'a'] => true
        self.set + ['c', 'a'] => [a, b, c]
        self.ports == self.ports.map(p, p) => true
        self.ports.filter(p, p.port > 1).map(p, p.name) => [b]
        self.ports + self.ports == self.ports => true
        self.replicas == 'a' => !found no matching overload for '_==_' applied to '(int, string)'
        oldSelf.hasValue() => false
        oldSelf.?replicas.orValue(7) => 7
    "#;
    check(&environment(), &Variables::new().json("self", &object), lines);
}

#[test]
fn wrong_data_is_an_error_where_it_is_used() {
    let object = json(r#"{"replicas": "3", "since": "x", "name": "a"}"#);
    let lines = "
        self.replicas > 1 => !invalid data, expected int, got string
        self.since.getHours() => !Invalid date-time formatted string x
        self.name => a
    ";
    check(&environment(), &Variables::new().json("self", &object), lines);
}

#[test]
fn budgets_end_evaluations() {
    let items: Vec<i64> = (0..1000).collect();
    let object = serde_json::json!(items);
    let environment = Environment::new().variable("self", Schema::any());
    let program = environment.compile("self.all(x, self.all(y, x + y >= 0))").expect("compiles");
    let variables = Variables::new().json("self", &object);
    let mut budget = Budget::new(10_000_000);
    assert_eq!(program.evaluate(&variables, &mut budget).err(), Some(EvaluationError::TooCostly));
    assert!(budget.left < 9_000_001 && budget.left > 8_900_000, "{budget:?}");
    let mut budget = Budget::new(500);
    assert_eq!(program.evaluate(&variables, &mut budget).err(), Some(EvaluationError::OutOfBudget));
    assert_eq!(budget.left, 0);
}

#[test]
fn little_cost_cannot_build_much() {
    let environment = Environment::new().variable("self", Schema::any());
    let text = "a".repeat(2000);
    let object = serde_json::json!(text);
    let variables = Variables::new().json("self", &object);
    let text = "self.replace('a', self).replace('a', self).size() > 0 ? 1 : 0";
    let program = environment.compile(text).expect("compiles");
    assert_eq!(program.evaluate(&variables, &mut Budget::new(1_000_000)).err(), Some(EvaluationError::TooCostly));
}

#[test]
fn missing_keys_may_have_a_value() {
    let empty = || Value::Map(Map::Values(Arc::new(Entries::default())));
    let attributes: Entries<'_> = [("a.b", Value::Int(1))].into_iter().collect();
    let attributes = Value::Map(Map::Values(Arc::new(attributes.otherwise(empty()))));
    let environment = Environment::new().variable("attributes", Schema::any());
    let lines = "
        attributes['a.b'] => 1
        attributes['x'].?y => optional.none()
        attributes['x'].y => !no such key: y
        'x' in attributes => false
    ";
    check(&environment, &Variables::new().value("attributes", attributes), lines);
}

#[test]
fn admission_has_its_variables() {
    let request =
        json(r#"{"kind": {"kind": "Pod"}, "userInfo": {"username": "a", "groups": ["b"]}, "operation": "CREATE"}"#);
    let namespace = json(r#"{"metadata": {"name": "n", "labels": {"env": "prod"}}}"#);
    let object = json(r#"{"spec": {"replicas": 6}}"#);
    let environment = Environment::admission(AdmissionVariables { params: true, authorizer: true, variables: true })
        .variable("variables.many", Schema::of(crate::Type::Bool));
    let variables = Variables::new()
        .json("object", &object)
        .json("request", &request)
        .json("namespaceObject", &namespace)
        .value("variables.many", Value::Bool(true));
    let lines = "
        object.spec.replicas > 5 && variables.many => true
        request.kind.kind + request.operation => PodCREATE
        'b' in request.userInfo.groups => true
        namespaceObject.metadata.labels.env => prod
        request.nme => !undefined field 'nme'
        has(request.dryRun) => false
        params.x => !no such attribute(s): params
        variables.few => !undefined field 'few'
    ";
    check(&environment, &variables, lines);
}

/// The variables of a policy, each compiled with those before it.
fn composed(texts: &[(&str, &str)]) -> (Environment, Vec<(String, crate::Program)>) {
    let mut environment =
        Environment::admission(AdmissionVariables { variables: true, ..AdmissionVariables::default() });
    let mut programs = Vec::new();
    for (name, text) in texts {
        let (name, program) = (format!("variables.{name}"), environment.compile(text).expect("compiles"));
        environment = environment.variable(&name, Schema::any());
        programs.push((name, program));
    }
    (environment, programs)
}

#[test]
fn variables_are_evaluated_when_they_are_needed_and_once() {
    let object = serde_json::json!({"items": (0..300).collect::<Vec<_>>()});
    let costly = "object.items.all(x, object.items.exists(y, x == y))";
    let (environment, programs) =
        composed(&[("costly", costly), ("broken", "object.none"), ("both", "variables.costly")]);
    let given = Variables::new().json("object", &object);
    let given = programs.iter().fold(given, |given, (name, program)| given.defined(name, program));
    let mut budget = Budget::new(1_000_000);
    let mut run = |text: &str| {
        let program = compile(&environment, text).expect("compiles");
        let before = budget.left;
        let outcome = program.evaluate(&given, &mut budget).map(|value| value.to_string());
        (outcome.unwrap_or_else(|error| error.to_string()), before - budget.left > 1000)
    };
    assert_eq!(run("true || variables.costly"), ("true".into(), false));
    assert_eq!(run("variables.both && variables.costly"), ("true".into(), true));
    assert_eq!(run("variables.costly"), ("true".into(), false));
    let broken = "composited variable \"broken\" fails to evaluate: no such key: none";
    assert_eq!(run("variables.broken"), (broken.into(), false));
    assert_eq!(run("variables.broken || true"), ("true".into(), false));
}

#[test]
fn variables_cost_what_is_left_and_do_not_nest_without_end() {
    let object = serde_json::json!({"items": (0..300).collect::<Vec<_>>()});
    let many = (0..400).map(|number| (format!("v{number}"), format!("variables.v{}", number - 1)));
    let mut texts: Vec<(String, String)> = many.collect();
    texts[0].1 = "object.items.all(x, object.items.exists(y, x == y))".into();
    let texts: Vec<(&str, &str)> = texts.iter().map(|(name, text)| (name.as_str(), text.as_str())).collect();
    let (environment, programs) = composed(&texts);
    let given = || {
        let given = Variables::new().json("object", &object);
        programs.iter().fold(given, |given, (name, program)| given.defined(name, program))
    };
    let program = environment.compile("variables.v3 || true").expect("compiles");
    assert_eq!(program.evaluate(&given(), &mut Budget::new(5000)).err(), Some(EvaluationError::OutOfBudget));
    let program = environment.compile("variables.v399").expect("compiles");
    let deep = program.evaluate(&given(), &mut Budget::new(1_000_000)).expect_err("too deep").to_string();
    assert!(deep.contains("too deeply"), "{deep}");
}

#[test]
fn objects_of_patches_stand_where_their_names_say() {
    let environment = Environment::new().with_patches();
    let check = |text: &str| {
        let program = environment.compile(text).expect("compiles");
        program.evaluate(&Variables::new(), &mut Budget::new(1_000_000)).expect("a value").misplaced()
    };
    assert_eq!(
        check("Object{spec: Object.spec{list: [Object.spec.list{a: 1}], map: {'a': Object.spec.map{}}}}"),
        [""; 0]
    );
    let want = "unexpected type name \"Object.status\", expected \"Object.spec\", which matches field name path from root Object type";
    assert_eq!(check("Object{spec: Object.status{}}"), [want]);
}
