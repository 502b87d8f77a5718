//! CEL device selectors: compiled on first use, and evaluated over the variable `device`.
//!
//! Invariant: a [`SelectorList::id`] is never reused for another list of expressions, so results can be cached by it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

use k8s_openapi::api::resource::v1::{Device, DeviceAttribute};
use pintle_base::clock;
use pintle_cel::limits::EXPRESSION_COST_MAX;
use pintle_cel::{Budget, Entries, Environment, EvaluationError, Program, Schema, Special, Value, Variables};

use super::limits;
use super::steps::{Steps, Stop};
use crate::state::Map;

/// Builds semver values by evaluating an expression, because the CEL library has no other constructor for them.
static SEMVER: LazyLock<Program> = LazyLock::new(|| {
    Environment::new().variable("text", Schema::string(0)).compile("semver(text)").expect("a fixed expression compiles")
});

/// The selectors of a class and then those of a request. A device must pass all.
#[derive(Debug)]
pub struct SelectorList {
    pub id: u64,
    selectors: Vec<(String, OnceLock<Result<Program, String>>)>,
    /// The cache's total, to which each selector adds when it is compiled.
    compiled_bytes: Arc<AtomicUsize>,
}

/// The error of the selector at `index` in its list.
#[derive(Clone, Debug)]
pub struct Failure {
    pub index: usize,
    pub text: String,
}

/// The selector lists in use, by their expressions.
#[derive(Default)]
pub struct SelectorCache {
    known: Map<Vec<String>, Arc<SelectorList>>,
    bytes: usize,
    compiled_bytes: Arc<AtomicUsize>,
    made: u64,
}

impl SelectorCache {
    pub fn of(&mut self, expressions: Vec<String>) -> Arc<SelectorList> {
        if self.compiled_bytes.load(Ordering::Relaxed) >= limits::SELECTOR_COMPILED_BYTES {
            self.clear();
        }
        if let Some(selector_list) = self.known.get(&expressions) {
            return Arc::clone(selector_list);
        }
        if self.known.len() >= limits::SELECTOR_LISTS || self.bytes >= limits::SELECTOR_CACHE_BYTES {
            self.clear();
        }
        self.made += 1;
        self.bytes += expressions.iter().map(String::len).sum::<usize>();
        let selectors = expressions.iter().map(|text| (text.clone(), OnceLock::new())).collect();
        let selector_list =
            Arc::new(SelectorList { id: self.made, selectors, compiled_bytes: Arc::clone(&self.compiled_bytes) });
        self.known.insert(expressions, Arc::clone(&selector_list));
        selector_list
    }

    fn clear(&mut self) {
        *self = Self { made: self.made, ..Self::default() };
    }
}

impl SelectorList {
    pub fn is_empty(&self) -> bool {
        self.selectors.is_empty()
    }

    /// Returns whether `device` passes, or the first selector error.
    pub fn passes(&self, driver: &str, device: &Device, steps: &mut Steps) -> Result<Result<bool, Failure>, Stop> {
        let shown = device.attributes.iter().flatten().count() + device.capacity.iter().flatten().count();
        steps.take_for_selector(limits::EVALUATION_STEPS + shown as i64 * limits::ATTRIBUTE_STEPS)?;
        let variables = value_of(driver, device).map(|device| Variables::new().value("device", device));
        for (index, (text, program)) in self.selectors.iter().enumerate() {
            let is_new = program.get().is_none();
            steps.take_for_selector(if is_new { text.len() as i64 * limits::COMPILE_STEPS } else { 1 })?;
            steps.has_learned |= is_new;
            let (began, mut budget) = (clock::now(), Budget::new(EXPRESSION_COST_MAX));
            let result = match (program.get_or_init(|| self.compile(text)), &variables) {
                (Err(why), _) => Err(format!("CEL compile error: {why}")),
                (_, Err(why)) => Err(format!("CEL runtime error: {why}")),
                (Ok(program), Ok(variables)) => {
                    evaluate(program, variables, &mut budget).map_err(|why| format!("CEL runtime error: {why}"))
                }
            };
            steps.owe((EXPRESSION_COST_MAX - budget.left) as i64 * limits::COST_STEPS, began.elapsed());
            if result != Ok(true) {
                return Ok(result.map_err(|text| Failure { index, text: super::shortened(text) }));
            }
        }
        Ok(Ok(true))
    }

