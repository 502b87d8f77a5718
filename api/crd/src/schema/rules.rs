//! CEL validation rules of a schema (`x-kubernetes-validations`).
//!
//! Rules are compiled with the schema. [`check`] evaluates them for an object and its old state, within upstream's cost
//! budget, and only for objects that have the schema's types. A transition rule (one that uses `oldSelf`) applies to
//! values whose old value is known; see [`Pair`].

use std::cell::LazyCell;

use pintle_api::status::{ErrorKind, FieldError, Path};
use pintle_api::tree;
use pintle_cel::limits::OBJECT_COST_MAX;
use pintle_cel::{self as cel, Budget, CompileError, Environment, EvaluationError, Program, Type, Variables};
use serde_json::Value;

use super::node::{Node, Type as NodeType};
use super::ratchet::Pair;
use crate::fieldpath;
use crate::lazy_path::{Errors, LazyPath, without_value};

/// Longest result of a `messageExpression`. Upstream's limit.
const MESSAGE_BYTES_MAX: usize = 5 * 1024;

/// The rules of one schema node.
#[derive(Debug)]
pub(crate) struct Rules {
    pub list: Vec<Rule>,
    /// The smallest JSON size of a value that the rules apply to, which bounds how many fit into a request. `None` if
    /// CEL cannot represent the values.
    pub min_size: Option<i64>,
}

#[derive(Debug)]
pub(crate) struct Rule {
    text: Box<str>,
    message: Box<str>,
    reason: Option<ErrorKind>,
    /// The `fieldPath` at which errors are reported, relative to the value.
    path: String,
    /// `optionalOldSelf`: the rule also applies to new values.
    optional: bool,
    /// The error is upstream's text.
    pub program: Result<Program, String>,
    pub message_program: Option<Result<Program, String>>,
}

impl Rules {
    /// Compiles the rules of `schema`; `None` if it has none. `is_resource`: its values are objects with type and
    /// metadata.
    pub fn compile(schema: &Value, is_resource: bool) -> Option<Self> {
        let rules = tree::list(schema, "/x-kubernetes-validations");
        if rules.is_empty() {
            return None;
        }
        let types = cel::Schema::from_openapi(schema, "selfType", is_resource);
        let min_size = types.as_ref().map(|types| types.min_size);
        let environments = environments(types);
        let list = rules.iter().map(|rule| Rule::compile(rule, schema, &environments)).collect();
        Some(Self { list, min_size })
    }

    /// Estimates the memory of each rule of `schema` that may have regular expressions. Keeps none of them compiled.
    pub fn pattern_bytes(schema: &Value, is_resource: bool) -> impl Iterator<Item = usize> {
        let may_have_patterns = |rule: &&Value| {
            let expressions = [tree::text(rule, "/rule"), tree::text(rule, "/messageExpression")];
            expressions.iter().any(|text| text.contains("matches") || text.contains("find"))
        };
        let environments =
            LazyCell::new(move || environments(cel::Schema::from_openapi(schema, "selfType", is_resource)));

        tree::list(schema, "/x-kubernetes-validations").iter().filter(may_have_patterns).map(move |rule| {
            let rule = Rule::compile(rule, schema, &environments);
            rule.program.iter().chain(rule.message_program.iter().flatten()).map(Program::bytes).sum()
        })
    }
}

/// The environments of rules without and with `optionalOldSelf`.
fn environments(types: Option<cel::Schema>) -> [Environment; 2] {
    let types = types.unwrap_or_else(cel::Schema::any);
    let plain = Environment::new().variable("self", types.clone());
    [plain.clone().variable("oldSelf", types.clone()), plain.optional_variable("oldSelf", types)]
}

