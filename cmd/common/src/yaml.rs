//! Reads YAML configuration files. Errors give the position, what was found there and what to write instead.
//!
//! Invariants: no message quotes the value of a `token`, and none gives advice meant for pintle's developers.

use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};
use pintle_base::text;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_saphyr::{Error, MessageFormatter, UserMessageFormatter};

use crate::look_alikes::LookAlike;

/// Reads the settings in the file at `path`.
pub fn read<T: DeserializeOwned>(path: &Path) -> Result<T> {
    let text = text::read(path).with_context(|| format!("read configuration {}", path.display()))?;
    settings(&text).with_context(|| format!("configuration {}", path.display()))
}

/// Parses the settings in `text`.
pub fn settings<T: DeserializeOwned>(text: &str) -> Result<T> {
    // YAML also ends a line at a lone CR, and `str::lines` does not.
    let text = &text.replace("\r\n", "\n").replace('\r', "\n");
    if lines(text).next().is_none() {
        bail!("the file is empty, or all of it is a comment; write settings into it: `name: value` on each line");
    }
    if let Some((word, found)) = find_look_alike(&document(text)?) {
        let at = text.find(word).and_then(|start| Some(start + text[start..].find(found.character())?));
        return Err(match at {
            Some(at) => anyhow!("{}: {found}", position(text, at)),
            None => anyhow!("a setting has {found}"),
        });
    }
    serde_saphyr::from_str(text).map_err(|error| explained(text, &error))
}

/// Parses `text` as an untyped document.
pub fn document(text: &str) -> Result<Value> {
    serde_saphyr::from_str(text).map_err(|error| explained(text, &error))
}

/// Returns the numbered lines that are not blank, comments or document markers.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let said = |line: &str| !matches!(line.trim(), "" | "---" | "...") && !line.trim_start().starts_with('#');
    text.lines().zip(1..).filter(move |(line, _)| said(line)).map(|(line, number)| (number, line))
}

fn position(text: &str, at: usize) -> String {
    let before = &text[..at];
    let column = before.chars().rev().take_while(|character| *character != '\n').count() + 1;
    format!("line {}, column {column}", before.matches('\n').count() + 1)
}

/// Finds the first key or value with a look-alike character. Keys are checked throughout, values only at their ends.
fn find_look_alike(value: &Value) -> Option<(&str, LookAlike)> {
    match value {
        Value::String(text) => LookAlike::around(text).map(|found| (text.as_str(), found)),
        Value::Array(list) => list.iter().find_map(find_look_alike),
        Value::Object(map) => map.iter().find_map(|(key, value)| {
            key.chars().find_map(LookAlike::of).map(|found| (key.as_str(), found)).or_else(|| find_look_alike(value))
        }),
        Value::Null | Value::Bool(_) | Value::Number(_) => None,
    }
}

fn explained(text: &str, error: &Error) -> anyhow::Error {
    let error = error.without_snippet();
    let Some(location) = error.location() else { return anyhow!("{}", UserMessageFormatter.format_message(error)) };
    let index = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
    let (line, column) = (index(location.line()), index(location.column()));
    pasted_near(text, line)
        .unwrap_or_else(|| anyhow!("line {line}, column {column}: {}", describe(error, text, line, column)))
}

/// Explains a syntax error in `text` if it comes from copying YAML out of a web page or a chat.
pub fn pasting_mistake(text: &str) -> Option<anyhow::Error> {
    let location = serde_saphyr::from_str::<Value>(text).err()?.without_snippet().location()?;
    pasted_near(text, usize::try_from(location.line()).ok()?)
}

fn pasted_near(text: &str, line: usize) -> Option<anyhow::Error> {
    // The parser often reports the line after the faulty one.
    let near = || lines(text).filter(|(number, _)| (line.saturating_sub(2)..=line + 1).contains(number));
    if let Some((number, _)) = near().find(|(_, line)| ["```", "~~~"].iter().any(|frame| line.starts_with(frame))) {
        return Some(anyhow!(
            "line {number} is the frame that Markdown has around code; delete it, and the one at the other end"
        ));
    }
    for (number, line) in near() {
        let said = line.split(" #").next().unwrap_or(line);
        if let Some((column, found)) =
            said.chars().zip(1..).find_map(|(character, at)| Some((at, LookAlike::of(character)?)))
        {
            return Some(anyhow!("line {number}, column {column}: {found}"));
        }
        if line[..line.len() - line.trim_start().len()].contains('\t') {
            return Some(anyhow!("line {number} begins with a tab; write spaces"));
        }
    }
    None
}

