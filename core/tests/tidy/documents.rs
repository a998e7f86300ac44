//! Checks that every crate has a README, and that relative links in Markdown files lead to a file.

use std::fs;
use std::path::{Path, PathBuf};

/// The files at the root and in the project's folders. Other folders may hold a cluster's data or a mount.
fn files() -> Vec<PathBuf> {
    let root = crate::root();
    let mut found = entries(&root);
    collect(&root.join("docs"), &mut found);
    for folder in crate::source::FOLDERS {
        collect(&root.join(folder), &mut found);
    }
    found
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("a readable folder");
    entries.map(|entry| entry.expect("a readable entry").path()).collect()
}

fn collect(folder: &Path, found: &mut Vec<PathBuf>) {
    for path in entries(folder) {
        if !path.is_dir() {
            found.push(path);
        } else if !path.ends_with("target") {
            collect(&path, found);
        }
    }
}

/// The paths of the relative links outside code blocks, without their anchors.
fn linked_paths(text: &str) -> Vec<&str> {
    let prose = text.split("```").step_by(2);
    let links = prose.flat_map(|part| part.split("](").skip(1));
    let paths = links.filter_map(|link| link.split([')', '#']).next());
    paths.filter(|path| !path.is_empty() && !path.contains(':')).collect()
}

#[test]
fn every_crate_has_a_readme() {
    let mut manifests = files();
    manifests.retain(|path| path.ends_with("Cargo.toml"));
    assert!(manifests.len() > 10, "the crates were not found");
    manifests.retain(|path| !path.with_file_name("README.md").is_file());
    assert!(manifests.is_empty(), "Add a README.md with a map and the decisions beside {manifests:?}");
}

#[test]
fn relative_links_resolve() {
    let mut pages = files();
    pages.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    assert!(pages.len() > 10, "the pages were not found");
    let mut broken = Vec::new();
    for page in pages {
        let text = fs::read_to_string(&page).expect("a page is UTF-8");
        let folder = page.parent().expect("a page is in a folder");
        for path in linked_paths(&text) {
            if !folder.join(path).exists() {
                broken.push(format!("{}: {path}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "These links lead nowhere:\n{}", broken.join("\n"));
}

#[test]
fn only_relative_links_in_prose_count() {
    let text = "[a](a.md#top) [b](#top) [c](https://example.org)\n```\ncalls[0](d)\n```\n![e](../e.svg)";
    assert_eq!(linked_paths(text), ["a.md", "../e.svg"]);
}

#[test]
fn the_first_page_is_short() {
    let words = fs::read_to_string(crate::root().join("README.md")).unwrap().split_whitespace().count();
    assert!(words < 1_000, "README.md has {words} words. Move details to docs/.");
}

#[test]
fn the_guide_has_ten_short_pages() {
    let pages = entries(&crate::root().join("docs/manual/guide"));
    assert_eq!(pages.len(), 10, "Put a further subject into a topic in docs/manual.");
    for page in pages {
        let words = fs::read_to_string(&page).expect("a page is UTF-8").split_whitespace().count();
        assert!(words <= 800, "{} has {words} words. Move details to a topic.", page.display());
    }
}
