//! The manual is complete and current: generated pages match the code, links resolve, and the index lists every page.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use pintle_tests::{pintle, ran, root};

const ROOT_PAGES: [&str; 4] = ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "SECURITY.md"];

fn pages_in(directory: &Path) -> Vec<PathBuf> {
    files_in(directory, "md")
}

fn files_in(directory: &Path, wanted: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).expect("list a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            files.extend(files_in(&path, wanted));
        } else if path.extension().is_some_and(|extension| extension == wanted) {
            files.push(path.canonicalize().expect("resolve a file"));
        }
    }
    files
}

/// The lines of a page outside its code blocks.
fn prose(page: &Path) -> Vec<String> {
    let text = fs::read_to_string(page).expect("read a page");
    text.split("```").step_by(2).flat_map(str::lines).map(str::to_owned).collect()
}

/// The relative links of a page, as the file and the anchor in it.
fn links(page: &Path) -> Vec<(PathBuf, String)> {
    let text = prose(page).join("\n");
    let targets = text.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
    let resolve = |target: &str| {
        let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
        let path = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
        (path.canonicalize().unwrap_or(path), anchor.to_owned())
    };
    targets.filter(|target| !target.contains("://")).map(resolve).collect()
}

/// The anchors that GitHub gives the headings of a page.
fn anchors(page: &Path) -> Vec<String> {
    let anchor = |heading: &String| {
        let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        words.chars().filter(|sign| sign.is_alphanumeric() || "-_".contains(*sign)).collect()
    };
    prose(page).iter().filter(|line| line.starts_with('#')).map(anchor).collect()
}

#[test]
fn generated_pages_are_current() {
    ran(Command::new(root().join("scripts/gen-reference.py")).arg(pintle()).arg("--check")).ok();
}

#[test]
fn links_resolve() {
    let mut broken = Vec::new();
    for page in pages_in(&root().join("docs")).into_iter().chain(ROOT_PAGES.map(|name| root().join(name))) {
        for (file, anchor) in links(&page) {
            if !file.exists() || !(anchor.is_empty() || anchors(&file).contains(&anchor)) {
                broken.push(format!("{}: {}#{anchor}", page.display(), file.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn an_index_lists_every_page() {
    let (indexes, mut unlisted): (Vec<_>, Vec<_>) =
        pages_in(&root().join("docs")).into_iter().partition(|page| page.ends_with("README.md"));
    assert!(!unlisted.is_empty(), "the manual has no pages");
    let listed: Vec<PathBuf> = indexes.iter().flat_map(|index| links(index)).map(|(file, _)| file).collect();
    // Raw benchmark output is linked from the benchmarks page.
    unlisted
        .retain(|page| !listed.contains(page) && !page.parent().is_some_and(|folder| folder.ends_with("benchmarks")));
    assert!(unlisted.is_empty(), "{unlisted:#?}");
}

/// Whether a source file deletes or evicts outside its tests and comments.
fn deletes(file: &Path) -> bool {
    const CALLS: [&str; 9] = [
        "DeleteParams",
        "DeleteOptions",
        "EvictParams",
        "Method::DELETE",
        "delete(",
        "delete_all(",
        "delete_collection(",
        "delete_same(",
        "evict(",
    ];

    let text = fs::read_to_string(file).expect("read a source file");
    let code = text.lines().take_while(|line| *line != "mod tests {");
    code.filter(|line| !line.trim_start().starts_with("//")).any(|line| CALLS.iter().any(|call| line.contains(call)))
}

#[test]
fn every_controller_that_deletes_or_evicts_is_documented() {
    // Each file or directory in these is one controller, plugin or shared helper. Inner directories come first.
    const PARENTS: [&str; 6] = [
        "controllers/src/runtime",
        "controllers/src",
        "scheduler/src/driver",
        "scheduler/src/plugins",
        "scheduler/src",
        "apiserver/src/controllers",
    ];

    let parents = PARENTS.map(|parent| root().join(parent).canonicalize().expect("resolve a directory"));
    let listed = links(&root().join("docs/internals/deletions.md"));

    let mut files: BTreeSet<PathBuf> = parents.iter().flat_map(|parent| files_in(parent, "rs")).collect();
    files.retain(|file| deletes(file));
    assert!(!files.is_empty(), "no source file deletes anything");

    files.retain(|file| {
        let parent = parents.iter().find(|parent| file.starts_with(parent)).expect("a parent");
        let inner = file.strip_prefix(parent).expect("a prefix");
        let is_test = inner.iter().any(|part| part == "tests" || part == "tests.rs");
        let controller = parent.join(inner.iter().next().expect("a name"));
        !is_test && !listed.iter().any(|(source, _)| source.starts_with(&controller))
    });
    assert!(files.is_empty(), "add their controllers to docs/internals/deletions.md: {files:#?}");
}