impl Rule {
    fn compile(rule: &Value, schema: &Value, environments: &[Environment; 2]) -> Self {
        let text = |key: &str| tree::text(rule, key).trim();
        let optional = tree::flag(rule, "/optionalOldSelf");
        let environment = &environments[usize::from(optional)];
        let program = environment.compile(tree::text(rule, "/rule")).map_err(|error| error.to_string());
        let program = program.and_then(|program| match program.result_type() {
            Type::Bool => Ok(program),
            _ => Err("cel expression must evaluate to a bool".to_owned()),
        });
        let expression = tree::some_text(rule, "/messageExpression");
        let path = tree::some_text(rule, "/fieldPath").and_then(|path| fieldpath::find(schema, path, true).ok());
        Self {
            text: text("/rule").into(),
            message: text("/message").into(),
            reason: match tree::text(rule, "/reason") {
                "FieldValueForbidden" => Some(ErrorKind::Forbidden),
                "FieldValueRequired" => Some(ErrorKind::Required),
                "FieldValueDuplicate" => Some(ErrorKind::Duplicate),
                _ => None,
            },
            path: path.map(|found| found.path).unwrap_or_default(),
            optional,
            message_program: expression.filter(|_| program.is_ok()).map(|expression| message(expression, environment)),
            program,
        }
    }

    pub fn uses_old(&self) -> bool {
        self.program.as_ref().is_ok_and(|program| program.uses("oldSelf"))
    }

    /// The rule's name in errors: its message, or else its text.
    fn name(&self) -> &str {
        if self.message.is_empty() { &self.text } else { &self.message }
    }
}

fn message(expression: &str, environment: &Environment) -> Result<Program, String> {
    let program = environment.compile(expression).map_err(|error| match error {
        CompileError::Invalid(_) => format!("messageExpression {error}"),
        CompileError::Literal(why) => format!("messageExpression instantiation failed: {why}"),
    })?;
    match program.result_type() {
        Type::String => Ok(program),
        _ => Err("messageExpression must evaluate to a string".to_owned()),
    }
}

/// Evaluates the rules at and below `node` for `value`, whose path is `at`.
pub(super) fn check(node: &Node, value: &Value, pair: Option<Pair<'_>>, at: &LazyPath<'_>, errors: &mut Errors) {
    if node.below.rules {
        let mut evaluator = RuleEvaluator { errors, budget: Budget::new(OBJECT_COST_MAX) };
        let _ = evaluator.value(node, value, pair, pair, at);
    }
}

/// The cost budget is exhausted, so no more rules are evaluated.
struct BudgetExhausted;

struct RuleEvaluator<'e> {
    errors: &'e mut Errors,
    budget: Budget,
}

