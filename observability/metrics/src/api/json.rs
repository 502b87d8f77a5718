//! Serializes the JSON of a response directly into bytes, with timestamps and values formatted as Prometheus does.
//!
//! Writing to a vector cannot fail, so the results of the writes are dropped.

use std::io::Write;

use super::limits;
use crate::promql::Number;
use crate::series::{Labels, Millis};

#[derive(Default)]
pub(super) struct Json(pub Vec<u8>);

impl Json {
    pub fn raw(&mut self, text: &str) -> &mut Self {
        self.0.extend_from_slice(text.as_bytes());
        self
    }

    pub fn string(&mut self, text: &str) -> &mut Self {
        _ = serde_json::to_writer(&mut self.0, text);
        self
    }

    /// Writes seconds, with three decimals unless they are whole.
    pub fn time(&mut self, at: Millis) -> &mut Self {
        let (sign, seconds) = (if at < 0 { "-" } else { "" }, at.unsigned_abs() / 1000);
        _ = match at.unsigned_abs() % 1000 {
            0 => write!(self.0, "{sign}{seconds}"),
            millis => write!(self.0, "{sign}{seconds}.{millis:03}"),
        };
        self
    }

    pub fn point(&mut self, at: Millis, value: f64) -> &mut Self {
        self.raw("[").time(at);
        _ = write!(self.0, ",\"{}\"]", Number(value));
        self
    }

    pub fn labels(&mut self, labels: &Labels) -> &mut Self {
        self.raw("{");
        for (index, (name, value)) in labels.iter().enumerate() {
            self.raw(if index == 0 { "" } else { "," }).string(name).raw(":").string(value);
        }
        self.raw("}")
    }

    /// Whether the response is too large. Lists stop growing then.
    pub fn is_full(&self) -> bool {
        self.0.len() > limits::RESPONSE_BYTES
    }

    /// Writes at most `limit` items, and returns whether there were more.
    pub fn list<T>(&mut self, items: impl IntoIterator<Item = T>, limit: usize, write: impl Fn(&mut Self, T)) -> bool {
        let mut items = items.into_iter();
        self.raw("[");
        for (index, item) in items.by_ref().take(limit).enumerate() {
            if self.is_full() {
                break;
            }
            write(self.raw(if index == 0 { "" } else { "," }), item);
        }
        self.raw("]");
        items.next().is_some()
    }
}
