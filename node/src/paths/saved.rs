//! Saves the verdicts for the next agent, which could not otherwise tell a dead peer from one that filters probes.

use std::io;
use std::path::Path;

use tokio::fs;

use super::detector::Verdicts;

const FILE: &str = "paths.json";
const NEW_FILE: &str = "paths.json.new";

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
    let new_file = data_dir.join(NEW_FILE);
    fs::write(&new_file, content).await?;
    fs::File::open(&new_file).await?.sync_all().await?;
    fs::rename(new_file, data_dir.join(FILE)).await
}
