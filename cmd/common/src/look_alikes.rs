//! Detects the look-alike characters that word processors, chats and web pages substitute in pasted text: curly quotes,
//! long dashes and no-break spaces. They look right on screen, so any other error would be confusing.

use std::ffi::OsString;

use anyhow::Result;

use crate::exit::{self, Exit};

/// A look-alike character, with its name and the advice on what to write instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LookAlike {
    character: char,
    name: &'static str,
    instead: &'static str,
}

const QUOTE: &str = "a typographic quote";
const DASH: &str = "a long dash";

impl LookAlike {
    pub fn of(character: char) -> Option<Self> {
        let (name, instead) = match character {
            '\u{a0}' | '\u{2007}' | '\u{202f}' => ("a no-break space", "write a plain space, or none"),
            '\u{1680}' | '\u{2000}'..='\u{200a}' | '\u{205f}' | '\u{3000}' => {
                ("a space of another width", "write a plain space, or none")
            }
            '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}' => {
                ("an invisible character", "delete it, or retype the word")
            }
            '“' | '”' | '„' | '‟' | '″' | '«' | '»' | '＂' => (QUOTE, "write \" or leave it out"),
            '‘' | '’' | '‚' | '‛' | '′' => (QUOTE, "write ' or leave it out"),
            '\u{2010}'..='\u{2015}' | '\u{2212}' => (DASH, "write -"),
            '：' => ("a wide colon", "write : and a space"),
            _ => return None,
        };
        Some(Self { character, name, instead })
    }

    /// Returns the first or last character of a value, if it is a look-alike other than a dash.
    pub(crate) fn around(value: &str) -> Option<Self> {
        let ends = [value.chars().next(), value.chars().next_back()];
        ends.into_iter().flatten().filter_map(Self::of).find(|found| found.name != DASH)
    }

    pub(crate) fn character(self) -> char {
        self.character
    }
}

impl std::fmt::Display for LookAlike {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { character, name, instead } = *self;
        let code = u32::from(character);
        match name {
            QUOTE | DASH => write!(f, "{name}, {character} (U+{code:04X}); {instead}"),
            _ => write!(f, "{name} (U+{code:04X}); {instead}"),
        }
    }
}

/// Rejects arguments and environment variables with look-alike characters: an address or a directory never begins with
/// a curly quote.
///
/// `args` excludes the binary's name, and `prefix` selects the variables that the command reads. Errors do not quote
/// values, because one may be a token.
pub fn check(args: &[OsString], prefix: &str, variables: impl IntoIterator<Item = (OsString, OsString)>) -> Result<()> {
    let mut flag = String::new();
    for (arg, number) in args.iter().zip(1..) {
        let arg = arg.to_string_lossy();
        let (name, value) = arg.split_once('=').filter(|_| !arg.is_empty()).unwrap_or((&arg, &arg));
        if let Some(dash) = arg.chars().next().and_then(LookAlike::of).filter(|found| found.name == DASH) {
            let meant = name.trim_start_matches(['-', dash.character]);
            return Err(refused(format!(
                "argument {number} begins with a long dash, {}; write --{meant}",
                dash.character
            )));
        }
        if let Some(found) = LookAlike::around(value) {
            let position = match (arg.starts_with('-'), flag.as_str()) {
                (true, _) => format!("the value of {name}"),
                (false, "") => format!("argument {number}"),
                (false, flag) => format!("the value of {flag}"),
            };
            return Err(refused(format!("{position} begins or ends with {found}")));
        }
        flag = if arg.starts_with('-') && !arg.contains('=') { arg.into_owned() } else { String::new() };
    }
    for (name, value) in variables {
        let name = name.to_string_lossy();
        if let Some(found) = LookAlike::around(&value.to_string_lossy()).filter(|_| name.starts_with(prefix)) {
            return Err(refused(format!("the variable {name} begins or ends with {found}")));
        }
    }
    Ok(())
}

fn refused(text: String) -> anyhow::Error {
    exit::with(Exit::Usage, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_of(line: &str, variables: &[(&str, &str)]) -> String {
        let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        let variables = variables.iter().map(|(name, value)| (OsString::from(name), OsString::from(value)));
        check(&args, "PINTLE_", variables).map_or_else(|error| error.to_string(), |()| String::new())
    }

    #[test]
    fn arguments_that_a_text_program_has_changed_are_reported_by_their_place() {
        for (line, text) in [
            ("agent --server “10.0.0.1:6443”", "the value of --server begins or ends with a typographic quote, “"),
            ("agent --server=10.0.0.1:6443”", "the value of --server begins or ends with a typographic quote, ”"),
            ("agent —server 10.0.0.1", "argument 2 begins with a long dash, —; write --server"),
            ("agent –server=10.0.0.1", "write --server"),
            ("token revoke ‘a’", "argument 3 begins or ends with a typographic quote, ‘ (U+2018); write '"),
            ("agent --name a\u{a0}", "a no-break space (U+00A0)"),
        ] {
            assert!(error_of(line, &[]).contains(text), "{line}: {}", error_of(line, &[]));
        }
        assert!(!error_of("agent --token “secret”", &[]).contains("secret"));
        assert_eq!(error_of("agent --name zoë --data-dir /it’s/a–b = ", &[("PINTLE_X", "a"), ("OTHER", "“a”")]), "");
        assert!(
            error_of("agent", &[("PINTLE_SERVERS", "“a”")]).starts_with("the variable PINTLE_SERVERS begins or ends")
        );
    }
}
