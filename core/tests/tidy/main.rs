//! Code base rules as tests: allowed dependencies, forbidden source patterns, file length and documents.
#![allow(clippy::disallowed_methods, reason = "this test reads the source tree, not a node's disk")]

mod counts;
mod documents;
mod edges;
mod entropy;
mod features;
mod layers;
mod limits;
mod records;
mod reference;
mod source;
mod words;

use std::path::PathBuf;

/// The repository's root.
fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).parent().expect("core/ lies in the workspace").to_owned()
}
