//! Turns the checked tree into an executable plan: names become slots, literals become values, and regular expressions
//! are compiled.
//!
//! Costs are counted like in upstream's interpreter, so its optimisations are repeated here: constant expressions cost
//! nothing, and a chain of fields costs one step per field.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use regex::Regex;

use crate::check::{Checked, Meaning};
use crate::cost::Charge;
use crate::evaluate::Evaluator;
use crate::fault::Fault;
use crate::functions::Run;
use crate::limits::PLAN_DEPTH_MAX;
use crate::regexes;
use crate::syntax::{Call as CallExpr, Expr, Fold as FoldExpr, Kind, Literal, RESULT};
use crate::types::Type;
use crate::value::{Key, List, Text, Value};

#[derive(Debug)]
pub(crate) enum Node {
    Constant(Value<'static>),
    Attribute(Box<Attribute>),
    Conditional(Box<[Node; 3]>),
    /// `||` stops at true, `&&` at false.
    Logic {
        stop: bool,
        terms: Vec<Node>,
    },
    /// `==`, or `!=` with `want` false.
    Equal {
        sides: Box<[Node; 2]>,
        want: bool,
    },
    /// `x in ['a', 'b']`
    Member {
        value: Box<Node>,
        of: HashSet<Key<'static>>,
    },
    /// True unless the value is false, so a loop continues after an error.
    NotStrictlyFalse(Box<Node>),
    Or(Box<[Node; 2]>),
    OrValue(Box<[Node; 2]>),
    Call(Box<Call>),
    List(Vec<(Node, bool)>),
    Map(Vec<(Node, Node, bool)>),
    Struct {
        name: Arc<str>,
        fields: Vec<(Arc<str>, Node, bool)>,
    },
    Fold(Box<Fold>),
    /// `result + [value]` in a loop, which adds to the list in place.
    Append {
        slot: usize,
        value: Box<Node>,
        cost: u64,
    },
    /// Adds to the map of a loop in place.
    Insert {
        slot: usize,
        args: Vec<Node>,
    },
}

/// A value and the chain of fields or elements selected from it.
#[derive(Debug)]
pub(crate) struct Attribute {
    pub base: Base,
    pub path: Vec<Step>,
    pub cost: u64,
}

#[derive(Debug)]
pub(crate) enum Base {
    /// An index into [`Plan::variables`].
    Variable(usize),
    Local(usize),
    Node(Node),
}

#[derive(Debug)]
pub(crate) struct Step {
    pub key: StepKey,
    /// Whether a missing field or element yields `optional.none()` rather than an error.
    pub optional: bool,
    /// Whether this is a presence test.
    pub test: bool,
}

#[derive(Debug)]
pub(crate) enum StepKey {
    Constant(Value<'static>),
    Computed(Node),
}

#[derive(Debug)]
pub(crate) struct Call {
    pub name: &'static str,
    pub run: Run,
    pub args: Vec<Node>,
    pub charge: Charge,
    pub result: Type,
}

#[derive(Debug)]
pub(crate) struct Fold {
    pub range: Node,
    pub two: bool,
    pub init: Node,
    pub condition: Node,
    pub step: Node,
    pub result: Node,
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub root: Node,
    /// The environment's indexes of the variables that the plan uses.
    pub variables: Vec<usize>,
    pub patterns: HashMap<String, Arc<Regex>>,
    /// The recursion depth of an evaluation.
    pub depth: usize,
    /// An estimate of the memory of the nodes and patterns.
    pub bytes: usize,
}

pub(crate) struct Planner<'e> {
    checked: &'e Checked,
    variables: Vec<usize>,
    patterns: HashMap<String, Arc<Regex>>,
    pattern_weight: usize,
    depth: usize,
    deepest: usize,
    bytes: usize,
}

type Planned = Result<Node, String>;

/// Functions of one argument that are constant-folded if it is a literal.
const CONVERSIONS: &[&str] =
    &["bool", "bytes", "double", "duration", "dyn", "int", "string", "timestamp", "type", "uint"];

impl<'e> Planner<'e> {
    /// Plans a checked expression. Fails if a function rejects a literal.
    pub fn plan(expr: &Expr, checked: &'e Checked) -> Result<Plan, String> {
        let mut planner = Self {
            checked,
            variables: Vec::new(),
            patterns: HashMap::new(),
            pattern_weight: 0,
            depth: 0,
            deepest: 0,
            bytes: 0,
        };
        let root = planner.node(expr)?;
        Ok(Plan {
            root,
            variables: planner.variables,
            patterns: planner.patterns,
            depth: planner.deepest,
            bytes: planner.bytes,
        })
    }

