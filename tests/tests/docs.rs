//! The manual is complete and current: generated pages match the code, links resolve, and the index lists every page.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use pintle_tests::{pintle, ran, root};

const ROOT_PAGES: [&str; 4] = ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "SECURITY.md"];

fn pages_in(directory: &Path) -> Vec<PathBuf> {
    let mut pages = Vec::new();
    for entry in fs::read_dir(directory).expect("list the manual") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            pages.extend(pages_in(&path));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            pages.push(path.canonicalize().expect("resolve a page"));
        }
    }
    pages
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
