//! Decides whether a response may be indented. Indentation makes a wide and deep object a hundred times larger.

use serde_json::Value;

use crate::limits::BODY_BYTES_MAX;

/// Spaces that are allowed for each byte of content, beyond a fixed allowance of one request body.
const SPACES_PER_BYTE: usize = 8;

pub(super) fn is_affordable(value: &Value) -> bool {
    let mut estimate = Estimate::default();
    estimate.add(value, 0);
    estimate.spaces <= BODY_BYTES_MAX + SPACES_PER_BYTE * estimate.content
}

#[derive(Default)]
struct Estimate {
    content: usize,
    spaces: usize,
}

impl Estimate {
    fn add(&mut self, value: &Value, indent: usize) {
        // The shortest value, and its comma.
        self.content += 2;
        self.spaces += indent;

        match value {
            Value::String(text) => {
                self.content += text.len();
                // YAML indents each line of a string.
                self.spaces += indent * text.matches('\n').count();
            }
            Value::Array(items) => items.iter().for_each(|item| self.add(item, indent + 2)),
            Value::Object(members) => {
                for (name, member) in members {
                    self.content += name.len();
                    self.add(member, indent + 2);
                }
            }
            _ => (),
        }
    }
}
