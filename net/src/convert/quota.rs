//! Totals and quotas.

use super::Malformed;
use super::field::required;
use super::table::{Field, fields, messages};
use crate::proto::namespace as proto;
use mooseng_core::namespace::{Limit, LimitUse, Quota, QuotaLimits, Totals};
use mooseng_core::time::WallTime;

messages! {
    "totals" => Totals { files, directories, bytes }
    "limit" => Limit { soft, hard }
    "limits" => QuotaLimits { bytes, inodes, grace_seconds }
    "quota" => Quota { limits, bytes_grace_end, inodes_grace_end }
    "limit" => LimitUse { limit, used }
}

fields! {
    Option<u64> as Option<u64>: Clone::clone, |_, wire| Ok(wire);
    Option<WallTime> as Option<i64>:
        |time| time.map(|time| time.0), |_, wire| Ok(wire.map(WallTime));
    Limit as Option<proto::Limit>: |limit| Some(limit.into()), |_, wire| wire.unwrap_or_default().try_into();
    QuotaLimits as Option<proto::QuotaLimits>:
        |limits| Some(limits.into()), |field, wire| required(field, wire)?.try_into();
}
