//! The file system client, independent of FUSE. Its sessions with the metadata service survive leader
//! changes, and retried changes take effect once.
//!
//! It uses the messages of [`mooseng_net`] and the types of [`mooseng_core`], and no server or disk
//! internals.

pub mod cache;
pub mod copier;
pub mod data;
pub mod disk_cache;
mod error;
pub mod file;
pub mod holds;
pub mod mount;
mod session;
mod slots;
mod waiters;
mod window;
pub mod write_behind;

pub use error::ClientError;
pub use session::{
    Answered, Hold, LeaderSilence, NumberedChange, Session, SessionConfig, SessionLoss, ViewPage,
    WITHOUT_LIMIT,
};
