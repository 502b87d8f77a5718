//! Regular expressions in Go's RE2 syntax, and the needles that they require. Pure.
//!
//! Always holds: text that an expression matches contains each of its needles, because both are derived from the same
//! translation.

use pintle_base::regex_size;
use regex::bytes::{Regex, RegexBuilder};
use regex_syntax::hir::{Class, Hir, HirKind};

use super::limits::{CAPTURES_OF_A_PART, DEPTH, REGEXP_PART_BYTES};
use crate::search::Needle;

/// Classes that are ASCII-only in Go, but Unicode-aware in the `regex` crate.
const CLASSES: [(char, &str); 6] = [
    ('d', "[0-9]"),
    ('D', "[^0-9]"),
    ('w', "[[:word:]]"),
    ('W', "[[:^word:]]"),
    ('s', r"[\t\n\f\r ]"),
    ('S', r"[^\t\n\f\r ]"),
];

pub(super) struct Regexp {
    pub regex: Regex,
    pub needles: Vec<Needle>,
}

impl Regexp {
    /// Compiles an expression. An anchored one has to match the whole text. `parts_left` is the query's remaining
    /// budget of [`super::limits::REGEXP_PARTS`].
    pub(super) fn new(text: &str, is_anchored: bool, parts_left: &mut usize) -> Result<Self, String> {
        let (mut translated, classes) = translate(text, text.contains("(?"));
        spend(parts_left, classes.max(possible_classes(text)))?;
        // Only the last line of an error says what is wrong; the others show the translation.
        let invalid = |error: String| {
            let why = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
            format!("invalid regular expression: {why}")
        };
        let mut parser = regex_syntax::ParserBuilder::new().utf8(false).nest_limit(2 * DEPTH as u32).build();
        let hir = parser.parse(&translated).map_err(|error| invalid(error.to_string()))?;
        if is_anchored {
            translated = format!("^(?s:{translated})$");
        }
        // The memory for matching grows with the size of the expression times its captures.
        let (mut size, weight) = (1, 1 + hir.properties().explicit_captures_len() / CAPTURES_OF_A_PART);
        let regex = loop {
            spend(parts_left, size * weight)?;
            let bytes = size * REGEXP_PART_BYTES;
            let build = |text: &str| RegexBuilder::new(text).size_limit(bytes).dfa_size_limit(4 * bytes).build();
            match regex_size::fit(&translated, build) {
                Err(regex::Error::CompiledTooBig(_)) => size *= 4,
                built => break built.map_err(|error| invalid(error.to_string()))?,
            }
        };
        let mut needles = Vec::new();
        end_needle(&mut needles);
        collect_needles(&hir, &mut needles);
        needles.retain(|needle| !needle.text.is_empty());
        Ok(Self { regex, needles })
    }
}

fn spend(parts_left: &mut usize, parts: usize) -> Result<(), &'static str> {
    *parts_left =
        parts_left.checked_sub(parts).ok_or("the regular expressions of the query are too many or too large")?;
    Ok(())
}

/// Estimates the expensive classes from the characters alone. [`translate`] copies some spans unparsed, such as the one
/// after `[:`, and the `regex` crate may find classes in them.
fn possible_classes(text: &str) -> usize {
    let count = |part: &str| text.matches(part).count();
    // Under `(?i)`, the case of each bracket and of each operand of `--` within one may be folded.
    let brackets = text.split_once('[').filter(|_| text.split('?').skip(1).any(has_case_flag));
    let folded = brackets.map_or(0, |(_, rest)| count("[") + rest.matches("--").count());
    (count(r"\p") + count(r"\P")).max(folded)
}

/// Whether `text`, which follows a `?`, starts with flags that include `i`.
fn has_case_flag(text: &str) -> bool {
    text.chars().take_while(|flag| "imsuxRU-".contains(*flag)).any(|flag| flag == 'i')
}

