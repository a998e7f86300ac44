//! Creates the top directories, the quota and the exports.

use mooseng_client::mount::{FsError, Mount, MountConfig};
use mooseng_core::env::{Env, sleep};
use mooseng_core::export::{Export, ExportRule, Operations, Squash};
use mooseng_core::id::InodeId;
use mooseng_core::identity::Principal;
use mooseng_core::namespace::{AttrChange, Caller, Limit, Name, Op, QuotaLimits};
use mooseng_net::hosts::LeaderRoute;
use mooseng_net::proto::exports::{ExportsClient, GrantExportRequest};
use mooseng_sim_model::testing::name;
use std::time::Duration;

/// The user and group of all inodes. Exports squash every caller to it.
pub(super) const OWNER: u32 = 1_000;
pub(super) const SPARSE_BYTES: u64 = 1 << 20;
const QUOTA_BYTES_PER_NAME: u64 = 3_000;
const CALL_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
pub(super) struct Variant {
    /// The quota of `/trees`.
    pub(super) names_max: Option<u64>,
    pub(super) has_export: bool,
    pub(super) has_forger: bool,
    pub(super) has_owner_quota: bool,
}

#[derive(Debug)]
pub(super) struct Layout {
    pub(super) top: InodeId,
    pub(super) homes: [InodeId; 2],
    pub(super) forged: InodeId,
    pub(super) limits: QuotaLimits,
    /// The exports of the second home, and of `/forged`.
    pub(super) squashed: Option<Principal>,
    pub(super) forger: Option<Principal>,
}

pub(super) fn mkdir(parent: InodeId, name: Name) -> Op {
    Op::Mkdir { parent, name, mode: 0o755, umasked: 0, uid: OWNER, gid: OWNER }
}

pub(super) async fn prepare(env: Env, config: MountConfig, variant: Variant) -> Result<Layout, FsError> {
    let mount = Mount::open(&env, config.clone()).await?;
    let root = &Caller::ROOT;
    let top = mount.change_inode(root, &mkdir(InodeId::ROOT, name("trees"))).await?.inode;
    let limits = QuotaLimits {
        inodes: Limit { soft: None, hard: variant.names_max },
        bytes: Limit { soft: None, hard: variant.names_max.map(|names| names * QUOTA_BYTES_PER_NAME) },
        grace_seconds: 0,
    };
    if !limits.is_unlimited() {
        mount.change(root, &Op::SetQuota { directory: top, limits }).await?;
    }
    let first = mount.change_inode(root, &mkdir(top, name("0"))).await?.inode;
    let second = mount.change_inode(root, &mkdir(top, name("1"))).await?.inode;
    let forged = mount.change_inode(root, &mkdir(InodeId::ROOT, name("forged"))).await?.inode;
    if variant.has_owner_quota {
        let file = Op::Create {
            parent: forged,
            name: name("sparse"),
            mode: 0o644,
            umasked: 0,
            uid: OWNER,
            gid: OWNER,
        };
        let inode = mount.change_inode(root, &file).await?.inode;
        mount
            .setattr(root, inode, None, AttrChange { size: Some(SPARSE_BYTES), ..AttrChange::default() })
            .await?;
    }
    mount.close().await?;
    let mut layout = Layout { top, homes: [first, second], forged, limits, squashed: None, forger: None };
    if variant.has_export {
        layout.squashed = Some(grant(&env, &config, "squashed", "/trees/1").await);
    }
    if variant.has_forger {
        layout.forger = Some(grant(&env, &config, "forger", "/forged").await);
    }
    // The chunk servers register and get their keys, and all groups learn of the quota.
    sleep(&env, CALL_MAX).await;
    Ok(layout)
}

async fn grant(env: &Env, config: &MountConfig, name: &str, path: &str) -> Principal {
    let rule = ExportRule {
        writable: true,
        squash: Squash::All,
        uid: OWNER,
        gid: OWNER,
        denied: Operations::default(),
        history: false,
        audit: false,
        quotas: false,
    };
    let request = &GrantExportRequest {
        name: name.to_owned(),
        path: path.to_owned().into(),
        rule: Some((&rule).into()),
        ..GrantExportRequest::default()
    };
    let mut route = LeaderRoute::new(env, config.session.servers.clone(), config.session.channel, CALL_MAX);
    loop {
        let call = |channel, end| async move { ExportsClient::new(channel).grant_export(request, end).await };
        if let Ok(reply) = route.call(call).await {
            let export: Export =
                reply.export.and_then(|export| export.try_into().ok()).expect("a valid reply");
            return export.principal;
        }
        sleep(env, Duration::from_millis(100)).await;
    }
}
