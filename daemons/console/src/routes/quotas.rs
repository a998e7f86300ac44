//! The quotas of directories, users and groups.

use super::files::open;
use super::{Done, Routes, done};
use crate::error::{ConsoleError, Result};
use crate::sign_in::User;
use axum::Json;
use mooseng_admin::owners::{self, GROUPS, USERS};
use mooseng_core::namespace::{Limit, Op, QuotaLimits};
use mooseng_core::owner::{Owner, OwnerReport};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::routes;

/// Max users in a reply, and max groups.
const OWNERS_MAX: usize = 10_000;

pub(super) fn routes() -> Routes {
    Routes::default().routes(routes!(set_quota)).routes(routes!(list_owners)).routes(routes!(set_owner_quota))
}

/// A limit that is absent or null does not apply.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Limits {
    bytes: Option<u64>,
    soft_bytes: Option<u64>,
    inodes: Option<u64>,
    soft_inodes: Option<u64>,
    /// How long a soft limit may be exceeded.
    grace_seconds: u32,
}

impl From<QuotaLimits> for Limits {
    fn from(QuotaLimits { bytes, inodes, grace_seconds }: QuotaLimits) -> Self {
        Self {
            bytes: bytes.hard,
            soft_bytes: bytes.soft,
            inodes: inodes.hard,
            soft_inodes: inodes.soft,
            grace_seconds,
        }
    }
}

impl Limits {
    fn checked(&self) -> Result<QuotaLimits> {
        let limits = QuotaLimits {
            bytes: Limit { soft: self.soft_bytes, hard: self.bytes },
            inodes: Limit { soft: self.soft_inodes, hard: self.inodes },
            grace_seconds: self.grace_seconds,
        };
        let line = "limits: a soft limit is above its hard limit; change one of them";
        if limits.is_valid() { Ok(limits) } else { Err(ConsoleError::Invalid(line.to_owned())) }
    }
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewQuota {
    path: String,
    limits: Limits,
}

/// Replaces all limits of a directory.
#[utoipa::path(post, path = "/files/quota", responses((status = 200, body = Done)))]
async fn set_quota(user: User, Json(new): Json<NewQuota>) -> Result<Json<Done>> {
    let limits = new.limits.checked()?;
    let tree = open(&user).await?;
    let changed = tree.change(&new.path, |directory| Op::SetQuota { directory, limits }).await;
    tree.close().await;
    Ok(done(&user, format!("set the quota of inode {}", changed?.raw())))
}

#[derive(Serialize, ToSchema)]
struct OwnerEntry {
    /// `user` or `group`.
    kind: &'static str,
    id: u32,
    bytes: u64,
    inodes: u64,
    quota: Option<Limits>,
    /// When the first running grace period ends.
    grace_end_ms: Option<i64>,
}

#[derive(Default, Serialize, ToSchema)]
struct Owners {
    owners: Vec<OwnerEntry>,
    /// A metadata group has not answered, so the use may be too low.
    partial: bool,
    /// There may be further owners.
    more: bool,
}

/// The users and groups that have files or a quota.
#[utoipa::path(get, path = "/owners", responses((status = 200, body = Owners)))]
async fn list_owners(user: User) -> Result<Json<Owners>> {
    let mut all = Owners::default();
    for range in [USERS, GROUPS] {
        let list = owners::list(&mut user.leader(), range, OWNERS_MAX).await?;
        all.partial |= list.is_partial;
        all.more |= list.owners.len() == OWNERS_MAX;
        for OwnerReport { owner, bytes, inodes, quota } in list.owners {
            let ends = quota.iter().flat_map(|quota| [quota.bytes_grace_end, quota.inodes_grace_end]);
            let grace_end_ms = ends.flatten().min().map(|end| end.0 / 1_000_000);
            let quota = quota.map(|quota| quota.limits.into());
            all.owners.push(OwnerEntry {
                kind: owner.kind(),
                id: owner.id(),
                bytes,
                inodes,
                quota,
                grace_end_ms,
            });
        }
    }
    Ok(Json(all))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewOwnerQuota {
    /// `user` or `group`.
    kind: String,
    id: u32,
    limits: Limits,
}

/// Replaces all limits of a user or group.
#[utoipa::path(post, path = "/owners/quota", responses((status = 200, body = Done)))]
async fn set_owner_quota(user: User, Json(new): Json<NewOwnerQuota>) -> Result<Json<Done>> {
    let owner = Owner::both(new.id, new.id).into_iter().find(|owner| owner.kind() == new.kind);
    let owner = owner.ok_or_else(|| ConsoleError::Invalid("kind: use user or group".to_owned()))?;
    let limits = new.limits.checked()?;
    owners::set(&mut user.leader(), owner, limits).await?;
    Ok(done(&user, format!("set the quota of {owner}")))
}
