//! Fields without effect: volumes, storage and nodes.

use super::{Row, row};

pub(super) static ROWS: &[Row] = &[];
