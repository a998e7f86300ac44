//! Random changes of a few names. Renames and links cross the borders of all directories below the top.

use super::client::{Client, ROOT};
use futures::FutureExt;
use futures::future::BoxFuture;
use mooseng_client::mount::{AccessMode, FsError, NewFile, Reserve, WriteMode};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{
    Answer, AttrChange, FileKind, NAME_BYTES_MAX, Name, Op, Refusal, RenameMode, Target, XattrMode, XattrName,
};
use mooseng_core::random::Rng;
use mooseng_sim_model::contents::marked;
use mooseng_sim_model::testing::{mkdir_in, name};
use mooseng_sim_plan::acls;
use rand_chacha::ChaCha8Rng;

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const USERS: [u32; 3] = [0, 1_000, 1_001];
const OFFSET_MAX: u64 = 20_000;
pub(super) const READ_AND_WRITE: AccessMode =
    AccessMode { read: true, write: true, execute: false, append: false, keeps_atime: true };

/// A directory, a name in it, and its inode.
type Entry = (InodeId, Name, InodeId);

/// Two long names differ only at their ends. The trash shows older versions under names like the third.
fn any_name(rng: &mut impl Rng) -> Name {
    match rng.below(12) {
        last @ 0..2 => name(&format!("{}{last}", "l".repeat(NAME_BYTES_MAX - 1))),
        2 => name("a@2026-01-02T03:04:05.678Z"),
        _ => name(rng.pick::<&str>(&NAMES)),
    }
}

/// Draws a change of an existing entry. `parent` and `name` may be free or taken.
fn draw(rng: &mut impl Rng, entry: Entry, parent: InodeId, name: Name) -> Op {
    let (source_parent, source_name, inode) = entry;
    let set = |change| Op::SetAttr { inode, change };
    let xattr = XattrName::new(*rng.pick(&["user.a", "user.b"])).expect("a valid name");
    match rng.below(20) {
        0..3 => Op::Mkdir { parent, name, mode: 0o755, umasked: 0, uid: 0, gid: 0 },
        3 => {
            Op::Symlink { parent, name, target: Target::new("../a").expect("a valid target"), uid: 0, gid: 0 }
        }
        4..8 => Op::Link { inode, parent, name },
        8..12 => {
            let mode = *rng.pick(&[RenameMode::Replace, RenameMode::Replace, RenameMode::Exchange]);
            Op::Rename {
                source_parent,
                source_name,
                target_parent: parent,
                target_name: name,
                mode,
                expected: None,
            }
        }
        12 | 13 if inode.kind() == IdKind::Directory => {
            Op::Rmdir { parent: source_parent, name: source_name }
        }
        12 | 13 => Op::Unlink { parent: source_parent, name: source_name, expected: None },
        14 => set(AttrChange { size: Some(rng.below(OFFSET_MAX)), ..AttrChange::default() }),
        15 => set(AttrChange {
            uid: Some(*rng.pick(&USERS)),
            gid: Some(*rng.pick(&USERS)),
            ..AttrChange::default()
        }),
        16 => Op::SetXattr { inode, name: xattr, value: rng.word().to_string().into(), mode: XattrMode::Set },
        17 => Op::RemoveXattr { inode, name: xattr },
        18 => {
            Op::SetClass { inode, class: rng.pick(&["ec=2+1", "copies=3"]).parse().expect("a valid class") }
        }
        _ => acls::change(inode, &USERS, rng),
    }
}

impl Client {
    pub(super) fn change(&self, op: Op) -> BoxFuture<'_, Result<Answer, FsError>> {
        async move { self.mount.change(ROOT, &op).await }.boxed()
    }

    pub(super) async fn find(&self, parent: InodeId, name: &Name) -> Result<Option<InodeId>, FsError> {
        match self.mount.lookup(ROOT, parent, name.clone()).boxed().await {
            Err(FsError::Refused(Refusal::NotFound)) => Ok(None),
            found => Ok(Some(found?.inode)),
        }
    }

    pub(super) async fn ensure_directory(&self, parent: InodeId, text: &str) -> Result<InodeId, FsError> {
        loop {
            match self.find(parent, &name(text)).await? {
                Some(directory) => return Ok(directory),
                None => self.change(mkdir_in(parent, text)).await?,
            };
        }
    }

    /// The directories and the committed entries at and below `tops`.
    fn survey(&self, tops: &[InodeId]) -> (Vec<InodeId>, Vec<Entry>) {
        let past = self.past();
        let mut directories = tops.to_vec();
        let mut entries = Vec::new();
        let mut left = directories.clone();
        while let Some(directory) = left.pop() {
            for (_, entry) in past
                .states
                .owner(directory)
                .into_iter()
                .flat_map(|state| state.namespace.entries_after(directory, 0))
            {
                let inode = entry.inode();
                entries.push((directory, Name::new(entry.name().to_vec()).expect("a valid name"), inode));
                if inode.kind() == IdKind::Directory && !directories.contains(&inode) {
                    directories.push(inode);
                    left.push(inode);
                }
            }
        }
        (directories, entries)
    }

    /// A refusal counts as a success.
    pub(super) async fn change_below(&self, tops: &[InodeId], rng: &mut ChaCha8Rng) -> Result<(), FsError> {
        let (directories, entries) = self.survey(tops);
        let parent = if rng.chance(300_000) { tops[0] } else { *rng.pick(&directories) };
        let name = any_name(rng);
        let result = if entries.is_empty() || rng.chance(150_000) {
            self.write(NewFile::plain(parent, name), rng).boxed().await
        } else if rng.chance(300_000) {
            let (parent, name, _) = rng.pick(&entries).clone();
            self.write(NewFile::plain(parent, name), rng).boxed().await
        } else {
            let entry = rng.pick(&entries).clone();
            let op = draw(rng, entry, parent, name);
            self.scene.trace(|| format!("{op:?}"));
            self.change(op).await.map(drop)
        };
        if matches!(result, Err(FsError::Refused(_))) { Ok(()) } else { result }
    }

    async fn write(&self, file: NewFile, rng: &mut ChaCha8Rng) -> Result<(), FsError> {
        let (attr, handle) = self.mount.create(ROOT, file, READ_AND_WRITE).await?;
        let mut result = Ok(());
        // A kernel would not have opened a symbolic link.
        let count = if attr.kind == FileKind::Regular { rng.between(1, 3) } else { 0 };
        for _ in 0..count {
            let offset = if rng.chance(300_000) { 0 } else { rng.below(OFFSET_MAX) };
            let length = 8 * rng.between(1, 800);
            self.scene.trace(|| format!("changes {length} bytes at {offset} of {:?}", attr.inode));
            result = result.and(if rng.chance(150_000) {
                self.mount.reserve(ROOT, handle, offset, length, Reserve::Punch).await.map(drop)
            } else {
                let bytes = marked(rng.word(), length as usize / 8);
                self.mount.write(handle, offset, &bytes, WriteMode::default()).await.map(drop)
            });
        }
        result.and(self.mount.flush(handle).await).and(self.mount.release(handle).await)
    }
}
