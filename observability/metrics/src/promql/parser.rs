//! Builds the syntax tree of a query from its tokens, and checks its types.
//!
//! Durations, `@ start()` and `@ end()` are resolved to numbers here, so the evaluator can evaluate any subrange of the
//! steps independently.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::lexer::{self, Token};
use super::syntax::{Aggregate, Aggregator, Binary, Expr, Grouping, Operator, Selector, Shift, Side, Subquery, Type};
use super::{Error, Result, functions, limits};
use crate::pattern;
use crate::series::{Matcher, Millis, NAME, Test};

/// The precedence of `^`: the only right-associative operator, and the only one that binds tighter than a sign.
const POWER: u8 = 6;

const OPERATORS: [(&str, u8, Operator); 16] = [
    ("or", 1, Operator::Or),
    ("and", 2, Operator::And),
    ("unless", 2, Operator::Unless),
    ("==", 3, Operator::Comparison(|a, b| a == b)),
    ("!=", 3, Operator::Comparison(|a, b| a != b)),
    ("<", 3, Operator::Comparison(|a, b| a < b)),
    ("<=", 3, Operator::Comparison(|a, b| a <= b)),
    (">", 3, Operator::Comparison(|a, b| a > b)),
    (">=", 3, Operator::Comparison(|a, b| a >= b)),
    ("+", 4, Operator::Arithmetic(|a, b| a + b)),
    ("-", 4, Operator::Arithmetic(|a, b| a - b)),
    ("*", 5, Operator::Arithmetic(|a, b| a * b)),
    ("/", 5, Operator::Arithmetic(|a, b| a / b)),
    ("%", 5, Operator::Arithmetic(|a, b| a % b)),
    ("atan2", 5, Operator::Arithmetic(f64::atan2)),
    ("^", POWER, Operator::Arithmetic(f64::powf)),
];

/// Aggregation operators, each with the types of its arguments.
const AGGREGATORS: [(&str, Aggregator, &[Type]); 12] = [
    ("sum", Aggregator::Sum, &[Type::Vector]),
    ("avg", Aggregator::Avg, &[Type::Vector]),
    ("min", Aggregator::Min, &[Type::Vector]),
    ("max", Aggregator::Max, &[Type::Vector]),
    ("count", Aggregator::Count, &[Type::Vector]),
    ("group", Aggregator::Group, &[Type::Vector]),
    ("stddev", Aggregator::Stddev, &[Type::Vector]),
    ("stdvar", Aggregator::Stdvar, &[Type::Vector]),
    ("quantile", Aggregator::Quantile, &[Type::Scalar, Type::Vector]),
    ("topk", Aggregator::Topk, &[Type::Scalar, Type::Vector]),
    ("bottomk", Aggregator::Bottomk, &[Type::Scalar, Type::Vector]),
    ("count_values", Aggregator::CountValues, &[Type::Text, Type::Vector]),
];

/// Keywords that Prometheus knows only with a feature flag.
const EXPERIMENTAL: [&str; 5] = ["anchored", "smoothed", "fill", "fill_left", "fill_right"];

/// Parses a query that is evaluated over `time`. An instant query has a `step` of 0.
pub(super) fn parse(query: &str, time: RangeInclusive<Millis>, step: Millis) -> Result<Expr> {
    let mut parser = Parser::new(query, time, step)?;
    let expr = parser.expression(0)?;
    parser.end().map(|()| expr)
}

/// Parses a selector without range or modifier.
pub(super) fn parse_selector(text: &str) -> Result<Selector> {
    let mut parser = Parser::new(text, 0..=0, 0)?;
    let selector = parser.selector()?;
    parser.end().map(|()| selector)
}

struct Parser<'a> {
    query: &'a str,
    tokens: Vec<(usize, Token<'a>)>,
    next: usize, // never beyond `Token::End`
    depth: usize,
    patterns: BTreeMap<String, Test>,
    pattern_weight: usize,
    time: RangeInclusive<Millis>,
    step: Millis,
}

impl<'a> Parser<'a> {
    fn new(query: &'a str, time: RangeInclusive<Millis>, step: Millis) -> Result<Self> {
        let tokens = lexer::tokens(query)?;
        Ok(Self { query, tokens, next: 0, depth: 0, patterns: BTreeMap::new(), pattern_weight: 0, time, step })
    }

