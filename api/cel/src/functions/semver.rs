//! Semantic versions.

use std::cmp::Ordering;
use std::fmt;

use super::{Row, library_value, strings::string};
use crate::fault::{Fault, Outcome};
use crate::value::{Special, Value};

pub(super) const TABLE: &[Row] = &[
    ("semver", "string_to_semver(string) Semver; string_bool_to_semver(string, bool) Semver", |_, args| {
        match parse(args)? {
            Ok(version) => Ok(Special::Semver(version).into()),
            Err(reason) => Err(reason.into()),
        }
    }),
    ("isSemver", "is_semver_string(string) bool; is_semver_string_bool(string, bool) bool", |_, args| {
        parse(args).map(|parsed| Value::Bool(parsed.is_ok()))
    }),
    ("major", "Semver.semver_major() int", |_, args| number(args, 0)),
    ("minor", "Semver.semver_minor() int", |_, args| number(args, 1)),
    ("patch", "Semver.semver_patch() int", |_, args| number(args, 2)),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Semver {
    /// Major, minor, patch.
    numbers: [u64; 3],
    pre_release: Vec<Part>,
    build: String,
}

/// One identifier of a pre-release such as `rc.1`. Numbers sort before words.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Number(u64),
    Word(String),
}

fn parse(args: &[Value<'_>]) -> Result<Result<Semver, String>, Fault> {
    let text = string(args, 0)?;
    match args.get(1) {
        None | Some(Value::Bool(false)) => Ok(Semver::parse(text)),
        Some(Value::Bool(true)) => Ok(normalize(text).and_then(|text| Semver::parse(&text))),
        _ => Err(Fault::no_such_overload()),
    }
}

fn number<'a>(args: &[Value<'a>], at: usize) -> Outcome<'a> {
    match library_value(args, 0) {
        Some(Special::Semver(version)) => Ok(Value::Int(version.numbers[at] as i64)),
        _ => Err(Fault::no_such_overload()),
    }
}

/// `v1.02` as `1.2.0`.
fn normalize(text: &str) -> Result<String, String> {
    let text = text.strip_prefix('v').unwrap_or(text);
    let trim = |part: &str| {
        if part.len() < 2 {
            return part.to_owned();
        }
        let trimmed = part.trim_start_matches('0');
        if trimmed.starts_with(|c: char| c.is_ascii_digit()) { trimmed.to_owned() } else { format!("0{trimmed}") }
    };
    let mut parts: Vec<String> = text.splitn(3, '.').map(trim).collect();
    if parts.len() < 3 && parts.last().is_some_and(|part| part.contains(['+', '-'])) {
        return Err("short version cannot contain PreRelease/Build meta data".to_owned());
    }
    parts.resize(3, "0".to_owned());
    Ok(parts.join("."))
}

impl Semver {
    /// Reads `1.2.3-rc.1+build`, whose numbers have no leading zeros.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Err("Version string empty".to_owned());
        }
        let parts: Vec<&str> = text.splitn(3, '.').collect();
        let [major, minor, rest] = parts[..] else { return Err("No Major.Minor.Patch elements found".to_owned()) };
        let (rest, build) = rest.split_once('+').map_or((rest, None), |(rest, build)| (rest, Some(build)));
        let (patch, pre_release) =
            rest.split_once('-').map_or((rest, None), |(patch, pre_release)| (patch, Some(pre_release)));
        let number = |name: &str, text: &str| {
            if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
                return Err(format!("Invalid character(s) found in {} number {text:?}", name.to_lowercase()));
            }
            if text.len() > 1 && text.starts_with('0') {
                return Err(format!("{name} number must not contain leading zeroes {text:?}"));
            }
            text.parse().map_err(|_| format!("strconv.ParseUint: parsing {text:?}: value out of range"))
        };
        let numbers = [number("Major", major)?, number("Minor", minor)?, number("Patch", patch)?];
        let pre_release = pre_release
            .into_iter()
            .flat_map(|pre_release| pre_release.split('.'))
            .map(part)
            .collect::<Result<_, _>>()?;
        for part in build.into_iter().flat_map(|build| build.split('.')) {
            if part.is_empty() {
                return Err("Build meta data is empty".to_owned());
            }
            if !is_word(part) {
                return Err(format!("Invalid character(s) found in build meta data {part:?}"));
            }
        }
        Ok(Self { numbers, pre_release, build: build.unwrap_or_default().to_owned() })
    }

    /// The order of precedence, which ignores the build.
    pub fn compare(&self, other: &Self) -> Ordering {
        let release = self.pre_release.is_empty().cmp(&other.pre_release.is_empty());
        self.numbers.cmp(&other.numbers).then(release).then_with(|| self.pre_release.cmp(&other.pre_release))
    }
}

fn is_word(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

fn part(text: &str) -> Result<Part, String> {
    match text {
        "" => Err("Prerelease is empty".to_owned()),
        _ if text.bytes().all(|byte| byte.is_ascii_digit()) => {
            if text.len() > 1 && text.starts_with('0') {
                return Err(format!("Numeric PreRelease version must not contain leading zeroes {text:?}"));
            }
            text.parse()
                .map(Part::Number)
                .map_err(|_| format!("strconv.ParseUint: parsing {text:?}: value out of range"))
        }
        _ if is_word(text) => Ok(Part::Word(text.to_owned())),
        _ => Err(format!("Invalid character(s) found in prerelease {text:?}")),
    }
}

impl fmt::Display for Semver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.numbers;
        write!(f, "{major}.{minor}.{patch}")?;
        for (part, at) in self.pre_release.iter().zip(0..) {
            f.write_str(if at == 0 { "-" } else { "." })?;
            match part {
                Part::Number(number) => write!(f, "{number}")?,
                Part::Word(word) => f.write_str(word)?,
            }
        }
        if self.build.is_empty() { Ok(()) } else { write!(f, "+{}", self.build) }
    }
}
