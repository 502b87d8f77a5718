//! The file that names the history which the agent follows. Also an agent that saves nothing else has it. Blocks.

use std::io;
use std::path::Path;

use super::DIRECTORY;
use super::directory::CheckpointDir;
use crate::history::{self, History};

const KIND: &str = "history";

/// Internal. The history that the agent in `data_dir` follows; `None` if no server has named one yet. Blocks.
#[doc(hidden)]
pub fn saved_history(data_dir: &Path) -> Option<History> {
    if !history::file(data_dir).exists() {
        return None;
    }
    super::usable(CheckpointDir::open(&data_dir.join(DIRECTORY)), "the cluster's history")?.read(KIND)
}

pub(crate) fn save(data_dir: &Path, history: &History) -> io::Result<()> {
    CheckpointDir::open(&data_dir.join(DIRECTORY))?.write(KIND, history).map(drop)
}
