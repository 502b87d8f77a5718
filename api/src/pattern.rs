//! Regular expressions in Go's syntax (RE2) on top of the `regex` crate, for patterns in CRD schemas and CEL
//! expressions.
//!
//! The two differ little: `\d`, `\w`, `\s` and `\b` mean ASCII in Go; Go's classes have no operators and no nested
//! classes; Go supports `\Q...\E`, and bounds repetitions. [`Translator`] rewrites the differences and rejects what Go
//! rejects. Matching takes linear time in both. Compiling does not, so a pattern is measured first: see [`weight`].

use std::fmt::Write as _;

use pintle_base::regex_size;
use regex::{Regex, RegexBuilder};

use crate::limits::{
    PATTERN_CACHE_BYTES, PATTERN_FOLD_WEIGHT, PATTERN_LENGTH_MAX, PATTERN_REPEAT_MAX, PATTERN_WEIGHT_MAX,
};

/// Why a pattern is invalid. Uses Go's message where Go has the same error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    #[error("error parsing regexp: {0}")]
    Syntax(String),
    /// The compiled pattern would exceed its size limit.
    #[error("error parsing regexp: expression too large: `{0}`")]
    TooLarge(String),
}

/// Compiles a pattern to at most `size` bytes.
///
/// # Errors
/// The pattern is invalid or too large.
pub fn compile(pattern: &str, size: usize) -> Result<Regex, PatternError> {
    compile_with_cache(pattern, size, PATTERN_CACHE_BYTES)
}

/// As [`compile`], with a smaller cache for the matcher.
pub(crate) fn compile_with_cache(pattern: &str, size: usize, cache: usize) -> Result<Regex, PatternError> {
    let (translated, weight) = Translator::run(pattern).map_err(PatternError::Syntax)?;
    check_weight(weight)?;
    let cache = cache.min(PATTERN_CACHE_BYTES);
    let build = |text: &str| RegexBuilder::new(text).size_limit(size).dfa_size_limit(cache).build();
    regex_size::fit(&translated, build).map_err(|error| match error {
        regex::Error::CompiledTooBig(_) => PatternError::TooLarge(pattern.to_owned()),
        // The last line of a syntax error is its cause; those before draw the pattern.
        error => {
            let text = error.to_string();
            let cause = text.lines().last().unwrap_or_default().trim_start_matches("error: ");
            PatternError::Syntax(wrong(cause, pattern))
        }
    })
}

/// Estimates the work that compiling does before any size limit applies: 1 for each Unicode class (`\pL`), and up to
/// [`PATTERN_FOLD_WEIGHT`] for each large class after `(?i)`. Takes linear time.
/// It is 0 for a pattern that [`compile`] rejects without parsing it.
pub fn weight(pattern: &str) -> usize {
    Translator::run(pattern).map_or(0, |(_, weight)| weight)
}

/// Checks the [`weight`] of one pattern, or the sum for patterns that are compiled together.
///
/// # Errors
/// It is above [`PATTERN_WEIGHT_MAX`].
pub fn check_weight(weight: usize) -> Result<(), PatternError> {
    if weight <= PATTERN_WEIGHT_MAX {
        return Ok(());
    }
    let folded = PATTERN_WEIGHT_MAX / PATTERN_FOLD_WEIGHT;
    Err(PatternError::Syntax(format!(
        "expression too large: more than {PATTERN_WEIGHT_MAX} Unicode classes, or {folded} after (?i); \
         use fewer classes, or a repetition such as \\pL{{8}}"
    )))
}

fn wrong(cause: &str, part: &str) -> String {
    format!("{cause}: `{part}`")
}

/// ASCII classes: letter, outside of brackets, inside, and the complement inside.
const CLASSES: [(char, &str, &str); 6] = [
    ('d', "[0-9]", "0-9"),
    ('D', "[^0-9]", "[^0-9]"),
    ('w', "[0-9A-Za-z_]", "0-9A-Za-z_"),
    ('W', "[^0-9A-Za-z_]", "[^0-9A-Za-z_]"),
    ('s', r"[\t\n\f\r ]", r"\t\n\f\r "),
    ('S', r"[^\t\n\f\r ]", r"[^\t\n\f\r ]"),
];

