//! The in-memory inode: 80 bytes plus an 8-byte id.

use crate::Field;
use mooseng_core::class::FileClass;
use mooseng_core::history::{Retention, SnapshotNumber};
use mooseng_core::id::InodeId;
use mooseng_core::level::Level;
use mooseng_core::namespace::rules::effects::MODE_MASK;
use mooseng_core::namespace::{AclSummary, Attr, FileKind, InodeFlags, Permissions, Target};
use mooseng_core::plant;
use mooseng_core::time::WallTime;
use mooseng_meta_store::record::{Reader, Sink, StateRecord};

/// Bits of a packed storage class.
const CLASS_BITS: u32 = 12;
const CLASS_MASK: u64 = (1 << CLASS_BITS) - 1;
/// The two flags lie between the storage class and the version.
const FLAGS_MASK: u64 = 3 << CLASS_BITS;
/// Marks a file that has never had a name.
const UNNAMED: u64 = 4 << CLASS_BITS;
/// Marks an inode that has or had an extended attribute.
const XATTRS: u64 = 8 << CLASS_BITS;
/// Marks a removed file that no client has open. Only the trash keeps it.
const HIDDEN: u64 = 16 << CLASS_BITS;
/// The field that the format level for tests adds.
const MARKED: u64 = 32 << CLASS_BITS;
const VERSION_SHIFT: u32 = CLASS_BITS + 6;
/// Never reached in practice: a version grows by one per change.
const VERSION_MAX: u64 = (1 << (64 - VERSION_SHIFT)) - 1;
/// Set in a stored mode that is followed by an [`AclSummary`].
const HAS_ACLS: u16 = 0x4000;
const MAY_HAVE_XATTRS: u16 = 0x8000;
/// The stored link count of a file that has never had a name.
const UNNAMED_LINKS: u16 = u16::MAX;
const HIDDEN_LINKS: u16 = u16::MAX - 1;
const SECOND: i64 = 1_000_000_000;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Inode {
    /// From the highest bit down: the version, four marks, the flags and the storage class.
    packed: u64,
    /// How many bytes extents cover. A directory has the second at which its last trash expires in the upper half,
    /// and its retention in the lower.
    covered: u64,
    /// A directory's parent id, a device's number, or otherwise the size. No inode needs two of these.
    payload: u64,
    /// The directory of one of a file's names, or that in which an orphan counts, or 0. It may be in another group.
    /// A directory has its [`Self::last_quota`] here.
    named_in: u64,
    pub(crate) atime: WallTime,
    pub(crate) mtime: WallTime,
    pub(crate) ctime: WallTime,
    /// The second of its creation in this region.
    birth: u32,
    pub links: u16,
    /// How many of a regular file's latest versions have left its contents and size as they were. Saturates.
    /// In the root of a volume, it marks that the volume is dropped.
    attribute_changes: u8,
    /// What its extended attributes and ACLs count in quotas.
    pub(crate) xattr_kib: u8,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) mode: u16,
    pub(crate) kind: FileKind,
    pub(crate) acls: AclSummary,
    /// Its scope's snapshot number at its last change. It stands still while no snapshot exists.
    pub(crate) since: SnapshotNumber,
}

// This size determines the memory per empty file.
const _: () = assert!(size_of::<Option<(InodeId, Inode)>>() == 88);

impl Inode {
    pub fn file(mode: u16, uid: u32, gid: u32, time: WallTime) -> Self {
        Self {
            packed: 1 << VERSION_SHIFT | FileClass::default().to_bits(),
            covered: 0,
            payload: 0,
            named_in: 0,
            atime: time,
            mtime: time,
            ctime: time,
            birth: second_of(time),
            links: 1,
            attribute_changes: 0,
            xattr_kib: 0,
            uid,
            gid,
            mode: mode & MODE_MASK,
            kind: FileKind::Regular,
            acls: AclSummary::NONE,
            since: SnapshotNumber::default(),
        }
    }