    /// An expression whose operators have at least the precedence `lowest`.
    fn expression(&mut self, lowest: u8) -> Result<Expr> {
        self.descend()?;
        let mut left = self.operand()?;
        loop {
            // A chain grows in height without any recursion of the parser.
            if left.height() > limits::DEPTH {
                return Err(self.too_deep());
            }
            let at = self.next;
            let Some((operator, tighter)) = self.operator(lowest) else { break };
            left = self.binary(at, left, operator, tighter)?;
        }
        self.depth -= 1;
        Ok(left)
    }

    /// Consumes an operator, and returns it with the lowest precedence allowed within its right operand.
    fn operator(&mut self, lowest: u8) -> Option<(Operator, u8)> {
        let (_, precedence, operator) = OPERATORS.iter().find(|row| row.1 >= lowest && self.sees(0, row.0))?;
        self.next += 1;
        Some((*operator, POWER.min(precedence + 1)))
    }

    fn binary(&mut self, at: usize, left: Expr, operator: Operator, tighter: u8) -> Result<Expr> {
        let is_bool = self.take("bool");
        let matching = self.grouping("on", "ignoring")?;
        let side =
            matching.as_ref().and_then(|_| self.either(("group_left", Side::Left), ("group_right", Side::Right)));
        let taken = if side.is_some() && self.sees(0, "(") { self.names()? } else { BTreeSet::new() };
        let matching = matching.unwrap_or(Grouping { names: BTreeSet::new(), keeps_named: false });
        let right = self.expression(tighter)?;
        let binary = Binary { operator, left, right, is_bool, matching, many: side.map(|side| (side, taken)) };
        match fault(&binary) {
            Some(what) => Err(self.error(at, what)),
            None => Ok(Expr::Binary(Box::new(binary))),
        }
    }

    fn operand(&mut self) -> Result<Expr> {
        let at = self.next;
        if let Some(is_negative) = self.either(("-", true), ("+", false)) {
            let inner = self.expression(POWER)?;
            if !matches!(inner.kind(), Type::Scalar | Type::Vector) {
                return Err(self.error(at, "a sign is only allowed before a scalar or an instant vector"));
            }
            return Ok(if is_negative { Expr::Negate(Box::new(inner)) } else { inner });
        }
        let mut is_bracketed = self.take("(");
        let mut expr = if is_bracketed { self.expression(0)? } else { self.atom()? };
        if is_bracketed {
            self.expect(")")?;
        }
        loop {
            if self.sees(0, "[") {
                expr = self.range(expr, is_bracketed)?;
                is_bracketed = false;
            } else if self.sees(0, "offset") || self.sees(0, "@") {
                match &mut expr {
                    Expr::Select(selector) | Expr::Range(selector, _) if !is_bracketed => {
                        self.shift(&mut selector.shift)?;
                    }
                    Expr::Subquery(subquery) if !is_bracketed => self.shift(&mut subquery.shift)?,
                    _ => return Err(self.error(self.next, "offset and @ must follow a selector or a subquery")),
                }
            } else {
                return Ok(expr);
            }
        }
    }

    fn atom(&mut self) -> Result<Expr> {
        let is_applied = ["(", "by", "without"].iter().any(|text| self.sees(1, text));
        let literal = match self.peek() {
            Token::Number(value) => Expr::Number(*value),
            Token::Text(text) => Expr::Text(text.clone()),
            Token::Word(_) if self.sees(0, "inf") => Expr::Number(f64::INFINITY),
            Token::Word(_) if self.sees(0, "nan") => Expr::Number(f64::NAN),
            &Token::Word(name) if is_applied => {
                return match AGGREGATORS.iter().find(|row| self.sees(0, row.0)) {
                    Some((_, aggregator, types)) => self.aggregate(name, *aggregator, types),
                    None => self.call(name),
                };
            }
            _ => return self.selector().map(Expr::Select),
        };
        self.next += 1;
        Ok(literal)
    }

    fn aggregate(&mut self, name: &str, aggregator: Aggregator, types: &[Type]) -> Result<Expr> {
        let at = self.next;
        self.next += 1;
        let before = self.grouping("by", "without")?;
        let mut arguments = self.arguments(name, types, types.len()..=types.len())?;
        let grouping = if before.is_some() { before } else { self.grouping("by", "without")? };
        let grouping = grouping.unwrap_or(Grouping { names: BTreeSet::new(), keeps_named: true });
        let inner = arguments.pop().ok_or_else(|| self.error(at, "aggregation has no argument"))?;
        Ok(Expr::Aggregate(Box::new(Aggregate { aggregator, grouping, parameter: arguments.pop(), inner })))
    }

