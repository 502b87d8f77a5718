//! Macros: calls that stand for loops and tests, such as `has(a.b)` and `list.all(x, x > 0)`.
//!
//! Each expands to the same nodes as upstream, because costs are counted on the expansion.

use super::parser::{Parser, Stop};
use super::{Call, Element, Expr, Fold, Kind, Literal};

/// The accumulator of loops; no expression can name it.
pub(crate) const RESULT: &str = "@result";
const UNUSED: &str = "#unused";
const SORTED: &str = "@__sortBy_input__";

type Expanded = Result<Expr, Stop>;

/// Builds the call at `at`, or its expansion if a macro has that name and number of arguments.
pub(super) fn expand(parser: &mut Parser<'_>, at: u32, call: Call) -> Expanded {
    let mut make = Make { parser, at };
    let count = call.args.len();
    let expanded = match (call.function.as_str(), count, call.target.is_some()) {
        ("has", 1, false) => make.presence(call),
        ("all", 2 | 3, true) => make.quantifier(call, Quantifier::All),
        ("exists", 2 | 3, true) => make.quantifier(call, Quantifier::Exists),
        ("exists_one", 2 | 3, true) | ("existsOne", 3, true) => make.quantifier(call, Quantifier::One),
        ("map", 2 | 3, true) => make.transform(call, 1, Into::List),
        ("filter", 2, true) => make.filter(call),
        ("transformList", 3 | 4, true) => make.transform(call, 2, Into::List),
        ("transformMap", 3 | 4, true) => make.transform(call, 2, Into::Map),
        ("transformMapEntry", 3 | 4, true) => make.transform(call, 2, Into::Entries),
        ("optMap", 2, true) => make.optional(call, true),
        ("optFlatMap", 2, true) => make.optional(call, false),
        ("sortBy", 2, true) => make.sort(call),
        ("bind", 3, true) if make.parser.options.bindings && is_cel(&call) => make.bind(call),
        _ => return make.parser.make(at, Kind::Call(call)),
    };
    expanded.or_else(|error| match error {
        Wrong::Stop => Err(Stop),
        Wrong::Argument { at, message } => {
            make.parser.issues.push(at, message);
            make.literal(Literal::Null).map_err(|_| Stop)
        }
    })
}

fn is_cel(call: &Call) -> bool {
    matches!(call.target.as_deref(), Some(Expr { kind: Kind::Ident(name), .. }) if name == "cel")
}

enum Quantifier {
    All,
    Exists,
    One,
}

enum Into {
    List,
    Map,
    Entries,
}

enum Wrong {
    Stop,
    /// A malformed argument. Parsing continues after it.
    Argument {
        at: u32,
        message: String,
    },
}

impl From<Stop> for Wrong {
    fn from(_: Stop) -> Self {
        Self::Stop
    }
}

type Made<T = Expr> = Result<T, Wrong>;

struct Make<'p, 'a> {
    parser: &'p mut Parser<'a>,
    at: u32,
}

fn wrong<T>(at: u32, message: &str) -> Made<T> {
    Err(Wrong::Argument { at, message: message.to_owned() })
}

impl Make<'_, '_> {
    fn literal(&mut self, literal: Literal) -> Made {
        Ok(self.parser.make(self.at, Kind::Literal(literal))?)
    }

    fn ident(&mut self, name: &str) -> Made {
        Ok(self.parser.make(self.at, Kind::Ident(name.to_owned()))?)
    }

    fn call(&mut self, function: &str, args: Vec<Expr>) -> Made {
        Ok(self.parser.call(self.at, function, args)?)
    }

    fn member(&mut self, target: Expr, function: &str, args: Vec<Expr>) -> Made {
        let call = Call { function: function.to_owned(), target: Some(target.into()), args };
        Ok(self.parser.make(self.at, Kind::Call(call))?)
    }

    fn list(&mut self, value: Option<Expr>) -> Made {
        let elements = value.into_iter().map(|value| Element { value, optional: false }).collect();
        Ok(self.parser.make(self.at, Kind::List(elements))?)
    }

