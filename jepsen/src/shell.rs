//! Command lines for a POSIX shell.

/// Quotes text as one shell word, unless it is one already.
pub fn quoted(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:,+@".contains(c);
    match !text.is_empty() && text.chars().all(is_plain) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_back_what_was_quoted() {
        for text in ["", "a,b:1", "it's $HOME", "`x` \"y\"\n*", "~", "#", "a=b"] {
            let script = format!("set -- {}; printf '%s:%s' $# \"$1\"", quoted(text));
            let output = std::process::Command::new("sh").args(["-c", &script]).output().expect("sh");
            assert_eq!(String::from_utf8_lossy(&output.stdout), format!("1:{text}"));
        }
    }
}
