//! Tracks the work that CEL's cost model does not count: bytes allocated and values compared.

use crate::fault::{Fault, Outcome};
use crate::limits::{COMPARISONS_MAX, MEMORY_MAX};
use crate::value::{List, Map, Value};

#[derive(Debug, Default)]
pub(crate) struct Effort {
    bytes: usize,
    comparisons: usize,
}

impl Effort {
    /// Bytes allocated so far.
    pub fn built(&self) -> usize {
        self.bytes
    }

    /// Adds the work of a nested evaluation.
    pub fn join(&mut self, other: &Self) -> Result<(), Fault> {
        self.build(other.bytes)?;
        self.visit(other.comparisons)
    }

    /// Counts `bytes` that are about to be allocated.
    pub fn build(&mut self, bytes: usize) -> Result<(), Fault> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > MEMORY_MAX { Err(Fault::Effort) } else { Ok(()) }
    }

    /// Counts a scan of the value's text, because `size(text)` costs 1 however long the text is.
    pub fn read(&mut self, value: &Value<'_>) -> Result<(), Fault> {
        self.visit(value.text_bytes() / 16)
    }

    /// Counts the bytes decoded when a value was taken out of `whole`: JSON holds bytes as base64.
    pub fn decode(&mut self, whole: &Value<'_>, part: &Outcome<'_>) -> Result<(), Fault> {
        match (whole, part) {
            (Value::List(List::Json(..)) | Value::Map(Map::Json(..)), Ok(Value::Bytes(bytes))) => {
                self.build(bytes.len())
            }
            _ => Ok(()),
        }
    }

    /// Counts values that are about to be compared or visited.
    pub fn visit(&mut self, values: usize) -> Result<(), Fault> {
        self.comparisons = self.comparisons.saturating_add(values);
        if self.comparisons > COMPARISONS_MAX { Err(Fault::Effort) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_and_comparisons_stop_exactly_at_their_limits() {
        let mut effort = Effort::default();
        assert_eq!([MEMORY_MAX - 1, 1, 1].map(|bytes| effort.build(bytes).is_ok()), [true, true, false]);
        assert_eq!([COMPARISONS_MAX - 1, 1, 1].map(|values| effort.visit(values).is_ok()), [true, true, false]);
    }
}
