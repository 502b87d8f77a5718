//! The pages in `docs/security` name their evidence in table columns headed `test`: function names in backticks.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use pintle_tests::root;

#[test]
fn every_test_named_in_the_security_pages_exists() {
    let mut defined = BTreeSet::new();
    for file in files_below(&root(), "rs") {
        let source = fs::read_to_string(&file).expect("read a source file");
        // Cases that share a cluster have no attribute. The dead code lint ensures that a test calls them.
        let has_cases = file.starts_with(root().join("tests/tests/security"));
        defined.extend(test_functions(&source, has_cases).into_iter().map(str::to_owned));
    }

    for file in files_below(&root().join("tests/limits/cases"), "py") {
        let source = fs::read_to_string(&file).expect("read a source file");
        let scenarios = source.split("@scenario\ndef ").skip(1);
        defined.extend(scenarios.filter_map(|rest| rest.split('(').next()).map(str::to_owned));
    }

    let mut named = Vec::new();
    for page in files_below(&root().join("docs/security"), "md") {
        let text = fs::read_to_string(&page).expect("read a page");
        named.extend(named_tests(&text).into_iter().map(|name| (page.clone(), name)));
    }
    assert!(!named.is_empty(), "no page has a column headed `test`");

    named.retain(|(_, name)| !defined.contains(name));
    assert!(named.is_empty(), "these tests do not exist; correct the pages: {named:#?}");
}

#[test]
fn only_test_columns_and_test_functions_count() {
    let page = "| a | test |\n|---|---|\n| `x\\|y` | `one`, `two` |\n\n| a | b |\n|---|---|\n| c | `other` |";
    assert_eq!(named_tests(page), ["one", "two"]);

    let source = "#[tokio::test]\n// fn comment()\nasync fn one() {}\npub(super) fn case() {}";
    assert_eq!(test_functions(source, false), ["one"]);
    assert_eq!(test_functions(source, true), ["one", "case"]);
}

fn named_tests(page: &str) -> Vec<String> {
    let page = page.replace("\\|", "");
    let lines: Vec<&str> = page.lines().map(str::trim).collect();

    let mut names = Vec::new();
    for table in lines.split(|line| !line.starts_with('|')) {
        let Some((header, rows)) = table.split_first() else { continue };
        let Some(column) = header.split('|').position(|cell| cell.trim_matches([' ', '`']) == "test") else { continue };
        for cell in rows.iter().filter_map(|row| row.split('|').nth(column)) {
            names.extend(cell.split('`').skip(1).step_by(2).map(str::to_owned));
        }
    }
    names
}

/// The functions with a test attribute, or with `has_cases` all functions.
fn test_functions(source: &str, has_cases: bool) -> Vec<&str> {
    let mut names = Vec::new();
    let mut is_test = false;
    for line in source.lines().map(str::trim_start) {
        is_test |= line.starts_with("#[test]") || line.starts_with("#[tokio::test");
        let item = line.trim_start_matches("pub(super) ").trim_start_matches("async ");
        let Some(signature) = item.strip_prefix("fn ") else { continue };
        if is_test || has_cases {
            names.extend(signature.split('(').next());
        }
        is_test = false;
    }
    names
}

/// Skips hidden directories and build output.
fn files_below(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).expect("list a directory") {
        let entry = entry.expect("read an entry");
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = entry.path();
        if name.starts_with('.') || name == "node_modules" || path == root().join("target") {
            continue;
        }

        if entry.file_type().expect("file type").is_dir() {
            files.extend(files_below(&path, extension));
        } else if path.extension().is_some_and(|found| found == extension) {
            files.push(path);
        }
    }
    files
}
