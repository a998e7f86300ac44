//! Writes and reads the file of a stream. Each has a directory of its own, so that its writer may write behind.

use crate::record::RunRecord;
use mooseng_client::mount::{AccessMode, FsError, Mount, NewFile, WriteMode};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Refusal};
use mooseng_sim_model::contents::bytes_of;
use mooseng_sim_model::testing::{mkdir_in, name};
use mooseng_sim_oracle::Promise;
use mooseng_sim_oracle::goodput::GOODPUT;
use mooseng_sim_oracle::queues::Property;
use std::fmt;
use std::future::ready;
use std::sync::LazyLock;

const CONTENTS: Property = Property("contents", Promise(4));
const ROOT: &Caller = &Caller::ROOT;
const FILE_NAME: &str = "data";
const CALL_BYTES: usize = 1 << 20;

/// Each call's bytes are a range of these.
static PATTERN: LazyLock<Vec<u8>> = LazyLock::new(|| bytes_of(1, 0, 2 * CALL_BYTES));

#[derive(Clone, Copy)]
pub(super) struct StreamFile {
    number: u32,
    bytes: u64,
}

impl StreamFile {
    pub(super) fn new(number: u32, kib: u32) -> Self {
        Self { number, bytes: u64::from(kib) << 10 }
    }

    /// The offset and the bytes of each call.
    fn calls(self) -> impl Iterator<Item = (u64, &'static [u8])> {
        (0..self.bytes).step_by(CALL_BYTES).enumerate().map(move |(call, offset)| {
            let start = (self.number as usize * 4_099 + call) % CALL_BYTES;
            (offset, &PATTERN[start..][..CALL_BYTES.min((self.bytes - offset) as usize)])
        })
    }

    /// Creates or overwrites the file, and waits until it is durable. `written` runs before the file is closed.
    pub(super) async fn write(
        self,
        mount: &Mount,
        written: impl Future<Output = Result<(), FsError>>,
    ) -> Result<(), FsError> {
        let parent = match mount.change_inode(ROOT, &mkdir_in(InodeId::ROOT, &self.to_string())).await {
            Err(FsError::Refused(Refusal::Exists)) => self.directory(mount).await?,
            result => result?.inode,
        };
        let mode = AccessMode { write: true, ..AccessMode::default() };
        let handle = match mount.create(ROOT, NewFile::plain(parent, name(FILE_NAME)), mode).await {
            Err(FsError::Refused(Refusal::Exists)) => {
                mount.open_file(ROOT, self.inode(mount).await?, mode).await?.handle
            }
            result => result?.1,
        };
        let write = async {
            for (offset, bytes) in self.calls() {
                mount.write(handle, offset, bytes, WriteMode::default()).await?;
            }
            written.await?;
            mount.flush(handle).await?;
            mount.fsync(handle).await
        };
        let written = write.await;
        written.and(mount.release(handle).await)
    }

    /// Reads the file, and checks its bytes.
    pub(super) async fn read(self, mount: &Mount, record: &RunRecord) -> Result<(), FsError> {
        let mode = AccessMode { read: true, ..AccessMode::default() };
        let handle = mount.open_file(ROOT, self.inode(mount).await?, mode).await?.handle;
        let read = async {
            for (offset, expected) in self.calls() {
                let bytes = mount.read(handle, offset, CALL_BYTES).await?;
                record
                    .require(CONTENTS, bytes == expected, || format!("{self} has wrong bytes from {offset}"));
            }
            Ok(())
        };
        let read = read.await;
        read.and(mount.release(handle).await)
    }

    /// Checks that another mount sees all writes that have returned.
    pub(super) async fn look(self, mount: &Mount, record: &RunRecord) -> Result<(), FsError> {
        let mode = AccessMode { read: true, ..AccessMode::default() };
        let inode = self.inode(mount).await?;
        let opened = mount.open_file(ROOT, inode, mode).await?;
        let size = mount.getattr(ROOT, inode).await?.size;
        record.require(GOODPUT, size == self.bytes, || {
            format!("another mount sees only {size} bytes of {self}")
        });
        mount.release(opened.handle).await
    }

    async fn directory(self, mount: &Mount) -> Result<InodeId, FsError> {
        Ok(mount.lookup(ROOT, InodeId::ROOT, name(&self.to_string())).await?.inode)
    }

    async fn inode(self, mount: &Mount) -> Result<InodeId, FsError> {
        Ok(mount.lookup(ROOT, self.directory(mount).await?, name(FILE_NAME)).await?.inode)
    }
}

/// The name of its directory.
impl fmt::Display for StreamFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "stream-{}", self.number)
    }
}

/// Writes files one after another, and closes the mount.
pub(super) async fn write_all(mount: Mount, files: Vec<StreamFile>) -> Result<(), FsError> {
    for file in files {
        file.write(&mount, ready(Ok(()))).await?;
    }
    Ok(mount.close().await?)
}
