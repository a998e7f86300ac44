//! Snapshots: full images of a group's state at a log index, one file each. A snapshot is written
//! concurrently with the log, as `<index, 20 digits>.snapshot.partial`, and renamed to `<index>.snapshot`
//! once it is durable.
//!
//! ```text
//! +----------+----------+----------+-- ... --+----------+---------+
//! |  header  | block 0  | block 1  |         | block n  | footer  |
//! +----------+----------+----------+-- ... --+----------+---------+
//! ```
//!
//! Header and footer are envelopes (see `envelope`) with the magics `MOOSESNP` and `MOOSESNE`; see
//! [`layout`]. Each block holds 8 bytes of length and checksum and 64 KiB of the image (the last may hold
//! less), so any range can be located and verified on its own. A Blake3 root covers the image and its
//! metadata.
//!
//! The image is opaque to this module.

mod layout;
mod reader;
mod writer;

#[cfg(test)]
mod tests;

pub use layout::Manifest;
pub use reader::SnapshotReader;
pub use writer::SnapshotWriter;

use crate::disk::create_dir_durably;
use crate::error::Result;
use crate::field::join;
use crate::segment::index_of;
use mooseng_core::env::{Env, list_if_exists, remove_if_exists};
use mooseng_core::probe;

const SUFFIX: &str = ".snapshot";
const PARTIAL_SUFFIX: &str = ".snapshot.partial";

fn path(directory: &str, index: u64) -> String {
    join(directory, &format!("{index:020}{SUFFIX}"))
}

fn partial_path(directory: &str, index: u64) -> String {
    join(directory, &format!("{index:020}{PARTIAL_SUFFIX}"))
}

/// Creates the directory if needed and removes partial snapshots. Call it once, before the first writer.
pub async fn open_directory(env: &Env, directory: &str) -> Result<()> {
    create_dir_durably(env, directory).await?;
    remove_unfinished(env, directory).await
}

/// Removes all partial snapshots, if the directory exists. An active writer may fail as a result.
pub async fn remove_unfinished(env: &Env, directory: &str) -> Result<()> {
    let names = list_if_exists(env, directory).await?;
    for name in names.iter().filter(|name| index_of(name, PARTIAL_SUFFIX).is_some()) {
        // An active writer may have renamed or discarded the file since the listing.
        let path = join(directory, name);
        remove_if_exists(env, &path).await?;
        probe!("snapshot torn temp cleaned");
    }
    Ok(())
}

/// Removes a partial snapshot, so that failed attempts do not fill the disk. Errors are ignored: opening the
/// directory removes any leftovers.
pub async fn discard(env: &Env, directory: &str, index: u64) {
    let _ = env.disk().remove(&partial_path(directory, index)).await;
}

/// The indexes of the finished snapshots, in order.
pub async fn list(env: &Env, directory: &str) -> Result<Vec<u64>> {
    Ok(list_if_exists(env, directory).await?.iter().filter_map(|name| index_of(name, SUFFIX)).collect())
}

/// Removes a snapshot if it exists. Open readers keep working. The removal is not synced: at worst an old
/// snapshot reappears after a crash.
pub async fn remove(env: &Env, directory: &str, index: u64) -> Result<()> {
    Ok(remove_if_exists(env, &path(directory, index)).await?)
}
