//! What a run found besides the events that the checker sees: crashed members, failed recovery checks, broken
//! invariants of workloads.
//!
//! They are the last line of the history. Format 1 has no such line, and keeps them in a file beside the history.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    pub violations: Vec<String>,
    /// Checks that ended without a result.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inconclusive: Vec<String>,
    pub checked_workloads: Option<String>,
}

/// How much a history says about the findings of its run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Completeness {
    #[default]
    Complete,
    /// The run broke off, or the history is a part of the original.
    Truncated,
    /// A history of format 1 has no file of findings: either the run had none, or the file is lost.
    NoFindingsFile,
}

impl Findings {
    /// Reads the file beside a history of format 1, if there is one.
    pub fn load_beside(history: &Path) -> Result<Option<Self>> {
        let path = path(history);
        let context = || format!("read {}; remove it to check the history alone", path.display());
        match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => serde_json::from_slice(&read.with_context(context)?).map(Some).with_context(context),
        }
    }

    /// Writes the file beside a history of format 1, but only if it differs, since the directory may be read-only. A
    /// missing file stays missing if there are no findings: an empty one would claim that the run had none.
    pub fn save_beside(&self, history: &Path) -> Result<()> {
        if Self::load_beside(history).is_ok_and(|saved| saved.unwrap_or_default() == *self) {
            return Ok(());
        }

        let path = path(history);
        std::fs::write(&path, serde_json::to_vec_pretty(self)?).with_context(|| format!("write {}", path.display()))
    }
}

fn path(history: &Path) -> PathBuf {
    history.with_extension("findings.json")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_file_is_an_error_until_the_next_run_replaces_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let history = dir.path().join("pintle.jsonl");
        std::fs::write(path(&history), "{\"violations\": [").expect("write");
        let error = Findings::load_beside(&history).expect_err("truncated JSON");
        assert!(error.to_string().contains("pintle.findings.json"), "{error}");
        Findings::default().save_beside(&history).expect("save");
        assert_eq!(Findings::load_beside(&history).expect("load"), Some(Findings::default()));
    }
}