    pub(crate) fn directory(parent: InodeId, mode: u16, uid: u32, gid: u32, time: WallTime) -> Self {
        let file = Self::file(mode, uid, gid, time);
        let covered = Retention::DEFAULT.0.into();
        Self { kind: FileKind::Directory, links: 2, payload: parent.raw(), covered, ..file }
    }

    pub(crate) fn symlink(target: &Target, uid: u32, gid: u32, time: WallTime) -> Self {
        let file = Self::file(0o777, uid, gid, time);
        Self { kind: FileKind::Symlink, payload: target.as_bytes().len() as u64, ..file }
    }

    /// Creates a regular file, fifo, socket or device. `None` for directories and symlinks.
    pub(crate) fn node(kind: FileKind, rdev: u32, file: Self) -> Option<Self> {
        match kind {
            FileKind::Directory | FileKind::Symlink => None,
            FileKind::CharDevice | FileKind::BlockDevice => {
                Some(Self { kind, payload: u64::from(rdev), ..file })
            }
            FileKind::Regular | FileKind::Fifo | FileKind::Socket => Some(Self { kind, ..file }),
        }
    }

    pub(crate) fn unnamed(file: Self) -> Self {
        Self { links: 0, packed: file.packed | UNNAMED, ..file }
    }

    /// Has it never had a name? No other orphan may be linked.
    pub(crate) fn is_unnamed(&self) -> bool {
        self.packed & UNNAMED != 0
    }

    pub fn is_hidden(&self) -> bool {
        self.packed & HIDDEN != 0
    }

    pub(crate) fn hide(&mut self) {
        assert!(self.links == 0, "only an orphan is hidden");
        self.packed |= HIDDEN;
    }

    /// Never less than the whole seconds of its life. A birth in the future comes from a wrong clock, and is not recent.
    pub(crate) fn age_seconds(&self, now: WallTime) -> u32 {
        second_of(now).abs_diff(self.birth)
    }

    pub(crate) fn set_birth(&mut self, time: WallTime) {
        self.birth = second_of(time);
    }

    pub(crate) fn retention(&self) -> Retention {
        if self.is_directory() { Retention(self.covered as u32) } else { Retention::OFF }
    }

    /// Does nothing for a file.
    pub(crate) fn set_retention(&mut self, retention: Retention) {
        if self.is_directory() {
            self.covered = self.covered >> 32 << 32 | u64::from(retention.0);
        }
    }

    /// By this time, all the trash in this directory has expired.
    pub(crate) fn trash_expiry(&self) -> WallTime {
        assert!(self.is_directory(), "only a directory has a trash");
        WallTime((self.covered >> 32).cast_signed() * SECOND)
    }

    pub(crate) fn set_trash_expiry(&mut self, expiry: WallTime) {
        assert!(self.is_directory(), "only a directory has a trash");
        let second = second_of(WallTime(expiry.0.saturating_add(SECOND - 1)));
        self.covered = u64::from(second) << 32 | u64::from(self.retention().0);
    }

    pub(crate) fn may_have_xattrs(&self) -> bool {
        self.packed & XATTRS != 0
    }

    pub(crate) fn mark_xattrs(&mut self) {
        self.packed |= XATTRS;
    }

    pub(crate) fn mark_for_test(&mut self) {
        self.packed |= MARKED;
    }

    pub(crate) fn add_links(&mut self, links: i32) {
        self.links = i32::from(self.links).saturating_add(links).clamp(0, i32::from(HIDDEN_LINKS) - 1) as u16;
        self.packed &= !(UNNAMED | HIDDEN);
    }

    /// Marks that the inode has gained, lost or changed a name.
    pub(crate) fn relink(&mut self, links: i32, time: WallTime) {
        self.add_links(links);
        let keeps_ctime = links > 0 && plant!("link-keeps-ctime", false, true);
        self.changed(if keeps_ctime { self.ctime } else { time });
    }

    /// The root directory is its own parent.
    pub(crate) fn root() -> Self {
        Self::directory(InodeId::ROOT, 0o755, 0, 0, WallTime(0))
    }

