//! Unification of type variables, by the rules of upstream's checker. A failed attempt is rolled back.

use std::sync::Arc;

use crate::limits::CHECK_STEPS_MAX;
use crate::types::Type;

#[derive(Debug, Default)]
pub(super) struct Unifier {
    found: Vec<Option<Type>>,
    /// The previous bindings of variables, to undo a failed attempt.
    trail: Vec<(u32, Option<Type>)>,
    steps: usize,
}

impl Unifier {
    /// Allocates `count` type variables and returns the first.
    pub fn fresh(&mut self, count: u32) -> u32 {
        let first = self.found.len() as u32;
        self.found.resize(self.found.len() + count as usize, None);
        first
    }

    /// Whether the types became too large to compare. Later results are meaningless.
    pub fn is_exhausted(&self) -> bool {
        self.steps > CHECK_STEPS_MAX
    }

    fn step(&mut self) -> bool {
        self.steps += 1;
        !self.is_exhausted()
    }

    fn get(&self, one: &Type) -> Option<Type> {
        match one {
            Type::Variable(number) => self.found[*number as usize].clone(),
            _ => None,
        }
    }

    fn set(&mut self, number: u32, to: Type) {
        let before = self.found[number as usize].replace(to);
        self.trail.push((number, before));
    }

    /// Whether `from` is assignable to `to`. On success, the resulting bindings of type variables remain.
    pub fn assignable(&mut self, from: &Type, to: &Type) -> bool {
        self.all_assignable(std::slice::from_ref(from), std::slice::from_ref(to))
    }

    pub fn all_assignable(&mut self, from: &[Type], to: &[Type]) -> bool {
        self.trail.clear();
        let fits = from.len() == to.len() && from.iter().zip(to).all(|(from, to)| self.fits(from, to));
        if !fits {
            while let Some((number, before)) = self.trail.pop() {
                self.found[number as usize] = before;
            }
        }
        fits
    }

    fn fits(&mut self, a: &Type, b: &Type) -> bool {
        if !self.step() {
            return false;
        }
        if let Type::Variable(number) = b {
            let (valid, known) = self.substitutes(a, b, *number);
            if valid || known {
                return valid;
            }
        }
        if let Type::Variable(number) = a {
            return self.substitutes(b, a, *number).0;
        }
        if a.is_dyn_or_error() || b.is_dyn_or_error() {
            return true;
        }
        let nullable = |one: &Type| {
            matches!(
                one,
                Type::Null
                    | Type::Opaque(_)
                    | Type::Named(_)
                    | Type::Object(_)
                    | Type::Optional(_)
                    | Type::Duration
                    | Type::Timestamp
            )
        };
        match (a, b) {
            (Type::Null, other) | (other, Type::Null) => nullable(other),
            (Type::List(a), Type::List(b)) | (Type::Optional(a), Type::Optional(b)) => self.fits(a, b),
            (Type::Map(a), Type::Map(b)) => self.fits(&a.0, &b.0) && self.fits(&a.1, &b.1),
            (Type::Type(_), Type::Type(_)) => true,
            _ => a == b,
        }
    }

    /// Whether `one` can be the variable's type, and whether the variable had one already.
    fn substitutes(&mut self, one: &Type, variable: &Type, number: u32) -> (bool, bool) {
        if one == variable {
            return (true, true);
        }
        if let Some(known) = self.get(variable) {
            if *one == known {
                return (true, true);
            }
            if !self.fits(one, &known) {
                return (false, true);
            }
            let general = if is_less_specific(one, &known) { one.clone() } else { known };
            if !self.occurs(variable, &general) {
                self.set(number, general);
            }
            return (true, true);
        }
        let free = !self.occurs(variable, one);
        if free {
            self.set(number, one.clone());
        }
        (free, false)
    }

    /// Whether `variable` is part of `within`, so that it would have to contain itself.
    fn occurs(&mut self, variable: &Type, within: &Type) -> bool {
        if !self.step() || variable == within {
            return true;
        }
        match within {
            Type::Variable(_) => self.get(within).is_some_and(|found| self.occurs(variable, &found)),
            Type::List(of) | Type::Optional(of) | Type::Type(of) => self.occurs(variable, of),
            Type::Map(of) => self.occurs(variable, &of.0) || self.occurs(variable, &of.1),
            _ => false,
        }
    }

    /// Substitutes all bound variables in `one`. With `finish`, unbound ones become `dyn`.
    pub fn resolve(&mut self, one: &Type, finish: bool) -> Type {
        if !self.step() {
            return Type::Dyn;
        }
        match one {
            Type::Variable(_) => match self.get(one) {
                Some(found) => self.resolve(&found, finish),
                None if finish => Type::Dyn,
                None => one.clone(),
            },
            Type::List(of) => Type::list(self.resolve(of, finish)),
            Type::Optional(of) => Type::optional(self.resolve(of, finish)),
            Type::Type(of) => Type::Type(Arc::new(self.resolve(of, finish))),
            Type::Map(of) => Type::map(self.resolve(&of.0, finish), self.resolve(&of.1, finish)),
            _ => one.clone(),
        }
    }
}

/// Renumbers the type variables of `one`, which count from 0, to start at `first`.
pub(super) fn instantiate(one: &Type, first: u32) -> Type {
    match one {
        Type::Variable(number) => Type::Variable(number + first),
        Type::List(of) => Type::list(instantiate(of, first)),
        Type::Optional(of) => Type::optional(instantiate(of, first)),
        Type::Type(of) => Type::Type(Arc::new(instantiate(of, first))),
        Type::Map(of) => Type::map(instantiate(&of.0, first), instantiate(&of.1, first)),
        _ => one.clone(),
    }
}

/// Whether `a` is at most as specific as `b`.
pub(super) fn is_less_specific(a: &Type, b: &Type) -> bool {
    if a.is_dyn() || matches!(a, Type::Variable(_)) {
        return true;
    }
    if b.is_dyn() || matches!(b, Type::Variable(_)) {
        return false;
    }
    match (a, b) {
        (Type::List(a), Type::List(b)) | (Type::Optional(a), Type::Optional(b)) => is_less_specific(a, b),
        (Type::Map(a), Type::Map(b)) => is_less_specific(&a.0, &b.0) && is_less_specific(&a.1, &b.1),
        (Type::Type(_), Type::Type(_)) => true,
        _ => a == b,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unification_stops_exactly_at_its_limit() {
        let mut unifier = Unifier { steps: CHECK_STEPS_MAX - 2, ..Unifier::default() };
        assert_eq!([unifier.step(), unifier.step(), unifier.step()], [true, true, false]);
    }
}
