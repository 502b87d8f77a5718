//! Validates the CEL rules of a schema: they must compile, stay within the estimated cost limits for the largest object
//! that fits into a request, and use `oldSelf` only where old values can be correlated.

use pintle_api::status::{FieldError, Path};
use pintle_api::tree;
use pintle_cel::limits::{DEFINITION_ESTIMATE_MAX, REQUEST_BYTES_MAX, RULE_ESTIMATE_MAX};
use serde_json::{Value, json};

use super::props::Props;
use crate::lazy_path::{Errors, LazyPath};
use crate::schema::{ListType, Node, Rule, Rules, Type};

/// How many of the most expensive rules are named when the total cost is too high. Rules below 1% of the limit never
/// are.
const NAMED_MAX: usize = 4;

/// Checks the rules of one version. Only for schemas that are otherwise valid.
pub(super) struct Walk<'e> {
    pub errors: &'e mut Errors,
    /// The schema is already stored, so its rules are exempt from the per-rule cost limit.
    pub is_old: bool,
    total: u64,
    expensive: Vec<(u64, Path)>,
}

/// The constraints that a schema inherits from the schemas around it.
#[derive(Clone, Copy)]
struct Context<'a> {
    /// How often its values may occur in one object. `None`: without bound.
    times: Option<u64>,
    /// The first schema above whose values cannot be matched with their old ones.
    unmatched: Option<&'a LazyPath<'a>>,
}

impl<'e> Walk<'e> {
    pub fn run(schema: Props<'_>, node: &Node, is_old: bool, at: &LazyPath<'_>, errors: &'e mut Errors) {
        let mut walk = Self { errors, is_old, total: 0, expensive: Vec::new() };
        walk.node(schema, node, Context { times: Some(1), unmatched: None }, at);
        if walk.total <= DEFINITION_ESTIMATE_MAX {
            return;
        }
        let text = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
        for (_, path) in &walk.expensive {
            walk.errors.push(FieldError::forbidden(path, text));
        }
        let name = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
        walk.errors.forbidden(at, too_much(name, walk.total, DEFINITION_ESTIMATE_MAX));
    }

    fn node(&mut self, s: Props<'_>, node: &Node, context: Context<'_>, at: &LazyPath<'_>) {
        if !node.below.rules {
            return;
        }
        let limit = |key: &str| s.get(key).and_then(Value::as_i64).map(|max| u64::try_from(max).unwrap_or(0));
        let elements = match node.ty {
            Type::Object if node.has_additional() => limit("maxProperties"),
            Type::Array => limit("maxItems"),
            _ => Some(1),
        };
        let inner = Context { times: context.times.zip(elements).map(|(a, b)| a.saturating_mul(b)), ..context };
        if let (Some(values), Some(node)) = (s.schema("additionalProperties"), node.additional()) {
            self.node(values, node, inner, &at.child("additionalProperties"));
        }
        for (name, property) in s.map("properties") {
            if let Some(node) = node.property(name) {
                self.node(property, node, inner, &at.child("properties").key(name));
            }
        }
        if let (Some(items), Some(below)) = (s.schema("items"), &node.items) {
            // Only map lists can correlate an item with its old value.
            let unmatched = inner.unmatched.or((node.list != ListType::Map).then_some(at));
            self.node(items, below, Context { unmatched, ..inner }, &at.child("items"));
        }
        if let Some(rules) = node.rules() {
            self.rules(s, rules, context, &at.child("x-kubernetes-validations"));
        }
    }

    fn rules(&mut self, s: Props<'_>, rules: &Rules, context: Context<'_>, at: &LazyPath<'_>) {
        let Some(min_size) = rules.min_size else {
            let text = "internal error: failed to construct type information for x-kubernetes-validations rules: unable to convert structural schema to CEL declarations";
            return self.errors.push(FieldError::internal(&at.path(), text));
        };
        let times = context.times.unwrap_or_else(|| u64::try_from(REQUEST_BYTES_MAX / (min_size + 1)).unwrap_or(1));
        for ((index, rule), text) in rules.list.iter().enumerate().zip(s.list("x-kubernetes-validations")) {
            self.rule(text, rule, times, context, &at.index(index));
        }
    }

    fn rule(&mut self, text: &Value, rule: &Rule, times: u64, context: Context<'_>, at: &LazyPath<'_>) {
        let (rule_at, message_at) = (at.child("rule"), at.child("messageExpression"));
        let program = match &rule.program {
            Ok(program) => program,
            Err(error) => return self.errors.invalid(&rule_at, old_form(text), error.as_str()),
        };
        self.cost("estimated rule cost", program.estimate().max.saturating_mul(times), &rule_at);
        match &rule.message_program {
            Some(Ok(program)) => self.cost("estimated messageExpression cost", program.estimate().max, &message_at),
            Some(Err(error)) => self.errors.invalid(&message_at, old_form(text), error.as_str()),
            None => {}
        }
        if !rule.uses_old() {
            if let Some(optional) = text.get("optionalOldSelf").and_then(Value::as_bool) {
                self.errors.invalid(
                    &at.child("optionalOldSelf"),
                    optional,
                    "may not be set if oldSelf is not used in rule",
                );
            }
        } else if let Some(unmatched) = context.unmatched {
            let why = format!("oldSelf cannot be used on the uncorrelatable portion of the schema within {unmatched}");
            self.errors.invalid(&rule_at, tree::text(text, "/rule"), why);
        }
    }

    fn cost(&mut self, name: &str, cost: u64, at: &LazyPath<'_>) {
        if cost > RULE_ESTIMATE_MAX && !self.is_old {
            self.errors.forbidden(at, too_much(name, cost, RULE_ESTIMATE_MAX));
        }
        self.total = self.total.saturating_add(cost);
        if cost >= DEFINITION_ESTIMATE_MAX / 100 {
            self.expensive.push((cost, at.path()));
            self.expensive.sort_by(|(a, _), (b, _)| b.cmp(a));
            self.expensive.truncate(NAMED_MAX);
        }
    }
}

/// The rule as upstream's older form of the kind prints it.
fn old_form(rule: &Value) -> Value {
    json!({
        "Rule": tree::text(rule, "/rule"), "Message": tree::text(rule, "/message"),
        "MessageExpression": tree::text(rule, "/messageExpression"), "Reason": tree::at(rule, "/reason"),
        "FieldPath": tree::text(rule, "/fieldPath"), "OptionalOldSelf": tree::at(rule, "/optionalOldSelf"),
    })
}

fn too_much(name: &str, cost: u64, limit: u64) -> String {
    #[allow(clippy::cast_precision_loss)]
    let factor = cost as f64 / limit as f64;
    let factor = if factor > 100.0 {
        "more than 100x".to_owned()
    } else if factor < 1.5 {
        format!("{factor:.6}x")
    } else {
        format!("{factor:.1}x")
    };
    format!(
        "{name} exceeds budget by factor of {factor} (try simplifying the rule, or adding maxItems, maxProperties, and maxLength where arrays, maps, and strings are declared)"
    )
}