/// Translates a pattern from Go's syntax to that of the `regex` crate.
struct Translator<'a> {
    out: String,
    /// The highest repeat count within the pattern and within each open group, innermost last.
    groups: Vec<u32>,
    /// The repeat count of the last item, or `None` if there is nothing to repeat.
    last: Option<u32>,
    /// The input from the start of the last item, if that item was a repetition operator.
    repetition: Option<&'a str>,
    /// Whether the flag `i` has occurred. Where it ends is not tracked, which can only overestimate the weight.
    folds_case: bool,
    weight: usize,
}

impl<'a> Translator<'a> {
    /// Returns the translation and its [`weight`].
    fn run(pattern: &'a str) -> Result<(String, usize), String> {
        if pattern.len() > PATTERN_LENGTH_MAX {
            return Err(format!("expression too large: longer than {PATTERN_LENGTH_MAX} bytes"));
        }
        let out = String::with_capacity(pattern.len() + 16);
        let mut this = Self { out, groups: vec![1], last: None, repetition: None, folds_case: false, weight: 0 };
        let mut rest = pattern;
        while !rest.is_empty() {
            rest = this.next(rest, pattern)?;
        }
        if this.groups.len() > 1 {
            return Err(wrong("missing closing )", pattern));
        }
        Ok((this.out, this.weight))
    }

    /// Translates the item at the start of `rest`, and returns the remaining input.
    fn next(&mut self, rest: &'a str, pattern: &str) -> Result<&'a str, String> {
        let Some(c) = rest.chars().next() else { return Ok(rest) };
        let after = &rest[c.len_utf8()..];
        let repeated = self.repetition.take();
        match c {
            '*' | '+' | '?' => return self.repeat(rest, after, 1, repeated),
            '{' => {
                if let Some((times, after)) = repetition(after) {
                    return self.repeat(rest, after, times.map_err(|()| wrong(COUNT, until(rest, after)))?, repeated);
                }
            }
            '(' => {
                let (head, after) = rest.split_at(group_head(rest)?);
                // Flags alone open no group: they apply to what follows.
                if !head.ends_with(')') {
                    self.groups.push(1);
                }
                self.folds_case |= !head.ends_with('>') && head.contains('i');
                self.last = None;
                self.out.push_str(head);
                return Ok(after);
            }
            ')' => {
                let inner = self.groups.pop().filter(|_| !self.groups.is_empty());
                self.one(inner.ok_or_else(|| wrong("unexpected )", pattern))?);
                self.out.push(c);
                return Ok(after);
            }
            '|' => {
                self.last = None;
                self.out.push(c);
                return Ok(after);
            }
            _ => (),
        }
        self.one(1);
        match c {
            '\\' => {
                self.weigh(Contents { properties: usize::from(is_property(rest)), highest: 0 });
                escape(after, &mut self.out)
            }
            '[' => {
                let (after, contents) = class(after, &mut self.out).map_err(|cause| match cause.as_str() {
                    UNCLOSED => wrong(UNCLOSED, rest),
                    _ => cause,
                })?;
                self.weigh(contents);
                Ok(after)
            }
            '{' => {
                self.out.push_str(r"\{");
                Ok(after)
            }
            _ => {
                self.out.push(c);
                Ok(after)
            }
        }
    }

    /// Each property is folded by itself, and the brackets around it once more.
    fn weigh(&mut self, Contents { properties, highest }: Contents) {
        self.weight += match self.folds_case {
            true => properties * PATTERN_FOLD_WEIGHT + highest * PATTERN_FOLD_WEIGHT / CODE_POINT_MAX,
            false => properties,
        };
    }

    /// Records an item with the given repeat count.
    fn one(&mut self, times: u32) {
        self.last = Some(times);
        if let Some(most) = self.groups.last_mut() {
            *most = times.max(*most);
        }
    }

    /// Translates the repetition operator between `rest` and `after`. `before` is set if the previous item was one too.
    fn repeat(
        &mut self,
        rest: &'a str,
        after: &'a str,
        times: u32,
        before: Option<&'a str>,
    ) -> Result<&'a str, String> {
        let end = after.strip_prefix('?').unwrap_or(after);
        if let Some(before) = before {
            return Err(wrong("invalid nested repetition operator", until(before, end)));
        }
        let own = until(rest, end);
        let last = self.last.ok_or_else(|| wrong("missing argument to repetition operator", own))?;
        let all = last.saturating_mul(times.max(1));
        if times > 1 && all > PATTERN_REPEAT_MAX {
            return Err(wrong(COUNT, own));
        }
        self.out.push_str(own);
        self.one(all);
        self.repetition = Some(rest);
        Ok(end)
    }
}