    fn node(&mut self, expr: &Expr) -> Planned {
        self.bytes += 2 * size_of::<Node>();
        self.depth += 1;
        self.deepest = self.deepest.max(self.depth);
        if self.depth > PLAN_DEPTH_MAX {
            return Err("max recursion depth exceeded".to_owned());
        }
        let node = self.node_at(expr);
        self.depth -= 1;
        node
    }

    fn node_at(&mut self, expr: &Expr) -> Planned {
        let base = match &self.checked.meanings[expr.id as usize] {
            Meaning::Variable(slot) => {
                let known = self.variables.iter().position(|known| known == slot);
                Base::Variable(known.unwrap_or_else(|| {
                    self.variables.push(*slot);
                    self.variables.len() - 1
                }))
            }
            Meaning::Local(slot) => Base::Local(*slot),
            Meaning::Type(named) => return Ok(Node::Constant(Value::Type(named.clone()))),
            Meaning::None | Meaning::Call { .. } => return self.compound(expr),
        };
        Ok(Node::Attribute(Box::new(Attribute { base, path: Vec::new(), cost: 1 })))
    }

    fn compound(&mut self, expr: &Expr) -> Planned {
        match &expr.kind {
            Kind::Literal(literal) => Ok(Node::Constant(constant(literal))),
            Kind::Ident(name) => Err(format!("no such attribute(s): {name}")),
            Kind::Select { operand, field, test } => {
                let operand = self.node(operand)?;
                let key = StepKey::Constant(Value::shared(field));
                Ok(select(operand, Step { key, optional: false, test: *test }))
            }
            Kind::Call(call) => self.call(expr, call),
            Kind::List(elements) => {
                let nodes = elements.iter().map(|element| Ok((self.node(&element.value)?, element.optional)));
                let nodes = nodes.collect::<Result<Vec<_>, String>>()?;
                let constants: Option<Vec<_>> =
                    nodes.iter().map(|(node, optional)| node.constant().filter(|_| !optional).cloned()).collect();
                Ok(constants.map_or(Node::List(nodes), |values| Node::Constant(values.into())))
            }
            Kind::Map(entries) => {
                let nodes =
                    entries.iter().map(|entry| Ok((self.node(&entry.key)?, self.node(&entry.value)?, entry.optional)));
                let nodes = Node::Map(nodes.collect::<Result<Vec<_>, String>>()?);
                let Node::Map(all) = &nodes else { return Ok(nodes) };
                let literal = |(key, value, optional): &(Node, Node, bool)| {
                    key.constant().is_some() && value.constant().is_some() && !optional
                };
                if all.iter().all(literal) { fold(nodes) } else { Ok(nodes) }
            }
            Kind::Struct { name, fields } => {
                let fields = fields
                    .iter()
                    .map(|field| Ok((Arc::from(field.name.as_str()), self.node(&field.value)?, field.optional)));
                Ok(Node::Struct {
                    name: name.trim_start_matches('.').into(),
                    fields: fields.collect::<Result<_, String>>()?,
                })
            }
            Kind::Fold(fold) => self.fold(fold),
        }
    }

    fn fold(&mut self, fold: &FoldExpr) -> Planned {
        Ok(Node::Fold(Box::new(Fold {
            range: self.node(&fold.range)?,
            two: fold.second.is_some(),
            init: self.node(&fold.init)?,
            condition: self.node(&fold.condition)?,
            step: self.node(&fold.step)?,
            result: self.node(&fold.result)?,
        })))
    }

