//! The `pattern` keyword.

use std::sync::OnceLock;

use pintle_api::limits::PATTERN_BYTES_MAX;
use pintle_api::pattern;
use regex::Regex;

/// A pattern, compiled on first use: CRDs carry hundreds that no object reaches.
#[derive(Debug)]
pub(crate) struct Pattern {
    pub text: Box<str>,
    compiled: OnceLock<Option<Regex>>,
}

impl Pattern {
    pub fn new(text: &str) -> Self {
        Self { text: text.into(), compiled: OnceLock::new() }
    }

    /// Whether the pattern occurs in `value`, or `None` if the pattern is invalid.
    pub fn is_match(&self, value: &str) -> Option<bool> {
        let compiled = self.compiled.get_or_init(|| pattern::compile(&self.text, PATTERN_BYTES_MAX).ok());
        compiled.as_ref().map(|regex| regex.is_match(value))
    }
}
