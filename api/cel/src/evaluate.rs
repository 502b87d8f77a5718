//! The interpreter. Tracks the runtime cost and stops when it exceeds the limit.

use std::collections::HashMap;
use std::sync::Arc;

use regex::Regex;
use smallvec::SmallVec;

use crate::effort::Effort;
use crate::fault::{Fault, NO_OVERLOAD, Outcome};
use crate::functions::{self, operators};
use crate::plan::{Attribute, Base, Call, Fold, Node, Step, StepKey, borrowed};
use crate::program::Defined;
use crate::regexes::Cache;
use crate::types::Type;
use crate::value::{Entries, Key, List, Map, Object, Value};

/// The state of one evaluation.
pub(crate) struct Evaluator<'a> {
    /// Indexed like [`Plan::variables`](crate::plan::Plan::variables).
    variables: Vec<Binding<'a>>,
    /// The variables of the enclosing loops, innermost last.
    locals: Vec<Local<'a>>,
    patterns: &'a HashMap<String, Arc<Regex>>,
    cache: Cache,
    pub cost: u64,
    limit: u64,
    /// The budget left for this evaluation and the lazy variables that it needs.
    pub left: u64,
    pub effort: Effort,
    /// The result type of the current call.
    pub result: Option<&'a Type>,
}

