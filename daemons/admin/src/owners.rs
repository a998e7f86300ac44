//! Lists and sets the quotas of users and groups.

use crate::call;
use crate::words::count;
use mooseng_core::namespace::QuotaLimits;
use mooseng_core::owner::{Owner, OwnerReport};
use mooseng_net::hosts::{LeaderError, LeaderRoute};
use mooseng_net::proto::admin::{AdminClient, LeaderReport, ListOwnersRequest, SetOwnerQuotaRequest};
use std::ops::RangeInclusive;

pub const USERS: RangeInclusive<Owner> = Owner::User(0)..=Owner::User(u32::MAX);
pub const GROUPS: RangeInclusive<Owner> = Owner::Group(0)..=Owner::Group(u32::MAX);

#[derive(Default)]
pub struct OwnerList {
    pub owners: Vec<OwnerReport>,
    /// The use lacks the share of a metadata group.
    pub is_partial: bool,
}

/// The first `count_max` owners of a range that have inodes or a quota.
pub async fn list(
    route: &mut LeaderRoute,
    range: RangeInclusive<Owner>,
    count_max: usize,
) -> Result<OwnerList, LeaderError> {
    let mut list = OwnerList::default();
    let mut next = Some(*range.start());
    while let Some(first) = next
        && range.contains(&first)
        && list.owners.len() < count_max
    {
        let page = call!(route, AdminClient::list_owners, ListOwnersRequest { first: Some(first.into()) })?;
        for wire in page.owners {
            list.owners
                .push(OwnerReport::try_from(wire).map_err(|error| LeaderError::Refused(error.into()))?);
        }
        list.is_partial |= page.is_partial;
        next = page.next.map(Owner::from);
    }
    list.owners.retain(|report| range.contains(&report.owner));
    list.owners.truncate(count_max);
    Ok(list)
}

/// Without any limit, this removes the quota.
pub async fn set(route: &mut LeaderRoute, owner: Owner, limits: QuotaLimits) -> Result<(), LeaderError> {
    let request = SetOwnerQuotaRequest { owner: Some(owner.into()), limits: Some((&limits).into()) };
    call!(route, AdminClient::set_owner_quota, request).map(drop)
}

/// A full quota is no fault of the cluster, so this is never a warning.
pub(crate) fn fact(report: &LeaderReport) -> Option<String> {
    let quotas = count(report.owner_quotas, "quota");
    match report.owners_over_limit {
        0 => None,
        over => Some(format!(
            "users and groups have used up {over} of {quotas}; see `mooseng quota ls --users --groups`"
        )),
    }
}
