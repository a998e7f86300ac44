//! The chunk server: stores and serves the parts of slices, deletes them on request, and rebuilds lost parts
//! from others. It knows nothing about files and never decides by itself that a part is garbage.
//!
//! [`server`] and [`bucket`] do all I/O. The other modules are pure state: [`incoming`] tracks uploads, [`rebuild`] plans
//! a repair, [`rebuilt`] records recent repairs, and [`presence`] decides what to report to the metadata
//! leader. [`shares`] and [`reopening`] keep a faulty disk from harming the other disks of its process.

mod bucket;
mod incoming;
mod keys;
mod presence;
mod rebuild;
mod rebuilt;
mod reopening;
mod server;
mod shares;

pub use bucket::{BucketConfig, BucketIdentity, BucketList};
pub use server::{AttachedDisk, ChunkServerConfig, ChunkServerError, DiskList, DiskSource, run};
