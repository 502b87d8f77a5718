//! Fields without effect: workloads, autoscalers, disruption budgets, quotas and scheduling.

use super::{Row, row};

pub(super) static ROWS: &[Row] = &[];
