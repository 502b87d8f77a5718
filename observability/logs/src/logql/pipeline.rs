//! The log pipeline: a stream selector with its stages, and their effect on one line. Pure.
//!
//! Always holds: in a pipeline without parsers and formatters, labels are evaluated once per stream, and filtering a
//! line allocates nothing.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::LazyLock;

use memchr::memmem::Finder;
use regex::bytes::Regex;

use super::extract::Parser;
use super::limits::{LABEL_OVERHEAD_BYTES, NEEDLES, ROW_BYTES};
use super::regexp::Regexp;
use super::words::{Conversion, split_name};
use crate::batch::Labels;
use crate::search::Needle;

pub(super) const ERROR: &str = "__error__";
const ERROR_DETAILS: &str = "__error_details__";

static COLOURS: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\x1b\[[0-?]*[ -/]*[@-~]").expect("the expression is valid"));

/// The default selects every line of every stream.
#[derive(Default)]
pub(crate) struct Pipeline {
    pub(super) matchers: Vec<Matcher>,
    /// The line filters before the first stage that changes the line. They run first, wherever they were written.
    filters: Vec<LineFilter>,
    stages: Vec<Stage>,
    /// Whether `stages` look at the line. If not, they do the same to all lines of a stream.
    pub(super) stages_read_line: bool,
}

impl Pipeline {
    pub(super) fn push(&mut self, stage: Stage) {
        let is_changed = self.stages.iter().any(|stage| matches!(stage, Stage::Decolorize | Stage::LineFormat(_)));
        match stage {
            // Grafana's query builder begins each query with an empty filter.
            Stage::Line(LineFilter { is_negated: false, any }) if any.iter().any(Sought::is_empty) => (),
            Stage::Line(filter) if !is_changed => self.filters.push(filter),
            _ => {
                self.stages_read_line |=
                    !matches!(stage, Stage::Label(_) | Stage::Drop(_) | Stage::Keep(_) | Stage::Unwrap(..));
                self.stages.push(stage);
            }
        }
    }

    /// The stream selector alone.
    pub(crate) fn without_stages(self) -> Self {
        Self { matchers: self.matchers, ..Self::default() }
    }

    pub(super) fn selects(&self, stream: &Labels) -> bool {
        self.matchers.iter().all(|matcher| matcher.accepts(stream.get(&matcher.name).map_or("", String::as_str)))
            && (self.stages_read_line || self.stages.is_empty() || self.run(stream, b"").is_some())
    }

    pub(super) fn needles(&self) -> Vec<Needle> {
        let mut needles = Vec::new();
        for filter in self.filters.iter().filter(|filter| !filter.is_negated) {
            match filter.any.as_slice() {
                [Sought::Text(text)] => needles.push(Needle { text: text.needle().to_vec(), ignores_case: false }),
                [Sought::Regexp(regexp)] => needles.extend_from_slice(&regexp.needles),
                _ => (),
            }
        }
        needles.sort_by_key(|needle| Reverse(needle.text.len()));
        needles.truncate(NEEDLES);
        needles
    }

    /// Whether one line may take so long that a search has to check for cancellation before each.
    pub(super) fn may_be_slow(&self) -> bool {
        let mut sought = self.filters.iter().flat_map(|filter| &filter.any);
        self.stages_read_line || sought.any(|sought| matches!(sought, Sought::Regexp(_)))
    }

    pub(super) fn needs_text(&self) -> bool {
        self.stages_read_line || !self.filters.is_empty()
    }

    /// Whether a line of a selected stream is wanted.
    pub(super) fn accepts(&self, stream: &Labels, line: &[u8]) -> bool {
        self.passes_filters(line) && (!self.stages_read_line || self.run(stream, line).is_some())
    }

    pub(super) fn passes_filters(&self, line: &[u8]) -> bool {
        self.filters.iter().all(|filter| filter.accepts(line))
    }

    /// Runs the stages on a line that has passed the filters; `None` if a stage drops it.
    pub(super) fn run<'a>(&'a self, stream: &'a Labels, line: &'a [u8]) -> Option<Row<'a>> {
        let labels = stream.iter().map(|(name, value)| (name.into(), value.into())).collect();
        let mut row = Row { stream, labels, line: line.into(), unwrapped: None, budget: ROW_BYTES };
        self.stages.iter().all(|stage| stage.apply(&mut row)).then_some(row)
    }
}