    pub fn is_directory(&self) -> bool {
        self.kind == FileKind::Directory
    }

    pub fn parent(&self) -> InodeId {
        assert!(self.is_directory(), "only a directory has a parent");
        let parent = InodeId::from_raw(self.payload);
        assert!(parent.is_some(), "a parent is set from an id, and checked when an image is read");
        parent.unwrap_or(InodeId::ROOT)
    }

    pub(crate) fn set_parent(&mut self, parent: InodeId) {
        assert!(self.is_directory(), "only a directory has a parent");
        self.payload = parent.raw();
    }

    pub(crate) fn with_atime(&self, atime: WallTime) -> Self {
        Self { atime, ..self.clone() }
    }

    pub(crate) fn named_in(&self) -> Option<InodeId> {
        InodeId::from_raw(self.named_in).filter(|_| !self.is_directory() && self.orphaned_in().is_none())
    }

    /// The directory for whose quotas an orphan counts.
    pub(crate) fn orphaned_in(&self) -> Option<InodeId> {
        InodeId::from_raw(self.named_in).filter(|directory| self.links == 0 && directory.volume().is_none())
    }

    pub(crate) fn set_named_in(&mut self, directory: Option<InodeId>) {
        self.named_in = directory.map_or(0, InodeId::raw);
    }

    /// The nearest quota at or above a directory, when a change of its names last knew that.
    pub(crate) fn last_quota(&self) -> Option<InodeId> {
        InodeId::from_raw(self.named_in).filter(|_| self.is_directory())
    }

    /// Does nothing for a file.
    pub(crate) fn set_last_quota(&mut self, quota: Option<InodeId>) {
        if self.is_directory() {
            self.set_named_in(quota);
        }
    }

    pub(crate) fn size(&self) -> u64 {
        if self.is_directory() || self.is_device() { 0 } else { self.payload }
    }

    /// What it counts in quotas. A directory counts these bytes in its own total.
    pub(crate) fn charged_bytes(&self) -> u64 {
        self.size() + (u64::from(self.xattr_kib) << 10)
    }

    fn is_device(&self) -> bool {
        matches!(self.kind, FileKind::CharDevice | FileKind::BlockDevice)
    }

    fn rdev(&self) -> u32 {
        // Set from 32 bits, and checked when an image is read.
        if self.is_device() { self.payload as u32 } else { 0 }
    }

    pub fn set_size(&mut self, size: u64) {
        assert!(self.kind == FileKind::Regular, "only a regular file can be resized");
        self.payload = size;
    }

    pub(crate) fn version(&self) -> u64 {
        self.packed >> VERSION_SHIFT
    }

    pub(crate) fn raise_version(&mut self, version: u64) {
        self.packed += version.saturating_sub(self.version()) << VERSION_SHIFT;
    }

    /// May this root of a volume be removed? Another group sees only the inode.
    pub(crate) fn is_dropped(&self) -> bool {
        self.attribute_changes != 0
    }

    pub(crate) fn mark_dropped(&mut self) {
        assert!(self.is_directory(), "only the root of a volume is dropped");
        self.attribute_changes = 1;
    }

    pub(crate) fn class(&self) -> FileClass {
        FileClass::from_bits(self.packed)
    }

    pub fn set_class(&mut self, class: FileClass) {
        self.packed = self.packed & !CLASS_MASK | class.to_bits();
    }

    pub(crate) fn flags(&self) -> InodeFlags {
        // Any two bits are valid flags.
        InodeFlags::new(((self.packed & FLAGS_MASK) >> CLASS_BITS) as u32).unwrap_or_default()
    }

    pub(crate) fn set_flags(&mut self, flags: InodeFlags) {
        self.packed = self.packed & !FLAGS_MASK | u64::from(flags.bits()) << CLASS_BITS;
    }

    /// How many bytes extents cover.
    pub(crate) fn covered(&self) -> u64 {
        if self.is_directory() { 0 } else { self.covered }
    }

