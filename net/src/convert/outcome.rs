//! Results of operations and queries.

use super::Malformed;
use super::field::required;
use super::table::{Field, enums};
use crate::proto::namespace as proto;
use crate::proto::namespace::outcome::Kind;
use mooseng_core::namespace::{Answer, FileLock, Outcome, Refusal, XattrName};

impl From<&Outcome> for proto::Outcome {
    fn from(outcome: &Outcome) -> Self {
        let kind = match outcome {
            Err(refusal) => Kind::Refusal(refusal.put()),
            Ok(Answer::Attr(attr)) => Kind::Attr(attr.into()),
            Ok(Answer::Batch(answer)) => Kind::Batch(proto::BatchAnswer::from(&**answer)),
            Ok(Answer::Done) => Kind::Done(proto::Done {}),
            Ok(Answer::Entries { entries, end }) => {
                Kind::Entries(proto::Entries { entries: entries.put(), end: *end })
            }
            Ok(Answer::Slices { first, count }) => {
                Kind::Slices(proto::Slices { first: first.raw(), count: *count })
            }
            Ok(Answer::Map { attr, extents, slices, end }) => Kind::Map(proto::Map {
                attr: Some(attr.into()),
                extents: extents.put(),
                slices: slices.put(),
                end: *end,
            }),
            Ok(Answer::Target(target)) => Kind::Target(target.clone().into_bytes()),
            Ok(Answer::Parent(parent)) => Kind::Parent(parent.raw()),
            Ok(Answer::Value(value)) => Kind::Value(value.clone()),
            Ok(Answer::XattrNames(names)) => {
                let (acls, names): (Vec<_>, Vec<_>) =
                    names.iter().cloned().partition(|name| name.acl_kind().is_some());
                Kind::XattrNames(proto::XattrNames { names: names.put(), acl_names: acls.put() })
            }
            Ok(Answer::Lock(lock)) => {
                Kind::Lock(proto::HeldLock { lock: lock.as_ref().map(proto::FileLock::from) })
            }
            Ok(Answer::Elsewhere { inode, kind }) => {
                Kind::Elsewhere(proto::Elsewhere { inode: inode.raw(), kind: kind.put() })
            }
            Ok(Answer::Usage { totals, quota, retention }) => Kind::Usage(proto::DirectoryUsage {
                totals: Some(totals.into()),
                quota: quota.as_ref().map(Into::into),
                retention: retention.put(),
            }),
            Ok(Answer::Space { bytes, inodes }) => Kind::Space(proto::TightestLimits {
                bytes: bytes.as_ref().map(Into::into),
                inodes: inodes.as_ref().map(Into::into),
            }),
        };
        proto::Outcome { kind: Some(kind) }
    }
}

impl TryFrom<proto::Outcome> for Outcome {
    type Error = Malformed;

    fn try_from(outcome: proto::Outcome) -> Result<Self, Malformed> {
        Ok(match required("outcome.kind", outcome.kind)? {
            Kind::Refusal(raw) => Err(Field::take("outcome.refusal", raw)?),
            Kind::Attr(attr) => Ok(Answer::Attr(attr.try_into()?)),
            Kind::Batch(answer) => Ok(Answer::Batch(Box::new(answer.try_into()?))),
            Kind::Done(proto::Done {}) => Ok(Answer::Done),
            Kind::Entries(proto::Entries { entries, end }) => {
                Ok(Answer::Entries { entries: Field::take("entries.entries", entries)?, end })
            }
            Kind::Slices(granted) => Ok(Answer::Slices {
                first: Field::take("slices.first", granted.first)?,
                count: granted.count,
            }),
            Kind::Map(map) => Ok(Answer::Map {
                attr: required("map.attr", map.attr)?.try_into()?,
                extents: Field::take("map.extents", map.extents)?,
                slices: Field::take("map.slices", map.slices)?,
                end: map.end,
            }),
            Kind::Target(bytes) => Ok(Answer::Target(Field::take("outcome.target", bytes)?)),
            Kind::Parent(parent) => Ok(Answer::Parent(Field::take("outcome.parent", parent)?)),
            Kind::Value(value) => Ok(Answer::Value(value)),
            Kind::XattrNames(list) => {
                let mut names: Vec<XattrName> = Field::take("xattr_names.names", list.names)?;
                for acl in list.acl_names {
                    let acl: XattrName = Field::take("xattr_names.acl_names", acl)?;
                    names.insert(names.partition_point(|name| *name < acl), acl);
                }
                Ok(Answer::XattrNames(names))
            }
            Kind::Lock(held) => Ok(Answer::Lock(held.lock.map(FileLock::try_from).transpose()?)),
            Kind::Elsewhere(found) => Ok(Answer::Elsewhere {
                inode: Field::take("elsewhere.inode", found.inode)?,
                kind: Field::take("elsewhere.kind", found.kind)?,
            }),
            Kind::Usage(usage) => Ok(Answer::Usage {
                totals: required("usage.totals", usage.totals)?.try_into()?,
                quota: usage.quota.map(TryInto::try_into).transpose()?,
                retention: Field::take("usage.retention", usage.retention)?,
            }),
            Kind::Space(space) => Ok(Answer::Space {
                bytes: space.bytes.map(TryInto::try_into).transpose()?,
                inodes: space.inodes.map(TryInto::try_into).transpose()?,
            }),
        })
    }
}

enums! {
    Refusal {
        NotFound, Exists, NotDirectory, IsDirectory, NotEmpty, Invalid, NameTooLong, TooManyLinks, NotPermitted,
        Stale, NoSpace, NotPending, TooManyPending, ServerRetired, NotStored,
        Conflict, AccessDenied, NoAttribute, TooBig,
        Unsupported, Locked, TooManyLocks, Deadlock, ReadOnly, QuotaExceeded, CrossesVolumes, VolumeRoot,
        LocksLost, OwnerQuotaExceeded, CrossesClasses,
    }
}
