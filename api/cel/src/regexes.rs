//! Compiles the regular expressions of one expression. Bounds the compile time, which the cost model does not count.

use std::collections::HashMap;
use std::sync::Arc;

use pintle_api::limits::{PATTERN_BYTES_MAX, PATTERN_CACHE_BYTES};
use pintle_api::pattern::{self, PatternError};
use regex::Regex;

use crate::effort::Effort;
use crate::fault::Fault;
use crate::limits::{REGEX_CACHE_SIZE, REGEX_CLASS_COMPARISONS, REGEX_COMPARISONS, REGEX_SMALL_BYTES};

/// Checks the syntax of the literal patterns of one expression, each once.
#[derive(Default)]
pub(crate) struct Validator {
    known: HashMap<String, bool>,
    weight: usize,
}

impl Validator {
    /// Whether a literal is a valid pattern, regardless of its size. Past the weight limit nothing is parsed:
    /// [`literal`] then rejects the expression with the reason.
    pub fn is_valid(&mut self, pattern: &str) -> bool {
        *self.known.entry(pattern.to_owned()).or_insert_with(|| {
            self.weight += pattern::weight(pattern);
            pattern::check_weight(self.weight).is_err()
                || !matches!(pattern::compile(pattern, REGEX_SMALL_BYTES), Err(PatternError::Syntax(_)))
        })
    }
}

/// Compiles a literal pattern of an expression that already has `others` patterns. The more there are, the less memory
/// each may use. `weight` is their running total, because all share one limit. Also returns an upper estimate of
/// the pattern's memory; the `regex` crate only tells whether a pattern fits a size.
pub(crate) fn literal(pattern: &str, others: usize, weight: &mut usize) -> Result<(Regex, usize), String> {
    *weight += pattern::weight(pattern);
    pattern::check_weight(*weight).map_err(|error| error.to_string())?;
    let within = |size: usize| pattern::compile(pattern, size).map(|regex| (regex, 2 * size + PATTERN_CACHE_BYTES));
    let most = PATTERN_BYTES_MAX / (others + 1);

    let mut size = REGEX_SMALL_BYTES;
    loop {
        match within(size.min(most)) {
            Err(PatternError::TooLarge(_)) if size < most => size *= 4,
            compiled => return compiled.map_err(|error| error.to_string()),
        }
    }
}

/// Caches non-literal patterns for one evaluation.
#[derive(Debug, Default)]
pub(crate) struct Cache(Vec<(String, Arc<Regex>)>);

impl Cache {
    pub fn get(&mut self, pattern: &str, effort: &mut Effort) -> Result<Arc<Regex>, Fault> {
        if let Some((_, regex)) = self.0.iter().find(|(known, _)| known == pattern) {
            return Ok(regex.clone());
        }
        let weight = pattern::weight(pattern);
        pattern::check_weight(weight).map_err(|error| Fault::failed(error.to_string()))?;
        effort.visit(REGEX_COMPARISONS + weight * REGEX_CLASS_COMPARISONS)?;
        let compiled = match pattern::compile(pattern, REGEX_SMALL_BYTES) {
            Err(PatternError::TooLarge(_)) => {
                effort.build(PATTERN_BYTES_MAX)?;
                pattern::compile(pattern, PATTERN_BYTES_MAX)
            }
            compiled => compiled,
        };
        let regex = Arc::new(compiled.map_err(|error| Fault::failed(error.to_string()))?);
        if self.0.len() >= REGEX_CACHE_SIZE {
            self.0.remove(0);
        }
        self.0.push((pattern.to_owned(), regex.clone()));
        Ok(regex)
    }
}
