//! Expressions and their results, adapted from the CEL conformance suite and upstream's library tests.

mod errors;
mod language;
mod libraries;
mod schemas;

use serde_json::Value as Json;

use crate::{Budget, CompileError, Environment, Program, Variables};

/// Compiles an expression and leaks it, so that longer-lived variables may cache its results.
pub(super) fn compile(environment: &Environment, text: &str) -> Result<&'static Program, CompileError> {
    environment.compile(text).map(|program| &*Box::leak(Box::new(program)))
}

/// The value as errors print it, or `!` and the error.
pub(super) fn run(environment: &Environment, text: &str, variables: &Variables<'_>) -> String {
    let program = match compile(environment, text) {
        Ok(program) => program,
        Err(error) => return format!("!{error}"),
    };
    match program.evaluate(variables, &mut Budget::new(u64::MAX)) {
        Ok(value) => value.to_string(),
        Err(error) => format!("!{error}"),
    }
}

/// Runs lines `expression => value`; an error may be named by its beginning.
#[track_caller]
pub(super) fn check(environment: &Environment, variables: &Variables<'_>, lines: &str) {
    let mut wrong = String::new();
    for line in lines.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (text, want) = line.rsplit_once(" => ").expect("a line says what it gives");
        let found = run(environment, text.trim(), variables);
        let same = match want.strip_prefix('!') {
            Some(part) => found.starts_with('!') && found.contains(part),
            None => found == want,
        };
        if !same {
            wrong.push_str(&format!("{text}\n   gives {found}\n   wants {want}\n"));
        }
    }
    assert!(wrong.is_empty(), "\n{wrong}");
}

pub(super) fn json(text: &str) -> Json {
    serde_json::from_str(text).expect("JSON")
}