    fn compile(&self, text: &str) -> Result<Program, String> {
        let program = pintle_cel::compile_device_selector(text)?;
        self.compiled_bytes.fetch_add(program.bytes(), Ordering::Relaxed);
        Ok(program)
    }
}

fn evaluate<'a>(program: &'a Program, variables: &Variables<'a>, budget: &mut Budget) -> Result<bool, String> {
    match program.evaluate(variables, budget) {
        Ok(Value::Bool(result)) => Ok(result),
        Ok(other) => Err(format!("CEL result of type {} could not be converted to bool", other.type_of())),
        Err(EvaluationError::OutOfBudget) => Err(EvaluationError::TooCostly.to_string()),
        Err(error) => Err(error.to_string()),
    }
}

fn value_of<'a>(driver: &'a str, device: &'a Device) -> Result<Value<'a>, String> {
    let attributes = by_domain(driver, device.attributes.as_ref(), attribute)?;
    let capacity = by_domain(driver, device.capacity.as_ref(), |capacity| {
        super::capacity::amount(&capacity.value).map(|amount| Special::Quantity(amount).into())
    })?;
    let fields = [
        ("driver", driver.into()),
        ("allowMultipleAllocations", Value::Bool(device.allow_multiple_allocations == Some(true))),
        ("attributes", attributes),
        ("capacity", capacity),
    ];
    Ok(map(fields.into_iter().collect()))
}

/// A name without a domain is in the driver's. A domain without names is an empty map.
fn by_domain<'a, T>(
    driver: &'a str,
    named: Option<&'a BTreeMap<String, T>>,
    read: impl Fn(&'a T) -> Result<Value<'a>, String>,
) -> Result<Value<'a>, String> {
    static EMPTY: LazyLock<Value<'static>> = LazyLock::new(|| map(Entries::default()));
    let mut domains: BTreeMap<&str, Vec<(&str, Value<'a>)>> = BTreeMap::new();
    for (name, value) in named.into_iter().flatten() {
        let (domain, id) = name.split_once('/').unwrap_or((driver, name));
        domains.entry(domain).or_default().push((id, read(value).map_err(|why| format!("attribute {name}: {why}"))?));
    }
    let domains = domains.into_iter().map(|(domain, values)| (domain, map(values.into_iter().collect())));
    Ok(map(domains.collect::<Entries<'a>>().otherwise(EMPTY.clone())))
}

fn attribute(attribute: &DeviceAttribute) -> Result<Value<'_>, String> {
    match attribute {
        DeviceAttribute { int: Some(number), .. } => Ok(Value::Int(*number)),
        DeviceAttribute { bool: Some(truth), .. } => Ok(Value::Bool(*truth)),
        DeviceAttribute { string: Some(text), .. } => Ok(text.as_str().into()),
        DeviceAttribute { version: Some(text), .. } => SEMVER
            .evaluate(&Variables::new().value("text", text.as_str().into()), &mut Budget::new(EXPRESSION_COST_MAX))
            .map_err(|error| format!("parse semantic version: {error}")),
        _ => Err("unsupported attribute value".to_owned()),
    }
}

fn map(entries: Entries<'_>) -> Value<'_> {
    Value::Map(pintle_cel::Map::Values(Arc::new(entries)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_selectors_with_large_patterns_do_not_accumulate() {
        let kept = |pattern: &str| {
            let mut cache = SelectorCache::default();
            let lists = (0..20).map(|number| {
                let text = format!("device.driver.matches(r'{pattern}{number}')");
                let list = cache.of(vec![text.clone()]);
                list.compile(&text).expect("valid");
                Arc::downgrade(&list)
            });
            let lists: Vec<_> = lists.collect();
            lists.iter().filter(|list| list.strong_count() > 0).count()
        };
        assert_eq!(kept("^gpu[.]example"), 20);
        assert!(kept(r"\pL{100}") <= 4);
    }
}
