//! Fields without effect: networking, access control, admission and API extensions.

use super::{Row, row};

pub(super) static ROWS: &[Row] = &[];
