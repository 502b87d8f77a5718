//! Why an expression has no value.

use std::sync::Arc;

use crate::value::Value;

/// An error inside an evaluation. `&&`, `||` and the loops made of them may pass over a failure, never over a limit.
#[derive(Clone, Debug)]
pub(crate) enum Fault {
    Failed(Arc<str>),
    /// The evaluation may not cost more.
    Cost,
    /// Nothing is left for the variables that the evaluation needs.
    Budget,
    /// The evaluation builds or compares more than its cost shows.
    Effort,
}

/// What functions say of arguments that they do not take.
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
