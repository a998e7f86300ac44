//! Both ends of the unlisted extended attributes, by which the copier reads and sets what stat(2) does not show.
//!
//! ```text
//! system.mooseng.inode   read    view, inode, version, class, flags, may have extended attributes, group
//! system.mooseng.class   write   the storage class, as text
//! system.mooseng.purge   read    the time of the cluster's last early purge, or nothing
//! system.mooseng.space   read    whether a restore shares data, and the most bytes that it may copy
//! ```
//!
//! Each number has 8 bytes, little-endian.

use bytes::Bytes;
use mooseng_client::copier::Status;
use mooseng_core::class::FileClass;
use mooseng_core::history::View;
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::{Attr, InodeFlags};

pub(super) const DETAILS_XATTR: &str = "system.mooseng.inode";
pub(super) const CLASS_XATTR: &str = "system.mooseng.class";
pub(super) const PURGE_XATTR: &str = "system.mooseng.purge";
pub(super) const SPACE_XATTR: &str = "system.mooseng.space";

pub(super) type Details = [[u8; 8]; 7];

pub(super) fn encode(view: View, attr: &Attr, group: GroupId) -> Bytes {
    let Status { inode, version, flags, may_have_xattrs, .. } = Status::of(view, attr);
    let words = [
        view.raw(),
        inode,
        version,
        attr.class.to_raw().into(),
        flags.bits().into(),
        may_have_xattrs.into(),
        group.0,
    ];
    Bytes::copy_from_slice(words.map(u64::to_le_bytes).as_flattened())
}

pub(super) fn decode(details: Details, rest: Status) -> Option<Status> {
    let [view, inode, version, class, flags, may_have_xattrs, group] = details.map(u64::from_le_bytes);
    Some(Status {
        view: View::from_raw(view)?,
        inode,
        version,
        volume: InodeId::from_raw(inode)?.volume(),
        group: Some(GroupId(group)),
        class: Some(FileClass::from_raw(class.try_into().ok()?)?),
        flags: InodeFlags::new(flags.try_into().ok()?)?,
        may_have_xattrs: may_have_xattrs != 0,
        ..rest
    })
}
