//! Saves the verdicts for the next agent, which could not otherwise tell a dead peer from one that filters probes.

use std::io;
use std::path::Path;

use pintle_base::durable;
use tokio::fs;

use super::detector::Verdicts;
use crate::blocking;

const FILE: &str = "paths.json";

/// Returns no verdicts if the file is missing or unusable.
pub(super) async fn load(data_dir: &Path) -> Verdicts {
    let text = fs::read_to_string(data_dir.join(FILE)).await;
    match text.and_then(|text| serde_json::from_str::<Verdicts>(&text).map_err(io::Error::other)) {
        Ok(verdicts) => verdicts,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Verdicts::new(),
        Err(error) => {
            tracing::warn!(%error, "saved state of network paths not read");
            Verdicts::new()
        }
    }
}

pub(super) async fn store(data_dir: &Path, verdicts: &Verdicts) -> io::Result<()> {
    let content = serde_json::to_vec(verdicts)?;
    let file = data_dir.join(FILE);
    blocking::run(move || durable::replace(&file, &content)).await
}
