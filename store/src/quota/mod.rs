//! Quotas: limits on the keys and bytes under a prefix, and on the request rate of a user.
//!
//! Prefix quotas and their usage are replicated state ([`state`]). They change only when entries are applied, in the
//! same write as the data, so every member rejects the same commands (`apply::enforce_quota`). Each member
//! measures rates by itself ([`rates`]).
//!
//! Always holds: usage is updated with every change, never recomputed. For a new quota on a prefix with keys, the
//! leader counts in the background what existed at the quota's revision, and the result comes through the log. The
//! quota is not enforced before that.

pub(crate) mod rates;
mod state;

pub(crate) use self::state::{Changes, Planned, Quotas, Size, rows};