/// The properties of a class that make it expensive to compile.
#[derive(Clone, Copy, Default)]
struct Contents {
    /// How many `\p` and `\P` it has.
    properties: usize,
    /// Upper bound of the code points that its ranges, negated items and properties reach. 0 without brackets.
    highest: usize,
}

const CODE_POINT_MAX: usize = char::MAX as usize;

fn is_property(text: &str) -> bool {
    text.starts_with(r"\p") || text.starts_with(r"\P")
}

/// The code point of one translated character, as far as it may be above U+00FF.
fn code_point(translated: &str) -> usize {
    match translated.strip_prefix(r"\x{").and_then(|hex| hex.strip_suffix('}')) {
        Some(hex) => usize::from_str_radix(hex, 16).map_or(CODE_POINT_MAX, |code| code.min(CODE_POINT_MAX)),
        None => translated.chars().next().map_or(0, |c| c as usize),
    }
}

const COUNT: &str = "invalid repeat count";

/// The part of `text` before its suffix `end`.
fn until<'a>(text: &'a str, end: &str) -> &'a str {
    &text[..text.len() - end.len()]
}

/// The length of a group's opening: `(`, `(?P<name>`, `(?i:`, or `(?i)`. Go supports the flags `imsU`.
fn group_head(rest: &str) -> Result<usize, String> {
    let Some(inner) = rest.strip_prefix("(?") else { return Ok(1) };
    if inner.starts_with('<') || inner.starts_with("P<") {
        return rest.find('>').map(|end| end + 1).ok_or_else(|| wrong("invalid named capture", rest));
    }
    match inner.char_indices().find(|(_, c)| !"imsU-".contains(*c)) {
        Some((at, ':' | ')')) => Ok(2 + at + 1),
        Some((at, c)) => Err(wrong("invalid or unsupported Perl syntax", &rest[..2 + at + c.len_utf8()])),
        None => Err(wrong("missing closing )", rest)),
    }
}

/// Parses a repetition after `{`. Returns its count, or an error if that is invalid, and the remaining input. `None`:
/// the brace is a literal.
fn repetition(rest: &str) -> Option<(Result<u32, ()>, &str)> {
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    let (inner, after) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit() && c != ',')?);
    let after = after.strip_prefix('}')?;
    let (low, high) = inner.split_once(',').unwrap_or((inner, ""));
    if !digits(low) || !(high.is_empty() || digits(high)) {
        return None;
    }
    let number = |text: &str| text.parse::<u32>().ok().filter(|count| *count <= PATTERN_REPEAT_MAX).ok_or(());
    let times = match (number(low), high) {
        (Ok(low), "") => Ok(low),
        (Ok(low), high) => number(high).and_then(|high| if high < low { Err(()) } else { Ok(high) }),
        (Err(()), _) => Err(()),
    };
    Some((times, after))
}

const UNCLOSED: &str = "missing closing ]";

