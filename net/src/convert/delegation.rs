//! Batches of local changes, and their answers.

use super::Malformed;
use super::field::{group, put_group, required, slot};
use super::op::{caller, write_caller};
use super::table::{Field, fields, messages};
use crate::proto::{metadata, namespace as proto};
use bytes::Bytes;
use mooseng_core::codec;
use mooseng_core::delegation::{
    BATCH_CHANGES_MAX, BATCH_DIRECTORIES_MAX, BatchAnswer, BatchLimits, Budget, Credit, DirectoryGrant,
    IdRange, LateTerms, LocalAction, LocalAppend, LocalBatch, LocalChange, TenureStatus,
};
use mooseng_core::id::{GroupId, InodeId, Slot};
use mooseng_core::key::{KeyVersion, WrappedKey};
use mooseng_core::namespace::Refusal;
use mooseng_core::time::WallTime;

messages! {
    "batch" => LocalBatch { group, slot, tenure, used, changes, returned, wanted, is_forced, spares, spares_for }
    "batch.changes.append" => LocalAppend { inode, offset, bytes, slices, mtime, clear_set_id, key }
    "batch" => BatchAnswer { tenure, applied, refusal, created, grants, spares, budget, limits, near_limit, time }
    "batch.grants" => DirectoryGrant { directory, ids, credit, may_mkdir }
    "batch.grants.ids" => IdRange { first, count }
    "batch.grants.credit" => Credit { bytes, inodes }
    "batch.budget" => Budget { metadata_bytes, inline_bytes }
    "batch.limits" => BatchLimits { bytes_max, links_max, inline_copies }
    "tenure" => TenureStatus { index, tenure, recalled, flush }
}

fields! {
    bool as bool: Clone::clone, |_, wire| Ok(wire);
    GroupId as u64: |id| put_group(*id), |_, wire| Ok(group(wire));
    Slot as u32: |number| u32::from(number.get()), slot;
    LocalChange as proto::LocalChange: |change| change.into(), |_, wire| wire.try_into();
    DirectoryGrant as proto::DirectoryGrant: |grant| grant.into(), |_, wire| wire.try_into();
    IdRange as proto::IdRange: |range| range.into(), |_, wire| wire.try_into();
    Credit as Option<proto::Credit>: |credit| Some(credit.into()), |field, wire| required(field, wire)?.try_into();
    Budget as Option<proto::Budget>: |budget| Some(budget.into()), |field, wire| required(field, wire)?.try_into();
    BatchLimits as Option<proto::BatchLimits>:
        |limits| Some(limits.into()), |field, wire| required(field, wire)?.try_into();
    Option<(KeyVersion, WrappedKey)> as Bytes:
        |key| key.as_ref().map(codec::Field::to_bytes).unwrap_or_default(), inline_key;
    Option<Refusal> as Option<i32>:
        |refusal| refusal.as_ref().map(Refusal::put), |field, wire| wire.map(|raw| Refusal::take(field, raw)).transpose();
}

fn inline_key(field: &'static str, wire: Bytes) -> Result<Option<(KeyVersion, WrappedKey)>, Malformed> {
    let key = (!wire.is_empty()).then(|| codec::Field::from_report(&wire));
    key.transpose().map_err(|what| Malformed::new(field, format!("invalid {what}")))
}

/// Decodes a batch whose lists are within their limits.
pub(super) fn batch(wire: proto::LocalBatch) -> Result<LocalBatch, Malformed> {
    for (field, count, count_max) in [
        ("batch.changes", wire.changes.len(), BATCH_CHANGES_MAX),
        ("batch.used", wire.used.len(), BATCH_DIRECTORIES_MAX),
        ("batch.returned", wire.returned.len(), BATCH_DIRECTORIES_MAX),
        ("batch.wanted", wire.wanted.len(), BATCH_DIRECTORIES_MAX),
    ] {
        if count > count_max {
            return Err(Malformed::new(field, format!("{count} items exceed the limit of {count_max}")));
        }
    }
    wire.try_into()
}

impl From<LateTerms> for metadata::LateTerms {
    fn from(terms: LateTerms) -> Self {
        let LateTerms { tenure, created, source, target, version, is_exclusive, uses_credit } = terms;
        let [created, source, target] = [created, source, target].map(|inode| inode.map_or(0, InodeId::raw));
        Self { tenure, created, source, target, version, is_exclusive, uses_credit }
    }
}

/// A malformed id counts as none, which allows less.
impl From<metadata::LateTerms> for LateTerms {
    fn from(wire: metadata::LateTerms) -> Self {
        let metadata::LateTerms { tenure, created, source, target, version, is_exclusive, uses_credit } =
            wire;
        let [created, source, target] = [created, source, target].map(InodeId::from_raw);
        Self { tenure, created, source, target, version, is_exclusive, uses_credit }
    }
}

impl From<&LocalChange> for proto::LocalChange {
    fn from(change: &LocalChange) -> Self {
        let common = Self { caller: write_caller(&change.caller), time: change.time.0, ..Self::default() };
        match &change.action {
            LocalAction::Op { op, created } => {
                Self { op: Some(op.into()), created: created.map(InodeId::raw), ..common }
            }
            LocalAction::Append(append) => Self { append: Some(append.into()), ..common },
        }
    }
}

impl TryFrom<proto::LocalChange> for LocalChange {
    type Error = Malformed;

    fn try_from(wire: proto::LocalChange) -> Result<Self, Malformed> {
        let action = match (wire.op, wire.append) {
            (Some(proto::Op { kind: Some(proto::op::Kind::Batch(_)) }), _) => {
                return Err(Malformed::new("batch.changes.op", "a batch cannot contain a batch"));
            }
            (Some(op), None) => LocalAction::Op {
                op: op.try_into()?,
                created: wire.created.map(|raw| InodeId::take("batch.changes.created", raw)).transpose()?,
            },
            (None, Some(append)) => LocalAction::Append(append.try_into()?),
            _ => return Err(Malformed::new("batch.changes", "set either op or append")),
        };
        Ok(Self { caller: caller("batch.changes.caller", wire.caller)?, time: WallTime(wire.time), action })
    }
}
