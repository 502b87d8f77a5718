//! Evaluation errors.

use std::sync::Arc;

use crate::value::Value;

/// An error inside an evaluation. `&&`, `||` and the loops built on them may absorb a failure, but never an exceeded
/// limit.
#[derive(Clone, Debug)]
pub(crate) enum Fault {
    Failed(Arc<str>),
    /// The cost limit of the evaluation is exceeded.
    Cost,
    /// No budget is left for the lazy variables that the evaluation needs.
    Budget,
    /// The evaluation allocates or compares too much (see [`Effort`](crate::effort::Effort)).
    Effort,
}

/// The error for arguments that match no overload.
pub(crate) const NO_OVERLOAD: &str = "no such overload";

pub(crate) type Outcome<'a> = Result<Value<'a>, Fault>;

impl Fault {
    pub fn failed(message: impl Into<Arc<str>>) -> Self {
        Self::Failed(message.into())
    }

    pub fn no_such_overload() -> Self {
        Self::failed(NO_OVERLOAD)
    }
}

impl From<String> for Fault {
    fn from(message: String) -> Self {
        Self::failed(message)
    }
}

impl From<&str> for Fault {
    fn from(message: &str) -> Self {
        Self::failed(message)
    }
}