/// A line on its way through the stages.
pub(super) struct Row<'a> {
    stream: &'a Labels,
    labels: BTreeMap<Cow<'a, str>, Cow<'a, str>>,
    pub line: Cow<'a, [u8]>,
    pub unwrapped: Option<f64>,
    /// The remaining budget of [`ROW_BYTES`].
    budget: usize,
}

impl Row<'_> {
    /// The value of a label; empty if there is none.
    pub(super) fn get(&self, name: &str) -> &str {
        self.labels.get(name).map_or("", |value| value)
    }

    pub(super) fn labels(&self, is_wanted: impl Fn(&str) -> bool) -> Labels {
        let wanted = self.labels.iter().filter(|(name, _)| is_wanted(name));
        wanted.map(|(name, value)| (name.to_string(), value.to_string())).collect()
    }

    /// Adds an extracted label. It never replaces one, so a line cannot pose as one of another stream.
    pub(super) fn add(&mut self, mut name: String, value: String) {
        if self.stream.contains_key(&name) {
            name += "_extracted";
        }
        if self.reserve(name.len() + value.len() + LABEL_OVERHEAD_BYTES) {
            self.labels.entry(name.into()).or_insert(value.into());
        }
    }

    /// Marks the line with an error, unless it has one.
    pub(super) fn fail(&mut self, error: &'static str, details: impl ToString) {
        if self.get(ERROR).is_empty() {
            self.labels.extend([(ERROR.into(), error.into()), (ERROR_DETAILS.into(), details.to_string().into())]);
        }
    }

    pub(super) fn reserve(&mut self, bytes: usize) -> bool {
        let left = self.budget.checked_sub(bytes);
        self.budget = left.unwrap_or(0);
        if left.is_none() {
            self.fail("TooLargeErr", "the stages make too much of this line");
        }
        left.is_some()
    }
}

pub(super) enum Stage {
    Line(LineFilter),
    Label(Condition),
    Parse(Parser),
    Drop(Vec<Matcher>),
    Keep(Vec<Matcher>),
    Decolorize,
    LineFormat(Template),
    /// Each label with its new value, and with the label that it renames.
    LabelFormat(Vec<(String, Template, Option<String>)>),
    Unwrap(String, Conversion),
}

impl Stage {
    /// Applies the stage, and returns whether the line is kept.
    fn apply<'a>(&'a self, row: &mut Row<'a>) -> bool {
        let names = |matchers: &[Matcher], name: &str, value: &str| {
            matchers.iter().any(|matcher| matcher.name == name && matcher.accepts(value))
        };
        match self {
            Self::Line(filter) => return filter.accepts(&row.line),
            Self::Label(condition) => return condition.holds(row),
            Self::Parse(parser) => {
                let line = std::mem::take(&mut row.line);
                parser.extract(&String::from_utf8_lossy(&line), row);
                row.line = line;
            }
            Self::Drop(matchers) => row.labels.retain(|name, value| !names(matchers, name, value)),
            Self::Keep(matchers) => {
                row.labels.retain(|name, value| name == ERROR || name == ERROR_DETAILS || names(matchers, name, value));
            }
            Self::Decolorize => {
                if let Cow::Owned(plain) = COLOURS.replace_all(&row.line, b"") {
                    row.line = plain.into();
                }
            }
            Self::LineFormat(template) => {
                if let Some(line) = template.render(row) {
                    row.line = line.into();
                }
            }
            Self::LabelFormat(changes) => {
                for (name, template, renamed) in changes {
                    let Some(value) = template.render(row) else { break };
                    let had_old = renamed.as_deref().map(|old| row.labels.remove(old).is_some());
                    if !value.is_empty() {
                        row.labels.insert(name.into(), String::from_utf8_lossy(&value).into_owned().into());
                    } else if had_old != Some(false) {
                        row.labels.remove(name.as_str());
                    }
                }
            }
            Self::Unwrap(name, convert) => {
                let Some(value) = row.labels.remove(name.as_str()) else { return !row.get(ERROR).is_empty() };
                row.unwrapped = convert(&value);
                if row.unwrapped.is_none() {
                    row.fail("SampleExtractionErr", format_args!("the value of {name} cannot be converted"));
                }
            }
        }
        true
    }
}

pub(super) struct LineFilter {
    pub is_negated: bool,
    pub any: Vec<Sought>,
}

