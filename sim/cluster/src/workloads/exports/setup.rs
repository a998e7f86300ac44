//! What the operator of exports does: it builds the tree, grants, revokes and verifies.

use super::oracle::{Area, Client, Grant};
use super::{SharedOracle, honest, mixing, past};
use mooseng_client::mount::{AccessMode, AtimeMode, Mount, MountConfig, NewFile, WriteMode};
use mooseng_client::{Session, SessionConfig, WITHOUT_LIMIT};
use mooseng_core::env::{Env, sleep};
use mooseng_core::export::{Export, ExportRule, Operation, Operations, Squash};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Attr, Caller, Name, Op, Query, RenameMode};
use mooseng_core::time::Instant;
use mooseng_meta_state::exports::reach::REACH_LIFETIME;
use mooseng_net::proto::exports::{ExportsClient, GrantExportRequest, RevokeExportRequest};
use mooseng_net::rpc::{CallError, Channel, ChannelConfig};
use mooseng_sim_machine::lock;
use std::time::Duration;

pub(super) const FILE_BYTES: usize = 9_000;
pub(super) const READ_WRITE: AccessMode =
    AccessMode { read: true, write: true, execute: false, append: false, keeps_atime: false };

pub(super) fn session_config(oracle: &SharedOracle) -> SessionConfig {
    let servers = lock(oracle).roster.addresses(..);
    SessionConfig { operation_timeout: WITHOUT_LIMIT, ..SessionConfig::new(servers) }
}

pub(super) fn name(text: &str) -> Name {
    Name::new(text.to_owned()).expect("a valid name")
}

/// The inodes that no client may change.
pub(super) struct Tree {
    env: Env,
    protected: Vec<Attr>,
}

/// Builds each area, and grants the exports. The variant selects how the liars are squashed, and what they are denied.
/// Half of the variants have a past.
pub(super) async fn prepare(env: Env, oracle: SharedOracle, variant: u64) -> Tree {
    let mut config = MountConfig::new(session_config(&oracle));
    (config.file.inline_bytes_max, config.atime.mode) = (0, AtimeMode::Never);
    let mount = Mount::open(&env, config).await.expect("a calm cluster");
    let session = Session::open(&env, session_config(&oracle)).await.expect("a calm cluster");
    lock(&oracle).sessions.insert(session.id(), None);
    let (mut inodes, mut protected) = (Vec::new(), Vec::new());
    for area in Area::ALL {
        let built = build(&mount, area, &oracle).await;
        inodes.extend(built.into_iter().filter(|_| matches!(area, Area::Outside | Area::ReadOnly)));
    }
    mixing::prepare(&env, &session, &oracle).await;
    let history = variant >> 63 == 0;
    if history {
        Box::pin(past::prepare(&env, &session, &oracle)).await;
    }
    for inode in inodes {
        protected.push(mount.getattr(&Caller::ROOT, inode).await.expect("it was just created"));
    }
    mount.close().await.expect("a calm cluster");
    let rule = |writable, squash| ExportRule {
        writable,
        squash,
        uid: 500,
        gid: 600,
        denied: Operations::default(),
        history,
        audit: true,
        quotas: false,
    };
    let squash = [Squash::Root, Squash::All][variant as usize % 2];
    let drawn = Operation::ALL
        .into_iter()
        .filter(|operation| (variant >> (8 + 2 * *operation as u64)).is_multiple_of(4));
    // The writer must get capabilities at the end.
    let (reads, changes): (Vec<_>, Vec<_>) =
        drawn.partition(|operation| matches!(operation, Operation::Read | Operation::Readdir));
    let unused =
        Operation::ALL.into_iter().filter(|operation| !honest::OPERATIONS.contains(operation)).collect();
    let denying = |denied: Vec<Operation>, rule| ExportRule { denied: denied.into_iter().collect(), ..rule };
    for (client, area, rule) in [
        (Client::Writer, Area::Shared, denying(changes, rule(true, squash))),
        (Client::Thief, Area::Shared, ExportRule { history: false, ..rule(true, Squash::Root) }),
        (Client::Reader, Area::ReadOnly, denying(reads, rule(false, Squash::ALL[variant as usize % 3]))),
        (Client::Honest(0), Area::Home(0), rule(true, Squash::Root)),
        (Client::Honest(1), Area::Home(1), denying(unused, rule(true, Squash::All))),
        (Client::Honest(2), Area::ReadOnly, ExportRule::default()),
    ] {
        let principal = grant(&env, client, area, rule, &oracle).await.principal;
        lock(&oracle).grants.insert(client, Grant { principal, area, rule, revoked: None });
    }
    Tree { env, protected }
}

