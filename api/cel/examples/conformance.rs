//! Evaluates the conformance cases of the CEL specification, which `make cel-conformance` pipes in as JSON lines.
//!
//! Prints every case whose result differs from that of Kubernetes, and fails unless the difference is a known one.

use std::error::Error;
use std::io::stdin;

use pintle_cel::{Budget, Environment, Program, Schema, Value, Variables};

/// Parts of the names of the cases that differ. docs/reference/compatibility.md describes them.
const KNOWN_DIFFERENCES: [&str; 3] =
    ["map_bad_key_type", "NaN support for scientific notation", "infinity support for scientific notation"];

fn main() -> Result<(), Box<dyn Error>> {
    let inspector = Inspector::new()?;
    let (mut cases, mut as_specified, mut known, mut failed) = (0, 0, 0, 0);
    for line in stdin().lines() {
        let case: serde_json::Value = serde_json::from_str(&line?)?;
        let field = |name: &str| case[name].as_str().ok_or_else(|| format!("a case has no {name}"));
        let (name, expression, want) = (field("name")?, field("expr")?, field("kubernetes")?);
        let got = match Environment::new().compile(expression) {
            Err(_) => "refused".to_owned(),
            Ok(program) => match program.evaluate(&Variables::new(), &mut Budget::new(u64::MAX)) {
                Err(_) => "error".to_owned(),
                Ok(value) => inspector.canonical(&value)?,
            },
        };
        cases += 1;
        as_specified += usize::from(got == field("spec")?);
        if got != want {
            if KNOWN_DIFFERENCES.iter().any(|part| name.contains(part)) {
                known += 1;
            } else {
                failed += 1;
            }
            println!("{name}: {expression}\n  pintle:     {got}\n  Kubernetes: {want}");
        }
    }
    let equal = cases - known - failed;
    println!("{cases} cases: {equal} as in Kubernetes, {known} known differences; {as_specified} as specified");
    if cases == 0 || failed > 0 { Err("CEL conformance failed".into()) } else { Ok(()) }
}

/// Reads lists and maps through expressions, because their elements are not public.
struct Inspector {
    element: Program,
    keys: Program,
}

impl Inspector {
    fn new() -> Result<Self, Box<dyn Error>> {
        let environment = Environment::new().variable("value", Schema::any()).variable("key", Schema::any());
        Ok(Self { element: environment.compile("value[key]")?, keys: environment.compile("value.map(k, k)")? })
    }

    /// Writes a value as `tests/conformance/cel` does.
    fn canonical<'a>(&'a self, value: &Value<'a>) -> Result<String, Box<dyn Error>> {
        Ok(match value {
            Value::Null => "null".to_owned(),
            Value::Uint(number) => format!("{number}u"),
            Value::Double(number) if number.is_nan() => "NaN".to_owned(),
            Value::Double(number) => format!("double({:x})", number.to_bits()),
            Value::String(text) => format!("'{}'", &**text),
            Value::Bytes(bytes) => {
                format!("bytes({})", bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>())
            }
            Value::Type(_) => format!("type({value})"),
            Value::List(_) => {
                let items =
                    self.items(value)?.iter().map(|item| self.canonical(item)).collect::<Result<Vec<_>, _>>()?;
                format!("[{}]", items.join(", "))
            }
            Value::Map(_) => {
                let mut entries = Vec::new();
                for key in self.items(&inspect(&self.keys, value, Value::Null)?)? {
                    let element = inspect(&self.element, value, key.clone())?;
                    entries.push(format!("{}: {}", self.canonical(&key)?, self.canonical(&element)?));
                }
                entries.sort();
                format!("{{{}}}", entries.join(", "))
            }
            _ => value.to_string(),
        })
    }

    fn items<'a>(&'a self, value: &Value<'a>) -> Result<Vec<Value<'a>>, Box<dyn Error>> {
        let Value::List(list) = value else { return Err(format!("{value} is not a list").into()) };
        (0..i64::try_from(list.len())?).map(|index| inspect(&self.element, value, Value::Int(index))).collect()
    }
}

fn inspect<'a>(program: &'a Program, value: &Value<'a>, key: Value<'a>) -> Result<Value<'a>, Box<dyn Error>> {
    let variables = Variables::new().value("value", value.clone()).value("key", key);
    Ok(program.evaluate(&variables, &mut Budget::new(u64::MAX))?)
}
