//! Sets `cfg(planted)` for development builds.
//!
//! The profile decides, because a feature would spread from the simulator to every binary that is built with it.

use std::env::var_os;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(planted)");
    let is_development = var_os("PROFILE").is_some_and(|profile| profile == "debug");
    if is_development && var_os("CARGO_FEATURE_WITHOUT_PLANTS").is_none() {
        println!("cargo::rustc-cfg=planted");
    }
}
