//! The backup files of the archive. They hold no data in the cluster.

use super::{ArchiveError, DIRECTORY, FileKind};
use crate::replay::NEW_GROUP_POSITION;
use bytes::{Buf, Bytes};
use mooseng_core::env::{DiskError, Env, File, OpenMode, remove_if_exists};
use mooseng_core::id::GroupId;
use mooseng_core::time::WallTime;
use mooseng_meta_server::backup::{self, BackupError, BackupTarget, LeaderClient, file};
use mooseng_meta_state::State;
use mooseng_net::proto::backup::ImageInfo;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

const NEXT_BACKUP: &str = "archive/backup.new";
/// A header has a few numbers for each group.
const HEADER_BYTES_MAX: usize = 256 << 10;
const PIECE_BYTES: usize = 4 << 20;

/// A backup whose header was read.
#[derive(Clone, PartialEq, Debug)]
pub struct Backup {
    pub number: u64,
    pub info: ImageInfo,
}

impl Backup {
    pub async fn open(env: &Env, number: u64) -> Result<Self, ArchiveError> {
        let path = FileKind::Backup.path(number);
        let header = env.disk().open(&path, OpenMode::Existing).await?.read_at(0, HEADER_BYTES_MAX).await?;
        if file::is_newer(&header[..]) {
            return Err(ArchiveError::Newer(path));
        }
        Ok(Self { number, info: file::read_info(&header[..]).map_err(|error| damaged(number, error))? })
    }

    pub fn time(&self) -> WallTime {
        WallTime(self.info.time)
    }

    /// The log index of each group's state.
    pub fn positions(&self) -> BTreeMap<GroupId, u64> {
        let groups = self.info.groups.iter().map(|group| GroupId(*group).max(GroupId::ROOT));
        groups.zip(self.info.indexes.iter().map(|index| NEW_GROUP_POSITION.max(*index))).collect()
    }

    /// Reads and verifies the whole file. The root group comes first.
    pub async fn load(&self, env: &Env) -> Result<Vec<State>, ArchiveError> {
        let file = env.disk().open(&FileKind::Backup.path(self.number), OpenMode::Existing).await?;
        let length = file.length().await?;
        let mut pieces = VecDeque::new();
        for offset in (0..length).step_by(PIECE_BYTES) {
            pieces.push_back(file.read_at(offset, (length - offset).min(PIECE_BYTES as u64) as usize).await?);
        }
        let read = env.compute(length as usize, move || file::read(Pieces(pieces))).await;
        Ok(read.map_err(|error| damaged(self.number, error))?.1)
    }
}

fn damaged(number: u64, error: BackupError) -> ArchiveError {
    ArchiveError::Damaged { file: FileKind::Backup.path(number), why: error.0 }
}

/// Frees each piece once it is read.
struct Pieces(VecDeque<Bytes>);

impl io::Read for Pieces {
    fn read(&mut self, target: &mut [u8]) -> io::Result<usize> {
        let Some(piece) = self.0.front_mut() else { return Ok(0) };
        let length = target.len().min(piece.len());
        piece.copy_to_slice(&mut target[..length]);
        if piece.is_empty() {
            self.0.pop_front();
        }
        Ok(length)
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum TakeError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Cluster(#[from] BackupError),
}

impl TakeError {
    pub(crate) fn is_full_disk(&self) -> bool {
        matches!(self, Self::Archive(ArchiveError::Disk(DiskError::NoSpace { .. })))
    }
}

/// A download goes on once there is space, because each new attempt pauses the cluster.
pub(crate) trait FreeSpace: Sync {
    /// Removes something. False if nothing may go.
    fn free_space(&self) -> impl Future<Output = bool> + Send;
}

/// Downloads a backup, and gives it its name if `accept` agrees. A failure leaves no file.
pub(crate) async fn take_backup(
    env: &Env,
    leader: &mut LeaderClient,
    number: u64,
    accept: impl Fn(&Backup) -> Result<(), BackupError>,
    owner: &impl FreeSpace,
) -> Result<Backup, TakeError> {
    let on_disk = |error: DiskError| TakeError::Archive(error.into());
    let taken = async {
        remove_if_exists(env, NEXT_BACKUP).await.map_err(on_disk)?;
        let file = env.disk().open(NEXT_BACKUP, OpenMode::New).await.map_err(on_disk)?;
        let mut target = Download { file, length: 0, failure: None, owner };
        let info = backup::take(leader, &mut target, false).await;
        let backup =
            Backup { number, info: info.map_err(|error| target.failure.map_or(error.into(), on_disk))? };
        accept(&backup)?;
        env.disk().rename(NEXT_BACKUP, &FileKind::Backup.path(number)).await.map_err(on_disk)?;
        env.disk().sync_dir(DIRECTORY).await.map_err(on_disk)?;
        Ok(backup)
    };
    let taken = taken.await;
    // The next attempt tries that again.
    let _ = remove_if_exists(env, NEXT_BACKUP).await;
    taken
}

struct Download<'a, O> {
    owner: &'a O,
    file: Arc<dyn File>,
    length: u64,
    failure: Option<DiskError>,
}

impl<O> Download<'_, O> {
    fn fail(&mut self, error: DiskError) -> BackupError {
        BackupError(self.failure.insert(error).to_string())
    }
}

impl<O: FreeSpace> BackupTarget for Download<'_, O> {
    async fn append(&mut self, bytes: Bytes) -> Result<(), BackupError> {
        let offset = self.length;
        self.length += bytes.len() as u64;
        let mut written = self.file.write_at(offset, bytes.clone()).await;
        while matches!(written, Err(DiskError::NoSpace { .. })) && self.owner.free_space().await {
            written = self.file.write_at(offset, bytes.clone()).await;
        }
        written.map_err(|error| self.fail(error))
    }

    async fn sync(&mut self) -> Result<(), BackupError> {
        self.file.sync().await.map_err(|error| self.fail(error))
    }

    /// Without a hold nothing follows this step, so [`take_backup`] can take it later.
    async fn publish(&mut self) -> Result<(), BackupError> {
        Ok(())
    }
}
