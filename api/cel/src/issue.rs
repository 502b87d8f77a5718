//! Compile errors, formatted like upstream's: with the source line and a caret below the position.

use std::fmt;

use crate::limits::ERRORS_MAX;

/// One error and the byte offset it points at; no offset if it concerns the whole expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issue {
    pub at: Option<u32>,
    pub message: String,
}

/// Collects errors up to the number that is reported, and counts the rest.
#[derive(Debug, Default)]
pub(crate) struct Issues {
    pub list: Vec<Issue>,
    pub beyond: usize,
}

impl Issues {
    pub fn push(&mut self, at: impl Into<Option<u32>>, message: impl Into<String>) {
        if self.list.len() < ERRORS_MAX {
            self.list.push(Issue { at: at.into(), message: message.into() });
        } else {
            self.beyond += 1;
        }
    }

    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Formats all errors, ordered by position.
    pub fn print(&mut self, text: &str) -> String {
        self.list.sort_by_key(|issue| issue.at.map_or(-1, i64::from));
        let shown = |issue: &Issue| Shown { issue, text }.to_string();
        let mut lines: Vec<String> = self.list.iter().map(shown).collect();
        if self.beyond > 0 {
            lines.push(format!("{} more errors were truncated", self.beyond));
        }
        lines.join("\n")
    }
}

struct Shown<'a> {
    issue: &'a Issue,
    text: &'a str,
}

/// Longest line that is repeated below its error. Upstream.
const LINE_MAX: usize = 16_384;

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = &self.issue.message;
        let Some(at) = self.issue.at else { return write!(f, "ERROR: <input>:-1:0: {message}") };
        let before = self.text.get(..at as usize).unwrap_or(self.text);
        let start = before.rfind('\n').map_or(0, |end| end + 1);
        let number = before.matches('\n').count() + 1;
        let column = before[start..].chars().count();
        write!(f, "ERROR: <input>:{number}:{}: {message}", column + 1)?;
        let line = self.text[start..].split('\n').next().unwrap_or("");
        if line.len() > LINE_MAX || self.text.is_empty() {
            return Ok(());
        }
        write!(f, "\n | {}\n | ", line.replace('\t', " "))?;
        let mut characters = line.chars();
        for character in characters.by_ref().take(column) {
            f.write_str(if character.len_utf8() > 1 { "．" } else { "." })?;
        }
        f.write_str(if characters.next().is_some_and(|next| next.len_utf8() > 1) { "＾" } else { "^" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_show_their_place() {
        let mut issues = Issues::default();
        issues.push(9, "second");
        issues.push(2, "first");
        let want = "ERROR: <input>:1:3: first\n | a b\n | ..^\nERROR: <input>:2:4: second\n | ää c\n | ．．.^";
        assert_eq!(issues.print("a b\nää c"), want);
    }
}
