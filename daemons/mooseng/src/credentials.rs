//! Credential files, and the CA of a cluster on one computer.

#![allow(clippy::disallowed_methods, reason = "credentials lie outside the data directory")]

mod local;

pub use local::LocalAuthority;
pub use mooseng_fs::credentials::*;
