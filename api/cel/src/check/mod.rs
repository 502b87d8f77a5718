//! The type checker: resolves every name and infers every type, with upstream's error messages.

mod literals;
mod unify;

use std::fmt::Write;

use smallvec::SmallVec;

use crate::environment::Environment;
use crate::functions::{self, Function, Overload};
use crate::issue::Issues;
use crate::syntax::{Call, Expr, Field, Fold, Id, Kind, Literal};
use crate::types::Type;
use unify::{Unifier, instantiate, is_less_specific};

/// The checker's results, indexed by expression id.
#[derive(Debug)]
pub(crate) struct Checked {
    pub types: Vec<Type>,
    pub meanings: Vec<Meaning>,
}

#[derive(Clone, Debug, Default)]
pub(crate) enum Meaning {
    #[default]
    None,
    /// A variable of the environment, by its index there.
    Variable(usize),
    /// A loop variable, by its slot: the number of loop variables declared around it.
    Local(usize),
    /// The name of a type.
    Type(Type),
    Call {
        function: &'static Function,
        overloads: SmallVec<[&'static Overload; 1]>,
        /// Whether the part before the dot belongs to the function's name, as in `optional.of(1)`.
        qualified: bool,
    },
}

impl Checked {
    pub fn of(&self, expr: &Expr) -> &Type {
        &self.types[expr.id as usize]
    }
}

struct Checker<'e> {
    environment: &'e Environment,
    issues: &'e mut Issues,
    unifier: Unifier,
    types: Vec<Type>,
    meanings: Vec<Meaning>,
    /// Variables of loops, the innermost last.
    locals: Vec<(String, Type)>,
}

/// Checks `expr`, whose ids are below `ids`. The result is complete if no issue was added.
pub(crate) fn check(environment: &Environment, expr: &Expr, ids: Id, issues: &mut Issues) -> Checked {
    let mut checker = Checker {
        environment,
        issues,
        unifier: Unifier::default(),
        types: vec![Type::Error; ids as usize],
        meanings: vec![Meaning::None; ids as usize],
        locals: Vec::new(),
    };
    checker.expr(expr);
    for number in 0..checker.types.len() {
        checker.types[number] = checker.unifier.resolve(&checker.types[number], true);
    }
    if checker.unifier.is_exhausted() {
        // The other issues may be mere consequences of this one.
        *checker.issues = Issues::default();
        checker.issues.push(None, "the types of the expression are too large");
    }
    let checked = Checked { types: checker.types, meanings: checker.meanings };
    if issues.is_empty() {
        literals::check(expr, &checked, issues);
    }
    checked
}

/// Longest text of a type in an error; nested maps double theirs.
const TYPE_BYTES_MAX: usize = 4096;

/// The text of a type, cut where it becomes too long.
fn shown(of: &Type) -> String {
    struct Short(String);
    impl Write for Short {
        fn write_str(&mut self, part: &str) -> std::fmt::Result {
            self.0.push_str(part);
            if self.0.len() > TYPE_BYTES_MAX { Err(std::fmt::Error) } else { Ok(()) }
        }
    }
    let mut short = Short(String::new());
    if write!(short, "{of}").is_err() {
        short.0.push_str("...");
    }
    short.0
}