    fn call(&mut self, name: &str) -> Result<Expr> {
        if EXPERIMENTAL.contains(&name) {
            return Err(self.unexpected("an expression"));
        }
        let function = functions::find(name).map_err(|what| self.error(self.next, what))?;
        self.next += 1;
        Ok(Expr::Call(function, self.arguments(name, function.types, function.counts.clone())?))
    }

    /// Arguments beyond `types` have the last type.
    fn arguments(&mut self, name: &str, types: &[Type], counts: RangeInclusive<usize>) -> Result<Vec<Expr>> {
        let (opening, mut arguments) = (self.next, Vec::new());
        self.expect("(")?;
        while !self.take(")") {
            if !arguments.is_empty() && !self.take(",") {
                return Err(self.unexpected("\",\" or \")\""));
            }
            let at = self.next;
            let argument = self.expression(0)?;
            arguments.push(match types.get(arguments.len()).or(types.last()) {
                Some(wanted) => self.typed(at, argument, *wanted, name)?,
                None => argument,
            });
        }
        if !counts.contains(&arguments.len()) {
            return Err(self.error(opening, format!("{name:?} does not take {} argument(s)", arguments.len())));
        }
        Ok(arguments)
    }

    fn typed(&mut self, at: usize, argument: Expr, wanted: Type, name: &str) -> Result<Expr> {
        if let (Type::Pattern, Expr::Text(text)) = (wanted, &argument)
            && let Test::Matches(pattern) = self.pattern(at, text)?
        {
            return Ok(Expr::Pattern(pattern));
        }
        if argument.kind() != wanted {
            let (wanted, found) = (wanted.name(), argument.kind().name());
            return Err(self.error(at, format!("expected type {wanted} in call to {name:?}, got {found}")));
        }
        Ok(argument)
    }

    fn grouping(&mut self, keeping: &str, dropping: &str) -> Result<Option<Grouping>> {
        let Some(keeps_named) = self.either((keeping, true), (dropping, false)) else { return Ok(None) };
        Ok(Some(Grouping { names: self.names()?, keeps_named }))
    }

    fn names(&mut self) -> Result<BTreeSet<String>> {
        let mut names = BTreeSet::new();
        self.expect("(")?;
        while !self.take(")") {
            names.insert(self.label()?);
            if !self.take(",") && !self.sees(0, ")") {
                return Err(self.unexpected("\",\" or \")\""));
            }
        }
        Ok(names)
    }

    fn label(&mut self) -> Result<String> {
        let name = match self.peek() {
            Token::Word(name) if !name.contains(':') => (*name).to_owned(),
            Token::Text(name) if !name.is_empty() => name.clone(),
            _ => return Err(self.unexpected("the name of a label")),
        };
        self.next += 1;
        Ok(name)
    }

    fn selector(&mut self) -> Result<Selector> {
        let (at, mut matchers) = (self.next, Vec::new());
        match *self.peek() {
            Token::Word(name) => {
                matchers.push(Matcher::equals(NAME, name));
                self.next += 1;
            }
            Token::Sign("{") => (),
            _ => return Err(self.unexpected("an expression")),
        }
        let is_named = !matchers.is_empty();
        if self.take("{") {
            while !self.take("}") {
                matchers.push(self.matcher()?);
                if !self.take(",") && !self.sees(0, "}") {
                    return Err(self.unexpected("\",\" or \"}\""));
                }
            }
        }
        if is_named && matchers[1..].iter().any(|matcher| matcher.name == NAME) {
            return Err(self.error(at, "metric name must not be set twice"));
        }
        if matchers.iter().all(|matcher| matcher.accepts("")) {
            return Err(self.error(at, "vector selector must contain at least one non-empty matcher"));
        }
        Ok(Selector { matchers, shift: Shift::default() })
    }

    fn matcher(&mut self) -> Result<Matcher> {
        let is_quoted = matches!(self.peek(), Token::Text(_));
        let name = self.label()?;
        let sign = match *self.peek() {
            Token::Sign(sign @ ("=" | "!=" | "=~" | "!~")) => sign,
            _ if is_quoted => return Ok(Matcher::equals(NAME, &name)),
            _ => return Err(self.unexpected("one of =, !=, =~ and !~")),
        };
        self.next += 1;
        let Token::Text(value) = self.peek().clone() else { return Err(self.unexpected("a string")) };
        let test = if sign.ends_with('~') { self.pattern(self.next, &value)? } else { Test::Equals(value) };
        self.next += 1;
        Ok(Matcher { name, test, is_negated: sign.starts_with('!') })
    }

