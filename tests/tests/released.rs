//! The commands, flags and configuration keys of every release still exist. `tests/released` records them.
//!
//! Each probe ends in something unknown, so no command does its work. `scripts/rust-api` checks the public Rust items.

use std::fs;
use std::process::{Command, Stdio};

use pintle_tests::{home, pintle, ran, root};

const UNKNOWN: &str = "no-such-name";

fn recorded(file: &str) -> Vec<String> {
    let text = fs::read_to_string(root().join("tests/released").join(file)).expect("read the record");
    let lines: Vec<String> = text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect();
    assert!(!lines.is_empty(), "{file} records nothing");
    lines
}

/// The first line of the error with which a command line fails. Its first word is `pintle` or `pintle-jepsen`.
fn error_of(words: &[&str]) -> String {
    let program = if words[0] == "pintle" { pintle() } else { pintle().with_file_name(words[0]) };
    let result = ran(Command::new("timeout").arg("60").arg(program).args(&words[1..]).stdin(Stdio::null()));
    assert_ne!(result.code, 0, "{words:?} succeeded");
    result.stderr.lines().next().unwrap_or_default().to_owned()
}

/// Whether the parser gets past `arguments`. It reports the first argument that it does not know.
fn accepts(arguments: &[&str]) -> bool {
    // Twice, because the last flag may take the first as its value.
    let unknown = format!("--{UNKNOWN}");
    error_of(&[arguments, &[&unknown, &unknown]].concat()).contains(UNKNOWN)
}

/// Whether the configuration of `command` has `key`, such as `members[].id`. The error for an unknown key lists the
/// known keys beside it.
fn has_key(command: &str, key: &str) -> bool {
    let mut path = key.rsplit('.');
    let name = path.next().unwrap_or_default();
    let config = path.fold(format!("{{{UNKNOWN}: 1}}"), |inner, parent| match parent.strip_suffix("[]") {
        Some(list) => format!("{{{list}: [{inner}]}}"),
        None => format!("{{{parent}: {inner}}}"),
    });
    let home = home();
    let file = home.path().join("config.yaml");
    fs::write(&file, config).expect("write the configuration");
    let error = error_of(&["pintle", command, "--config", &file.to_string_lossy()]);
    error.split_once(UNKNOWN).is_some_and(|(_, known)| known.split([' ', ',']).any(|known| known == name))
}

#[test]
fn released_commands_and_flags_are_accepted() {
    let mut missing = Vec::new();
    for line in recorded("commands.txt") {
        let (flags, command): (Vec<_>, Vec<_>) = line.split(' ').partition(|word| word.starts_with('-'));
        let with_flags = flags.into_iter().map(|flag| [&command[..], &[flag]].concat());
        missing
            .extend(with_flags.chain([command.clone()]).filter(|words| !accepts(words)).map(|words| words.join(" ")));
    }
    assert!(missing.is_empty(), "released, but no longer accepted: {missing:#?}");
}

#[test]
fn released_configuration_keys_are_accepted() {
    let mut missing = recorded("configuration.txt");
    missing.retain(|line| !line.split_once(' ').is_some_and(|(command, key)| has_key(command, key)));
    assert!(missing.is_empty(), "released, but no longer accepted: {missing:#?}");
}

#[test]
fn the_probes_notice_what_is_gone() {
    for line in
        ["gone", "cluster gone", "agent --gone", "why -Z", "store gone", "store get --gone", "store serve --gone"]
    {
        let line = format!("pintle {line}");
        assert!(!accepts(&line.split(' ').collect::<Vec<_>>()), "{line}");
    }
    assert!(!accepts(&["pintle-jepsen", "failover", "--gone"]));
    for key in ["gone", "acme.gone", "gone.name", "members[].gone"] {
        assert!(!has_key("server", key), "{key}");
    }
}
