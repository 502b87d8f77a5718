//! Fields without effect: networking, access control, admission and API extensions.

use super::{Row, row};

pub(super) static ROWS: &[Row] = &[row(
    "networking.v1.IngressBackend",
    "resource",
    "has no effect in the built-in Ingress controller: only Services are backends",
)];