/// A variable of the environment.
pub(crate) enum Binding<'a> {
    Known(Outcome<'a>),
    /// Evaluated when first used.
    Lazy(Arc<Defined<'a>>),
}

enum Local<'a> {
    Known(Outcome<'a>),
    /// Evaluated when first used: `cel.bind(x, a.b, has(a.b) && x)`.
    Lazy(&'a Node),
}

impl<'a> Evaluator<'a> {
    pub fn new(variables: Vec<Binding<'a>>, patterns: &'a HashMap<String, Arc<Regex>>, limit: u64) -> Self {
        Self {
            variables,
            locals: Vec::new(),
            patterns,
            cache: Cache::default(),
            cost: 0,
            limit,
            left: limit,
            effort: Effort::default(),
            result: None,
        }
    }

    pub fn charge(&mut self, cost: u64) -> Result<(), Fault> {
        self.cost = self.cost.saturating_add(cost);
        if self.cost > self.limit { Err(Fault::Cost) } else { Ok(()) }
    }

    /// Returns the compiled regular expression. Literals were compiled with the plan.
    pub fn regex(&mut self, pattern: &str) -> Result<Arc<Regex>, Fault> {
        match self.patterns.get(pattern) {
            Some(regex) => Ok(regex.clone()),
            None => self.cache.get(pattern, &mut self.effort),
        }
    }

    pub fn eval(&mut self, node: &'a Node) -> Outcome<'a> {
        match node {
            Node::Constant(value) => Ok(borrowed(value)),
            Node::Attribute(attribute) => self.attribute(attribute),
            Node::Conditional(parts) => match self.eval(&parts[0])? {
                Value::Bool(true) => self.eval(&parts[1]),
                Value::Bool(false) => self.eval(&parts[2]),
                _ => Err(Fault::no_such_overload()),
            },
            Node::Logic { stop, terms } => self.logic(*stop, terms),
            Node::Equal { sides, want } => self.equal(sides, *want),
            Node::Member { value, of } => {
                let value = self.eval(value)?;
                self.effort.read(&value)?;
                Ok(Value::Bool(Key::of(&value).is_some_and(|key| of.contains(&key))))
            }
            Node::NotStrictlyFalse(value) => {
                self.charge(1)?;
                match self.eval(value) {
                    Ok(Value::Bool(false)) => Ok(Value::Bool(false)),
                    Ok(_) | Err(Fault::Failed(_)) => Ok(Value::Bool(true)),
                    limit => limit,
                }
            }
            Node::Or(sides) => match self.eval(&sides[0])? {
                Value::Optional(None) => self.eval(&sides[1]),
                first => Ok(first),
            },
            Node::OrValue(sides) => match self.eval(&sides[0])? {
                Value::Optional(None) => self.eval(&sides[1]),
                Value::Optional(Some(value)) => Ok((*value).clone()),
                first => Ok(first),
            },
            Node::Call(call) => self.call(call),
            Node::List(elements) => self.list(elements),
            Node::Map(entries) => self.map(entries),
            Node::Struct { name, fields } => self.structure(name, fields),
            Node::Fold(fold) => self.fold(fold),
            Node::Append { slot, value, cost } => self.append(*slot, value, *cost),
            Node::Insert { slot, args } => self.insert(*slot, args),
        }
    }

    #[inline(never)]
    fn logic(&mut self, stop: bool, terms: &'a [Node]) -> Outcome<'a> {
        let mut failed = None;
        for term in terms {
            match self.eval(term) {
                Ok(Value::Bool(value)) if value == stop => return Ok(Value::Bool(stop)),
                Ok(Value::Bool(_)) => (),
                Ok(_) => failed = failed.or_else(|| Some(Fault::no_such_overload())),
                Err(Fault::Failed(message)) => {
                    // The message may quote a huge value, and many terms may fail.
                    self.effort.build(message.len())?;
                    failed = failed.or(Some(Fault::Failed(message)));
                }
                Err(limit) => return Err(limit),
            }
        }
        failed.map_or(Ok(Value::Bool(!stop)), Err)
    }

    #[inline(never)]
    fn equal(&mut self, sides: &'a [Node; 2], want: bool) -> Outcome<'a> {
        let (a, b) = (self.eval(&sides[0]), self.eval(&sides[1]));
        for side in [&a, &b].into_iter().flatten() {
            self.effort.read(side)?;
        }
        let size = |side: &Outcome<'a>| side.as_ref().map_or(1, Value::size);
        let cost = match &a {
            Ok(Value::Special(_)) if want => 1,
            _ => size(&a).min(size(&b)).div_ceil(10),
        };
        self.charge(cost)?;
        Ok(Value::Bool(a?.equals(&b?, &mut self.effort)? == want))
    }

    #[inline(never)]
    fn call(&mut self, call: &'a Call) -> Outcome<'a> {
        let mut args: SmallVec<[Value<'a>; 3]> = SmallVec::new();
        let mut failed = None;
        let count = call.args.len();
        for (arg, number) in call.args.iter().zip(1..) {
            match self.eval(arg) {
                Ok(value) => {
                    self.effort.read(&value)?;
                    args.push(value);
                }
                // Upstream charges for a call once it has evaluated all arguments, and always evaluates both of two.
                Err(fault @ Fault::Failed(_)) if count < 3 || number == count => {
                    args.push(Value::Null);
                    failed = failed.or(Some(fault));
                }
                Err(fault) => return Err(fault),
            }
        }
        self.charge(call.charge.of_args(&args))?;
        if let Some(fault) = failed {
            return Err(fault);
        }
        self.result = Some(&call.result);
        let value = (call.run)(self, &args).map_err(|fault| match fault {
            Fault::Failed(message) if &*message == NO_OVERLOAD => functions::no_matching_overload(call.name, &args),
            fault => fault,
        })?;
        self.charge(call.charge.of_result(&value))?;
        Ok(value)
    }

    fn variable(&mut self, number: usize) -> Outcome<'a> {
        match &self.variables[number] {
            Binding::Known(value) => value.clone(),
            Binding::Lazy(defined) => defined.value(&mut self.left, &mut self.effort),
        }
    }

    fn local(&mut self, slot: usize) -> Outcome<'a> {
        match &self.locals[slot] {
            Local::Known(value) => value.clone(),
            Local::Lazy(node) => {
                let node = *node;
                // The node was checked outside the loop, so its own variables use the same slots as the loop's.
                let inner = self.locals.split_off(slot);
                let value = self.eval(node);
                self.locals.truncate(slot);
                self.locals.extend(inner);
                self.locals[slot] = Local::Known(value.clone());
                value
            }
        }
    }

    #[inline(never)]
    fn attribute(&mut self, attribute: &'a Attribute) -> Outcome<'a> {
        self.charge(attribute.cost)?;
        let mut value = match &attribute.base {
            Base::Variable(number) => self.variable(*number),
            Base::Local(slot) => self.local(*slot),
            Base::Node(node) => self.eval(node),
        }?;
        if attribute.path.is_empty() {
            return Ok(value);
        }
        let mut optional = false;
        let tested = attribute.path.last().is_some_and(|step| step.test);
        if let Value::Optional(held) = &value {
            let Some(held) = held else { return Ok(if tested { Value::Bool(false) } else { value }) };
            optional = true;
            value = (**held).clone();
        }
        for step in &attribute.path {
            optional |= step.optional;
            value = match self.step(&value, step, optional)? {
                Some(_) if step.test => Value::Bool(true),
                Some(found) => found?,
                None if tested && (step.test || optional) => return Ok(Value::Bool(false)),
                None if optional => return Ok(Value::Optional(None)),
                None => return Err(missing(&value, &self.key(step)?)),
            };
        }
        Ok(if optional && !tested { Value::some(value) } else { value })
    }

    fn key(&mut self, step: &'a Step) -> Outcome<'a> {
        match &step.key {
            StepKey::Constant(key) => Ok(borrowed(key)),
            StepKey::Computed(node) => self.eval(node),
        }
    }

    /// The field or element of `value` that the step selects, or `None` if it is absent. An absent `optional` one costs
    /// nothing.
    fn step(&mut self, value: &Value<'a>, step: &'a Step, optional: bool) -> Result<Option<Outcome<'a>>, Fault> {
        let computed;
        let key = match &step.key {
            StepKey::Constant(key) => key,
            StepKey::Computed(node) => {
                computed = self.eval(node)?;
                &computed
            }
        };
        if !optional {
            self.charge(1)?;
        }
        let found = match (value, key) {
            (Value::Map(map), Value::String(name)) => map.member(name).or_else(|| map.otherwise()),
            (Value::Map(map), _) => map.find(key),
            (Value::List(list), _) => index(key)?.and_then(|at| list.get(at)),
            (Value::Object(object), Value::String(name)) => {
                object.fields.iter().find(|(one, _)| **one == **name).map(|(_, value)| Ok(value.clone()))
            }
            _ => None,
        };
        if optional && found.is_some() {
            self.charge(1)?;
        }
        if let Some(found) = &found {
            self.effort.decode(value, found)?;
        }
        Ok(found)
    }

    #[inline(never)]
    fn list(&mut self, elements: &'a [(Node, bool)]) -> Outcome<'a> {
        self.charge(10)?;
        let mut values = Vec::with_capacity(elements.len());
        for (node, optional) in elements {
            let value = self.eval(node)?;
            match (optional, value) {
                (false, value) => values.push(value),
                (true, Value::Optional(held)) => values.extend(held.map(|held| (*held).clone())),
                (true, value) => {
                    let message = format!("cannot initialize optional list element from non-optional value {value}");
                    return Err(message.into());
                }
            }
        }
        self.effort.build(values.len() * size_of::<Value<'_>>())?;
        Ok(values.into())
    }

    /// The value of an entry or field, or `None` for an empty optional one.
    fn entry(
        &mut self,
        name: &dyn std::fmt::Display,
        node: &'a Node,
        optional: bool,
    ) -> Result<Option<Value<'a>>, Fault> {
        match (optional, self.eval(node)?) {
            (false, value) => Ok(Some(value)),
            (true, Value::Optional(held)) => Ok(held.map(|held| (*held).clone())),
            (true, value) => {
                Err(format!("cannot initialize optional entry '{name}' from non-optional value {value}").into())
            }
        }
    }

    #[inline(never)]
    fn map(&mut self, nodes: &'a [(Node, Node, bool)]) -> Outcome<'a> {
        self.charge(30)?;
        let mut entries = Entries::default();
        for (key, node, optional) in nodes {
            let key = self.eval(key)?;
            if let Some(value) = self.entry(&key, node, *optional)? {
                entries.insert(key, value)?;
            }
        }
        self.effort.build(entries.0.len() * 3 * size_of::<Value<'_>>())?;
        Ok(Value::Map(Map::Values(Arc::new(entries))))
    }

    #[inline(never)]
    fn structure(&mut self, name: &Arc<str>, nodes: &'a [(Arc<str>, Node, bool)]) -> Outcome<'a> {
        self.charge(40)?;
        let mut fields = Vec::with_capacity(nodes.len());
        for (field, node, optional) in nodes {
            if let Some(value) = self.entry(field, node, *optional)? {
                fields.push((field.clone(), value));
            }
        }
        self.effort.build(fields.len() * 2 * size_of::<Value<'_>>())?;
        Ok(Value::Object(Arc::new(Object { name: name.clone(), fields })))
    }

    #[inline(never)]
    fn fold(&mut self, fold: &'a Fold) -> Outcome<'a> {
        let range = self.eval(&fold.range)?;
        let slot = self.locals.len();
        self.locals.push(Local::Lazy(&fold.init));
        match &range {
            Value::List(list) => {
                for at in 0..list.len() {
                    let Some(value) = list.get(at) else { break };
                    self.effort.decode(&range, &value)?;
                    let first = if fold.two { Ok(Value::Int(at as i64)) } else { value.clone() };
                    if !self.iteration(fold, slot, first, value)? {
                        break;
                    }
                }
            }
            Value::Map(map) => {
                for (key, value) in map.iter() {
                    self.effort.decode(&range, &value)?;
                    if !self.iteration(fold, slot, Ok(key), value)? {
                        break;
                    }
                }
            }
            other => {
                let name = other.type_of().runtime_name().to_owned();
                self.locals.truncate(slot);
                return Err(format!("got '{name}', expected iterable type").into());
            }
        }
        let result = self.eval(&fold.result);
        self.locals.truncate(slot);
        result
    }

    /// Runs one iteration of a loop. Returns false to end the loop.
    fn iteration(
        &mut self,
        fold: &'a Fold,
        slot: usize,
        first: Outcome<'a>,
        second: Outcome<'a>,
    ) -> Result<bool, Fault> {
        self.locals.push(Local::Known(first));
        if fold.two {
            self.locals.push(Local::Known(second));
        }
        let goes_on = match self.eval(&fold.condition) {
            Ok(Value::Bool(value)) => value,
            Ok(_) | Err(Fault::Failed(_)) => true,
            Err(limit) => return Err(limit),
        };
        if goes_on {
            match self.eval(&fold.step) {
                Err(Fault::Failed(message)) => {
                    self.effort.build(message.len())?;
                    self.locals[slot] = Local::Known(Err(Fault::Failed(message)));
                }
                Err(limit) => return Err(limit),
                value => self.locals[slot] = Local::Known(value),
            }
        }
        self.locals.truncate(slot + 1);
        Ok(goes_on)
    }

    #[inline(never)]
    fn append(&mut self, slot: usize, node: &'a Node, cost: u64) -> Outcome<'a> {
        self.charge(cost)?;
        let value = self.eval(node)?;
        self.effort.build(size_of::<Value<'_>>())?;
        let Value::List(List::Values(mut values)) = self.take(slot)? else { return Err(Fault::no_such_overload()) };
        // The loop holds the only reference to its list, so this copies nothing.
        Arc::make_mut(&mut values).push(value);
        Ok(Value::List(List::Values(values)))
    }

    #[inline(never)]
    fn insert(&mut self, slot: usize, nodes: &'a [Node]) -> Outcome<'a> {
        self.charge(2)?;
        let args = nodes.iter().map(|node| self.eval(node)).collect::<Result<SmallVec<[_; 2]>, _>>()?;
        let Value::Map(Map::Values(mut entries)) = self.take(slot)? else { return Err(Fault::no_such_overload()) };
        operators::insert_into(self, &mut entries, &args)?;
        Ok(Value::Map(Map::Values(entries)))
    }

    /// Takes the accumulator out of its slot; the loop's step puts a new one there.
    fn take(&mut self, slot: usize) -> Outcome<'a> {
        if matches!(self.locals[slot], Local::Lazy(_)) {
            return self.local(slot);
        }
        match std::mem::replace(&mut self.locals[slot], Local::Known(Ok(Value::Null))) {
            Local::Known(value) => value,
            Local::Lazy(_) => Err(Fault::no_such_overload()),
        }
    }
}

/// Converts a key to a list index. Returns `None` if it is out of range for any list.
fn index(key: &Value<'_>) -> Result<Option<usize>, Fault> {
    let whole = match key {
        Value::Int(at) => Some(*at),
        Value::Uint(at) => i64::try_from(*at).ok(),
        Value::Double(at) if at.fract() == 0.0 && at.abs() < 9e15 => Some(*at as i64),
        Value::Double(_) => None,
        _ => {
            let name = key.type_of().runtime_name().to_owned();
            return Err(format!("unsupported index type '{name}' in list").into());
        }
    };
    match whole {
        Some(at) => Ok(usize::try_from(at).ok()),
        None => Err(format!("unsupported index value {key} in list").into()),
    }
}

fn missing(value: &Value<'_>, key: &Value<'_>) -> Fault {
    match value {
        Value::List(_) => format!("index out of bounds: {key}").into(),
        _ => format!("no such key: {key}").into(),
    }
}
