//! The files of a cluster, for Rust programs without a mount point. The API is not stable.
//!
//! [`connect`] gives a [`FileSystem`], whose methods resemble those of `std::fs`. A server that needs more starts with
//! [`process::run`] and a [`Connection`]. This crate knows neither FUSE nor any server.

#![warn(clippy::print_stderr, reason = "panics if stderr is closed: use `stderr::log`")]

mod blocking;
pub mod broker;
mod connection;
pub mod credentials;
mod directory;
pub mod errno;
mod file;
mod file_system;
pub mod path;
pub mod process;
pub mod renewal;
pub mod user;
mod walk;

pub use blocking::BlockingFile;
pub use connection::{ConnectError, Connection, connect};
pub use directory::{DirEntry, ReadDir};
pub use errno::io_error;
pub use file::{File, OpenOptions};
pub use file_system::FileSystem;
pub use mooseng_core::namespace::{Attr, AttrChange, Caller, FileKind, NewTime};
