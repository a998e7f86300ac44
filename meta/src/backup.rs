//! Backups of the metadata, as an operator's program takes them: it fetches an image from the leader, writes it to a
//! file, and has the cluster hold the file's data instead of the previous backup's.
//!
//! `state/backup.rs` decides which slices are held, and `server/backup.rs` serves the calls.

pub mod file;
pub(crate) mod images;
mod leader;
#[cfg(test)]
pub(crate) mod tests;

pub use leader::{BackupError, LeaderClient};

use bytes::Bytes;
use file::Encoder;
use leader::ImageDownload;
use mooseng_core::env::Env;
use mooseng_core::level::Level;
use mooseng_net::proto::backup::{BackupStep, ImageInfo, OpenImageRequest};

/// Bytes between syncs. One long sync at the end could make the leader abort the backup.
const SYNC_BYTES: usize = 64 << 20;

/// Where a backup is written. It has a temporary name until it is published.
pub trait BackupTarget {
    fn append(&mut self, bytes: Bytes) -> impl Future<Output = Result<(), BackupError>> + Send;

    fn sync(&mut self) -> impl Future<Output = Result<(), BackupError>> + Send;

    /// Gives the file its name, atomically and durably. This may replace the previous backup.
    fn publish(&mut self) -> impl Future<Output = Result<(), BackupError>> + Send;
}

/// Takes a backup. With `hold`, the cluster keeps its data until the next one is complete.
///
/// The program may die at any point. While the target's name may refer to either file, the data of both are held.
pub async fn take<E: Env>(
    leader: &mut LeaderClient<E>,
    target: &mut impl BackupTarget,
    hold: bool,
) -> Result<ImageInfo, BackupError> {
    let mut image = leader.open_image(&OpenImageRequest { hold, group: 0 }).await?;
    // The leader refuses only to hold data, because `fsck` needs the same image.
    if image.info.level >= u32::from(Level::GROUPS.get()) {
        return Err(BackupError("backup: not supported with several metadata groups".into()));
    }
    let index = image.info.index;
    if let Err(error) = download(leader, &mut image, target).await {
        if hold {
            // If this fails, too, the leader aborts the backup after a while.
            let _ = leader.change(BackupStep::Abort, index).await;
        }
        return Err(error);
    }
    if hold && !leader.change(BackupStep::Confirm, index).await? {
        let why = "the backup was aborted, because it stalled or another one began; run it again";
        return Err(BackupError(why.into()));
    }
    target.publish().await?;
    if hold && !leader.change(BackupStep::Complete, index).await? {
        let why = "the file is written, but its data were released meanwhile; run the backup again";
        return Err(BackupError(why.into()));
    }
    Ok(image.info)
}

async fn download<E: Env>(
    leader: &LeaderClient<E>,
    image: &mut ImageDownload,
    target: &mut impl BackupTarget,
) -> Result<(), BackupError> {
    let (mut encoder, mut unsynced) = (Encoder::default(), 0);
    target.append(encoder.header(&image.info)).await?;
    while let Some(chunk) = leader.next_chunk(image).await? {
        target.append(encoder.chunk(&chunk)).await?;
        unsynced += chunk.len();
        if unsynced >= SYNC_BYTES {
            target.sync().await?;
            unsynced = 0;
        }
    }
    target.append(encoder.finish()).await?;
    target.sync().await
}