    /// The slot of the accumulator, if the expression names it.
    fn accumulator(&self, expr: &Expr) -> Option<usize> {
        match (&expr.kind, &self.checked.meanings[expr.id as usize]) {
            (Kind::Ident(name), Meaning::Local(slot)) if name == RESULT => Some(*slot),
            _ => None,
        }
    }

    fn call(&mut self, expr: &Expr, call: &CallExpr) -> Planned {
        let Meaning::Call { function, overloads, qualified } = &self.checked.meanings[expr.id as usize] else {
            return Err(format!("no such overload: {}", call.function));
        };
        if let Some(slot) = call.args.first().and_then(|first| self.accumulator(first)) {
            match (function.name, &call.args[1..]) {
                ("_+_", [Expr { kind: Kind::List(elements), .. }]) if elements.len() == 1 => {
                    let value = self.node(&elements[0].value)?;
                    // The accumulator, the addition, and the list unless it is a literal.
                    let cost = if value.constant().is_some() { 2 } else { 12 };
                    return Ok(Node::Append { slot, value: value.into(), cost });
                }
                ("cel.@mapInsert", rest) => {
                    let args = rest.iter().map(|arg| self.node(arg)).collect::<Result<_, _>>()?;
                    return Ok(Node::Insert { slot, args });
                }
                _ => (),
            }
        }
        let target = call.target.as_deref().filter(|_| !qualified);
        let mut args = target.into_iter().chain(&call.args).map(|arg| self.node(arg)).collect::<Result<Vec<_>, _>>()?;
        // If several overloads match, upstream does not know which one will run, and charges less.
        let overload = if let [one] = &overloads[..] { one.id.as_str() } else { "" };
        let pair = |args: Vec<Node>| {
            <[Node; 2]>::try_from(args).map(Box::new).map_err(|_| "wrong number of arguments".to_owned())
        };
        Ok(match function.name {
            "_&&_" => Node::Logic { stop: false, terms: args },
            "_||_" => Node::Logic { stop: true, terms: args },
            "_==_" => Node::Equal { sides: pair(args)?, want: true },
            "_!=_" => Node::Equal { sides: pair(args)?, want: false },
            "or" => Node::Or(pair(args)?),
            "orValue" => Node::OrValue(pair(args)?),
            "@not_strictly_false" => Node::NotStrictlyFalse(args.swap_remove(0).into()),
            "_?_:_" => {
                // Upstream does not count the variable of a branch, only its fields.
                for branch in &mut args[1..] {
                    branch.set_cost(0);
                }
                let parts = <[Node; 3]>::try_from(args).map_err(|_| "wrong number of arguments".to_owned())?;
                Node::Conditional(Box::new(parts))
            }
            "_[_]" | "_[?_]" | "_?._" => {
                let [operand, index] = *pair(args)?;
                let optional = function.name != "_[_]";
                let key = match index {
                    Node::Constant(value) => StepKey::Constant(value),
                    mut index => {
                        index.set_cost(0);
                        StepKey::Computed(index)
                    }
                };
                select(operand, Step { key, optional, test: false })
            }
            "@in" if overload == "in_list" && members(&args[1]).is_some() => {
                let of = members(&args[1]).unwrap_or_default();
                Node::Member { value: args.swap_remove(0).into(), of }
            }
            name => {
                if matches!(name, "matches" | "find" | "findAll")
                    && let Some(Value::String(pattern)) = args[1].constant()
                    && !self.patterns.contains_key(&**pattern)
                {
                    let (regex, bytes) = regexes::literal(pattern, self.patterns.len(), &mut self.pattern_weight)?;
                    self.bytes += bytes;
                    self.patterns.insert(pattern.to_string(), Arc::new(regex));
                }
                let literal = CONVERSIONS.contains(&name) && args.len() == 1 && args[0].constant().is_some();
                let charge = Charge::of(name, overload);
                let result = self.checked.of(expr).clone();
                let node = Node::Call(Box::new(Call { name: function.name, run: function.run, args, charge, result }));
                if literal { fold(node)? } else { node }
            }
        })
    }
}

impl Node {
    fn constant(&self) -> Option<&Value<'static>> {
        if let Self::Constant(value) = self { Some(value) } else { None }
    }

