//! One encoding for records, log commands, and the values that groups and regions exchange. Each can gain a field.

mod fields;
mod stream;

pub use stream::{COUNT_MAX, NEWER, Reader, Sink, level_of};

use crate::capability::{Key, PrincipalId};
use crate::class::{ClassId, FileClass, SliceFormat, StorageClass};
use crate::cross_checksum::SliceDigest;
use crate::env::Address;
use crate::export::Operations;
use crate::fields;
use crate::id::{
    GroupId, IdKind, InodeId, RegionId, ReplicaId, ServerId, SessionId, SliceId, Slot, VolumeId,
};
use crate::identity::{Certificate, Fingerprint, Principal, Role, Roles};
use crate::key::{KeyName, KeyVersion, WrappedKey};
use crate::label::{Label, Labels};
use crate::level::Level;
use crate::namespace::rules::effects::MODE_MASK;
use crate::namespace::{
    Acl, AclKind, AclSummary, Attr, CALLER_GROUPS_MAX, Caller, FileExtent, FileKind, InodeFlags, Limit,
    LockKind, LockOwner, Name, QuotaLimits, Refusal, SliceInfo, Target, XattrName,
};
use crate::parts_digest::PartsDigest;
use crate::slot_table::Ownership;
use crate::time::{Stamp, WallTime};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;
use std::time::Duration;

/// A value that takes at least one byte, so the input bounds the length of a list.
pub trait Field: Sized {
    fn write<S: Sink>(&self, sink: &mut S);

    /// Decodes untrusted bytes. The error names the invalid field.
    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str>;

    fn to_bytes(&self) -> Bytes {
        let mut bytes = Vec::<u8>::new();
        self.write(&mut bytes);
        bytes.into()
    }

    /// Refuses a field that this build does not know, as a replica must, and whatever passes the value on.
    fn from_bytes(bytes: &[u8]) -> Result<Self, &'static str> {
        Reader::new(bytes).whole()
    }

    /// Skips such a field.
    fn from_report(bytes: &[u8]) -> Result<Self, &'static str> {
        Reader::of_report(bytes).whole()
    }
}

