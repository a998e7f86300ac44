//! Lists the names of all probes and planted bugs in the logic crates' source.

#![allow(clippy::disallowed_methods, reason = "a build script is not simulated")]

use std::collections::BTreeSet;
use std::path::Path;
use std::{env, fs, io};

fn main() -> io::Result<()> {
    let mut source = String::new();
    for folder in ["core/src", "net/src", "storage/src", "meta", "chunk/src", "client"] {
        let folder = format!("../{folder}");
        println!("cargo::rerun-if-changed={folder}");
        read_all(Path::new(&folder), &mut source)?;
    }
    let (probes, planted) = (names(&source, "probe!("), names(&source, "plant!("));
    let lists =
        format!("pub const PROBES: &[&str] = &{probes:?};\npub const PLANTED: &[&str] = &{planted:?};\n");
    fs::write(Path::new(&env::var("OUT_DIR").expect("cargo sets OUT_DIR")).join("source.rs"), lists)
}

/// Appends the text of every Rust file below `path`, except the one that defines the macros.
fn read_all(path: &Path, source: &mut String) -> io::Result<()> {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| read_all(&entry?.path(), source));
    }
    if path.extension().is_some_and(|extension| extension == "rs") && !path.ends_with("core/src/plant.rs") {
        *source += &fs::read_to_string(path)?;
    }
    Ok(())
}

/// The first argument of each macro call that starts with `mark`, sorted and without duplicates.
fn names<'a>(source: &'a str, mark: &str) -> Vec<&'a str> {
    let name = |after: &'a str| {
        let quoted = after.trim_start().strip_prefix('"').and_then(|rest| rest.split_once('"'));
        quoted.unwrap_or_else(|| panic!("no name in {mark}{after:.60}")).0
    };
    Vec::from_iter(source.split(mark).skip(1).map(name).collect::<BTreeSet<_>>())
}
