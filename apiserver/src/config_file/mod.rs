//! Reads configuration files in Kubernetes' format: one YAML or JSON document of a known version and kind.
//!
//! An unknown field is an error. Error messages never repeat a value, which may be a secret. A reloaded file replaces
//! the active configuration only if it is valid ([`Reloader`]).

mod error_path;

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pintle_api::codec::parse_duration;
use pintle_base::clock;
use pintle_base::text::{self, TextError};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// Poll interval of a reloadable file. Upstream's value.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

/// An error in reading or validating a configuration file.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("read {}", path.display())]
    Read {
        path: PathBuf,
        #[source]
        source: TextError,
    },
    #[error("{}: {why}", path.display())]
    Content { path: PathBuf, why: String },
}

impl FileError {
    pub(crate) fn with_causes(&self) -> String {
        pintle_base::error::Chain(self).to_string()
    }
}

/// A hash of a file's content, to detect changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint([u8; 32]);

/// A file's path and content.
pub(crate) struct Text {
    path: PathBuf,
    text: String,
}

impl Text {
    pub fn read(path: &Path) -> Result<Self, FileError> {
        let path = path.to_owned();
        match text::read(&path) {
            Ok(text) => Ok(Self { path, text }),
            Err(source) => Err(FileError::Read { path, source }),
        }
    }

    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint(Sha256::digest(self.text.as_bytes()).into())
    }

    /// Parses the document, which must be a `kind` in one of `versions`.
    pub fn document<T: DeserializeOwned>(&self, kind: &str, versions: &[&str]) -> Result<T, FileError> {
        parse(&self.text, kind, versions).map_err(|why| self.refuse(why))
    }

    /// Parses the file as untyped YAML.
    pub fn value(&self) -> Result<Value, FileError> {
        value(&self.text).map_err(|why| self.refuse(why))
    }

    pub fn into_string(self) -> String {
        self.text
    }

    /// Builds an error about the file's content.
    pub fn refuse(&self, why: impl fmt::Display) -> FileError {
        FileError::Content { path: self.path.clone(), why: why.to_string() }
    }
}

fn value(text: &str) -> Result<Value, String> {
    let mut document: Value = serde_saphyr::from_str(text).map_err(|error| match error.location() {
        Some(at) if matches!(error.without_snippet(), serde_saphyr::Error::DuplicateMappingKey { .. }) => {
            format!("line {}, column {}: duplicate key; remove one", at.line(), at.column())
        }
        Some(at) => format!("line {}, column {}: this is no YAML", at.line(), at.column()),
        None => "this is no YAML".to_owned(),
    })?;
    drop_nulls(&mut document);
    Ok(document)
}

pub(crate) fn parse<T: DeserializeOwned>(text: &str, kind: &str, versions: &[&str]) -> Result<T, String> {
    let mut document = value(text)?;
    let members = document.as_object_mut().ok_or("the file holds no document")?;
    let mut take = |name: &str| match members.shift_remove(name) {
        Some(Value::String(text)) => text,
        _ => String::new(),
    };
    let (found_version, found_kind) = (take("apiVersion"), take("kind"));
    if found_kind != kind || !versions.contains(&found_version.as_str()) {
        let known = versions.join(" or ");
        return Err(format!("this is kind {found_kind:?} in version {found_version:?}, not {kind} in {known}"));
    }

    T::deserialize(&document).map_err(|error| {
        let why = without_values(&error.to_string());
        match error_path::find::<T>(&document) {
            Some(path) => format!("{path}: {why}"),
            None => why,
        }
    })
}

/// Removes nulls, which Go treats as absent.
pub(crate) fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members.retain(|_, member| !member.is_null());
            members.values_mut().for_each(drop_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_nulls),
        _ => (),
    }
}

/// Removes the offending string from a serde error, because it may be a secret.
fn without_values(message: &str) -> String {
    match (message.find("string \""), message.rfind("\", expected")) {
        (Some(from), Some(to)) if from < to => format!("{}a text{}", &message[..from], &message[to + 1..]),
        _ => message.to_owned(),
    }
}

/// Polls a configuration file for changes.
pub(crate) struct Reloader {
    path: PathBuf,
    /// The kind of configuration, for log messages.
    what: &'static str,
    in_force: Fingerprint,
}