/// Describes the error at a position, and what to write there.
fn describe(error: &Error, text: &str, line: usize, column: usize) -> String {
    let (setting, found) = at(text, line, column);
    let wanted = match error {
        Error::SerdeUnknownField { field, expected, .. } => return unknown(field, expected),
        Error::DuplicateMappingKey { key, .. } => {
            return format!("`{}` is set a second time; delete one of the two", key.as_deref().unwrap_or(&setting));
        }
        Error::SerdeUnknownVariant { expected, .. } => expected.join(" or "),
        Error::MultipleDocuments { .. } => {
            return "a second document begins; delete it from the line `---` on".to_owned();
        }
        Error::ExternalMessage { msg, .. } => return syntax(msg, text, line, &found),
        Error::NullIntoString { .. } => "one, or \"\" for none".to_owned(),
        Error::InvalidScalar { ty, .. } => wanted(ty),
        Error::Unexpected { expected, .. } => wanted(expected),
        Error::SerdeInvalidType { expected, .. } | Error::SerdeInvalidValue { expected, .. } => wanted(expected),
        Error::Message { msg, .. } => wanted(msg),
        other => return UserMessageFormatter.format_message(other).into_owned(),
    };
    match (setting.as_str(), found.as_str()) {
        ("", found) => format!("here is {found}; write {wanted}"),
        (setting, "") => format!("`{setting}` has no value; write {wanted}"),
        (setting, found) => format!("`{setting}` is {found}; write {wanted}"),
    }
}

/// Returns the key, if the line has one, and the value that begins at a position.
fn at(text: &str, line: usize, column: usize) -> (String, String) {
    const SHOWN: usize = 60;
    let line = text.lines().nth(line.saturating_sub(1)).unwrap_or_default();
    let split = line.char_indices().nth(column.saturating_sub(1)).map_or(line.len(), |(at, _)| at);
    let (before, value) = line.split_at(split);
    let key = before.trim_end().trim_end_matches(':');
    let key = key.rsplit(['{', ',', '[', ' ']).next().unwrap_or(key).trim_matches(['"', '\'', '-']);
    let value = value.split(" #").next().unwrap_or(value).trim_start_matches(':').trim();
    let value = match value.chars().count() {
        _ if line.contains("token") => "something else".to_owned(), // it may be a secret
        0 => String::new(),
        1..=SHOWN => format!("`{value}`"),
        _ => format!("`{}…`", value.chars().take(SHOWN).collect::<String>()),
    };
    (key.to_owned(), value)
}

fn unknown(field: &str, known: &[&str]) -> String {
    let plain = |name: &str| {
        name.chars()
            .filter(char::is_ascii_alphanumeric)
            .map(|character| character.to_ascii_lowercase())
            .collect::<String>()
    };
    match known.iter().find(|name| plain(name) == plain(field)) {
        Some(meant) => format!("there is no setting `{field}`; write `{meant}`"),
        None => format!("there is no setting `{field}`; there are {}", known.join(", ")),
    }
}

/// Translates `needed`, a type name or a type's parse error, into advice on what to write.
fn wanted(needed: &str) -> String {
    match needed {
        "u8" => "a whole number from 0 to 255",
        "u16" => "a whole number from 0 to 65535",
        "u32" | "u64" | "usize" => "a whole number from 0 on",
        "boolean" => "true or false",
        "string scalar" => "a string; one with characters such as [ or { needs quotes",
        "sequence start" => "a list: `- ` and an entry on each line",
        "mapping start" => "`name: value` on each line, with a space after the colon",
        "invalid socket address syntax" => "an address with a port, such as 0.0.0.0:6443",
        "invalid IP address syntax" => "an address without a port, such as 10.0.0.1",
        other => other,
    }
    .to_owned()
}

