//! Gives each shared dependency the same features in every build. This crate has no code.
//!
//! Cargo selects features by the packages on its command line. Without this crate, `cargo sim`, `cargo test` and
//! `cargo test -p` would each compile the workspace again. `core/tests/tidy/features.rs` names a missing feature.