impl Checker<'_> {
    fn get(&self, expr: &Expr) -> Type {
        self.types[expr.id as usize].clone()
    }

    fn undeclared(&mut self, at: u32, name: &str) -> Type {
        self.issues.push(at, format!("undeclared reference to '{name}' (in container '')"));
        Type::Error
    }

    fn mismatch(&mut self, at: u32, expected: &Type, found: &Type) {
        let (expected, found) = (shown(expected), shown(found));
        self.issues.push(at, format!("expected type '{expected}' but found '{found}'"));
    }

    fn expr(&mut self, expr: &Expr) {
        if self.unifier.is_exhausted() {
            return;
        }
        let found = match &expr.kind {
            Kind::Literal(literal) => match literal {
                Literal::Null => Type::Null,
                Literal::Bool(_) => Type::Bool,
                Literal::Int(_) => Type::Int,
                Literal::Uint(_) => Type::Uint,
                Literal::Double(_) => Type::Double,
                Literal::String(_) => Type::String,
                Literal::Bytes(_) => Type::Bytes,
            },
            Kind::Ident(name) => match self.name(expr, name) {
                Some(found) => found,
                None => self.undeclared(expr.at, name),
            },
            Kind::Select { operand, field, test } => {
                let qualified = if *test { None } else { expr.qualified_name() };
                match qualified.and_then(|name| self.name(expr, &name)) {
                    Some(found) => found,
                    None => {
                        let found = self.field(expr, operand, field, false);
                        if *test { Type::Bool } else { found }
                    }
                }
            }
            Kind::Call(call) => self.call(expr, call),
            Kind::List(elements) => {
                let mut of = None;
                for element in elements {
                    self.expr(&element.value);
                    let found = self.unwrapped(&element.value, element.optional);
                    of = Some(self.join(of, found));
                }
                Type::list(of.unwrap_or_else(|| Type::Variable(self.unifier.fresh(1))))
            }
            Kind::Map(entries) => {
                let mut of = None;
                for entry in entries {
                    let (keys, values) = of.unzip();
                    self.expr(&entry.key);
                    let key = self.get(&entry.key);
                    let key = self.join(keys, key);
                    self.expr(&entry.value);
                    let value = self.unwrapped(&entry.value, entry.optional);
                    of = Some((key, self.join(values, value)));
                }
                let (keys, values) = of.unwrap_or_else(|| {
                    let first = self.unifier.fresh(2);
                    (Type::Variable(first), Type::Variable(first + 1))
                });
                Type::map(keys, values)
            }
            Kind::Struct { name, fields } => self.structure(expr, name, fields),
            Kind::Fold(fold) => self.fold(fold),
        };
        self.types[expr.id as usize] = found;
    }

    /// Resolves `name`, records it as the meaning of `expr`, and returns its type.
    fn name(&mut self, expr: &Expr, name: &str) -> Option<Type> {
        let (meaning, found) = if let Some(slot) = self.locals.iter().rposition(|(local, _)| local == name) {
            (Meaning::Local(slot), self.locals[slot].1.clone())
        } else if let Some(slot) = self.environment.find(name) {
            (Meaning::Variable(slot), self.environment.variables[slot].expression_type())
        } else {
            let named = self.environment.type_named(name)?;
            (Meaning::Type(named.clone()), Type::Type(named.into()))
        };
        self.meanings[expr.id as usize] = meaning;
        Some(found)
    }

    /// The type of `operand.field`.
    fn field(&mut self, expr: &Expr, operand: &Expr, field: &str, optional: bool) -> Type {
        self.expr(operand);
        let operand = self.get(operand);
        let operand = self.unifier.resolve(&operand, false);
        let (target, was_optional) = operand.unwrap_optional();
        let found = match target {
            Type::Map(of) => of.1.clone(),
            Type::Object(object) => match object.field(field) {
                Some(field) => field.schema.expression_type(),
                None if object.open => Type::Dyn,
                None => {
                    self.issues.push(expr.at, format!("undefined field '{field}'"));
                    Type::Error
                }
            },
            Type::Named(name) => {
                self.issues.push(expr.at, format!("unexpected failed resolution of '{name}'"));
                Type::Error
            }
            Type::Variable(_) => {
                self.unifier.assignable(&Type::Dyn, target);
                Type::Dyn
            }
            _ => {
                if !target.is_dyn_or_error() {
                    self.issues.push(expr.at, format!("type '{target}' does not support field selection"));
                }
                Type::Dyn
            }
        };
        if was_optional || optional { Type::optional(found) } else { found }
    }

    fn call(&mut self, expr: &Expr, call: &Call) -> Type {
        if call.function == "_?._" {
            let [operand, name] = &call.args[..] else { return Type::Error };
            let Kind::Literal(Literal::String(field)) = &name.kind else { return Type::Error };
            self.types[name.id as usize] = Type::String;
            let found = self.field(expr, operand, field, true);
            if let Some(function) = functions::find("_?._") {
                self.mean(expr, function, function.overloads.iter().collect(), false);
            }
            return found;
        }
        call.args.iter().for_each(|arg| self.expr(arg));
        let environment = self.environment;
        let find = |name: &str| functions::find(name).filter(|function| environment.knows(function));
        if let Some(target) = &call.target {
            let namespace = target.qualified_name();
            let qualified = namespace.and_then(|namespace| find(&format!("{namespace}.{}", call.function)));
            if let Some(function) = qualified {
                return self.overload(expr, function, None, &call.args, true);
            }
            let function = find(&call.function);
            self.expr(target);
            return match function {
                Some(function) => self.overload(expr, function, Some(target), &call.args, false),
                None => self.undeclared(expr.at, &call.function),
            };
        }
        match find(&call.function) {
            Some(function) => self.overload(expr, function, None, &call.args, false),
            None => self.undeclared(expr.at, &call.function),
        }
    }

    fn mean(
        &mut self,
        expr: &Expr,
        function: &'static Function,
        overloads: SmallVec<[&'static Overload; 1]>,
        qualified: bool,
    ) {
        self.meanings[expr.id as usize] = Meaning::Call { function, overloads, qualified };
    }

    /// Finds the overloads that match the arguments. The result is `dyn` if their result types differ.
    fn overload(
        &mut self,
        expr: &Expr,
        function: &'static Function,
        target: Option<&Expr>,
        args: &[Expr],
        qualified: bool,
    ) -> Type {
        if matches!(function.name, "_&&_" | "_||_") {
            for arg in args {
                let found = self.get(arg);
                if !self.unifier.assignable(&found, &Type::Bool) {
                    self.mismatch(arg.at, &Type::Bool, &found);
                }
            }
            self.mean(expr, function, function.overloads.iter().collect(), false);
            return Type::Bool;
        }
        let given: SmallVec<[Type; 4]> = target.into_iter().chain(args).map(|arg| self.get(arg)).collect();
        let mut fitting = SmallVec::new();
        let mut result: Option<Type> = None;
        for overload in function.overloads.iter().filter(|overload| overload.member == target.is_some()) {
            let fits = |checker: &mut Self, wanted: &[Type], of: &Type| {
                checker.unifier.all_assignable(&given, wanted).then(|| checker.unifier.resolve(of, false))
            };
            let found = if overload.variables == 0 {
                fits(self, &overload.params, &overload.result)
            } else {
                let first = self.unifier.fresh(overload.variables);
                let wanted: SmallVec<[Type; 4]> = overload.params.iter().map(|one| instantiate(one, first)).collect();
                fits(self, &wanted, &instantiate(&overload.result, first))
            };
            let Some(found) = found else { continue };
            fitting.push(overload);
            result = Some(match result {
                None => found,
                Some(result) if result.is_dyn() || result == found => result,
                Some(_) => Type::Dyn,
            });
        }
        let Some(result) = result else {
            let mut shown: Vec<String> = given.iter().map(|one| shown(&self.unifier.resolve(one, true))).collect();
            let receiver = if target.is_some() { format!("{}.", shown.remove(0)) } else { String::new() };
            let args = shown.join(", ");
            let name = function.name;
            let message = format!("found no matching overload for '{name}' applied to '{receiver}({args})'");
            self.issues.push(expr.at, message);
            return Type::Error;
        };
        self.mean(expr, function, fitting, qualified);
        result
    }

    /// The type of an element, unwrapped if the element is optional.
    fn unwrapped(&mut self, expr: &Expr, optional: bool) -> Type {
        let found = self.get(expr);
        if !optional {
            return found;
        }
        let (inner, is_optional) = found.unwrap_optional();
        if !is_optional && !inner.is_dyn() {
            self.mismatch(expr.at, &Type::optional(inner.clone()), inner);
        }
        inner.clone()
    }

    /// The common type of the elements so far. It is `dyn` if they differ, which is rejected later except in arguments
    /// of `format`.
    fn join(&mut self, before: Option<Type>, found: Type) -> Type {
        let Some(before) = before else { return found };
        if !self.unifier.assignable(&before, &found) {
            return Type::Dyn;
        }
        if is_less_specific(&before, &found) { before } else { found }
    }

    fn structure(&mut self, expr: &Expr, name: &str, fields: &[Field]) -> Type {
        let known = self.environment.type_named(name);
        let found = match &known {
            Some(Type::Object(_)) => known.clone().unwrap_or(Type::Error),
            Some(other) => {
                self.issues.push(expr.at, format!("'{}' is not a message type", other.runtime_name()));
                Type::Error
            }
            None => return self.undeclared(expr.at, name),
        };
        for field in fields {
            self.expr(&field.value);
            let given = self.unwrapped(&field.value, field.optional);
            let Type::Object(object) = &found else { continue };
            let wanted = match object.fields.get(&field.name) {
                Some(declared) => declared.schema.expression_type(),
                None if object.open => Type::Dyn,
                None => {
                    self.issues.push(field.at, format!("undefined field '{}'", field.name));
                    continue;
                }
            };
            if !self.unifier.assignable(&wanted, &given) {
                let name = &field.name;
                let message = format!("expected type of field '{name}' is '{wanted}' but provided type is '{given}'");
                self.issues.push(field.at, message);
            }
        }
        found
    }

    fn fold(&mut self, fold: &Fold) -> Type {
        self.expr(&fold.range);
        self.expr(&fold.init);
        let range = self.get(&fold.range);
        let range = self.unifier.resolve(&range, false);
        let accumulated = self.get(&fold.init);
        self.locals.push((fold.accumulator.clone(), accumulated.clone()));
        let two = fold.second.is_some();
        let (first, second) = match &range {
            Type::List(of) if two => (Type::Int, (**of).clone()),
            Type::List(of) => ((**of).clone(), Type::Error),
            Type::Map(of) => of.as_ref().clone(),
            Type::Dyn | Type::Any | Type::Error | Type::Variable(_) => {
                self.unifier.assignable(&Type::Dyn, &range);
                (Type::Dyn, Type::Dyn)
            }
            _ => {
                let message = format!(
                    "expression of type '{range}' cannot be range of a comprehension (must be list, map, or dynamic)"
                );
                self.issues.push(fold.range.at, message);
                (Type::Error, Type::Error)
            }
        };
        self.locals.push((fold.variable.clone(), first));
        self.locals.extend(fold.second.clone().map(|name| (name, second)));
        for (part, wanted) in [(&fold.condition, &Type::Bool), (&fold.step, &accumulated)] {
            self.expr(part);
            let found = self.get(part);
            if !self.unifier.assignable(wanted, &found) {
                self.mismatch(part.at, wanted, &found);
            }
        }
        self.locals.truncate(self.locals.len() - 1 - usize::from(two));
        self.expr(&fold.result);
        self.locals.pop();
        let found = self.get(&fold.result);
        self.unifier.resolve(&found, false)
    }
}
