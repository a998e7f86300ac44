//! Conversions between FUSE types and MooseNG types.

use fuser::{FallocateFlags, FileAttr, FileType, INodeNo, Mode, RenameFlags, TimeOrNow, Whence, XattrFlags};
use mooseng_client::mount::{AccessMode, Reserve, Seek};
use mooseng_core::namespace::{Attr, FileKind, InodeFlags, NewTime, RenameMode, XattrMode};
use mooseng_core::time::WallTime;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Preferred I/O size (`st_blksize`). Stdio sizes its buffers by it.
const BLOCK_BYTES: u32 = 128 << 10;

pub(super) fn attributes(number: INodeNo, attr: &Attr) -> FileAttr {
    FileAttr {
        ino: number,
        size: attr.size,
        // `tar --sparse` reads nothing of a file without blocks, but mapped pages may hold data that no mount has seen.
        blocks: attr.blocks.max(u64::from(attr.kind == FileKind::Regular && attr.size > 0)),
        atime: system_time(attr.atime),
        mtime: system_time(attr.mtime),
        ctime: system_time(attr.ctime),
        crtime: system_time(attr.ctime),
        kind: file_type(attr.kind),
        perm: attr.mode,
        nlink: attr.links,
        uid: attr.uid,
        gid: attr.gid,
        rdev: attr.rdev,
        blksize: BLOCK_BYTES,
        flags: 0,
    }
}

pub(super) fn file_type(kind: FileKind) -> FileType {
    match kind {
        FileKind::Regular => FileType::RegularFile,
        FileKind::Directory => FileType::Directory,
        FileKind::Symlink => FileType::Symlink,
        FileKind::Fifo => FileType::NamedPipe,
        FileKind::Socket => FileType::Socket,
        FileKind::CharDevice => FileType::CharDevice,
        FileKind::BlockDevice => FileType::BlockDevice,
    }
}

pub(super) fn file_kind(kind: FileType) -> FileKind {
    match kind {
        FileType::RegularFile => FileKind::Regular,
        FileType::Directory => FileKind::Directory,
        FileType::Symlink => FileKind::Symlink,
        FileType::NamedPipe => FileKind::Fifo,
        FileType::Socket => FileKind::Socket,
        FileType::CharDevice => FileKind::CharDevice,
        FileType::BlockDevice => FileKind::BlockDevice,
    }
}

/// Decodes the file type bits of a mode.
pub(super) fn kind_of(mode: u32) -> Option<FileKind> {
    match mode & 0o170_000 {
        0 | 0o100_000 => Some(FileKind::Regular),
        0o040_000 => Some(FileKind::Directory),
        0o120_000 => Some(FileKind::Symlink),
        0o010_000 => Some(FileKind::Fifo),
        0o140_000 => Some(FileKind::Socket),
        0o020_000 => Some(FileKind::CharDevice),
        0o060_000 => Some(FileKind::BlockDevice),
        _ => None,
    }
}

/// The twelve permission bits of a mode.
pub(super) fn permissions(mode: u32) -> u16 {
    (mode & 0o7_777) as u16
}

/// The mode of a new inode under a umask, and the bits that the umask removed from it.
pub(super) fn apply_umask(mode: Mode, umask: Mode) -> (u16, u16) {
    let umasked = mode.bits() & umask.bits() & 0o777;
    (mode.bits() & !umasked, umasked)
}

pub(super) fn open_mode(flags: i32) -> AccessMode {
    const ACCESS: i32 = 3;
    const WRITE_ONLY: i32 = 1;
    const READ_WRITE: i32 = 2;
    // The kernel's FMODE_EXEC: the file is opened for execution.
    const EXECUTE: i32 = 0o40;
    const APPEND: i32 = 0o2_000;
    const NO_ATIME: i32 = 0o1_000_000;
    let access = flags & ACCESS;
    let execute = flags & EXECUTE != 0;
    AccessMode {
        read: access != WRITE_ONLY && !execute,
        write: access == WRITE_ONLY || access == READ_WRITE,
        execute,
        append: flags & APPEND != 0,
        keeps_atime: flags & NO_ATIME != 0,
    }
}

/// Decodes a fallocate(2) mode; `None` if unsupported.
pub(super) fn reserve(mode: FallocateFlags) -> Option<Reserve> {
    let keeps_size = mode.contains(FallocateFlags::FALLOC_FL_KEEP_SIZE);
    match mode.difference(FallocateFlags::FALLOC_FL_KEEP_SIZE) {
        rest if rest.is_empty() => Some(if keeps_size { Reserve::Keep } else { Reserve::Grow }),
        FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_ZERO_RANGE if keeps_size => {
            Some(Reserve::Punch)
        }
        FallocateFlags::FALLOC_FL_ZERO_RANGE => Some(Reserve::Zero),
        _ => None,
    }
}

/// Decodes renameat2(2) flags.
pub(super) fn rename_mode(flags: RenameFlags) -> Option<RenameMode> {
    let modes = [
        (RenameFlags::empty(), RenameMode::Replace),
        (RenameFlags::RENAME_NOREPLACE, RenameMode::Keep),
        (RenameFlags::RENAME_EXCHANGE, RenameMode::Exchange),
        (RenameFlags::RENAME_WHITEOUT, RenameMode::Whiteout),
        (RenameFlags::RENAME_WHITEOUT | RenameFlags::RENAME_NOREPLACE, RenameMode::KeepWhiteout),
    ];
    modes.into_iter().find(|(known, _)| *known == flags).map(|(_, mode)| mode)
}