fn invalid_escape(rest: &str) -> String {
    let length = rest.chars().next().map_or(0, char::len_utf8);
    wrong("invalid escape sequence", &format!("\\{}", &rest[..length]))
}

/// After a backslash outside of a class.
fn escape<'a>(rest: &'a str, out: &mut String) -> Result<&'a str, String> {
    let Some(c) = rest.chars().next() else { return Err(wrong("trailing backslash at end of expression", "")) };
    let after = &rest[c.len_utf8()..];
    if let Some((_, outside, _)) = CLASSES.iter().find(|(letter, ..)| *letter == c) {
        out.push_str(outside);
        return Ok(after);
    }
    match c {
        'Q' => {
            let (quoted, after) = after.split_once(r"\E").unwrap_or((after, ""));
            out.push_str(&regex::escape(quoted));
            return Ok(after);
        }
        'b' | 'B' => {
            let _ = write!(out, r"(?-u:\{c})");
            return Ok(after);
        }
        'A' | 'z' => {
            let _ = write!(out, r"\{c}");
            return Ok(after);
        }
        _ => {}
    }
    literal_or_property(rest, out)
}

/// `\n`, `\x41`, `\x{10ffff}`, `\101`, `\.`, `\pL`, `\p{Greek}`: the same inside and outside of classes.
fn literal_or_property<'a>(rest: &'a str, out: &mut String) -> Result<&'a str, String> {
    let Some(c) = rest.chars().next() else { return Err(wrong("trailing backslash at end of expression", "")) };
    let after = &rest[c.len_utf8()..];
    match c {
        'p' | 'P' => {
            let end = if after.starts_with('{') {
                after.find('}').map(|at| at + 1)
            } else {
                after.chars().next().map(char::len_utf8)
            };
            let end = end.ok_or_else(|| wrong("invalid character class range", &format!("\\{rest}")))?;
            let (name, after) = after.split_at(end);
            let _ = write!(out, r"\{c}{name}");
            Ok(after)
        }
        'x' => {
            let end = match after.strip_prefix('{') {
                Some(_) => after.find('}').map(|at| at + 1),
                None => after.get(..2).map(str::len),
            };
            let (digits, after) = after.split_at(end.ok_or_else(|| invalid_escape(rest))?);
            let _ = write!(out, r"\x{digits}");
            Ok(after)
        }
        '0'..='7' => {
            let len = after.bytes().take(2).take_while(|b| (b'0'..=b'7').contains(b)).count();
            // A single non-zero digit would be a backreference, which neither engine has.
            if c != '0' && len == 0 {
                return Err(invalid_escape(rest));
            }
            let code = u32::from_str_radix(&rest[..=len], 8).map_err(|_| invalid_escape(rest))?;
            let _ = write!(out, r"\x{{{code:x}}}");
            Ok(&after[len..])
        }
        'a' | 'f' | 't' | 'n' | 'r' | 'v' => {
            let _ = write!(out, r"\{c}");
            Ok(after)
        }
        c if c.is_ascii() && !c.is_ascii_alphanumeric() => {
            push_literal(c, out);
            Ok(after)
        }
        _ => Err(invalid_escape(rest)),
    }
}

fn push_literal(c: char, out: &mut String) {
    if c.is_ascii_punctuation() && c != '_' && c != '<' && c != '>' {
        out.push('\\');
    }
    out.push(c);
}