impl Reloader {
    pub fn new(text: &Text, what: &'static str) -> Self {
        Self { path: text.path.clone(), what, in_force: text.fingerprint() }
    }

    /// Waits until the file differs from the active configuration. Content that was rejected is returned again.
    pub async fn changed(&self) -> Text {
        loop {
            clock::sleep(POLL_INTERVAL).await;
            match Text::read(&self.path) {
                Ok(text) if text.fingerprint() == self.in_force => (),
                Ok(text) => return text,
                Err(error) => self.complain(&error),
            }
        }
    }

    /// Records and logs whether new content was applied.
    pub fn taken(&mut self, text: &Text, taken: Result<(), FileError>) {
        match taken {
            Ok(()) => {
                self.in_force = text.fingerprint();
                tracing::info!(file = %self.path.display(), "reloaded the {}", self.what);
            }
            Err(error) => self.complain(&error),
        }
    }

    fn complain(&self, error: &FileError) {
        let error = pintle_base::error::Chain(error);
        tracing::error!(%error, "reloading the {} failed, keeping the previous one", self.what);
    }
}

/// A duration as Go writes it: `3s`, `1m30s`.
pub(crate) fn duration<'de, D: Deserializer<'de>>(reader: D) -> Result<Option<Duration>, D::Error> {
    let nanos = parse_duration(&String::deserialize(reader)?).map_err(D::Error::custom)?;
    // A negative duration counts as zero.
    Ok(Some(Duration::from_nanos(u64::try_from(nanos).unwrap_or(0))))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Checks that `read` accepts `example`, and names an unknown key in whichever of its mappings it is.
    #[track_caller]
    pub(crate) fn check_unknown_keys(example: &str, read: impl Fn(&str) -> Result<(), String>) {
        assert_eq!(read(example), Ok(()));
        let example = value(example).expect("YAML");
        for pointer in mappings(&example, "") {
            let mut changed = example.clone();
            changed.pointer_mut(&pointer).expect("a mapping")["misspelt"] = "hush".into();
            let why = read(&changed.to_string()).expect_err(&pointer);
            assert!(why.contains("misspelt") && !why.contains("hush"), "{pointer}: {why}");
        }
    }

    /// Returns the JSON pointers of all mappings in `value`, which is at `at`.
    fn mappings(value: &Value, at: &str) -> Vec<String> {
        match value {
            Value::Object(members) => {
                let below = members.iter().flat_map(|(key, member)| mappings(member, &format!("{at}/{key}")));
                below.chain([at.to_owned()]).collect()
            }
            Value::Array(items) => {
                items.iter().enumerate().flat_map(|(index, item)| mappings(item, &format!("{at}/{index}"))).collect()
            }
            _ => Vec::new(),
        }
    }

    #[derive(Debug, Deserialize)]
    #[serde(deny_unknown_fields, default)]
    #[derive(Default)]
    struct Sample {
        names: Vec<String>,
    }

    #[test]
    fn config_is_parsed_or_rejected_without_echoing_content() {
        let read = |rest: &str| {
            let text = format!("apiVersion: a/v1\nkind: Sample\n{rest}");
            parse::<Sample>(&text, "Sample", &["a/v1"]).map(|sample| sample.names.join(","))
        };
        assert_eq!(read("names: [a, b]"), Ok("a,b".into()));
        assert_eq!(read("names:"), Ok(String::new()));
        for (rest, want) in [
            ("names: hush", "names: invalid type: a text, expected a sequence"),
            ("names: [a, [hush]]", "names[1]: invalid type: sequence"),
            ("name: hush", "unknown field `name`, expected `names`"),
            ("names: [hush", "this is no YAML"),
            ("names: [a]\nnames: [hush]", "duplicate key"),
        ] {
            let why = read(rest).expect_err(rest);
            assert!(why.contains(want) && !why.contains("hush"), "{why}");
        }
        let other = parse::<Sample>("kind: Other", "Sample", &["a/v1"]).expect_err("another kind");
        assert_eq!(other, "this is kind \"Other\" in version \"\", not Sample in a/v1");
    }
}
