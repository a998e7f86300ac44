//! The chunk server: stores and serves the parts of slices, deletes them on request, and rebuilds lost parts
//! from others. It knows nothing about files and never decides by itself that a part is garbage.
//!
//! [`server`] does all I/O. The other modules are pure state: [`incoming`] tracks uploads, [`rebuild`] plans
//! a repair, [`rebuilt`] records recent repairs, and [`presence`] decides what to report to the metadata
//! leader.

mod incoming;
mod keys;
mod presence;
mod rebuild;
mod rebuilt;
mod server;

pub use server::{ChunkServerConfig, ChunkServerError, run};