    fn set_cost(&mut self, cost: u64) {
        if let Self::Attribute(attribute) = self {
            attribute.cost = cost;
        }
    }
}

/// Appends a selection step to `operand`.
fn select(operand: Node, step: Step) -> Node {
    let mut attribute = match operand {
        Node::Attribute(attribute) => attribute,
        Node::Conditional(_) => Box::new(Attribute { base: Base::Node(operand), path: Vec::new(), cost: 0 }),
        _ => Box::new(Attribute { base: Base::Node(operand), path: Vec::new(), cost: 1 }),
    };
    if step.test {
        attribute.cost = 0;
    }
    attribute.path.push(step);
    Node::Attribute(attribute)
}

fn constant(literal: &Literal) -> Value<'static> {
    match literal {
        Literal::Null => Value::Null,
        Literal::Bool(value) => Value::Bool(*value),
        Literal::Int(value) => Value::Int(*value),
        Literal::Uint(value) => Value::Uint(*value),
        Literal::Double(value) => Value::Double(*value),
        Literal::String(text) => Value::shared(text),
        Literal::Bytes(bytes) => Value::Bytes(bytes.as_slice().into()),
    }
}

/// The elements of a literal list of scalars, for lookups.
fn members(node: &Node) -> Option<HashSet<Key<'static>>> {
    let Some(Value::List(List::Values(values))) = node.constant() else { return None };
    let scalar = |value: &Value<'static>| {
        matches!(value, Value::Bool(_) | Value::Int(_) | Value::Uint(_) | Value::Double(_) | Value::String(_))
    };
    values.iter().map(|value| Key::of(value).filter(|_| scalar(value))).collect()
}

/// Evaluates a node that consists only of literals (constant folding).
fn fold(node: Node) -> Planned {
    let patterns = HashMap::new();
    let mut evaluator = Evaluator::new(Vec::new(), &patterns, u64::MAX);
    let value = match evaluator.eval(&node) {
        Ok(value) => owned(value)?,
        Err(Fault::Failed(message)) => return Err(message.to_string()),
        Err(_) => return Err("a literal is too large".to_owned()),
    };
    Ok(Node::Constant(value))
}

/// Copies the value so that it borrows nothing from the plan.
fn owned(value: Value<'_>) -> Result<Value<'static>, String> {
    Ok(match value {
        Value::String(text) => Value::shared(&text),
        Value::Null => Value::Null,
        Value::Bool(value) => Value::Bool(value),
        Value::Int(value) => Value::Int(value),
        Value::Uint(value) => Value::Uint(value),
        Value::Double(value) => Value::Double(value),
        Value::Bytes(bytes) => Value::Bytes(bytes),
        Value::Duration(nanos) => Value::Duration(nanos),
        Value::Timestamp(time) => Value::Timestamp(time),
        Value::Type(of) => Value::Type(of),
        Value::List(list) => {
            let values = list.iter().map(|value| owned(value.map_err(|_| "not a literal")?));
            values.collect::<Result<Vec<_>, String>>()?.into()
        }
        Value::Map(map) => {
            let mut entries = crate::value::Entries::default();
            for (key, value) in map.iter() {
                let value = owned(value.map_err(|_| "not a literal")?)?;
                entries.insert(owned(key)?, value).map_err(|_| "unsupported key type")?;
            }
            Value::Map(crate::value::Map::Values(Arc::new(entries)))
        }
        Value::Optional(_) | Value::Object(_) | Value::Special(_) => return Err("not a literal".to_owned()),
    })
}

/// A literal as a runtime value that borrows its text from the plan.
pub(crate) fn borrowed<'a>(value: &'a Value<'static>) -> Value<'a> {
    match value {
        Value::String(Text::Shared(text)) => Value::String(Text::Borrowed(text)),
        _ => value.clone(),
    }
}