    fn fold(&mut self, fold: Fold) -> Made {
        Ok(self.parser.make(self.at, Kind::Fold(fold.into()))?)
    }

    /// A let binding: `accumulator` has the value of `init` in `result`.
    fn let_in(&mut self, accumulator: &str, init: Expr, result: Expr) -> Made {
        let fold = Fold {
            range: self.list(None)?,
            variable: UNUSED.to_owned(),
            second: None,
            accumulator: accumulator.to_owned(),
            init,
            condition: self.literal(Literal::Bool(false))?,
            step: self.ident(accumulator)?,
            result,
        };
        self.fold(fold)
    }

    fn presence(&mut self, mut call: Call) -> Made {
        let arg = call.args.remove(0);
        match arg.kind {
            Kind::Select { operand, field, .. } => {
                Ok(self.parser.make(self.at, Kind::Select { operand, field, test: true })?)
            }
            _ => wrong(arg.at, "invalid argument to has() macro"),
        }
    }

    /// Takes the names of `count` loop variables off the arguments.
    fn variables(&mut self, args: &mut Vec<Expr>, count: usize, message: &str) -> Made<(String, Option<String>)> {
        let mut names = Vec::new();
        for arg in args.drain(..count) {
            match arg.kind {
                Kind::Ident(name) if name == "__result__" => {
                    return wrong(arg.at, "iteration variable overwrites accumulator variable");
                }
                Kind::Ident(name) if names.contains(&name) => {
                    return wrong(arg.at, &format!("duplicate variable name: {name}"));
                }
                Kind::Ident(name) => names.push(name),
                _ => return wrong(arg.at, message),
            }
        }
        let second = (count > 1).then(|| names.pop()).flatten();
        Ok((names.pop().unwrap_or_default(), second))
    }

    fn quantifier(&mut self, mut call: Call, quantifier: Quantifier) -> Made {
        let count = call.args.len() - 1;
        let (variable, second) = self.variables(&mut call.args, count, "argument must be a simple name")?;
        let predicate = call.args.remove(0);
        let accumulated = self.ident(RESULT)?;
        let (init, condition, step, result) = match quantifier {
            Quantifier::All => (
                self.literal(Literal::Bool(true))?,
                self.call("@not_strictly_false", vec![accumulated])?,
                {
                    let accumulated = self.ident(RESULT)?;
                    self.call("_&&_", vec![accumulated, predicate])?
                },
                self.ident(RESULT)?,
            ),
            Quantifier::Exists => (
                self.literal(Literal::Bool(false))?,
                {
                    let not = self.call("!_", vec![accumulated])?;
                    self.call("@not_strictly_false", vec![not])?
                },
                {
                    let accumulated = self.ident(RESULT)?;
                    self.call("_||_", vec![accumulated, predicate])?
                },
                self.ident(RESULT)?,
            ),
            Quantifier::One => (
                self.literal(Literal::Int(0))?,
                self.literal(Literal::Bool(true))?,
                {
                    let one = self.literal(Literal::Int(1))?;
                    let more = self.call("_+_", vec![accumulated, one])?;
                    let same = self.ident(RESULT)?;
                    self.call("_?_:_", vec![predicate, more, same])?
                },
                {
                    let (result, one) = (self.ident(RESULT)?, self.literal(Literal::Int(1))?);
                    self.call("_==_", vec![result, one])?
                },
            ),
        };
        self.loop_over(call, (variable, second), [init, condition, step, result])
    }

    fn loop_over(&mut self, call: Call, names: (String, Option<String>), parts: [Expr; 4]) -> Made {
        let Some(range) = call.target else { return Err(Wrong::Stop) };
        let [init, condition, step, result] = parts;
        let accumulator = RESULT.to_owned();
        let (variable, second) = names;
        self.fold(Fold { range: *range, variable, second, accumulator, init, condition, step, result })
    }