pub(super) enum Sought {
    Text(Box<Finder<'static>>),
    Regexp(Regexp),
}

impl Sought {
    fn is_empty(&self) -> bool {
        matches!(self, Self::Text(text) if text.needle().is_empty())
    }
}

impl LineFilter {
    fn accepts(&self, line: &[u8]) -> bool {
        let is_there = |sought: &Sought| match sought {
            Sought::Text(text) => text.find(line).is_some(),
            Sought::Regexp(regexp) => regexp.regex.is_match(line),
        };
        self.any.iter().any(is_there) != self.is_negated
    }
}

pub(super) struct Matcher {
    pub name: String,
    pub is_negated: bool,
    pub value: Value,
}

pub(super) enum Value {
    Any,
    Text(String),
    Regexp(Regexp),
}

impl Matcher {
    fn accepts(&self, value: &str) -> bool {
        let is_alike = match &self.value {
            Value::Any => true,
            Value::Text(text) => text == value,
            Value::Regexp(regexp) => regexp.regex.is_match(value.as_bytes()),
        };
        is_alike != self.is_negated
    }
}

pub(super) type Comparison = fn(&f64, &f64) -> bool;

pub(super) enum Condition {
    Text(Matcher),
    Amount { name: String, convert: Conversion, compare: Comparison, with: f64 },
    All(Vec<Condition>),
    Any(Vec<Condition>),
}

impl Condition {
    fn holds(&self, row: &mut Row<'_>) -> bool {
        match self {
            Self::Text(matcher) => matcher.accepts(row.get(&matcher.name)),
            Self::Amount { name, .. } if row.get(name).is_empty() => false,
            Self::Amount { name, convert, compare, with } => match convert(row.get(name)) {
                Some(amount) => compare(&amount, with),
                // The line stays, so that the user sees why the filter could not be evaluated.
                None => {
                    row.fail("LabelFilterErr", format_args!("the value of {name} cannot be converted"));
                    true
                }
            },
            Self::All(conditions) => conditions.iter().all(|condition| condition.holds(row)),
            Self::Any(conditions) => conditions.iter().any(|condition| condition.holds(row)),
        }
    }
}

pub(super) struct Template(pub Vec<Piece>);

pub(super) enum Piece {
    Text(String),
    Label(String),
    Line,
}

impl Template {
    pub(super) fn new(text: String) -> Result<Self, String> {
        let (mut rest, mut pieces) = (text.as_str(), Vec::new());
        while let Some((before, action)) = rest.split_once("{{") {
            let (action, after) = action.split_once("}}").ok_or("the template lacks a }}")?;
            let piece = match action.trim().strip_prefix('.').map(split_name) {
                Some((name, "")) if !name.is_empty() => Piece::Label(name.to_owned()),
                _ if action.trim() == "__line__" => Piece::Line,
                _ => {
                    return Err(format!("{{{{{action}}}}} is not supported, only {{{{.label}}}} and {{{{__line__}}}}"));
                }
            };
            pieces.extend([Piece::Text(before.to_owned()), piece]);
            rest = after;
        }
        pieces.push(Piece::Text(rest.to_owned()));
        Ok(Self(pieces))
    }

    /// Renders the template; `None` if that exceeds the row's budget.
    fn render(&self, row: &mut Row<'_>) -> Option<Vec<u8>> {
        let bytes = self.pieces(row).map(<[u8]>::len).sum();
        row.reserve(bytes).then(|| self.pieces(row).collect::<Vec<_>>().concat())
    }

    fn pieces<'a>(&'a self, row: &'a Row<'_>) -> impl Iterator<Item = &'a [u8]> {
        self.0.iter().map(|piece| match piece {
            Piece::Text(text) => text.as_bytes(),
            Piece::Label(name) => row.get(name).as_bytes(),
            Piece::Line => &row.line,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracted_labels_stop_exactly_at_their_limit() {
        let stream = Labels::default();
        for size in ROW_BYTES - 1..=ROW_BYTES + 1 {
            let mut row = Row {
                stream: &stream,
                labels: BTreeMap::new(),
                line: Cow::default(),
                unwrapped: None,
                budget: ROW_BYTES,
            };
            row.add("a".to_owned(), "x".repeat(size - 1 - LABEL_OVERHEAD_BYTES));
            assert_eq!((row.get("a").is_empty(), row.get(ERROR).is_empty()), (size > ROW_BYTES, size <= ROW_BYTES));
        }
    }
}
