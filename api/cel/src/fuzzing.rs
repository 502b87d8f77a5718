//! The fuzz target. Its input is an expression, then a line feed and `---`, then the JSON to evaluate it over. Compiled
//! only in tests and with debug assertions, which the fuzzer's build enables.
//!
//! Nothing may panic, and no evaluation may exceed its cost limit.

use serde_json::Value as Json;

use crate::{Access, AccessCheck, Authorizer, Budget, Decision, Environment, Schema, Special, Type, Variables};

/// The fuzz targets of this crate, with their seed inputs.
pub const TARGETS: [(&str, fn(&[u8]), fn() -> Vec<Vec<u8>>); 1] = [("cel-expressions", expression, seeds)];

const SEPARATOR: &str = "\n---";
const COST_MAX: u64 = 20_000;

struct Nobody;

impl Authorizer for Nobody {
    fn authorize(&self, _: &AccessCheck) -> Decision {
        Decision::default()
    }
}

/// Compiles and evaluates an expression over data of no declared type.
pub fn expression(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let (text, json) = text.split_once(SEPARATOR).unwrap_or((&text, "null"));
    let object: Json = serde_json::from_str(json).unwrap_or_default();
    let environment = Environment::new()
        .variable("self", Schema::any())
        .variable("authorizer", Schema::of(Type::authorizer()))
        .with_patches()
        .with_bindings();
    let Ok(program) = environment.compile(text) else { return };
    let access = Special::Access(Access::new(&Nobody)).into();
    let variables = Variables::new().json("self", &object).value("authorizer", access);
    let mut budget = Budget { left: u64::MAX, each: COST_MAX };
    if let Ok(value) = program.evaluate(&variables, &mut budget) {
        assert!(u64::MAX - budget.left <= COST_MAX, "the evaluation stopped in time");
        let _ = value.to_json();
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let expressions = [
        "self.a.b[0] + 1 > 2 && has(self.c)\n---{\"a\": {\"b\": [3]}}",
        "[1, 2, 3].filter(x, x > 1).map(x, {x: 'a'}).all(m, m.size() == 1)",
        "'%s %d %.2f'.format(['a', dyn(1), dyn(1.5)]).split(' ').join('-').matches(r'^a\\d*')",
        "quantity('1Gi').add(quantity('5M')).isGreaterThan(quantity('1')) ? ip('::1').family() : 0",
        "timestamp('2023-01-01T00:00:00Z').getHours('Europe/Berlin') + int(duration('1h'))",
        "optional.of([1]).optMap(x, x[?5]).orValue(optional.none()).hasValue()",
        "cel.bind(x, semver('1.2.3-rc.1'), x.isLessThan(semver('v2', true)))",
        "authorizer.group('').resource('pods').check('get').allowed() || url('https://a/b?c=d').getQuery() == {}",
        "[JSONPatch{op: 'add', path: '/a', value: Object{b: self}}]",
    ];
    expressions.iter().map(|text| text.as_bytes().to_vec()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_what_failed_once_run() {
        for (name, run, seeds) in TARGETS {
            seeds().iter().for_each(|seed| run(seed));
            let found = std::fs::read_dir(format!("{}/../../tools/fuzz/corpus/{name}", env!("CARGO_MANIFEST_DIR")));
            for file in found.into_iter().flatten() {
                run(&std::fs::read(file.expect("list the inputs").path()).expect("read an input"));
            }
        }
    }
}
