//! The LogQL parser: text to a [`Query`] that is ready to run. Pure.
//!
//! Always holds: a LogQL feature that this subset lacks is rejected by name, with its line and column.

use memchr::memmem::Finder;

use super::buckets::{Fold, Measure, Window};
use super::extract::{self, Parser, Step};
use super::metric::{Aggregation, Expression, Grouping, Operator};
use super::pipeline::{Comparison, Condition, LineFilter, Matcher, Piece, Pipeline, Sought, Stage, Template, Value};
use super::scanner::{Parsed, Scanner};
use super::words::{self, Conversion};

/// Line filter operators, each with whether it is negated and whether it takes a regular expression.
const LINE_FILTERS: [(&str, (bool, bool)); 4] =
    [("|=", (false, false)), ("!=", (true, false)), ("|~", (false, true)), ("!~", (true, true))];
const MATCHERS: [(&str, (bool, bool)); 4] =
    [("=~", (false, true)), ("!~", (true, true)), ("!=", (true, false)), ("=", (false, false))];
const COMPARISONS: [(&str, Comparison); 6] =
    [("==", f64::eq), ("!=", f64::ne), (">=", f64::ge), ("<=", f64::le), (">", f64::gt), ("<", f64::lt)];
const CONVERSIONS: [(&str, Conversion); 3] =
    [("duration", words::seconds), ("duration_seconds", words::seconds), ("bytes", words::size)];
/// Binary operators with their precedence. Comparisons come between `unless` and `+`.
const OPERATORS: [(&str, (u8, Operator)); 9] = [
    ("or", (1, Operator::Or)),
    ("and", (2, Operator::And)),
    ("unless", (2, Operator::Unless)),
    ("+", (4, Operator::Arithmetic(|left, right| left + right))),
    ("-", (4, Operator::Arithmetic(|left, right| left - right))),
    ("*", (5, TIMES)),
    ("/", (5, Operator::Arithmetic(|left, right| left / right))),
    ("%", (5, Operator::Arithmetic(|left, right| left % right))),
    ("^", (POWER_BINDING, Operator::Arithmetic(f64::powf))),
];
const TIMES: Operator = Operator::Arithmetic(|left, right| left * right);
const COMPARISON_BINDING: u8 = 3;
const POWER_BINDING: u8 = 6;
/// Range aggregations, each with what it measures of a line, how it folds the measures, and whether it divides by the
/// range.
const WINDOWS: [(&str, (Measure, Fold, bool)); 9] = [
    ("count_over_time", (Measure::Lines, Fold::Sum, false)),
    ("rate", (Measure::Lines, Fold::Sum, true)),
    ("bytes_over_time", (Measure::Bytes, Fold::Sum, false)),
    ("bytes_rate", (Measure::Bytes, Fold::Sum, true)),
    ("absent_over_time", (Measure::Absence, Fold::Count, false)),
    ("sum_over_time", (Measure::Unwrapped, Fold::Sum, false)),
    ("avg_over_time", (Measure::Unwrapped, Fold::Mean, false)),
    ("min_over_time", (Measure::Unwrapped, Fold::Min, false)),
    ("max_over_time", (Measure::Unwrapped, Fold::Max, false)),
];
const AGGREGATIONS: [(&str, Aggregation); 7] = [
    ("sum", Aggregation::Fold(Fold::Sum)),
    ("avg", Aggregation::Fold(Fold::Mean)),
    ("min", Aggregation::Fold(Fold::Min)),
    ("max", Aggregation::Fold(Fold::Max)),
    ("count", Aggregation::Fold(Fold::Count)),
    ("topk", Aggregation::First { count: 0, is_descending: true }),
    ("bottomk", Aggregation::First { count: 0, is_descending: false }),
];

pub(crate) enum Query {
    Lines(Pipeline),
    Metric(Expression),
}

pub(crate) fn query(text: &str) -> Parsed<Query> {
    let mut scanner = Scanner::new(text)?;
    let query = match scanner.is_at_selector() {
        true => Query::Lines(scanner.pipeline(&mut None)?),
        false => Query::Metric(scanner.expression(0)?),
    };
    if scanner.rest.is_empty() { Ok(query) } else { scanner.unexpected("the end of the query") }
}

