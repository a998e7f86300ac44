//! Backups of the metadata, as an operator's program takes them: it fetches an image from the leader, writes it to a
//! file, and has the cluster hold the file's data.
//!
//! `meta/state/src/backup/` decides which slices are held, and `service.rs` serves the calls.

pub mod file;
pub(crate) mod images;
mod leader;
pub(crate) mod new_generation;
pub(crate) mod next_journal;
mod point_calls;
pub mod points;
pub(crate) mod replaced;
pub(crate) mod revocations;
pub(crate) mod service;
pub(crate) mod survivor;
#[cfg(test)]
pub(crate) mod tests;

pub(crate) use leader::STATE_COST_BYTES;
pub use leader::{BackupError, LeaderClient};

use crate::fsck;
use bytes::Bytes;
use file::Encoder;
use leader::{ImageDownload, RETRY_PAUSE};
use mooseng_core::env::sleep;
use mooseng_core::id::GroupId;
use mooseng_net::proto::backup::{BackupStep, ImageInfo, OpenImageRequest};
use std::time::Duration;

/// Bytes between syncs. One long sync at the end could make the leader abort the backup.
const SYNC_BYTES: usize = 64 << 20;
/// How often the root group's finished image is read again. Its leader aborts a backup without an open image.
const ATTEND_INTERVAL: Duration = Duration::from_secs(15);

/// Where a backup is written. It has a temporary name until it is published.
pub trait BackupTarget {
    /// The header of the backup that this one would replace.
    fn previous(&self) -> Option<ImageInfo> {
        None
    }

    fn append(&mut self, bytes: Bytes) -> impl Future<Output = Result<(), BackupError>> + Send;

    fn sync(&mut self) -> impl Future<Output = Result<(), BackupError>> + Send;

    /// Gives the file its name, atomically and durably. This may replace the previous backup.
    fn publish(&mut self) -> impl Future<Output = Result<(), BackupError>> + Send;
}

/// Takes a backup. With `hold`, the cluster keeps its data until enough newer ones are complete.
///
/// The program may die at any point. While the target's name may refer to either file, the data of both are held.
pub async fn take(
    leader: &mut LeaderClient,
    target: &mut impl BackupTarget,
    hold: bool,
) -> Result<ImageInfo, BackupError> {
    let (info, mut images) = open_images(leader, hold).await?;
    let index = info.index;
    if let Err(error) = download(leader, &info, &mut images, target).await {
        abort(leader, &info).await;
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
    Ok(info)
}

/// Lets a restored or recovered cluster delete parts. Without `force`, all files must be readable.
pub async fn confirm(leader: &mut LeaderClient, force: bool) -> Result<(), BackupError> {
    let generation = leader.locate(GroupId::ROOT, &[]).await?.generation;
    if !force {
        require_no_errors(&fsck::run(leader, false).await?.findings)?;
    }
    if !leader.change(BackupStep::ConfirmGeneration, generation).await? {
        return Err(BackupError("the cluster was restored again meanwhile; check it again".into()));
    }
    Ok(())
}

fn require_no_errors(findings: &fsck::Findings) -> Result<(), BackupError> {
    if !findings.counts.keys().any(|kind| kind.is_error()) {
        return Ok(());
    }
    let mut why =
        "`mooseng cluster fsck` reports errors; start all chunk servers and try again, restore another backup, or \
                   give up those files with --force"
            .to_owned();
    // No listing of the tree shows such a file.
    if let Some((inode, text)) = findings.listed.iter().find_map(|one| Some((one.removed_file()?, &one.text)))
    {
        why += &format!(". One of them is {inode}, which has no path: {text}; close it there, or unmount");
    }
    Err(BackupError(why))
}

/// Opens an image of each group at one instant. Returns them with the header of their backup.
pub(crate) async fn open_images(
    leader: &mut LeaderClient,
    hold: bool,
) -> Result<(ImageInfo, Vec<ImageDownload>), BackupError> {
    let mut request = OpenImageRequest { hold, ..OpenImageRequest::default() };
    let end = leader.env.clock().now() + leader.timeout;
    loop {
        let first = leader.open_image(&request).await?;
        let began = leader.env.clock().now();
        match leader.cut_images(&first).await {
            Ok(images) => {
                let sum = |field: fn(&ImageInfo) -> u64| {
                    images.iter().map(|image| field(&image.info)).fold(0, u64::saturating_add)
                };
                let terms = images.iter().map(|image| image.info.terms.first().copied().unwrap_or(0));
                let info = ImageInfo {
                    inodes: sum(|info| info.inodes),
                    bytes: sum(|info| info.bytes),
                    terms: terms.collect(),
                    time: images[0].info.time,
                    groups: images.iter().map(|image| image.next.group).collect(),
                    indexes: images.iter().map(|image| image.info.index).collect(),
                    ..first.info
                };
                return Ok((info, images));
            }
            Err(error) if leader.env.clock().now() >= end => {
                abort(leader, &first.info).await;
                return Err(error);
            }
            // Clients get at least as much time as the pause has taken.
            Err(_) => sleep(&leader.env, leader.env.clock().now().since(began).max(RETRY_PAUSE)).await,
        }
        request.image = first.next.image;
    }
}

/// If this fails, the leader aborts the backup after a while.
async fn abort(leader: &mut LeaderClient, info: &ImageInfo) {
    if info.held {
        let _ = leader.change(BackupStep::Abort, info.index).await;
    }
}

/// Refuses to replace what may be the only complete backup of a cluster by a file that cannot take its place.
fn check_successor(previous: &ImageInfo, new: &ImageInfo) -> Result<(), BackupError> {
    let what = if previous.cluster != new.cluster {
        "a backup of another cluster"
    } else if previous.survivor != 0 || new.survivor != 0 {
        "a copy of the metadata that a recovery may need"
    } else if new.unconfirmed && previous.generation != new.generation {
        "a backup from before a restore that is not confirmed yet"
    } else if previous.held && !new.held {
        "a backup that holds its data, and this one would not"
    } else {
        return Ok(());
    };
    Err(BackupError(format!("file: is {what}; name another file, or move it away")))
}

/// Reads the images in turns, because a server closes an idle one.
async fn download(
    leader: &LeaderClient,
    info: &ImageInfo,
    images: &mut [ImageDownload],
    target: &mut impl BackupTarget,
) -> Result<(), BackupError> {
    target.previous().map_or(Ok(()), |previous| check_successor(&previous, info))?;
    let mut encoder = Encoder::default();
    let mut unsynced = 0;
    target.append(encoder.header(info)).await?;
    let mut attended = leader.env.clock().now();
    while images.iter().any(|image| !image.is_finished) {
        if images[0].is_finished && leader.env.clock().now() >= attended + ATTEND_INTERVAL {
            attended = leader.env.clock().now();
            // If the backup is aborted nevertheless, its confirmation fails.
            let _ = leader.next_chunk(&mut images[0]).await;
        }
        for (position, image) in (0..).zip(&mut *images) {
            if image.is_finished {
                continue;
            }
            let chunk = leader.next_chunk(image).await?;
            target.append(encoder.chunk(position, &chunk)).await?;
            unsynced += chunk.len();
            if unsynced >= SYNC_BYTES {
                target.sync().await?;
                unsynced = 0;
            }
        }
    }
    target.append(encoder.finish()).await?;
    target.sync().await
}
