//! Totals and quotas.

use super::Malformed;
use super::field::required;
use super::table::{Field, fields, messages};
use crate::proto::namespace as proto;
use bytes::Bytes;
use mooseng_core::namespace::{Limit, LimitUse, Quota, QuotaLimits, Totals};
use mooseng_core::owner::{Owner, OwnerFilter, OwnerReport};
use mooseng_core::time::WallTime;

messages! {
    "totals" => Totals { files, directories, bytes }
    "limit" => Limit { soft, hard }
    "limits" => QuotaLimits { bytes, inodes, grace_seconds }
    "quota" => Quota { limits, bytes_grace_end, inodes_grace_end }
    "limit" => LimitUse { limit, used }
    "owners" => OwnerReport { owner, bytes, inodes, quota }
}

impl From<Owner> for proto::Owner {
    fn from(owner: Owner) -> Self {
        Self { is_group: matches!(owner, Owner::Group(_)), id: owner.id() }
    }
}

impl From<proto::Owner> for Owner {
    fn from(wire: proto::Owner) -> Self {
        if wire.is_group { Self::Group(wire.id) } else { Self::User(wire.id) }
    }
}

fields! {
    Owner as Option<proto::Owner>: |owner| Some((*owner).into()), |field, wire| required(field, wire).map(Owner::from);
    Option<OwnerFilter> as Option<Bytes>:
        |filter| filter.as_ref().map(|filter| filter.0.clone()), |_, wire| Ok(wire.map(OwnerFilter));
    Option<Quota> as Option<proto::Quota>:
        |quota| quota.as_ref().map(proto::Quota::from), |_, wire| wire.map(Quota::try_from).transpose();
    Option<u64> as Option<u64>: Clone::clone, |_, wire| Ok(wire);
    Option<WallTime> as Option<i64>:
        |time| time.map(|time| time.0), |_, wire| Ok(wire.map(WallTime));
    Limit as Option<proto::Limit>: |limit| Some(limit.into()), |_, wire| wire.unwrap_or_default().try_into();
    QuotaLimits as Option<proto::QuotaLimits>:
        |limits| Some(limits.into()), |field, wire| required(field, wire)?.try_into();
}