/// A sticky directory with `open`, `secret`, `common`, `locked/below/`, `listed/entry` and `moved/`, which belong to
/// root, and with `tool`, a set-ID file of the squashed user.
async fn build(mount: &Mount, area: Area, oracle: &SharedOracle) -> Vec<InodeId> {
    let mkdir = async |parent, text: &str, mode| {
        let op = Op::Mkdir { parent, name: name(text), mode, umasked: 0, uid: 0, gid: 0 };
        mount.change_inode(&Caller::ROOT, &op).await.expect("a calm cluster").inode
    };
    let sticky = if lock(oracle).groups > 1 { 0o1000 } else { 0 };
    let top = mkdir(InodeId::ROOT, &area.name(), 0o1777).await;
    let mut inodes = vec![("", top), ("locked", mkdir(top, "locked", 0o770).await)];
    inodes.push(("below", mkdir(inodes[1].1, "below", 0o777).await));
    inodes.push(("moved", mkdir(top, "moved", 0o777 | sticky).await));
    if lock(oracle).groups > 1 {
        // Only root may take it out of its parent.
        let middle = mkdir(inodes[3].1, "middle", 0o755).await;
        inodes.extend([("middle", middle), ("inner", mkdir(middle, "inner", 0o777).await)]);
    }
    let listed = mkdir(top, "listed", 0o744).await;
    inodes.push(("listed", listed));
    for (parent, text, mode) in
        [(top, "open", 0o644), (top, "secret", 0o660), (top, "common", 0o666), (listed, "entry", 0o666)]
    {
        let created = mount.create(&Caller::ROOT, new_file(parent, name(text), mode), READ_WRITE).await;
        let (Attr { inode, .. }, handle) = created.expect("a calm cluster");
        mount
            .write(handle, 0, &[area.byte(); FILE_BYTES], WriteMode::default())
            .await
            .expect("a calm cluster");
        mount.release(handle).await.expect("a calm cluster");
        inodes.push((text, inode));
    }
    let tool = Op::Create { parent: top, name: name("tool"), mode: 0o4600, umasked: 0, uid: 500, gid: 600 };
    inodes.push(("tool", mount.change_inode(&Caller::ROOT, &tool).await.expect("a calm cluster").inode));
    let oracle = &mut *lock(oracle);
    oracle.areas.extend(inodes.iter().map(|(_, inode)| (*inode, area)));
    oracle.named.extend(inodes.iter().map(|(text, inode)| ((area, *text), *inode)));
    inodes.into_iter().map(|(_, inode)| inode).collect()
}

/// Tries one metadata server after another until the call succeeds.
async fn call<T, F>(env: &Env, oracle: &SharedOracle, call: impl Fn(ExportsClient, Instant) -> F) -> T
where
    F: Future<Output = Result<T, CallError>>,
{
    let mut servers = lock(oracle).roster.addresses(..);
    loop {
        let client = ExportsClient::new(Channel::new(env, servers[0].clone(), ChannelConfig::default()));
        servers.rotate_left(1);
        match call(client, env.clock().now() + Duration::from_secs(1)).await {
            Ok(reply) => return reply,
            Err(_) => sleep(env, Duration::from_millis(10)).await,
        }
    }
}

pub(super) async fn grant(
    env: &Env,
    client: Client,
    area: Area,
    rule: ExportRule,
    oracle: &SharedOracle,
) -> Export {
    let name = format!("{client:?}").replace(['(', ')'], "");
    let request = &GrantExportRequest {
        name,
        path: format!("/{}", area.name()).into(),
        rule: Some((&rule).into()),
        ..GrantExportRequest::default()
    };
    let reply =
        call(env, oracle, |client, deadline| async move { client.grant_export(request, deadline).await })
            .await;
    reply.export.and_then(|export| export.try_into().ok()).expect("a valid reply")
}

/// Returns the number of sessions that have not ended.
pub(super) async fn revoke(env: &Env, client: Client, oracle: &SharedOracle) -> u64 {
    let request = &RevokeExportRequest { principal: lock(oracle).grants[&client].principal.to_string() };
    let reply =
        call(env, oracle, |client, deadline| async move { client.revoke_export(request, deadline).await })
            .await;
    lock(oracle).revoked(client);
    reply.sessions
}

/// Moves a directory that the liars have used out of their export.
pub(super) async fn move_out(env: &Env, oracle: &SharedOracle) {
    let named = lock(oracle).named.clone();
    let op = Op::Rename {
        source_parent: named[&(Area::Shared, "")],
        source_name: name("moved"),
        target_parent: InodeId::ROOT,
        target_name: name("moved"),
        mode: RenameMode::Keep,
        expected: None,
    };
    let session = Session::open(env, session_config(oracle)).await.expect("a calm cluster");
    let outcome = session.mutate(&op).await.expect("a calm cluster").outcome;
    if lock(oracle).groups > 1 {
        sleep(env, REACH_LIFETIME + Duration::from_millis(10)).await;
    }
    let oracle = &mut *lock(oracle);
    oracle.require(outcome.is_ok(), || format!("a client has moved root's directory: {outcome:?}"));
    let moved = ["moved", "middle", "inner"].into_iter().filter_map(|name| named.get(&(Area::Shared, name)));
    oracle.areas.extend(moved.map(|inode| (*inode, Area::Outside)));
}

impl Tree {
    pub(super) async fn verify(self, oracle: SharedOracle) {
        let session = Session::open(&self.env, session_config(&oracle)).await.expect("a calm cluster");
        for attr in self.protected {
            let now =
                session.query(&Query::GetAttr { inode: attr.inode }).await.expect("a calm cluster").outcome;
            lock(&oracle)
                .require(now == Ok(Answer::Attr(attr)), || format!("{attr:?} has changed to {now:?}"));
        }
        let oracle = &mut *lock(&oracle);
        oracle.require(oracle.compactions > 0, || "no compaction worker has finished a job".to_owned());
    }
}

pub(super) fn new_file(parent: InodeId, name: Name, permissions: u16) -> NewFile {
    NewFile { parent, name, permissions, umasked: 0, exclusive: true, owner: None }
}