    pub(crate) fn set_covered(&mut self, covered: u64) {
        self.covered = covered;
    }

    /// Marks a change of the inode itself at `time`.
    pub(crate) fn changed(&mut self, time: WallTime) {
        assert!(self.version() < VERSION_MAX, "inode version overflow");
        self.ctime = time;
        self.packed += 1 << VERSION_SHIFT;
        if self.kind == FileKind::Regular {
            self.attribute_changes = self.attribute_changes.saturating_add(1);
        }
    }

    /// Like [`Self::changed`], for a change of the contents or the size.
    pub(crate) fn contents_changed(&mut self, time: WallTime) {
        self.changed(time);
        self.attribute_changes = 0;
    }

    /// Are the contents and the size certain to be those of this version?
    pub(crate) fn has_contents_of(&self, version: u64) -> bool {
        self.version().checked_sub(version).is_some_and(|age| age <= u64::from(self.attribute_changes))
    }

    pub(crate) fn rights(&self) -> Permissions {
        let Self { kind, mode, uid, gid, acls, .. } = *self;
        Permissions { kind, mode, uid, gid, flags: self.flags(), acls }
    }

    pub(crate) fn attr(&self, inode: InodeId) -> Attr {
        Attr {
            inode,
            kind: self.kind,
            mode: self.mode,
            links: self.links.into(),
            uid: self.uid,
            gid: self.gid,
            size: self.size(),
            atime: self.atime,
            mtime: self.mtime,
            ctime: self.ctime,
            version: self.version(),
            class: self.class(),
            blocks: self.covered().div_ceil(512),
            rdev: self.rdev(),
            flags: self.flags(),
            acls: self.acls,
            may_have_xattrs: self.may_have_xattrs(),
            replacements: 0,
        }
    }
}

impl From<&Inode> for Permissions {
    fn from(inode: &Inode) -> Self {
        inode.rights()
    }
}

fn second_of(time: WallTime) -> u32 {
    (time.0 / SECOND).clamp(0, u32::MAX.into()) as u32
}

/// A mode with the marks above its 12 bits, and the summary of any ACLs.
struct StoredMode {
    mode: u16,
    flags: InodeFlags,
    acls: AclSummary,
    may_have_xattrs: bool,
}

impl StoredMode {
    fn put(self, sink: &mut impl Sink) {
        let mark = if self.may_have_xattrs { MAY_HAVE_XATTRS } else { 0 };
        let bits = mark | u16::from(self.flags.bits()) << 12 | self.mode;
        if self.acls == AclSummary::NONE {
            return sink.u16(bits);
        }
        sink.u16(HAS_ACLS | bits);
        sink.u8(self.acls.bits());
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        let bits = reader.u16("mode")?;
        let flags = InodeFlags::new(u32::from((bits & !(HAS_ACLS | MAY_HAVE_XATTRS)) >> 12)).ok_or("mode")?;
        let acls = if bits & HAS_ACLS == 0 { 0 } else { reader.u8("summary of ACLs")? };
        let acls = AclSummary::new(acls.into()).ok_or("summary of ACLs")?;
        Ok(Self { mode: bits & MODE_MASK, flags, acls, may_have_xattrs: bits & MAY_HAVE_XATTRS != 0 })
    }
}

impl StateRecord for Inode {
    type Key = InodeId;
    const TABLE: u8 = 1;

    /// The data of a file that a volume shows. Unlike for a quota, holes and further names do not count.
    #[inline]
    fn weight(&self, key: &InodeId) -> u64 {
        let is_shown = self.links > 0 && key.volume().is_some_and(|volume| *key != volume.held_file());
        if is_shown { self.covered() } else { 0 }
    }

