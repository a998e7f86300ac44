//! MooseNG's on-disk state and formats: the journal shared by a server's Raft groups, snapshots, the chunk
//! store, and the identity of a data directory.
//!
//! This crate stores bytes and verifies their integrity; higher layers interpret them. All I/O goes through
//! [`mooseng_core::env`].

mod disk;
mod envelope;
mod error;
mod field;
pub mod generation;
mod identity;
pub mod journal;
mod segment;
mod small_file;
pub mod snapshot;
pub mod store;

pub use error::StorageError;
pub use identity::{Identity, Role};
pub use journal::{
    Journal, JournalChange, JournalConfig, JournalHook, JournalRecord, Position, Recovered, StreamId, Tail,
    VOID_MARKER,
};
pub use small_file::SmallFile;
pub use snapshot::{Manifest, SnapshotReader, SnapshotWriter};
pub use store::{Store, StoreConfig, StoreError};

#[cfg(test)]
mod testing;
