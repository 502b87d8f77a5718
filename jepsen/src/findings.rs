//! What a run found besides its history: crashed members, failed recovery checks, broken invariants of workloads.
//!
//! They are saved next to the history, because checking that alone would turn such a violated run into a passed one.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Findings {
    pub violations: Vec<String>,
    pub checked_workloads: Option<String>,
}

impl Findings {
    /// The findings of the run that wrote `history`. A run without any has no file.
    pub fn load(history: &Path) -> Result<Self> {
        let path = path(history);
        let context = || format!("read {}; remove it to check the history alone", path.display());
        match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            read => serde_json::from_slice(&read.with_context(context)?).with_context(context),
        }
    }

    /// Writes only what differs, since a regenerated report may name a history in a read-only directory.
    pub fn save(&self, history: &Path) -> Result<()> {
        if Self::load(history).is_ok_and(|saved| saved == *self) {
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
        let error = Findings::load(&history).expect_err("truncated JSON");
        assert!(error.to_string().contains("pintle.findings.json"), "{error}");
        Findings::default().save(&history).expect("save");
        assert_eq!(Findings::load(&history).expect("load"), Findings::default());
    }
}
