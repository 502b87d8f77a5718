//! Estimates the cost of an expression from the sizes that schemas allow. A step-by-step port of upstream's algorithm,
//! because it decides which rules are rejected.

use super::Estimate;
use super::functions;
use crate::check::{Checked, Meaning};
use crate::environment::Environment;
use crate::schema::Schema;
use crate::syntax::{Call, Expr, Fold, Kind, Literal, RESULT};
use crate::types::Type;

/// The static information about an argument.
#[derive(Clone)]
pub(super) struct Argument<'e> {
    pub expr: &'e Expr,
    pub of: Type,
    pub size: Option<Estimate>,
    pub schema_ref: SchemaRef<'e>,
}

/// The schema of the part of a variable that an expression names.
#[derive(Clone, Copy)]
pub(super) enum SchemaRef<'e> {
    /// The expression is not part of a variable.
    None,
    /// The schema is unknown.
    Unknown,
    At(&'e Schema),
}

impl<'e> SchemaRef<'e> {
    pub fn part(self, name: &str) -> Self {
        match self {
            Self::At(schema) => schema.part(name).map_or(Self::Unknown, Self::At),
            _ => self,
        }
    }

    pub fn size(self) -> Option<Estimate> {
        match self {
            Self::At(schema) => Some(Estimate { min: 0, max: schema.max_elements as u64 }),
            _ => None,
        }
    }
}

/// Sizes of the entries of a list or map.
#[derive(Clone, Copy)]
struct Entries {
    list: bool,
    key: Estimate,
    value: Estimate,
}

struct Local<'e> {
    name: &'e str,
    schema_ref: SchemaRef<'e>,
    size: Option<Estimate>,
    entries: Option<Entries>,
}

struct Estimator<'e> {
    environment: &'e Environment,
    checked: &'e Checked,
    locals: Vec<Local<'e>>,
    schema_refs: Vec<SchemaRef<'e>>,
    sizes: Vec<Option<Estimate>>,
    entries: Vec<Option<Entries>>,
}

pub(crate) fn estimate(environment: &Environment, expr: &Expr, checked: &Checked) -> Estimate {
    let count = checked.types.len();
    let mut estimator = Estimator {
        environment,
        checked,
        locals: Vec::new(),
        schema_refs: vec![SchemaRef::None; count],
        sizes: vec![None; count],
        entries: vec![None; count],
    };
    estimator.cost(expr)
}

const ONE: Estimate = Estimate::exactly(1);
const NOTHING: Estimate = Estimate::exactly(0);