impl RuleEvaluator<'_> {
    /// `old` is the value's own pair; `near` is that of the nearest enclosing value that has one. Failures are
    /// ratcheted if `near` is unchanged.
    fn value(
        &mut self,
        node: &Node,
        value: &Value,
        old: Option<Pair<'_>>,
        near: Option<Pair<'_>>,
        at: &LazyPath<'_>,
    ) -> Result<(), BudgetExhausted> {
        if !node.below.rules || value.is_null() {
            return Ok(());
        }
        if let Some(rules) = node.rules() {
            self.rules(rules, node, value, old, near, at)?;
        }
        match value {
            Value::Array(items) => {
                let Some(node) = &node.items else { return Ok(()) };
                let before = old.map(Pair::items);
                for (index, item) in items.iter().enumerate() {
                    let pair = before.as_ref().and_then(|before| before.find(item));
                    self.value(node, item, pair, pair.or(near), &at.index(index))?;
                }
            }
            Value::Object(fields) => {
                for (name, value) in fields {
                    let (node, at, is_property) = match (node.property(name), node.additional()) {
                        (Some(node), _) => (node, at.child(name), true),
                        (None, Some(node)) => (node, at.key(name), false),
                        (None, None) => continue,
                    };
                    let pair = old.and_then(|pair| pair.field(name));
                    // The old and new object are converted to the same version, so a change of these two is not
                    // visible.
                    let is_type = is_property && matches!(name.as_str(), "kind" | "apiVersion") && at.is_top();
                    self.value(node, value, pair, pair.or(near).filter(|_| !is_type), &at)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn rules(
        &mut self,
        rules: &Rules,
        node: &Node,
        value: &Value,
        old: Option<Pair<'_>>,
        near: Option<Pair<'_>>,
        at: &LazyPath<'_>,
    ) -> Result<(), BudgetExhausted> {
        let ty = if node.int_or_string { "" } else { node.ty.word() };
        if rules.min_size.is_none() {
            let text = "rule compiler initialization error: failed to convert to declType for CEL validation rules";
            self.errors.invalid(at, ty, text);
            return Ok(());
        }
        let old = old.map(|pair| pair.old).filter(|old| !old.is_null());
        let mut variables = Variables::new().json("self", value);
        if let Some(old) = old {
            variables = variables.json("oldSelf", old);
        }
        for rule in &rules.list {
            let program = match &rule.program {
                Ok(program) => program,
                Err(error) => {
                    self.errors.invalid(at, ty, format!("rule compile error: {error}"));
                    continue;
                }
            };
            if rule.uses_old() && old.is_none() && !rule.optional {
                continue;
            }
            match program.evaluate(&variables, &mut self.budget) {
                Ok(cel::Value::Bool(true)) => {}
                Ok(_) => {
                    let (detail, exhausted) = self.detail(rule, &variables);
                    if rule.uses_old() || !near.is_some_and(Pair::is_unchanged) {
                        self.errors.push(failure(rule, node, value, at, detail));
                    }
                    if exhausted {
                        return Err(BudgetExhausted);
                    }
                }
                Err(error) => self.evaluation_failed(rule, &error, ty, at)?,
            }
        }
        Ok(())
    }

    /// Reports a rule whose evaluation failed.
    fn evaluation_failed(
        &mut self,
        rule: &Rule,
        error: &EvaluationError,
        ty: &str,
        at: &LazyPath<'_>,
    ) -> Result<(), BudgetExhausted> {
        let name = rule.name();
        let (text, goes_on) = match error {
            EvaluationError::OutOfBudget => (
                "validation failed due to running out of cost budget, no further validation rules will be run"
                    .to_owned(),
                false,
            ),
            EvaluationError::TooCostly => (
                format!(
                    "'{error}': no further validation rules will be run due to call cost exceeds limit for rule: {name}"
                ),
                false,
            ),
            EvaluationError::Failed(why) if why.starts_with("no such overload") => {
                let text = "call arguments did not match a supported operator, function or macro signature for rule";
                (format!("'{why}': {text}: {name}"), true)
            }
            EvaluationError::Failed(why) => (format!("{why} evaluating rule: {name}"), true),
        };
        self.errors.invalid(at, ty, text);
        if goes_on { Ok(()) } else { Err(BudgetExhausted) }
    }

    /// The error message, from `messageExpression` if that yields a usable one, and whether evaluating it exhausted the
    /// budget.
    fn detail<'a>(&mut self, rule: &'a Rule, variables: &Variables<'a>) -> (String, bool) {
        let own = match (&*rule.message, &*rule.text) {
            ("", text) => format!("failed rule: {text}"),
            (message, _) => message.to_owned(),
        };
        let Some(Ok(program)) = &rule.message_program else { return (own, false) };
        match program.evaluate(variables, &mut self.budget) {
            Ok(cel::Value::String(text)) => {
                let text = text.trim();
                let is_good = !text.is_empty() && text.len() <= MESSAGE_BYTES_MAX && !text.contains('\n');
                (if is_good { text.to_owned() } else { own }, false)
            }
            Ok(_) | Err(EvaluationError::Failed(_)) => (own, false),
            Err(EvaluationError::OutOfBudget) => {
                let text = "messageExpression evaluation failed due to running out of cost budget, no further validation rules will be run";
                (text.to_owned(), true)
            }
            Err(EvaluationError::TooCostly) => (
                "no further validation rules will be run due to call cost exceeds limit for messageExpression"
                    .to_owned(),
                true,
            ),
        }
    }
}

/// The error for a rule that evaluates to false. Objects and lists are not quoted.
fn failure(rule: &Rule, node: &Node, value: &Value, at: &LazyPath<'_>, detail: String) -> FieldError {
    let path = match (rule.path.as_str(), at.is_root()) {
        ("", _) => at.path(),
        (below, true) => Path::new(below),
        (below, false) => at.path().child(below),
    };
    let bad = (!matches!(node.ty, NodeType::Object | NodeType::Array)).then(|| Box::new(value.clone()));
    match rule.reason {
        Some(kind @ (ErrorKind::Forbidden | ErrorKind::Required)) => without_value(kind, &path, detail),
        Some(kind) => FieldError { bad, ..without_value(kind, &path, "") },
        None => FieldError { bad, ..without_value(ErrorKind::Invalid, &path, detail) },
    }
}
