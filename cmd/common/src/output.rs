//! Output formats of commands, and the escaping of untrusted text for a terminal.

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    Table,
    Json,
}

/// Escapes control characters and bidirectional overrides.
pub fn plain(text: &str) -> String {
    let steers = |one: char| one.is_control() || matches!(one, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    text.chars().map(|one| if steers(one) { one.escape_default().collect() } else { String::from(one) }).collect()
}
