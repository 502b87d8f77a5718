//! Bounds the memory of all regular expressions of a CRD, which every server keeps compiled.

use std::cell::{Cell, RefCell};
use std::collections::HashSet;

use pintle_api::limits::PATTERN_BYTES_MAX;
use pintle_api::pattern::{self, PatternError};
use pintle_api::status::FieldError;
use serde_json::Value;

use super::props::schemas;
use crate::lazy_path::LazyPath;
use crate::limits::{PATTERN_COST_BYTES, PATTERNS_BYTES_MAX};
use crate::schema::Rules;

/// A regular expression is compiled once for each direction of search.
const COPIES: usize = 2;

/// Call this before anything compiles the schemas, which would take the memory.
pub(super) fn check(crd: &Value, old: Option<&Value>) -> Result<(), FieldError> {
    let is_unchanged = old.is_some_and(|old| schemas(old).map(|s| s.0).eq(schemas(crd).map(|s| s.0)));
    let fits = |limit| total_bytes(crd, limit) <= limit;
    if is_unchanged || fits(PATTERNS_BYTES_MAX) || old.is_some_and(|old| fits(total_bytes(old, usize::MAX))) {
        return Ok(());
    }

    let text = format!(
        "the regular expressions of all versions would take more than {} MiB; use fewer of them, or replace counted \
         repetitions with maxLength",
        PATTERNS_BYTES_MAX >> 20
    );
    Err(FieldError::forbidden(&LazyPath::Root("spec.versions").path(), text))
}

/// Stops counting once it has exceeded `limit`.
fn total_bytes(crd: &Value, limit: usize) -> usize {
    let total = Cell::new(0);
    let exceeds_with = |bytes: usize| {
        total.set(total.get() + bytes);
        total.get() > limit
    };

    for root in schemas(crd) {
        let seen = RefCell::new(HashSet::new());
        let is_exceeded = root.any(&|schema| {
            let text = schema.text("pattern");
            if !text.is_empty() && seen.borrow_mut().insert(text) && exceeds_with(pattern_bytes(text)) {
                return true;
            }
            let is_resource = std::ptr::eq(schema.0, root.0) || schema.flag("x-kubernetes-embedded-resource");
            Rules::pattern_bytes(schema.0, is_resource).any(exceeds_with)
        });
        if is_exceeded {
            break;
        }
    }
    total.get()
}

/// Rounds up, because the `regex` crate only tells whether a pattern fits a size.
fn pattern_bytes(text: &str) -> usize {
    let mut size = PATTERN_COST_BYTES / COPIES;
    while size < PATTERN_BYTES_MAX && matches!(pattern::compile(text, size), Err(PatternError::TooLarge(_))) {
        size *= 4;
    }
    COPIES * size.min(PATTERN_BYTES_MAX)
}