    #[inline]
    fn put<S: Sink>(&self, key: &InodeId, sink: &mut S) {
        sink.u64(key.raw());
        self.kind.write(sink);
        let may_have_xattrs = self.may_have_xattrs();
        StoredMode { mode: self.mode, flags: self.flags(), acls: self.acls, may_have_xattrs }.put(sink);
        let links = if self.is_hidden() { HIDDEN_LINKS } else { self.links };
        sink.u16(if self.is_unnamed() { UNNAMED_LINKS } else { links });
        sink.u8(self.attribute_changes);
        sink.u8(self.xattr_kib);
        sink.u32(self.uid);
        sink.u32(self.gid);
        sink.u64(self.payload);
        sink.u64(self.atime.0.cast_unsigned());
        sink.u64(self.mtime.0.cast_unsigned());
        sink.u64(self.ctime.0.cast_unsigned());
        sink.u64(self.version());
        sink.u32(self.class().to_raw());
        sink.u64(self.covered);
        sink.u64(self.named_in);
        sink.u32(self.since.0);
        sink.u32(self.birth);
        sink.later(1, Level::TEST, &(self.packed & MARKED != 0));
        sink.end();
    }

    fn take(reader: &mut Reader<'_>) -> Result<(InodeId, Self), &'static str> {
        let (id, kind) = <(InodeId, FileKind)>::read(reader)?;
        if !kind.fits(id) {
            return Err("file kind");
        }
        let StoredMode { mode, flags, acls, may_have_xattrs } = StoredMode::take(reader)?;
        let links = reader.u16("links")?;
        let attribute_changes = reader.u8("attribute changes")?;
        let xattr_kib = reader.u8("size of attributes")?;
        let uid = reader.u32("uid")?;
        let gid = reader.u32("gid")?;
        let payload = reader.u64("parent, number or size")?;
        let valid = match kind {
            FileKind::Directory => InodeId::from_raw(payload).is_some(),
            FileKind::CharDevice | FileKind::BlockDevice => payload <= u64::from(u32::MAX),
            FileKind::Regular | FileKind::Symlink | FileKind::Fifo | FileKind::Socket => true,
        };
        if !valid {
            return Err("parent, number or size");
        }
        let mut time = |field| reader.u64(field).map(|nanos| WallTime(nanos.cast_signed()));
        let (atime, mtime, ctime) = (time("atime")?, time("mtime")?, time("ctime")?);
        let version = reader.u64("version")?;
        if version >= VERSION_MAX {
            return Err("version");
        }
        let class = FileClass::read(reader)?;
        let packed = version << VERSION_SHIFT | u64::from(flags.bits()) << CLASS_BITS | class.to_bits();
        let covered = reader.u64("covered bytes")?;
        let mut inode = Self {
            packed: if may_have_xattrs { packed | XATTRS } else { packed },
            covered,
            payload,
            named_in: reader.u64("directory of a name")?,
            since: SnapshotNumber(reader.u32("snapshot number")?),
            birth: reader.u32("birth")?,
            atime,
            mtime,
            ctime,
            links,
            attribute_changes,
            xattr_kib,
            uid,
            gid,
            mode,
            kind,
            acls,
        };
        if reader.later(1, Level::TEST)? {
            inode.mark_for_test();
        }
        reader.end()?;
        match links {
            UNNAMED_LINKS => Ok((id, Self::unnamed(inode))),
            HIDDEN_LINKS => Ok((id, Self { links: 0, packed: inode.packed | HIDDEN, ..inode })),
            _ => Ok((id, inode)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_class_flags_and_version_do_not_affect_each_other() {
        let mut inode = Inode::root();
        for raw in 0..1 << 18 {
            let Some(class) = FileClass::from_raw(raw) else { continue };
            assert!(class.to_bits() < 1 << CLASS_BITS);
            inode.changed(WallTime(0));
            let version = inode.version();
            let flags = InodeFlags::new(version as u32 % 4).unwrap();
            inode.set_flags(flags);
            inode.set_class(class);
            assert_eq!((inode.class(), inode.flags(), inode.version()), (class, flags, version));
        }
        assert_eq!(inode.version(), 1 + (1 << CLASS_BITS));
    }
}
