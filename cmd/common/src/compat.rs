//! The API of earlier releases, kept so that code written against them compiles.

use serde::{Deserialize, Serialize};

use crate::pki::rotation::KeyKind;

/// The request that commands of earlier releases send. Servers read it as `pintle_cluster::rotation::plan::Request`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RotationRequest {
    pub kind: KeyKind,
    #[serde(default)]
    pub id: String,
    #[serde(default)]
    pub cursor: String,
    #[serde(default)]
    pub force: bool,
    #[serde(default)]
    pub may_retire: bool,
}

/// Makes a command exit silently when its output closes.
pub fn restore_sigpipe() {
    crate::signals::exit_on_closed_output();
}
