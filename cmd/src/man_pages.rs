//! The manual pages of `pintle`, one for each command, made from the same descriptions as `--help`. Packages install
//! them.

use std::path::Path;

use anyhow::{Context, Result};

/// Writes `pintle.1`, `pintle-server.1` and so on into `directory`, which is made if it is missing.
pub fn write(command: clap::Command, directory: &Path) -> Result<()> {
    std::fs::create_dir_all(directory).with_context(|| format!("create {}", directory.display()))?;
    clap_mangen::generate_to(command, directory).with_context(|| format!("write the pages to {}", directory.display()))
}