impl<'e> Estimator<'e> {
    fn local(&self, name: &str) -> Option<&Local<'e>> {
        self.locals.iter().rev().find(|local| local.name == name)
    }

    fn schema_ref(&self, expr: &Expr) -> SchemaRef<'e> {
        match &expr.kind {
            Kind::Ident(name) => self.local(name).map_or(self.schema_refs[expr.id as usize], |local| local.schema_ref),
            _ => self.schema_refs[expr.id as usize],
        }
    }

    /// The schema of a part of `expr`. If `expr` is not part of a variable, this is the first variable's schema:
    /// upstream's paths begin there, and it ignores their first name.
    fn part(&self, expr: &Expr, name: &str) -> SchemaRef<'e> {
        match self.schema_ref(expr) {
            SchemaRef::None => self
                .environment
                .variables
                .first()
                .map_or(SchemaRef::Unknown, |variable| SchemaRef::At(&variable.schema)),
            schema_ref => schema_ref.part(name),
        }
    }

    fn cost(&mut self, expr: &'e Expr) -> Estimate {
        match &expr.kind {
            Kind::Literal(_) => NOTHING,
            Kind::Ident(name) => {
                self.schema_refs[expr.id as usize] = match self.local(name) {
                    Some(local) => local.schema_ref,
                    None => self.variable(expr),
                };
                ONE
            }
            Kind::Select { operand, field, test } => {
                // A qualified name is one variable.
                if matches!(self.checked.meanings[expr.id as usize], Meaning::Variable(_) | Meaning::Type(_)) {
                    self.schema_refs[expr.id as usize] = self.variable(expr);
                    return ONE;
                }
                let cost = self.cost(operand);
                if *test {
                    return cost;
                }
                self.schema_refs[expr.id as usize] = self.part(operand, field);
                let counts = matches!(
                    self.checked.of(operand),
                    Type::Map(_) | Type::Object(_) | Type::Named(_) | Type::Variable(_)
                );
                if counts { cost.plus(ONE) } else { cost }
            }
            Kind::Call(call) => self.call(expr, call),
            Kind::List(elements) => {
                let mut cost = Estimate::exactly(10);
                let mut sizes = None;
                for element in elements {
                    cost = cost.plus(self.cost(&element.value));
                    sizes = self.joined(sizes, &element.value);
                }
                let value = sizes.unwrap_or(NOTHING);
                self.entries[expr.id as usize] = Some(Entries { list: true, key: ONE, value });
                cost
            }
            Kind::Map(entries) => {
                let mut cost = Estimate::exactly(30);
                let (mut keys, mut values) = (None, None);
                for entry in entries {
                    cost = cost.plus(self.cost(&entry.key)).plus(self.cost(&entry.value));
                    keys = self.joined(keys, &entry.key);
                    values = self.joined(values, &entry.value);
                }
                let (key, value) = (keys.unwrap_or(NOTHING), values.unwrap_or(NOTHING));
                self.entries[expr.id as usize] = Some(Entries { list: false, key, value });
                cost
            }
            Kind::Struct { fields, .. } => {
                fields.iter().fold(Estimate::exactly(40), |cost, field| cost.plus(self.cost(&field.value)))
            }
            Kind::Fold(fold) if is_variable(fold) => self.bound(expr, fold),
            Kind::Fold(fold) => self.fold(expr, fold),
        }
    }

    /// The schema of a variable. Type names get that of the first variable, because upstream looks them up there.
    fn variable(&self, expr: &Expr) -> SchemaRef<'e> {
        let schema_ref = match self.checked.meanings[expr.id as usize] {
            Meaning::Variable(schema_ref) => schema_ref,
            _ => 0,
        };
        self.environment
            .variables
            .get(schema_ref)
            .map_or(SchemaRef::Unknown, |variable| SchemaRef::At(&variable.schema))
    }

    fn joined(&mut self, sizes: Option<Estimate>, expr: &'e Expr) -> Option<Estimate> {
        let size = self.size(expr).unwrap_or(Estimate::UNKNOWN);
        Some(sizes.map_or(size, |sizes| sizes.or(size)))
    }

    fn size(&mut self, expr: &'e Expr) -> Option<Estimate> {
        if let Some(size) = self.sizes[expr.id as usize] {
            return Some(size);
        }
        let count = match &expr.kind {
            Kind::Literal(Literal::String(text)) => Some(text.chars().count()),
            Kind::Literal(Literal::Bytes(bytes)) => Some(bytes.len()),
            Kind::Literal(_) => Some(1),
            Kind::List(elements) => Some(elements.len()),
            Kind::Map(entries) => Some(entries.len()),
            _ => None,
        };
        if let Some(count) = count {
            return Some(Estimate::exactly(count as u64));
        }
        if let Some(size) = self.schema_ref(expr).size() {
            self.sizes[expr.id as usize] = Some(size);
            return Some(size);
        }
        if is_scalar(self.checked.of(expr)) {
            return Some(ONE);
        }
        match &expr.kind {
            Kind::Ident(name) => self.local(name).and_then(|local| local.size),
            _ => None,
        }
    }

    fn entries(&self, expr: &Expr) -> Option<Entries> {
        self.entries[expr.id as usize].or_else(|| match &expr.kind {
            Kind::Ident(name) => self.local(name).and_then(|local| local.entries),
            _ => None,
        })
    }

    fn copy_sizes(&mut self, to: &Expr, from: &'e Expr) {
        let (size, entries) = (self.size(from), self.entries(from));
        let id = to.id as usize;
        self.sizes[id] = size.or(self.sizes[id]);
        self.entries[id] = entries.or(self.entries[id]);
    }

    fn argument(&mut self, expr: &'e Expr) -> Argument<'e> {
        Argument { expr, of: self.checked.of(expr).clone(), size: self.size(expr), schema_ref: self.schema_ref(expr) }
    }

    fn call(&mut self, expr: &'e Expr, call: &'e Call) -> Estimate {
        let Meaning::Call { function, overloads, qualified } = &self.checked.meanings[expr.id as usize] else {
            return NOTHING;
        };
        if function.name == "dyn" {
            let cost = self.cost(&call.args[0]);
            self.copy_sizes(expr, &call.args[0]);
            return cost.plus(ONE);
        }
        let mut costs = Vec::new();
        let mut args = Vec::new();
        for arg in &call.args {
            costs.push(self.cost(arg));
            args.push(self.argument(arg));
        }
        let target = call.target.as_deref().filter(|_| !qualified);
        let before = target.map_or(NOTHING, |target| self.cost(target));
        let target = target.map(|target| self.argument(target));
        let all = costs.iter().fold(NOTHING, |sum, cost| sum.plus(*cost));
        let mut total: Option<Estimate> = None;
        let mut size: Option<Estimate> = None;
        for overload in overloads {
            let (cost, result) = match function.name {
                // The first side is evaluated in any case.
                "_&&_" | "_||_" => (Estimate { min: costs[0].min, max: all.max }, None),
                "_?_:_" => {
                    let sizes = [1, 2].map(|at: usize| args[at].size.unwrap_or(Estimate::UNKNOWN));
                    let entries = [1, 2].map(|at: usize| self.entries(args[at].expr));
                    self.join_entries(expr, entries);
                    (costs[0].plus(costs[1].or(costs[2])), Some(sizes[0].or(sizes[1])))
                }
                name => {
                    if matches!(overload.id.as_str(), "add_string" | "add_bytes" | "add_list") {
                        let entries = [0, 1].map(|at: usize| self.entries(args[at].expr));
                        self.join_entries(expr, entries);
                    }
                    let (cost, result) = functions::estimate(name, &overload.id, target.as_ref(), &args);
                    (cost.plus(all), result)
                }
            };
            total = Some(total.map_or(cost, |total| total.or(cost)));
            size = match (size, result) {
                (Some(size), Some(result)) => Some(size.or(result)),
                (size, result) => size.or(result),
            };
            let part = match overload.id.as_str() {
                "index_list" => Some("@items"),
                "index_map" => Some("@values"),
                _ => None,
            };
            if let Some(part) = part {
                size = self.entries(&call.args[0]).map(|entries| entries.value);
                self.schema_refs[expr.id as usize] = self.part(&call.args[0], part);
            }
            if size.is_none() {
                size = self.size(expr);
            }
        }
        if size.is_some() {
            self.sizes[expr.id as usize] = size;
        }
        before.plus(total.unwrap_or(NOTHING))
    }

    fn join_entries(&mut self, expr: &Expr, entries: [Option<Entries>; 2]) {
        if let [Some(a), Some(b)] = entries {
            let joined = Entries { list: a.list, key: a.key.or(b.key), value: a.value.or(b.value) };
            self.entries[expr.id as usize] = Some(joined);
        }
    }

    /// `cel.bind` and its like.
    fn bound(&mut self, expr: &'e Expr, fold: &'e Fold) -> Estimate {
        let cost = self.cost(&fold.range).plus(self.cost(&fold.init));
        self.push_accumulator(fold);
        let cost = cost.plus(self.cost(&fold.result));
        self.locals.pop();
        self.copy_sizes(expr, &fold.result);
        cost
    }

    fn push_accumulator(&mut self, fold: &'e Fold) {
        let (schema_ref, entries, size) =
            (self.schema_ref(&fold.init), self.entries(&fold.init), self.size(&fold.init));
        self.locals.push(Local { name: &fold.accumulator, schema_ref, size, entries });
    }

    fn fold(&mut self, expr: &'e Expr, fold: &'e Fold) -> Estimate {
        let mut cost = self.cost(&fold.range).plus(self.cost(&fold.init));
        self.push_accumulator(fold);
        let entries = self.entries(&fold.range);
        let is_list = entries.map_or(matches!(self.checked.of(&fold.range), Type::List(_)), |entries| entries.list);
        let (keys, values) = if is_list { ("@indices", "@items") } else { ("@keys", "@values") };
        let key = (self.part(&fold.range, keys), entries.map(|entries| entries.key));
        let value = (self.part(&fold.range, values), entries.map(|entries| entries.value));
        let mut push =
            |name: &'e str, (schema_ref, size)| self.locals.push(Local { name, schema_ref, size, entries: None });
        match &fold.second {
            Some(second) => {
                push(&fold.variable, key);
                push(second, value);
            }
            None => push(&fold.variable, if is_list { value } else { key }),
        }
        let iteration = self.cost(&fold.condition).plus(self.cost(&fold.step));
        self.locals.truncate(self.locals.len() - 1 - usize::from(fold.second.is_some()));
        cost = cost.plus(self.cost(&fold.result));
        self.locals.pop();
        let count = self.size(&fold.range).unwrap_or(Estimate::UNKNOWN);
        match fold.init.kind {
            Kind::Literal(_) => {
                let size = self.size(&fold.init);
                self.sizes[expr.id as usize] = size;
            }
            Kind::List(_) | Kind::Map(_) => {
                self.sizes[expr.id as usize] = Some(count);
                self.entries[expr.id as usize] = self.entries(&fold.step);
            }
            _ => (),
        }
        cost.plus(count.times(iteration))
    }
}

/// Whether the loop has no iterations and only binds a variable.
fn is_variable(fold: &Fold) -> bool {
    let empty = matches!(&fold.range.kind, Kind::List(elements) if elements.is_empty());
    empty && matches!(fold.condition.kind, Kind::Literal(Literal::Bool(false))) && fold.accumulator != RESULT
}

fn is_scalar(of: &Type) -> bool {
    match of {
        Type::Bool | Type::Double | Type::Duration | Type::Int | Type::Timestamp | Type::Uint => true,
        Type::Optional(of) => is_scalar(of),
        _ => false,
    }
}