/// Decodes setxattr(2) flags. Setting both is invalid.
pub(super) fn xattr_mode(flags: XattrFlags) -> Option<XattrMode> {
    match flags {
        XattrFlags::XATTR_CREATE => Some(XattrMode::Create),
        XattrFlags::XATTR_REPLACE => Some(XattrMode::Replace),
        _ => flags.is_empty().then_some(XattrMode::Set),
    }
}

/// The argument of a pair of ioctls that get and set inode flags. It starts with 32 bits of flags.
pub(super) struct FlagsArgument {
    pub(super) get: u32,
    set: u32,
    bytes: usize,
    bits: [(InodeFlags, u32); 2],
}

const FLAGS_ARGUMENTS: [FlagsArgument; 2] = [
    // FS_IOC_GETFLAGS and FS_IOC_SETFLAGS.
    FlagsArgument {
        get: 0x8008_6601,
        set: 0x4008_6602,
        bytes: 4,
        bits: [(InodeFlags::IMMUTABLE, 0x10), (InodeFlags::APPEND_ONLY, 0x20)],
    },
    // FS_IOC_FSGETXATTR and FS_IOC_FSSETXATTR: `struct fsxattr`.
    FlagsArgument {
        get: 0x801c_581f,
        set: 0x401c_5820,
        bytes: 28,
        bits: [(InodeFlags::IMMUTABLE, 0x08), (InodeFlags::APPEND_ONLY, 0x10)],
    },
];

impl FlagsArgument {
    pub(super) fn of(command: u32) -> Option<&'static Self> {
        FLAGS_ARGUMENTS.iter().find(|argument| [argument.get, argument.set].contains(&command))
    }

    pub(super) fn encode(&self, flags: InodeFlags) -> Vec<u8> {
        let bits: u32 = self.bits.iter().filter(|(flag, _)| flags.contains(*flag)).map(|(_, bit)| bit).sum();
        let mut bytes = bits.to_ne_bytes().to_vec();
        bytes.resize(self.bytes, 0);
        bytes
    }

    /// `None` if the argument sets anything else, such as another flag or a project id.
    pub(super) fn decode(&self, bytes: &[u8]) -> Option<InodeFlags> {
        (0..).map_while(InodeFlags::new).find(|flags| bytes.starts_with(&self.encode(*flags)))
    }
}

pub(super) fn seek(whence: Whence) -> Seek {
    match whence {
        Whence::Data => Seek::Data,
        Whence::Hole => Seek::Hole,
    }
}

fn system_time(time: WallTime) -> SystemTime {
    let distance = Duration::from_nanos(time.0.unsigned_abs());
    if time.0 >= 0 { UNIX_EPOCH + distance } else { UNIX_EPOCH - distance }
}

/// Converts a time from fuser, clamped to the range of `i64` nanoseconds.
fn wall_time(time: SystemTime) -> WallTime {
    let nanos = match time.duration_since(UNIX_EPOCH) {
        Ok(after) => after.as_nanos().cast_signed(),
        Err(before) => -before.duration().as_nanos().cast_signed(),
    };
    WallTime(nanos.clamp(i64::MIN.into(), i64::MAX.into()) as i64)
}

pub(super) fn new_time(time: TimeOrNow) -> NewTime {
    match time {
        TimeOrNow::Now => NewTime::Now,
        TimeOrNow::SpecificTime(time) => NewTime::At(wall_time(time)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_round_trip_or_clamp() {
        // Mirrors how fuser decodes a kernel timestamp.
        let from_kernel = |seconds: i64, nanos: u32| match u64::try_from(seconds) {
            Ok(seconds) => UNIX_EPOCH + Duration::new(seconds, nanos),
            Err(_) => UNIX_EPOCH - Duration::from_secs(seconds.unsigned_abs()) + Duration::new(0, nanos),
        };
        for (seconds, nanos) in [(0, 0), (0, 1), (-1, 999_999_999), (1_700_000_000, 123_456_789), (-77, 5)] {
            let wall = wall_time(from_kernel(seconds, nanos));
            assert_eq!(wall, WallTime(seconds * 1_000_000_000 + i64::from(nanos)));
            let reported = system_time(wall).duration_since(UNIX_EPOCH);
            let reported = reported.map_or_else(
                |before| -(before.duration().as_nanos() as i64),
                |after| after.as_nanos() as i64,
            );
            assert_eq!(WallTime(reported), wall);
        }
        assert_eq!(wall_time(from_kernel(1 << 40, 0)), WallTime(i64::MAX));
        assert_eq!(wall_time(from_kernel(i64::MIN, 0)), WallTime(i64::MIN));
    }

    #[test]
    fn decodes_open_flags() {
        let (read, write) = (true, true);
        let none = AccessMode::default();
        assert_eq!(open_mode(0o100_000), AccessMode { read, ..none });
        assert_eq!(open_mode(0o2_001), AccessMode { write, append: true, ..none });
        assert_eq!(open_mode(2), AccessMode { read, write, ..none });
        assert_eq!(open_mode(0o40), AccessMode { execute: true, ..none });
        assert_eq!(open_mode(0o1_000_000), AccessMode { read, keeps_atime: true, ..none });
    }

    #[test]
    fn decodes_file_type_and_permissions() {
        assert_eq!(kind_of(0o010_644), Some(FileKind::Fifo));
        assert_eq!(kind_of(0o644), Some(FileKind::Regular));
        assert_eq!(kind_of(0o150_000), None);
        assert_eq!(permissions(0o104_755), 0o4_755);
    }
}
