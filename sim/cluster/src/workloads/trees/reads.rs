//! The reads of a user. The oracles judge each name and mode, and a file's contents follow from its ID.

use super::user::User;
use mooseng_client::mount::{AccessMode, FsError, HandleId};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Attr, FileKind, Name, Refusal};
use mooseng_core::random::mix;
use mooseng_sim_model::contents::MARKER;
use mooseng_sim_model::testing::name;
use mooseng_sim_oracle::queues::{PREFIX, Subject, Value};
use std::collections::BTreeMap;

pub(super) const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
/// A file gets this name only after a successful close, so no loss may leave it incomplete.
pub(super) const SAVED: &str = "saved";

/// Some files are too large to travel in a batch.
pub(super) fn contents(file: InodeId) -> Vec<u8> {
    let word = mix(file.raw());
    let words = if word.is_multiple_of(12) { 9_000 } else { 1 + word % 300 };
    (0..words).flat_map(|at| if at == 1 { *MARKER } else { (word ^ at).to_le_bytes() }).collect()
}

impl User {
    fn begin_read(&self, subject: Subject) -> u64 {
        self.record().with_queues(|oracles, states| oracles.begin_read(self.number, subject, states))
    }

    fn end_read(&self, read: u64, found: Option<Value>) {
        self.record().count_checked();
        self.record().check_queues(|oracles, _| oracles.end_read(read, found));
    }

    pub(super) async fn lookup(&self, parent: InodeId, name: &Name) -> Result<Option<InodeId>, FsError> {
        let read = self.begin_read(Subject::Entry(parent, name.clone()));
        let found = match self.mount.lookup(&self.caller, parent, name.clone()).await {
            Err(FsError::Refused(Refusal::NotFound)) => Ok(None),
            found => found.map(|attr| Some(attr.inode)),
        };
        self.end_read(read, found.clone().ok().map(Value::Entry));
        found
    }

    pub(super) async fn getattr(&self, inode: InodeId) -> Result<Attr, FsError> {
        let read = self.begin_read(Subject::Mode(inode));
        let found = self.mount.getattr(&self.caller, inode).await;
        self.end_read(read, found.as_ref().ok().map(|attr| Value::Mode(attr.mode)));
        found
    }

    pub(super) async fn list(&self, directory: InodeId) -> Result<BTreeMap<Name, InodeId>, FsError> {
        let reads = NAMES.map(|text| self.begin_read(Subject::Entry(directory, name(text))));
        let listed = async {
            let handle = self.mount.opendir(&self.caller, directory, true).await?;
            let listed = self.read_entries(handle).await;
            self.mount.releasedir(handle).and(listed)
        };
        let listed = listed.await;
        for (text, read) in NAMES.into_iter().zip(reads) {
            self.end_read(
                read,
                listed.as_ref().ok().map(|entries| Value::Entry(entries.get(&name(text)).copied())),
            );
        }
        listed
    }

    async fn read_entries(&self, handle: HandleId) -> Result<BTreeMap<Name, InodeId>, FsError> {
        let mut entries = BTreeMap::new();
        let mut offset = 0;
        loop {
            let page = self.mount.readdir_with_attributes(handle, offset, 100).await?;
            if page.is_empty() {
                return Ok(entries);
            }
            for (entry, _) in page {
                offset = entry.offset;
                if !entry.name.starts_with(b".") {
                    entries.insert(Name::new(entry.name)?, entry.inode);
                }
            }
        }
    }

    /// Reads the inode behind a name, and returns its size.
    pub(super) async fn verify(&self, parent: InodeId, name: &Name) -> Result<u64, FsError> {
        let inode = self.lookup(parent, name).await?.ok_or(Refusal::NotFound)?;
        let attr = self.getattr(inode).await?;
        // Such a file in lost+found has only the data that were refused.
        let is_part = name.as_bytes().iter().all(u8::is_ascii_digit);
        if attr.kind == FileKind::Regular && !is_part {
            let mode = AccessMode { read: true, ..AccessMode::default() };
            let handle = self.mount.open_file(&self.caller, inode, mode).await?.handle;
            let found = self.mount.read(handle, 0, 1 << 20).await;
            let found = self.mount.release(handle).await.and(found)?;
            let expected = contents(self.record().with_queues(|oracles, _| oracles.origin_of(inode)));
            // A loss may have undone the rename since the lookup.
            let is_cut = found.len() < expected.len()
                && name.as_bytes() == SAVED.as_bytes()
                && self.lookup(parent, name).await? == Some(inode);
            self.record().require(PREFIX, expected.starts_with(&found) && !is_cut, || {
                format!(
                    "{name:?}, {inode:?}, is wrong or incomplete, with {} of {} bytes",
                    found.len(),
                    expected.len()
                )
            });
        }
        Ok(attr.size)
    }

    /// Reads the files of a directory by name, so that the mount opens some of them ahead.
    pub(super) async fn verify_listed(&self, directory: InodeId) -> Result<(), FsError> {
        for name in self.list(directory).await?.into_keys().take(NAMES.len()) {
            self.verify(directory, &name).await?;
        }
        Ok(())
    }

    /// Reads the attributes of all files, so that this mount has their leases.
    pub(super) async fn stat_all(&self, directory: InodeId) -> Result<(), FsError> {
        for text in NAMES {
            if let Some(inode) = self.lookup(directory, &name(text)).await? {
                self.getattr(inode).await?;
            }
        }
        Ok(())
    }
}
