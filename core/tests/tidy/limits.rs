//! Each limit in the code that serves tenants has a row in the manual's table of shared resources, or a stated reason for
//! having none. `limits.txt` says which.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

const SERVING: [&str; 9] = [
    "chunk/src",
    "client/fs/src/mount",
    "client/objects/src",
    "core/src/namespace",
    "daemons/s3/src",
    "meta/server/src",
    "meta/service/src",
    "meta/state/src",
    "net/src/rpc",
];
/// The headings of `limits.txt` that are no rows.
const REASONS: [&str; 3] = ["bounds one call or one record", "only operators and servers fill it", "a cache"];

/// The constants and settings of a file that limit a count or a size, as `FILE:NAME`.
fn limits_in(path: &Path, text: &str) -> Vec<String> {
    let file = path.with_extension("");
    let file = file.strip_prefix(crate::root()).unwrap_or(&file).to_string_lossy().replace("/src/", "/");
    let is_config = file.ends_with("/config");
    let product = text.split("\n#[cfg(test)]\nmod tests {").next().unwrap_or(text);
    let declarations = product.lines().filter_map(|line| {
        let (before, after) = line.trim().split_once(": ")?;
        let (keywords, name) = before.rsplit_once(' ')?;
        let is_constant = keywords.ends_with("const") && name.ends_with("_MAX");
        let is_setting = is_config && keywords == "pub" && name.ends_with("_max");
        let is_number = after.starts_with('u') && !name.contains("_MS_") && !name.contains("NANOS");
        ((is_constant || is_setting) && is_number).then(|| format!("{file}:{name}"))
    });
    declarations.collect()
}

#[test]
fn each_limit_has_a_row_in_the_manual() {
    let root = crate::root();
    let is_serving = |path: &Path| {
        let path = path.strip_prefix(&root).unwrap_or(path).to_string_lossy();
        SERVING.iter().any(|folder| path.starts_with(folder)) && !path.contains("tests")
    };
    let sources = crate::source::sources();
    let serving = sources.iter().filter(|(path, _)| is_serving(path));
    let found = BTreeSet::from_iter(serving.flat_map(|(path, text)| limits_in(path, text)));
    let manual = fs::read_to_string(root.join("docs/manual/tenants.md")).unwrap();
    let mut listed = BTreeSet::new();
    for line in include_str!("limits.txt").lines() {
        if let Some(row) = line.strip_prefix("# ") {
            assert!(
                REASONS.contains(&row) || manual.contains(&format!("\n| {row} |")),
                "tenants.md has no row `{row}`"
            );
        } else if let Some((file, names)) = line.split_once(": ") {
            listed.extend(names.split(' ').map(|name| format!("{file}:{name}")));
        }
    }
    let differing = Vec::from_iter(found.symmetric_difference(&listed));
    assert!(
        differing.is_empty(),
        "These limits are new or gone: {differing:?}. If tenants share one, give each a share (core/src/share.rs), and add a \
         row to docs/manual/tenants.md. Then update core/tests/tidy/limits.txt."
    );
}
