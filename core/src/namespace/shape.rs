//! Describes each operation once. Fences, leases, delegations, transactions and volumes read this description, so they
//! need no list of operations. It depends on no state.

#![deny(clippy::wildcard_enum_match_arm)]

use super::{
    AccessTime, AclKind, AttrChange, ExpectedEntry, FileExtent, InodeFlags, Name, Op, RenameMode, XattrName,
};
use crate::delegation::{LocalAction, LocalBatch};
use crate::history::View;
use crate::id::{InodeId, Slot, VolumeId};
use crate::level::Level;

/// What an operation refers to, and what it may do.
#[derive(Clone, Copy, Debug)]
pub struct Shape<'a> {
    pub subject: Subject<'a>,
    /// The inodes referenced by id. The second is a rename's target parent, a link's file or a copy's live source.
    pub inodes: [Option<InodeId>; 2],
    /// The directory entries that it adds or removes. A rename's source comes first.
    pub names: [Option<(InodeId, &'a Name)>; 2],
    /// The condition on the last of `names`.
    pub expected: Option<ExpectedEntry>,
    /// The slot whose group executes or coordinates it: the first inode's or, for a rename, the target parent's.
    pub slot: Slot,
    /// Full memory or a full disk refuses it. Commits do not count: their slices are already granted and written.
    pub grows: bool,
    /// It may join the queue of a mount that holds the delegations.
    pub may_be_local: bool,
    /// In a volume, it never reaches another region.
    pub is_regional: bool,
    /// The flags of the first inode that refuse it before its rule runs. Permission checks look at flags, too.
    pub forbidding_flags: InodeFlags,
    /// The format level that it needs. The log and other regions get it as a protobuf message, and an older build would
    /// skip an unknown field. So a new field raises the level while it is set, as a new operation does.
    pub level: Level,
}

/// What an operation changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Subject<'a> {
    NewDirectory,
    /// Any other new inode with a name.
    NewFile,
    UnnamedFile,
    Link,
    Removal,
    Rename,
    Attributes,
    /// An extended attribute or an ACL.
    Xattr(&'a XattrName),
    Contents(ContentChange<'a>),
    /// New pending slices.
    Grant,
    /// Where bytes are stored, or whether removed ones still are. The live tree shows no difference.
    Slices,
    Lock,
    Unlock,
    AccessTimes(&'a [AccessTime]),
    Quota,
    /// Each change in it has a shape of its own.
    Batch(&'a LocalBatch),
}

/// How the contents or the size of the first inode change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ContentChange<'a> {
    Write { extents: &'a [FileExtent], append: bool },
    Copy { source: InodeId, source_view: View, source_offset: u64, offset: u64, length: u64 },
    Punch { offset: u64, length: u64 },
    Resize(u64),
    Lengthen,
}

impl Op {
    /// Its name in the audit log.
    pub fn name(&self) -> &'static str {
        self.into()
    }

    pub fn shape(&self) -> Shape<'_> {
        let immutable = InodeFlags::IMMUTABLE;
        let any_flag = immutable.and(InodeFlags::APPEND_ONLY);
        match self {
            Op::Mkdir { parent, name, .. } => Subject::NewDirectory.at(*parent, name).growing().local(),
            Op::Create { parent, name, .. }
            | Op::Symlink { parent, name, .. }
            | Op::Mknod { parent, name, .. } => Subject::NewFile.at(*parent, name).growing().local(),
            Op::CreateUnnamed { parent, .. } => Subject::UnnamedFile.of(*parent).growing(),
            Op::Link { inode, parent, name } => Subject::Link.at(*parent, name).and(*inode).growing().local(),
            Op::Unlink { parent, name, expected: None } | Op::Rmdir { parent, name } => {
                Subject::Removal.at(*parent, name).local()
            }
            Op::Unlink { parent, name, expected } => {
                Shape { expected: *expected, ..Subject::Removal.at(*parent, name) }
            }
            Op::Rename { source_parent, source_name, target_parent, target_name, mode, expected } => Shape {
                inodes: [Some(*source_parent), Some(*target_parent)],
                names: [Some((*source_parent, source_name)), Some((*target_parent, target_name))],
                grows: mode.leaves_whiteout(),
                expected: *expected,
                may_be_local: matches!(mode, RenameMode::Replace | RenameMode::Keep) && expected.is_none(),
                ..Subject::Rename.of(*target_parent)
            },
            Op::SetAttr { inode, change: AttrChange { size: Some(size), .. } } => {
                Shape { may_be_local: *size == 0, ..ContentChange::Resize(*size).of(*inode) }
            }
            Op::SetAttr { inode, .. } => Subject::Attributes.of(*inode).local(),
            Op::SetFlags { inode, .. } => Subject::Attributes.of(*inode),
            Op::SetClass { inode, .. } => Subject::Attributes.of(*inode).regional().unless(any_flag),
            Op::SetXattr { inode, name, .. } => Subject::Xattr(name).of(*inode).growing().local(),
            Op::RemoveXattr { inode, name } => Subject::Xattr(name).of(*inode).local(),
            Op::Commit { inode, extents, terms, .. } => {
                ContentChange::Write { extents, append: terms.append }.of(*inode).unless(immutable)
            }
            &Op::CopyRange { source, source_view, source_offset, inode, offset, length } => {
                let copy = ContentChange::Copy { source, source_view, source_offset, offset, length };
                let shape = copy.of(inode).growing().unless(immutable);
                if source_view == View::Live { shape.and(source) } else { shape }
            }
            &Op::Punch { inode, offset, length } => {
                ContentChange::Punch { offset, length }.of(inode).unless(any_flag)
            }
            Op::Lengthen { inode, .. } => ContentChange::Lengthen.of(*inode).unless(immutable),
            Op::GrantSlices { inode, .. } => Subject::Grant.of(*inode).growing().regional(),
            Op::Compact { inode, .. } => Subject::Slices.of(*inode).regional(),
            Op::StoreInline { slice, .. } | Op::Rewrite { slice, .. } => {
                Subject::Slices.in_slot(slice.slice.slot()).regional()
            }
            Op::AbandonSlices { slices } => {
                let slot = slices.first().map_or(Slot::default(), |slice| slice.slot());
                Subject::Slices.in_slot(slot).regional()
            }
            Op::Lock { inode, .. } => Subject::Lock.of(*inode),
            Op::Unlock { inode, .. } => Subject::Unlock.of(*inode),
            Op::SetAccessTimes { times } => {
                let slot = times.first().map_or(Slot::default(), |time| time.inode.slot());
                Subject::AccessTimes(times).in_slot(slot).regional()
            }
            Op::SetQuota { directory, .. } => Subject::Quota.of(*directory),
            Op::SetRetention { directory, .. } => Subject::Attributes.of(*directory).regional(),
            Op::PurgeTrash { directory, inodes, .. } => {
                Subject::Slices.in_slot(inodes.first().unwrap_or(directory).slot()).regional()
            }
            Op::Batch(batch) => Subject::Batch(batch).in_slot(batch.slot).regional(),
        }
    }

    /// See [`Shape::inodes`].
    pub fn inodes(&self) -> [Option<InodeId>; 2] {
        self.shape().inodes
    }

    /// See [`Shape::names`].
    pub fn names(&self) -> [Option<(InodeId, &Name)>; 2] {
        self.shape().names
    }

    /// See [`Shape::slot`].
    pub fn slot(&self) -> Slot {
        self.shape().slot
    }

    /// See [`Shape::grows`].
    pub fn grows(&self) -> bool {
        self.shape().grows
    }

    /// See [`Shape::level`]. A batch needs the levels of its changes.
    pub fn level(&self) -> Level {
        let Op::Batch(batch) = self else { return self.shape().level };
        let levels = batch.changes.iter().map(|change| match &change.action {
            LocalAction::Op { op, .. } => op.level(),
            LocalAction::Append(_) => Level::OLDEST,
        });
        levels.fold(self.shape().level, Level::max)
    }

    /// The subset of [`Op::inodes`] that may change. A copy only reads its source.
    pub fn changed_inodes(&self) -> [Option<InodeId>; 2] {
        let Shape { subject, inodes, .. } = self.shape();
        if let Subject::Contents(ContentChange::Copy { .. }) = subject {
            return [inodes[0], None];
        }
        if matches!(subject, Subject::UnnamedFile) { [None, None] } else { inodes }
    }

    /// The file whose contents or size the operation changes.
    pub fn written_file(&self) -> Option<InodeId> {
        let Shape { subject, inodes, .. } = self.shape();
        if let Subject::Contents(_) = subject { inodes[0] } else { None }
    }

    /// The ACL that the operation sets or removes.
    pub fn acl_kind(&self) -> Option<AclKind> {
        if let Subject::Xattr(name) = self.shape().subject { name.acl_kind() } else { None }
    }

    /// May it take a name from an inode? Any other operation fails if its name exists.
    pub fn removes_names(&self) -> bool {
        matches!(self.shape().subject, Subject::Removal | Subject::Rename)
    }

    /// Does it answer with a new inode?
    pub fn creates_inode(&self) -> bool {
        matches!(self.shape().subject, Subject::NewDirectory | Subject::NewFile | Subject::UnnamedFile)
    }

    /// The volume whose other regions the operation may have to wait for.
    pub fn shared_volume(&self) -> Option<VolumeId> {
        let Shape { subject, slot, .. } = self.shape();
        let never_waits = matches!(subject, Subject::Grant | Subject::Slices | Subject::AccessTimes(_))
            || matches!(subject, Subject::Batch(batch) if batch.changes.is_empty());
        if never_waits { None } else { slot.volume() }
    }

    /// Whether client caches stay valid. Pending slices, locks and quotas are never cached, compaction does not
    /// change contents, and cached access times may be stale.
    pub fn changes_nothing_cached(&self) -> bool {
        match self.shape().subject {
            Subject::Grant
            | Subject::Slices
            | Subject::Lock
            | Subject::Unlock
            | Subject::AccessTimes(_)
            | Subject::Quota => true,
            Subject::NewDirectory
            | Subject::NewFile
            | Subject::UnnamedFile
            | Subject::Link
            | Subject::Removal
            | Subject::Rename
            | Subject::Attributes
            | Subject::Xattr(_)
            | Subject::Contents(_)
            | Subject::Batch(_) => false,
        }
    }
}

// The words in which `Op::shape` is written.

impl<'a> Subject<'a> {
    fn in_slot(self, slot: Slot) -> Shape<'a> {
        Shape {
            subject: self,
            inodes: [None, None],
            names: [None, None],
            expected: None,
            slot,
            grows: false,
            may_be_local: false,
            is_regional: false,
            forbidding_flags: InodeFlags::NONE,
            level: Level::OLDEST,
        }
    }

    fn of(self, inode: InodeId) -> Shape<'a> {
        Shape { inodes: [Some(inode), None], ..self.in_slot(inode.slot()) }
    }

    fn at(self, parent: InodeId, name: &'a Name) -> Shape<'a> {
        Shape { names: [Some((parent, name)), None], ..self.of(parent) }
    }
}

impl<'a> ContentChange<'a> {
    fn of(self, file: InodeId) -> Shape<'a> {
        Subject::Contents(self).of(file)
    }
}

impl Shape<'_> {
    fn and(self, second: InodeId) -> Self {
        Self { inodes: [self.inodes[0], Some(second)], ..self }
    }

    fn growing(self) -> Self {
        Self { grows: true, ..self }
    }

    fn local(self) -> Self {
        Self { may_be_local: true, ..self }
    }

    fn regional(self) -> Self {
        Self { is_regional: true, ..self }
    }

    fn unless(self, forbidding_flags: InodeFlags) -> Self {
        Self { forbidding_flags, ..self }
    }
}