    fn pattern(&mut self, at: usize, text: &str) -> Result<Test> {
        if let Some(test) = self.patterns.get(text) {
            return Ok(test.clone());
        }
        if self.patterns.len() == limits::PATTERNS {
            return Err(self.error(at, format!("query has more than {} regular expressions", limits::PATTERNS)));
        }
        self.pattern_weight += pattern::weight(text);
        pattern::check_weight(self.pattern_weight)
            .map_err(|reason| self.error(at, format!("regular expressions of the query have {reason}")))?;
        let test = Test::pattern(text).map_err(|error| {
            // The lines before the last repeat the pattern.
            let reason = error.to_string().lines().last().unwrap_or_default().replace("error: ", "");
            self.error(at, format!("invalid regular expression: {reason}"))
        })?;
        if matches!(&test, Test::Matches(pattern) if pattern.captures_len() - 1 > limits::PATTERN_GROUPS) {
            return Err(self.error(at, format!("regular expression has more than {} groups", limits::PATTERN_GROUPS)));
        }
        self.patterns.insert(text.to_owned(), test.clone());
        Ok(test)
    }

    /// `[range]` or `[range:step]` after `inner`.
    fn range(&mut self, inner: Expr, is_bracketed: bool) -> Result<Expr> {
        let at = self.next;
        self.expect("[")?;
        let range = self.positive_duration()?;
        if self.take(":") {
            let step = if self.sees(0, "]") { limits::SUBQUERY_STEP } else { self.positive_duration()? };
            self.expect("]")?;
            if inner.kind() != Type::Vector {
                return Err(self.error(at, "subquery is only allowed on an instant vector"));
            }
            return Ok(Expr::Subquery(Box::new(Subquery { inner, range, step, shift: Shift::default() })));
        }
        self.expect("]")?;
        match inner {
            Expr::Select(selector) if !is_bracketed => match selector.shift {
                Shift { at: None, offset: None } => Ok(Expr::Range(selector, range)),
                _ => Err(self.error(at, "offset and @ must follow the range")),
            },
            _ => Err(self.error(at, "ranges only allowed for vector selectors")),
        }
    }

    fn shift(&mut self, shift: &mut Shift) -> Result<()> {
        let at = self.next;
        let earlier = if self.take("offset") {
            // `offset 2 ^ 2` is a power of the series: an operator belongs to an offset only inside parentheses.
            let seconds = self.seconds_operand(POWER + 1)?;
            shift.offset.replace(self.millis(at, seconds, limits::DURATION)?)
        } else {
            self.expect("@")?;
            shift.at.replace(self.instant()?)
        };
        earlier.map_or(Ok(()), |_| Err(self.error(at, "offset and @ may not be set multiple times")))
    }

    fn instant(&mut self) -> Result<Millis> {
        if let Some(time) = self.either(("start", *self.time.start()), ("end", *self.time.end())) {
            return self.expect("(").and_then(|()| self.expect(")")).map(|()| time);
        }
        let sign = self.either(("-", -1.0), ("+", 1.0)).unwrap_or(1.0);
        let Token::Number(seconds) = *self.peek() else { return Err(self.unexpected("a time")) };
        self.next += 1;
        self.millis(self.next - 1, sign * seconds, limits::TIME)
    }

    fn positive_duration(&mut self) -> Result<Millis> {
        let at = self.next;
        let seconds = self.seconds(0)?;
        let millis = self.millis(at, seconds, limits::DURATION)?;
        if millis > 0 { Ok(millis) } else { Err(self.error(at, "duration must be greater than 0")) }
    }

    /// Computes a duration such as `2 * step() + 1m`.
    fn seconds(&mut self, lowest: u8) -> Result<f64> {
        self.descend()?;
        let mut left = self.seconds_operand(POWER)?;
        while let Some((operator, tighter)) = self.operator(lowest) {
            let Operator::Arithmetic(apply) = operator else {
                return Err(self.error(self.next - 1, "only arithmetic is allowed in a duration"));
            };
            left = apply(left, self.seconds(tighter)?);
        }
        self.depth -= 1;
        Ok(left)
    }