/// After `[`: Go's class, in which only `\`, `]`, a range's `-` and a leading `^` are special.
fn class<'a>(mut rest: &'a str, out: &mut String) -> Result<(&'a str, Contents), String> {
    out.push('[');
    if let Some(after) = rest.strip_prefix('^') {
        out.push('^');
        rest = after;
    }
    let (mut first, mut contents) = (true, Contents::default());
    loop {
        let Some(c) = rest.chars().next() else { return Err(UNCLOSED.to_owned()) };
        if c == ']' && !first {
            out.push(']');
            return Ok((&rest[1..], contents));
        }
        first = false;
        let named = posix_class(rest).map(|name| (name, name.len()));
        if let Some((inside, length)) = named.or_else(|| Some((shorthand(rest)?, 2))) {
            if inside.contains('^') {
                contents.highest = CODE_POINT_MAX;
            }
            out.push_str(inside);
            rest = &rest[length..];
            continue;
        }
        if is_property(rest) {
            contents = Contents { properties: contents.properties + 1, highest: CODE_POINT_MAX };
        }
        rest = class_char(rest, out)?;
        // A dash before another character makes a range; the next turn writes its end.
        if let Some(after) = rest.strip_prefix('-')
            && !after.is_empty()
            && !after.starts_with(']')
        {
            out.push('-');
            let start = out.len();
            rest = class_char(after, out)?;
            contents.highest = contents.highest.max(code_point(&out[start..]));
        }
    }
}

/// `[:alpha:]` or `[:^alpha:]` at the start of `rest`.
fn posix_class(rest: &str) -> Option<&str> {
    let name = rest.strip_prefix("[:")?;
    let after = name.strip_prefix('^').unwrap_or(name).trim_start_matches(|c: char| c.is_ascii_alphabetic());
    Some(until(rest, after.strip_prefix(":]")?))
}

fn shorthand(rest: &str) -> Option<&'static str> {
    let letter = rest.strip_prefix('\\')?.chars().next()?;
    CLASSES.iter().find(|(own, ..)| *own == letter).map(|(.., inside)| *inside)
}