/// Implements [`Field`] with one expression for each direction.
macro_rules! plain {
    ($($name:ty: |$value:ident, $sink:ident| $write:expr, |$reader:ident| $read:expr;)*) => {$(
        impl Field for $name {
            fn write<S: Sink>(&self, $sink: &mut S) {
                let $value = self;
                $write
            }

            fn read($reader: &mut Reader<'_>) -> Result<Self, &'static str> {
                $read
            }
        }
    )*};
}

plain! {
    bool: |value, sink| sink.u8(u8::from(*value)),
        |reader| [false, true].get(usize::from(reader.u8("flag")?)).copied().ok_or("flag");
    u8: |value, sink| sink.u8(*value), |reader| reader.u8("number");
    u16: |value, sink| sink.u16(*value), |reader| reader.u16("number");
    u32: |value, sink| sink.u32(*value), |reader| reader.u32("number");
    u64: |value, sink| sink.u64(*value), |reader| reader.u64("number");
    i32: |value, sink| sink.u32(value.cast_unsigned()), |reader| reader.u32("number").map(u32::cast_signed);
    u128: |value, sink| [*value, *value >> 64].into_iter().for_each(|half| sink.u64(half as u64)),
        |reader| reader.u128("hash");
    Bytes: |bytes, sink| sink.long(bytes), |reader| reader.long("bytes").map(Bytes::copy_from_slice);
    Slot: |slot, sink| sink.u16(slot.get()), |reader| Slot::new(reader.u16("slot")?).ok_or("slot");
    VolumeId: |id, sink| sink.u16(id.get()), |reader| VolumeId::new(reader.u16("volume")?).ok_or("volume");
    RegionId: |id, sink| sink.u8(id.get()), |reader| RegionId::new(reader.u8("region")?).ok_or("region");
    GroupId: |id, sink| sink.u64(id.0), |reader| reader.u64("group").map(GroupId);
    ServerId: |id, sink| sink.u64(id.0), |reader| reader.u64("server").map(ServerId);
    SessionId: |id, sink| sink.u64(id.0), |reader| reader.count("session").map(SessionId);
    InodeId: |id, sink| sink.u64(id.raw()), |reader| InodeId::from_raw(reader.u64("inode id")?).ok_or("inode id");
    SliceId: |id, sink| sink.u64(id.raw()), |reader| SliceId::from_raw(reader.u64("slice")?).ok_or("slice");
    StorageClass: |class, sink| sink.u32(class.to_raw()),
        |reader| StorageClass::from_raw(reader.u32("storage class")?).ok_or("storage class");
    FileClass: |class, sink| sink.u32(class.to_raw()),
        |reader| FileClass::from_raw(reader.u32("storage class")?).ok_or("storage class");
    ClassId: |id, sink| sink.u16(id.get()), |reader| ClassId::new(reader.u16("class")?).ok_or("class");
    SliceFormat: |format, sink| sink.u64(format.to_raw()),
        |reader| SliceFormat::from_raw(reader.u64("format of a slice")?).ok_or("format of a slice");
    SliceDigest: |digest, sink| sink.bytes(&digest.0),
        |reader| reader.bytes("digest of a slice")?.try_into().map(SliceDigest).map_err(|_| "digest of a slice");
    Stamp: |stamp, sink| sink.u64(stamp.0), |reader| reader.u64("stamp").map(Stamp);
    WallTime: |time, sink| sink.u64(time.0.cast_unsigned()),
        |reader| reader.u64("time").map(|nanos| WallTime(nanos.cast_signed()));
    Name: |name, sink| sink.bytes(name.as_bytes()),
        |reader| Name::new(reader.bytes("name")?.to_vec()).map_err(|_| "name");
    i64: |value, sink| sink.u64(value.cast_unsigned()), |reader| reader.u64("number").map(u64::cast_signed);
    String: |text, sink| sink.long(text.as_bytes()),
        |reader| String::from_utf8(reader.long("text")?.to_vec()).map_err(|_| "text");
    Address: |address, sink| sink.long(address.as_str().as_bytes()), |reader| String::read(reader).map(Address::new);
    Target: |target, sink| sink.long(target.as_bytes()),
        |reader| Target::new(reader.long("target")?.to_vec()).map_err(|_| "target");
    XattrName: |name, sink| sink.bytes(name.as_bytes()),
        |reader| XattrName::new(reader.bytes("attribute name")?.to_vec()).map_err(|_| "attribute name");
    InodeFlags: |flags, sink| sink.u8(flags.bits()),
        |reader| InodeFlags::new(reader.u8("flags")?.into()).ok_or("flags");
    Box<str>: |text, sink| sink.long(text.as_bytes()), |reader| String::read(reader).map(Box::from);
    Box<[u8]>: |bytes, sink| sink.long(bytes), |reader| reader.long("bytes").map(Box::from);
    Duration: |span, sink| sink.u64(u64::try_from(span.as_micros()).unwrap_or(u64::MAX)),
        |reader| reader.u64("duration").map(Duration::from_micros);
    Principal: |principal, sink| principal.to_string().write(sink),
        |reader| String::read(reader)?.parse().map_err(|_| "principal");
    Role: |role, sink| sink.long(role.as_str().as_bytes()), |reader| String::read(reader)?.parse().map_err(|_| "role");
    Roles: |roles, sink| Vec::from_iter(roles.iter()).write(sink),
        |reader| BTreeSet::read(reader).map(|roles| Roles::of(&Vec::from_iter(roles)));
    Operations: |set, sink| sink.u32(set.bits()), |reader| Operations::new(reader.u32("operations")?).ok_or("operations");
    AclSummary: |acls, sink| sink.u8(acls.bits()),
        |reader| AclSummary::new(reader.u8("summary of ACLs")?.into()).ok_or("summary of ACLs");
    Acl: |acl, sink| sink.long(&acl.encode()), |reader| Acl::decode(reader.long("ACL")?).ok().flatten().ok_or("ACL");
    [Key; 3]: |keys, sink| keys.iter().for_each(|key| key.write(sink)),
        |reader| Ok([Key::read(reader)?, Key::read(reader)?, Key::read(reader)?]);
    [u8; 32]: |hash, sink| sink.bytes(hash), |reader| reader.bytes("hash")?.try_into().map_err(|_| "hash");
    [u8; 16]: |nonce, sink| sink.bytes(nonce), |reader| reader.bytes("nonce")?.try_into().map_err(|_| "nonce");
    WrappedKey: |key, sink| sink.bytes(&key.0),
        |reader| reader.bytes("wrapped key")?.try_into().map(WrappedKey).map_err(|_| "wrapped key");
    KeyVersion: |version, sink| sink.u32(version.to_raw()),
        |reader| KeyVersion::from_raw(reader.u32("key version")?).ok_or("key version");
    KeyName: |name, sink| sink.long(name.as_str().as_bytes()),
        |reader| String::read(reader)?.parse().map_err(|_| "key name");
    Label: |label, sink| sink.bytes(label.as_str().as_bytes()), |reader| read_labels(reader);
    Labels: |labels, sink| sink.bytes(labels.to_string().as_bytes()), |reader| read_labels(reader);
    // The value of an index that is a set. It takes no byte, so no list may consist of it.
    (): |_unit, _sink| (), |_reader| Ok(());
}

fn read_labels<T: FromStr>(reader: &mut Reader<'_>) -> Result<T, &'static str> {
    str::from_utf8(reader.bytes("label")?).ok().and_then(|text| text.parse().ok()).ok_or("label")
}

fields!(closed struct FileExtent { offset, length, slice, slice_offset });
fields!(closed struct PartsDigest { parts, hash });
fields!(closed struct Limit { soft, hard });
fields!(struct Ownership { group, epoch });
fields!(struct QuotaLimits { bytes, inodes, grace_seconds });
fields!(struct SliceInfo { slice, class, length, parts, inline, digest, stored_as, plain_length, format, key });
fields!(struct Caller { uid, gid, groups } where |caller| caller.groups.len() <= CALLER_GROUPS_MAX);
fields!(struct Attr {
    inode, kind, mode, links, uid, gid, size, atime, mtime, ctime, version, class, blocks, rdev, flags, acls,
    may_have_xattrs, replacements
} where |attr| attr.mode <= MODE_MASK && attr.kind.fits(attr.inode));
fields!(closed struct LockOwner { kind, number });
fields!(closed struct Key { 0 });
fields!(closed struct PrincipalId { 0 });
fields!(closed struct ReplicaId { 0 });
fields!(closed struct Certificate { 0 });
fields!(closed struct Fingerprint { 0 });
fields!(enum FileKind {
    1 => Regular,
    2 => Directory,
    3 => Symlink,
    4 => Fifo,
    5 => Socket,
    6 => CharDevice,
    7 => BlockDevice,
});
fields!(enum AclKind { 1 => Access, 2 => Default, });
fields!(enum LockKind { 1 => Flock, 2 => Fcntl, });
fields!(enum Refusal {
    1 => NotFound,
    2 => Exists,
    3 => NotDirectory,
    4 => IsDirectory,
    5 => NotEmpty,
    6 => Invalid,
    7 => NameTooLong,
    8 => TooManyLinks,
    9 => NotPermitted,
    10 => Stale,
    11 => NoSpace,
    12 => AccessDenied,
    13 => NoAttribute,
    14 => TooBig,
    15 => Unsupported,
    16 => Locked,
    17 => TooManyLocks,
    18 => Deadlock,
    19 => QuotaExceeded,
    20 => NotPending,
    21 => TooManyPending,
    22 => Conflict,
    23 => ServerRetired,
    24 => CrossesClasses,
    25 => CrossesVolumes,
    26 => VolumeRoot,
    27 => ReadOnly,
    28 => LocksLost,
    29 => OwnerQuotaExceeded,
    30 => NotStored,
});

impl FileKind {
    /// Is it a directory exactly if the ID says so?
    pub fn fits(self, inode: InodeId) -> bool {
        (self == Self::Directory) == (inode.kind() == IdKind::Directory)
    }
}

/// A value that names a level needs it.
impl Field for Level {
    fn write<S: Sink>(&self, sink: &mut S) {
        sink.needs(*self);
        sink.u8(self.get());
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        let level = Self::new(reader.u8("level")?.into()).ok_or("level")?;
        reader.permit(level).map(|()| level)
    }
}

impl<T: Field> Field for Option<T> {
    fn write<S: Sink>(&self, sink: &mut S) {
        self.is_some().write(sink);
        self.iter().for_each(|value| value.write(sink));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        bool::read(reader)?.then(|| T::read(reader)).transpose()
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn write<S: Sink>(&self, sink: &mut S) {
        self.0.write(sink);
        self.1.write(sink);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        Ok((A::read(reader)?, B::read(reader)?))
    }
}

impl<T: Field> Field for Box<T> {
    fn write<S: Sink>(&self, sink: &mut S) {
        T::write(self, sink);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        T::read(reader).map(Self::new)
    }
}

impl<T: Field> Field for Vec<T> {
    fn write<S: Sink>(&self, sink: &mut S) {
        sink.u32(self.len() as u32);
        self.iter().for_each(|value| value.write(sink));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        (0..reader.u32("count")?).map(|_| T::read(reader)).collect()
    }
}

impl<T: Field + Ord> Field for BTreeSet<T> {
    fn write<S: Sink>(&self, sink: &mut S) {
        sink.u32(self.len() as u32);
        self.iter().for_each(|value| value.write(sink));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        Vec::read(reader).map(Self::from_iter)
    }
}

impl<K: Field + Ord, V: Field> Field for BTreeMap<K, V> {
    fn write<S: Sink>(&self, sink: &mut S) {
        sink.u32(self.len() as u32);
        for (key, value) in self {
            key.write(sink);
            value.write(sink);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        (0..reader.u32("count")?).map(|_| Ok((K::read(reader)?, V::read(reader)?))).collect()
    }
}