impl Scanner<'_> {
    fn is_at_selector(&self) -> bool {
        self.rest.trim_start_matches(|letter: char| letter == '(' || letter.is_whitespace()).starts_with('{')
    }

    /// Parses a stream selector and its stages. `is_unwrapped` is `None` outside a metric query.
    fn pipeline(&mut self, is_unwrapped: &mut Option<bool>) -> Parsed<Pipeline> {
        let mut pipeline = Pipeline::default();
        if self.is_at("(") {
            pipeline = self.bracketed(|inside| inside.pipeline(is_unwrapped))?;
        } else {
            self.expect("{")?;
            if !self.is_at("}") {
                pipeline.matchers = self.list(|item| item.matcher(false))?;
            }
            self.expect("}")?;
        }
        self.stages(&mut pipeline, is_unwrapped)?;
        Ok(pipeline)
    }

    fn matcher(&mut self, may_be_bare: bool) -> Parsed<Matcher> {
        let name = self.name()?;
        match self.take_any(&MATCHERS) {
            Some(kind) => self.matcher_of(name, kind),
            None if may_be_bare => Ok(Matcher { name, is_negated: false, value: Value::Any }),
            None => self.unexpected("=, !=, =~ or !~"),
        }
    }

    fn matcher_of(&mut self, name: String, (is_negated, is_regexp): (bool, bool)) -> Parsed<Matcher> {
        let value = if is_regexp { Value::Regexp(self.regexp(true)?) } else { Value::Text(self.string(Ok)?) };
        Ok(Matcher { name, is_negated, value })
    }

    fn stages(&mut self, pipeline: &mut Pipeline, is_unwrapped: &mut Option<bool>) -> Parsed<()> {
        loop {
            self.refuse_any(&["|>", "!>"])?;
            let stage = match self.take_any(&LINE_FILTERS) {
                Some((is_negated, is_regexp)) => self.line_filter(is_negated, is_regexp)?,
                None if !self.take("|") => return Ok(()),
                None if !self.is_at("unwrap") => self.stage()?,
                None if is_unwrapped.replace(true) == Some(false) => self.unwrap()?,
                None => return self.fail("unwrap belongs into a metric query, once"),
            };
            self.count_part()?;
            pipeline.push(stage);
        }
    }

    fn line_filter(&mut self, is_negated: bool, is_regexp: bool) -> Parsed<Stage> {
        let mut any = Vec::new();
        while any.is_empty() || self.take("or") {
            any.push(match is_regexp {
                true => Sought::Regexp(self.regexp(false)?),
                false => Sought::Text(Box::new(Finder::new(&self.string(Ok)?).into_owned())),
            });
        }
        Ok(Stage::Line(LineFilter { is_negated, any }))
    }

    fn stage(&mut self) -> Parsed<Stage> {
        self.refuse_any(&["unpack", "distinct"])?;
        let (start, word) = (self.rest, self.word());
        self.take(word);
        Ok(match if self.rest.starts_with(['=', '<', '>']) { "" } else { word } {
            "json" => Stage::Parse(Parser::Json(self.wanted(extract::path, |name| vec![Step::Key(name)])?)),
            "logfmt" => {
                let is_strict = self.take("--strict");
                let (keeps_empty, is_strict) = (self.take("--keep-empty"), self.take("--strict") || is_strict);
                Stage::Parse(Parser::Logfmt { keys: self.wanted(Ok, |name| name)?, is_strict, keeps_empty })
            }
            "regexp" => match self.regexp(false)?.regex {
                regex if regex.capture_names().flatten().next().is_some() => Stage::Parse(Parser::Regexp(regex)),
                _ => return self.fail("the regular expression has no named capture"),
            },
            "pattern" => Stage::Parse(self.string(Parser::pattern)?),
            "drop" => Stage::Drop(self.list(|item| item.matcher(true))?),
            "keep" => Stage::Keep(self.list(|item| item.matcher(true))?),
            "decolorize" => Stage::Decolorize,
            "line_format" => Stage::LineFormat(self.string(Template::new)?),
            "label_format" => Stage::LabelFormat(self.list(Self::label_change)?),
            _ => {
                self.rest = start;
                Stage::Label(self.condition()?)
            }
        })
    }

    /// Parses the labels after `json` or `logfmt`, each with the location of its value: `read` from a string, or else
    /// derived from its name.
    fn wanted<T>(&mut self, read: fn(String) -> Result<T, String>, bare: fn(String) -> T) -> Parsed<Vec<(String, T)>> {
        if self.word().is_empty() {
            return Ok(Vec::new());
        }
        self.list(|item| {
            let name = item.name()?;
            Ok((name.clone(), if item.take("=") { item.string(read)? } else { bare(name) }))
        })
    }

    fn label_change(&mut self) -> Parsed<(String, Template, Option<String>)> {
        let name = self.name()?;
        self.expect("=")?;
        if self.is_at_string() {
            return Ok((name, self.string(Template::new)?, None));
        }
        let old = self.name()?;
        Ok((name, Template(vec![Piece::Label(old.clone())]), Some(old)))
    }

    fn unwrap(&mut self) -> Parsed<Stage> {
        self.expect("unwrap")?;
        let name = self.name()?;
        match CONVERSIONS.iter().find(|(known, _)| *known == name && self.is_at("(")) {
            Some((_, convert)) => Ok(Stage::Unwrap(self.bracketed(Self::name)?, *convert)),
            None => Ok(Stage::Unwrap(name, words::number)),
        }
    }

    /// Parses a label filter. A comma or a space means `and`, which binds tighter than `or`.
    fn condition(&mut self) -> Parsed<Condition> {
        let mut any = Vec::new();
        while any.is_empty() || self.take("or") {
            let mut all = vec![self.predicate()?];
            while self.take("and") || self.take(",") || self.is_at("(") || !matches!(self.word(), "" | "or") {
                all.push(self.predicate()?);
            }
            any.push(Condition::All(all));
        }
        Ok(Condition::Any(any))
    }

    fn predicate(&mut self) -> Parsed<Condition> {
        if self.is_at("(") {
            return self.bracketed(Self::condition);
        }
        let name = self.name()?;
        let start = self.rest;
        if let Some(kind) = self.take_any(&[("==", (false, false))]).or_else(|| self.take_any(&MATCHERS))
            && (kind.1 || self.is_at_string() || self.is_at("ip"))
        {
            return Ok(Condition::Text(self.matcher_of(name, kind)?));
        }
        self.rest = start;
        let compare = self.take_any(&COMPARISONS).or_else(|| self.take("=").then_some(f64::eq as Comparison));
        let Some(compare) = compare else { return self.unexpected("a comparison") };
        let kinds: [Conversion; 3] = [words::number, words::seconds, words::size];
        let read = |text: &str| kinds.into_iter().find_map(|convert| Some((convert, convert(text)?)));
        let (convert, with) = self.amount("a number, a duration or a size", read)?;
        Ok(Condition::Amount { name, convert, compare, with })
    }

    /// Parses an expression whose operators have at least the precedence `least`.
    fn expression(&mut self, least: u8) -> Parsed<Expression> {
        let mut left = self.operand()?;
        loop {
            let start = self.rest;
            let found = match self.take_any(&COMPARISONS) {
                Some(compare) => Some((COMPARISON_BINDING, Operator::Compare { compare, is_bool: self.take("bool") })),
                None => self.take_any(&OPERATORS),
            };
            let Some((binding, operator)) = found.filter(|(binding, _)| *binding >= least) else {
                self.rest = start;
                return Ok(left);
            };
            let matching = self.grouping("on", "ignoring")?.unwrap_or(Grouping::EACH);
            self.refuse_any(&["group_left", "group_right"])?;
            let right = self.nested(|right| right.expression(binding + u8::from(binding != POWER_BINDING)))?;
            left = Expression::binary(left, operator, matching, right).or_else(|why| self.fail(why))?;
        }
    }

    fn operand(&mut self) -> Parsed<Expression> {
        self.count_part()?;
        let number = |scanner: &mut Self| scanner.amount("a number, a function or a bracket", words::number);
        if self.is_at("(") {
            self.bracketed(|inside| inside.expression(0))
        } else if let Some(sign) = self.take_any(&[("-", -1.0), ("+", 1.0)]) {
            let operand = self.nested(|operand| operand.expression(POWER_BINDING))?;
            Expression::binary(Expression::Number(sign), TIMES, Grouping::EACH, operand).or_else(|why| self.fail(why))
        } else if let Some(kind) = self.take_any(&WINDOWS) {
            self.window(kind)
        } else if let Some(aggregation) = self.take_any(&AGGREGATIONS) {
            self.aggregation(aggregation)
        } else if let Some(is_descending) = self.take_any(&[("sort", false), ("sort_desc", true)]) {
            let all = Aggregation::First { count: usize::MAX, is_descending };
            Ok(Expression::aggregate(all, Grouping::ONE, self.bracketed(Self::series)?))
        } else if self.take("vector") {
            self.bracketed(number).map(Expression::Vector)
        } else if !self.word().is_empty() && self.rest[self.word().len()..].trim_start().starts_with(['(', 'b', 'w']) {
            self.fail(&format!("the function {} is not supported", self.word()))
        } else {
            number(self).map(Expression::Number)
        }
    }

    fn series(&mut self) -> Parsed<Expression> {
        match self.expression(0)? {
            Expression::Number(_) => self.fail("a number cannot be aggregated"),
            series => Ok(series),
        }
    }

    fn window(&mut self, (mut measure, fold, is_rate): (Measure, Fold, bool)) -> Parsed<Expression> {
        let mut is_unwrapped = Some(false);
        self.expect("(")?;
        let mut pipeline = self.pipeline(&mut is_unwrapped)?;
        self.expect("[")?;
        let range = self.amount("a duration above zero", |text| words::duration(text).filter(|range| *range > 0))?;
        self.expect("]")?;
        let offset = if self.take("offset") { self.amount("a duration", words::duration)? } else { 0 };
        self.stages(&mut pipeline, &mut is_unwrapped)?;
        match (measure, is_unwrapped == Some(true)) {
            (Measure::Lines, true) if is_rate => measure = Measure::Unwrapped,
            (Measure::Lines | Measure::Bytes, true) => return self.fail("this function takes no unwrap"),
            (Measure::Unwrapped, false) => return self.fail("this function needs an unwrap"),
            _ => (),
        }
        self.expect(")")?;
        let grouping = match fold {
            Fold::Sum => Grouping::EACH,
            Fold::Count => Grouping::ONE,
            Fold::Mean | Fold::Min | Fold::Max => self.grouping("by", "without")?.unwrap_or(Grouping::EACH),
        };
        Ok(Expression::Window(Box::new(Window { pipeline, range, offset, measure, fold, is_rate, grouping })))
    }

    fn aggregation(&mut self, mut aggregation: Aggregation) -> Parsed<Expression> {
        let mut grouping = self.grouping("by", "without")?;
        let inner = self.bracketed(|inside| {
            if let Aggregation::First { count, .. } = &mut aggregation {
                *count = inside.amount("a count above zero", |text| text.parse().ok().filter(|count| *count > 0))?;
                inside.expect(",")?;
            }
            inside.series()
        })?;
        if grouping.is_none() {
            grouping = self.grouping("by", "without")?;
        }
        Ok(Expression::aggregate(aggregation, grouping.unwrap_or(Grouping::ONE), inner))
    }

    fn grouping(&mut self, with: &str, without: &str) -> Parsed<Option<Grouping>> {
        let Some(is_without) = self.take_any(&[(with, false), (without, true)]) else { return Ok(None) };
        let names =
            self.bracketed(|inside| if inside.is_at(")") { Ok(Vec::new()) } else { inside.list(Self::name) })?;
        Ok(Some(Grouping { names, is_without }))
    }
}