    /// Parses an operand of a duration. `signed` is the lowest precedence allowed after a sign.
    fn seconds_operand(&mut self, signed: u8) -> Result<f64> {
        if let Some(sign) = self.either(("-", -1.0), ("+", 1.0)) {
            return Ok(sign * self.seconds(signed)?);
        }
        if let Token::Number(seconds) = *self.peek() {
            self.next += 1;
            return Ok(seconds);
        }
        let whole = self.time.end() - self.time.start();
        let seconds = if let Some(millis) = self.either(("step", self.step), ("range", whole)) {
            self.expect("(")?;
            millis as f64 / 1000.0
        } else if let Some(is_min) = self.either(("min_of", true), ("max_of", false)) {
            self.expect("(")?;
            let first = self.seconds(0)?;
            self.expect(",")?;
            let second = self.seconds(0)?;
            if is_min { first.min(second) } else { first.max(second) }
        } else if self.take("(") {
            self.seconds(0)?
        } else {
            return Err(self.unexpected("a duration"));
        };
        self.expect(")").map(|()| seconds)
    }

    fn millis(&self, at: usize, seconds: f64, most: Millis) -> Result<Millis> {
        let millis = (seconds * 1000.0).round();
        if millis.abs() <= most as f64 { Ok(millis as Millis) } else { Err(self.error(at, "time is out of range")) }
    }

    fn descend(&mut self) -> Result<()> {
        self.depth += 1;
        if self.depth > limits::DEPTH { Err(self.too_deep()) } else { Ok(()) }
    }

    fn end(&self) -> Result<()> {
        if *self.peek() == Token::End { Ok(()) } else { Err(self.unexpected("the end")) }
    }

    fn peek(&self) -> &Token<'a> {
        &self.tokens[self.next].1
    }

    /// Whether the token `ahead` of the next is the sign or the keyword `text`.
    fn sees(&self, ahead: usize, text: &str) -> bool {
        match self.tokens.get(self.next + ahead) {
            Some((_, Token::Word(word))) => word.eq_ignore_ascii_case(text),
            Some((_, Token::Sign(sign))) => *sign == text,
            _ => false,
        }
    }

    fn take(&mut self, text: &str) -> bool {
        let is_there = self.sees(0, text);
        self.next += usize::from(is_there);
        is_there
    }

    /// Takes one of two tokens, and returns the value that goes with it.
    fn either<T>(&mut self, one: (&str, T), other: (&str, T)) -> Option<T> {
        [one, other].into_iter().find(|(text, _)| self.take(text)).map(|(_, value)| value)
    }

    fn expect(&mut self, text: &str) -> Result<()> {
        if self.take(text) { Ok(()) } else { Err(self.unexpected(&format!("{text:?}"))) }
    }

    fn unexpected(&self, wanted: &str) -> Error {
        let found = match self.peek() {
            Token::Word(word) if EXPERIMENTAL.contains(word) => {
                return self.error(self.next, format!("modifier {word:?} is experimental and not supported"));
            }
            Token::Word(text) | Token::Sign(text) => format!("{text:?}"),
            Token::Number(_) => "number".to_owned(),
            Token::Text(_) => "string".to_owned(),
            Token::End => "end of input".to_owned(),
        };
        self.error(self.next, format!("unexpected {found}, expected {wanted}"))
    }

    fn too_deep(&self) -> Error {
        self.error(self.next, format!("expression is more than {} levels deep", limits::DEPTH))
    }

    /// An error at the token with the index `at`.
    fn error(&self, at: usize, what: impl Into<String>) -> Error {
        lexer::error(self.query, self.tokens[at].0, what.into())
    }
}

/// The first rule for operands and modifiers that `binary` breaks.
fn fault(binary: &Binary) -> Option<&'static str> {
    let kinds = [binary.left.kind(), binary.right.kind()];
    let has_scalar = kinds.contains(&Type::Scalar);
    let compares = matches!(binary.operator, Operator::Comparison(_));
    let is_set = matches!(binary.operator, Operator::And | Operator::Or | Operator::Unless);
    let takes_matched = binary.many.as_ref().is_some_and(|(_, taken)| !taken.is_disjoint(&binary.matching.names));
    let rules = [
        (
            kinds.iter().any(|kind| !matches!(kind, Type::Scalar | Type::Vector)),
            "binary expression must contain only scalar and instant vector types",
        ),
        (binary.is_bool && !compares, "bool modifier can only be used on comparison operators"),
        (compares && !binary.is_bool && kinds == [Type::Scalar; 2], "comparisons between scalars must use bool"),
        (is_set && has_scalar, "set operator not allowed in binary scalar expression"),
        (is_set && binary.many.is_some(), "no grouping allowed for set operations"),
        (has_scalar && !binary.matching.names.is_empty(), "vector matching only allowed between instant vectors"),
        (takes_matched && binary.matching.keeps_named, "label must not occur in on and group clause at once"),
    ];
    rules.into_iter().find(|(is_broken, _)| *is_broken).map(|(_, what)| what)
}