    fn filter(&mut self, mut call: Call) -> Made {
        let element = match &call.args[0].kind {
            Kind::Ident(name) => self.ident(name)?,
            _ => return wrong(call.args[0].at, "argument is not an identifier"),
        };
        let names = self.variables(&mut call.args, 1, "argument is not an identifier")?;
        let predicate = call.args.remove(0);
        self.collect(call, names, Some(predicate), element, &Into::List)
    }

    /// Expands `map` and the `transform` macros. The last argument computes the elements; an optional one before it
    /// filters them.
    fn transform(&mut self, mut call: Call, variables: usize, into: Into) -> Made {
        let message = if variables == 1 { "argument is not an identifier" } else { "argument must be a simple name" };
        let names = self.variables(&mut call.args, variables, message)?;
        let transform = call.args.pop().ok_or(Wrong::Stop)?;
        let filter = call.args.pop();
        self.collect(call, names, filter, transform, &into)
    }

    fn collect(
        &mut self,
        call: Call,
        names: (String, Option<String>),
        filter: Option<Expr>,
        element: Expr,
        into: &Into,
    ) -> Made {
        let accumulated = self.ident(RESULT)?;
        let mut step = match into {
            Into::List => {
                let element = self.list(Some(element))?;
                self.call("_+_", vec![accumulated, element])?
            }
            Into::Map => {
                let key = self.ident(&names.0)?;
                self.call("cel.@mapInsert", vec![accumulated, key, element])?
            }
            Into::Entries => self.call("cel.@mapInsert", vec![accumulated, element])?,
        };
        if let Some(filter) = filter {
            let same = self.ident(RESULT)?;
            step = self.call("_?_:_", vec![filter, step, same])?;
        }
        let init = match into {
            Into::List => self.list(None)?,
            _ => self.parser.make(self.at, Kind::Map(Vec::new()))?,
        };
        let (condition, result) = (self.literal(Literal::Bool(true))?, self.ident(RESULT)?);
        self.loop_over(call, names, [init, condition, step, result])
    }

    /// `a.optMap(x, f)`: none if `a` is none, else `f` applied to its value.
    fn optional(&mut self, mut call: Call, wrap: bool) -> Made {
        let (Some(target), function) = (call.target.take(), call.function) else { return Err(Wrong::Stop) };
        let mapped = call.args.pop().ok_or(Wrong::Stop)?;
        let Some(Expr { kind: Kind::Ident(name), .. }) = call.args.first() else {
            return wrong(call.args[0].at, &format!("{function}() variable name must be a simple identifier"));
        };
        let copy = self.parser.copy(&target)?;
        let has = self.member(*target, "hasValue", Vec::new())?;
        let value = self.member(copy, "value", Vec::new())?;
        let mut result = self.let_in(name, value, mapped)?;
        if wrap {
            result = self.call("optional.of", vec![result])?;
        }
        let none = self.call("optional.none", Vec::new())?;
        self.call("_?_:_", vec![has, result, none])
    }

    fn sort(&mut self, mut call: Call) -> Made {
        let Some(target) = call.target.take() else { return Err(Wrong::Stop) };
        if matches!(target.kind, Kind::Literal(_) | Kind::Map(_) | Kind::Struct { .. }) {
            let message = "sortBy can only be applied to a list, identifier, comprehension, call or select expression";
            return wrong(target.at, message);
        }
        call.target = Some(self.ident(SORTED)?.into());
        let keys = self.transform(call, 1, Into::List)?;
        let input = self.ident(SORTED)?;
        let sorted = self.member(input, "@sortByAssociatedKeys", vec![keys])?;
        self.let_in(SORTED, *target, sorted)
    }

    fn bind(&mut self, mut call: Call) -> Made {
        let result = call.args.pop().ok_or(Wrong::Stop)?;
        let init = call.args.pop().ok_or(Wrong::Stop)?;
        match call.args.pop().map(|arg| (arg.at, arg.kind)) {
            Some((_, Kind::Ident(name))) => self.let_in(&name, init, result),
            Some((at, _)) => wrong(at, "cel.bind() variable names must be simple identifiers"),
            None => Err(Wrong::Stop),
        }
    }
}