fn class_char<'a>(rest: &'a str, out: &mut String) -> Result<&'a str, String> {
    if let Some(escaped) = rest.strip_prefix('\\') {
        return literal_or_property(escaped, out);
    }
    let Some(c) = rest.chars().next() else { return Err(UNCLOSED.to_owned()) };
    push_literal(c, out);
    Ok(&rest[c.len_utf8()..])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::PATTERN_BYTES_MAX;

    #[track_caller]
    fn check(pattern: &str, yes: &[&str], no: &[&str]) {
        let regex = compile(pattern, PATTERN_BYTES_MAX).unwrap_or_else(|error| panic!("{error}"));
        for text in yes {
            assert!(regex.is_match(text), "{pattern} should match {text:?}");
        }
        for text in no {
            assert!(!regex.is_match(text), "{pattern} should not match {text:?}");
        }
    }

    #[test]
    fn classes_are_ascii_as_in_go() {
        check(r"^\d+$", &["12"], &["١٢", "a"]);
        check(r"^[\w.-]+$", &["a_1.-"], &["é"]);
        check(r"^[^\s]+$", &["é"], &["a b"]);
        check(r"^[\D]$", &["x"], &["1"]);
        check(r"\bab\b", &["x ab.", "éab"], &["xab"]);
    }

    #[test]
    fn brackets_have_no_operators() {
        check(r"^[[a&&b~~]+$", &["[", "&a", "~"], &["c"]);
        check(r"^[]a]+$", &["]a"], &["b"]);
        check(r"^[a-z-_]+$", &["a-_"], &["A"]);
        check(r"^[[:alpha:]-]+$", &["a-b"], &["1"]);
        check(r"^[+--]+$", &["+,-"], &["."]);
    }

    #[test]
    fn what_is_no_letter_or_digit_may_have_a_backslash() {
        check(r"^\ *a\-[\ _]\_\<$", &["  a-__<", "a- _<"], &["ab"]);
    }

    #[test]
    fn alternatives_with_a_large_common_prefix_fit_the_limit() {
        check(r"^(?:\pL{1,63}-0|\pL{1,63}-1|\pL{1,63}-2|\pL{1,63}-3)$", &["é-0", "ab-3"], &["-1", "a-4"]);
    }

    #[test]
    fn braces_and_quotes_are_gos() {
        check(r"^a{2}{$", &["aa{"], &["a{"]);
        check(r"^a{,2}$", &["a{,2}"], &["aa"]);
        check(r"^x{2,3}?y{0}$", &["xx"], &["x", "xxy"]);
        check(r"^\Qa.b\E.$", &["a.bc"], &["axbc"]);
        check(r"^\x41\101\x{42}$", &["AAB"], &["AAA"]);
        check(r"^(?P<x>a|\/)(?i:B)(?<y>c)(?s).$", &["abc\n", "/Bc."], &["b"]);
        check(r"^a$", &["a"], &["a\n"]);
        check(r"^((a{2}){10}|b{50}){20}$", &[&"a".repeat(400)], &["a"]);
        check(r"a\Bb", &["ab"], &["a b"]);
    }

    #[test]
    fn errors_are_gos() {
        for (pattern, want) in [
            ("[a", "missing closing ]: `[a`"),
            ("a(", "missing closing ): `a(`"),
            ("a)", "unexpected ): `a)`"),
            ("a{1001}", "invalid repeat count: `{1001}`"),
            ("a{3,2}", "invalid repeat count: `{3,2}`"),
            ("((a{100}){10}b){2}", "invalid repeat count: `{2}`"),
            ("a**", "invalid nested repetition operator: `**`"),
            ("a{2}+?", "invalid nested repetition operator: `{2}+?`"),
            ("a|*", "missing argument to repetition operator: `*`"),
            (r"\", "trailing backslash at end of expression: ``"),
            (r"\1", r"invalid escape sequence: `\1`"),
            (r"a\y", r"invalid escape sequence: `\y`"),
            ("(?=a)", "invalid or unsupported Perl syntax: `(?=`"),
            ("(?u)a", "invalid or unsupported Perl syntax: `(?u`"),
        ] {
            let error = compile(pattern, PATTERN_BYTES_MAX).unwrap_err();
            assert_eq!(error, PatternError::Syntax(want.to_owned()));
        }
        assert!(compile("[z-a]", PATTERN_BYTES_MAX).unwrap_err().to_string().starts_with("error parsing regexp: "));
        assert_eq!(compile(r"\pL{1000}", 1000).unwrap_err(), PatternError::TooLarge(r"\pL{1000}".to_owned()));
    }

    #[test]
    fn expensive_patterns_are_rejected_before_they_are_parsed() {
        let folded = |class: &str| format!("(?i){}", class.repeat(33));
        for pattern in [
            r"\pL".repeat(PATTERN_WEIGHT_MAX + 1),
            format!("[{}]", r"\PL".repeat(PATTERN_WEIGHT_MAX + 1)),
            folded(r"\p{Any}"),
            folded(r"[\x00-\x{10FFFF}]"),
            folded("[ -\u{10FFFF}]"),
            folded(r"[a\S]"),
            folded("[a[:^digit:]]"),
            format!("(?si:[[:{}:]])", r"\p{Any}".repeat(33)),
            "a".repeat(PATTERN_LENGTH_MAX + 1),
        ] {
            let error = compile(&pattern, PATTERN_BYTES_MAX).map(drop).unwrap_err();
            assert!(matches!(&error, PatternError::Syntax(text) if text.contains("too large")), "{pattern:.40}");
        }
    }

    #[test]
    fn ordinary_patterns_are_far_below_the_limit() {
        for (pattern, expected) in [
            (r"^(?i)(abort|warn)?$", 0),
            (r"(?i)^[a-z0-9]([-\w.]*[^/\s])?\S\d[а-я][[:alpha:]]$", 0),
            (r"^([\p{L}\p{Z}\p{N}_.:/=+\-@]*)$", 3),
            (r"(?P<id>\pL)[\s\S]\\p", 1),
            (r"(?i)[a-z\x{00a1}-\x{ffff}]+", 1),
            (r"(?i)^[\pL\pN]+$", 3 * PATTERN_FOLD_WEIGHT),
        ] {
            assert_eq!(weight(pattern), expected, "{pattern}");
            assert!(compile(pattern, PATTERN_BYTES_MAX).is_ok(), "{pattern}");
        }
    }
}