/// Rewrites an expression of Go for the crate `regex`, and counts its classes.
fn translate(text: &str, has_flags: bool) -> (String, usize) {
    let (mut out, mut classes, mut rest, mut is_in_class) = (String::new(), 0, text, false);
    while let Some(letter) = rest.chars().next() {
        let after = &rest[letter.len_utf8()..];
        let through = |ends: &[char]| rest.find(ends).map_or(rest.len(), |end| end + 1);
        // The length consumed, and its replacement if it is not copied verbatim.
        let (length, written) = match (letter, after.chars().next()) {
            ('\\', Some('Q')) if !is_in_class => {
                let literal = rest[2..].split("\\E").next().unwrap_or_default();
                ((literal.len() + 4).min(rest.len()), Some(translate(&regex::escape(literal), has_flags).0))
            }
            ('\\', Some(kind @ ('p' | 'P' | 'x'))) => {
                classes += usize::from(kind != 'x');
                let short = rest.char_indices().nth(3).map_or(rest.len(), |end| end.0);
                (if rest[2..].starts_with('{') { through(&['}']) } else { short }, None)
            }
            ('\\', Some(kind @ ('b' | 'B'))) if !is_in_class => (2, Some(format!("(?-u:\\{kind})"))),
            ('\\', Some(kind @ ('<' | '>'))) => (2, Some(kind.to_string())),
            ('\\', Some(kind)) => {
                (1 + kind.len_utf8(), CLASSES.iter().find(|class| class.0 == kind).map(|class| class.1.to_owned()))
            }
            ('[', _) if !is_in_class => {
                (is_in_class, classes) = (true, classes + 1);
                (
                    ["[^]", "[^", "[]"].iter().find(|start| rest.starts_with(**start)).map_or(1, |start| start.len()),
                    None,
                )
            }
            ('[', Some(':')) => (through(&[']']), None),
            ('[' | '&' | '~', _) if is_in_class => (1, Some(format!("\\{letter}"))),
            _ if is_in_class => {
                is_in_class = letter != ']';
                (letter.len_utf8(), None)
            }
            ('(', Some('?')) => (through(&[':', ')', '>']), None),
            ('(', _) => (1, Some("(?:".to_owned())),
            ('{', _) if !begins_with_counts(after) => (1, Some("\\{".to_owned())),
            // Also matches bytes that are not UTF-8.
            ('.', Some('*')) => (1, Some("(?-u:.)".to_owned())),
            // Without the Kelvin sign and the long s as case variants, these letters can be part of a needle.
            ('k' | 'K' | 's' | 'S', _) if has_flags => (1, Some(format!("(?-u:{letter})"))),
            _ => (letter.len_utf8(), None),
        };
        out += written.as_deref().unwrap_or(&rest[..length]);
        rest = &rest[length..];
    }
    (out, classes)
}

/// Whether a brace before `text` opens a repetition. Any other brace stands for itself in Go.
fn begins_with_counts(text: &str) -> bool {
    let is_digit = |letter: char| letter.is_ascii_digit();
    text.starts_with(is_digit) && text.trim_start_matches(|letter| is_digit(letter) || letter == ',').starts_with('}')
}

/// Extends the last of `needles` by the text that `hir` requires, and begins a new needle wherever unknown text may lie
/// between.
fn collect_needles(hir: &Hir, needles: &mut Vec<Needle>) {
    let last = needles.len() - 1;
    match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => (),
        HirKind::Literal(literal) => needles[last].text.extend_from_slice(&literal.0),
        HirKind::Capture(capture) => collect_needles(&capture.sub, needles),
        HirKind::Concat(parts) => parts.iter().for_each(|part| collect_needles(part, needles)),
        HirKind::Class(class) => match letter_in_both_cases(class) {
            Some(letter) => {
                needles[last].text.push(letter);
                needles[last].ignores_case = true;
            }
            None => end_needle(needles),
        },
        HirKind::Repetition(repetition) if repetition.min > 0 => {
            collect_needles(&repetition.sub, needles);
            end_needle(needles);
        }
        HirKind::Repetition(_) | HirKind::Alternation(_) => end_needle(needles),
    }
}

fn end_needle(needles: &mut Vec<Needle>) {
    needles.push(Needle { text: Vec::new(), ignores_case: false });
}

fn letter_in_both_cases(class: &Class) -> Option<u8> {
    let bytes = match class {
        Class::Unicode(class) => class.to_byte_class()?,
        Class::Bytes(class) => class.clone(),
    };
    let [capital, small] = bytes.ranges() else { return None };
    let is_pair = capital.len() == 1 && small.len() == 1 && capital.start().to_ascii_lowercase() == small.start();
    is_pair.then_some(small.start())
}