/// Translates the parser's syntax error into advice.
fn syntax(complaint: &str, text: &str, line: usize, found: &str) -> String {
    let indent = |line: &str| line.len() - line.trim_start().len();
    let here = text.lines().nth(line.saturating_sub(1)).unwrap_or_default();
    let above = lines(text).take_while(|(number, _)| *number < line).last();
    let has_no_space =
        |line: &str| line.split_once(':').is_some_and(|(_, rest)| !rest.is_empty() && !rest.starts_with(' '));
    if complaint.starts_with("mapping values are not allowed") {
        return match above {
            _ if here.matches(": ").count() > 1 => "a value that has `: ` in it needs quotes".to_owned(),
            Some((number, above)) if has_no_space(above) => format!("line {number} needs a space after its colon"),
            Some((number, above)) if indent(here) > indent(above) => {
                format!("this line begins further right than line {number}; begin both in the same column")
            }
            _ => "a colon that belongs to no setting; write `name: value` on each line".to_owned(),
        };
    }
    match complaint {
        _ if complaint.starts_with("simple key expected") => {
            format!("here is {found}; write `name: value`, with a space after the colon")
        }
        _ if complaint.starts_with("unexpected character") => {
            format!("{found} begins with a special character of YAML; put it in quotes")
        }
        _ if complaint == "unclosed quote" || complaint.contains("quoted scalar") => {
            "a quote before this place is not closed".to_owned()
        }
        _ => complaint.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, SocketAddr};
    use std::path::PathBuf;

    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Default, Deserialize)]
    #[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
    struct Settings {
        name: String,
        token: String,
        data_dir: PathBuf,
        listen: Option<SocketAddr>,
        ip: Option<IpAddr>,
        port: u16,
        on: bool,
        members: Vec<Settings>,
        kind: Kind,
    }

    #[derive(Debug, Default, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    enum Kind {
        #[default]
        One,
        Other,
    }

    #[test]
    fn numbers_and_booleans_may_be_quoted() {
        let parsed: Settings = settings("port: \"6443\"\non: 'true'\n").expect("valid settings");

        assert_eq!(parsed.port, 6443);
        assert!(parsed.on);
    }

    #[test]
    fn a_list_may_be_blank_or_null() {
        for text in ["members:\n", "members: null\n", "members: ~\n"] {
            let parsed: Settings = settings(text).expect(text);

            assert!(parsed.members.is_empty(), "{text}");
        }
    }

    #[test]
    fn a_token_may_be_a_long_number() {
        let parsed: Settings = settings("token: 123456789012345678901234\n").expect("valid settings");

        assert_eq!(parsed.token, "123456789012345678901234");
    }

    #[test]
    fn what_is_wrong_is_reported_with_its_place_and_what_to_write() {
        let cases = [
            ("", "the file is empty"),
            ("# name: a\n---\n", "the file is empty"),
            // Pasted text.
            ("name: a\nport\u{a0}: 1\n", "line 2, column 5: a no-break space (U+00A0); write a plain space"),
            ("name: a\n\u{a0}\u{a0}port: 1\n", "line 2, column 1: a no-break space"),
            ("name:\u{a0}a\nport: 1\n", "line 1, column 6: a no-break space"),
            ("name:\u{a0}a", "line 1, column 6: a no-break space"),
            ("port: 1\nname: a\u{200b}\n", "line 2, column 8: an invisible character (U+200B)"),
            ("ip: “10.0.0.1”\n", "line 1, column 5: a typographic quote, “ (U+201C); write \""),
            ("members: [{ name: ‘a’ }]\n", "line 1, column 19: a typographic quote"),
            ("name：a\nport: 1\n", "line 1, column 5: a wide colon"),
            ("```yaml\nname: a\n```\n", "line 1 is the frame that Markdown has around code; delete it"),
            ("name: a\n```\n", "line 2 is the frame"),
            ("members:\n\t- name: a\n", "line 2 begins with a tab; write spaces"),
            // YAML syntax.
            ("port:1\nname: a\n", "line 1 needs a space after its colon"),
            ("name: a\nport:1\non: true\n", "write `name: value`, with a space after the colon"),
            ("name: a\n  port: 1\n", "line 2, column 7: this line begins further right than line 1"),
            ("name: a: b\n", "a value that has `: ` in it needs quotes"),
            ("name: @a\n", "line 1, column 7: `@a` begins with a special character of YAML; put it in quotes"),
            ("name: \"a\nport: 1\n", "a quote before this place is not closed"),
            ("members: [{ name: a ]\n", "bracket"),
            ("name: a\n---\nname: b\n", "a second document begins; delete it from the line `---` on"),
            ("name: a\nport: 1\nname: b\n", "line 3, column 1: `name` is set a second time; delete one of the two"),
            // The settings.
            ("data_dir: /x\n", "there is no setting `data_dir`; write `data-dir`"),
            ("colour: red\n", "there is no setting `colour`; there are name, token, data-dir"),
            ("name:\n", "line 1, column 5: `name` has no value; write one, or \"\" for none"),
            ("port:\n", "`port` has no value; write a whole number from 0 to 65535"),
            ("port: 70000 # many\n", "line 1, column 7: `port` is `70000`; write a whole number from 0 to 65535"),
            ("on: maybe\n", "`on` is `maybe`; write true or false"),
            ("kind: third\n", "`kind` is `third`; write one or other"),
            ("listen: localhost:1\n", "`listen` is `localhost:1`; write an address with a port, such as 0.0.0.0:6443"),
            ("members:\n  - { name: a, ip: 10.0.0.1:1 }\n", "`ip` is `10.0.0.1:1 }`; write an address without a port"),
            ("members: a\n", "`members` is `a`; write a list"),
            ("members:\n  - a\n", "line 2, column 5: here is `a`; write `name: value` on each line"),
            ("name: [a]\n", "`name` is `[a]`; write a string"),
            ("- a\n", "here is `- a`; write `name: value`"),
        ];
        let describe = |text| format!("{:#}", settings::<Settings>(text).expect_err(text));
        let other = cases.iter().filter(|(text, wanted)| !describe(text).contains(wanted));
        assert_eq!(other.map(|(text, _)| (*text, describe(text))).collect::<Vec<_>>(), []);
        for text in ["token: [secret]\n", "token:secret\n", "name: a\ntoken:secret\n", "token: @secret\n"] {
            assert!(!describe(text).contains("secret"), "{}", describe(text));
        }
    }

    #[test]
    fn signs_of_other_languages_are_taken_where_they_can_be_meant() {
        let text =
            "# “quoted”\u{a0}\nname: Zoë’s –\ndata-dir: \"/srv/it’s \u{a0} here\" # “so”\nmembers:\n  - name: ünï\n";
        let read = settings::<Settings>(text).expect("settings");
        assert_eq!((read.name.as_str(), read.members[0].name.as_str()), ("Zoë’s –", "ünï"));
    }

    #[test]
    fn lines_may_end_in_a_carriage_return() {
        assert_eq!(settings::<Settings>("# comment\rname: a\r").expect("settings").name, "a");
    }
}
