//! Fields without effect: pods and their containers.

use super::{Row, row};

pub(super) static ROWS: &[Row] = &[];
