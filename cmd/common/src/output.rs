//! Output formats of commands, and the escaping of untrusted text for a terminal.

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    #[value(alias = "text", alias = "wide")]
    Table,
    Json,
    Yaml,
}

impl Format {
    /// Prints `value`, or calls `table` to do so.
    pub fn print(self, value: &impl serde::Serialize, table: impl FnOnce()) -> anyhow::Result<()> {
        match self {
            Self::Table => table(),
            Self::Json => println!("{}", serde_json::to_string_pretty(value)?),
            // Through JSON, so that both have the same structure, and YAML's code is compiled once.
            Self::Yaml => print!("{}", yaml(&serde_json::to_value(value)?)?),
        }
        Ok(())
    }
}

pub fn yaml(value: &serde_json::Value) -> anyhow::Result<String> {
    Ok(serde_saphyr::to_string(value)?)
}

/// Escapes control characters and bidirectional overrides.
pub fn plain(text: &str) -> String {
    let steers = |one: char| one.is_control() || matches!(one, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    text.chars().map(|one| if steers(one) { one.escape_default().collect() } else { String::from(one) }).collect()
}

/// Internal. Lists the first three of `names` and counts the rest.
#[doc(hidden)]
pub fn summarize(names: &[String]) -> String {
    match names.split_at_checked(3) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}
