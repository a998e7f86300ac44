//! Hard mounts with exports that do normal work. Whatever fails around them, no call may fail until the revocation.

use super::oracle::{Area, Client};
use super::setup::{self, FILE_BYTES, READ_WRITE, name, new_file, session_config};
use super::{SharedOracle, mixing};
use futures::channel::oneshot;
use mooseng_client::mount::{AccessMode, FsError, HandleId, Mount, MountConfig, WriteMode};
use mooseng_core::env::{Env, sleep};
use mooseng_core::export::Operation;
use mooseng_core::history::View;
use mooseng_core::namespace::{Access, AttrChange, Caller, Op, Query, Refusal, RenameMode};
use mooseng_core::probe;
use mooseng_core::random::Rng;
use mooseng_sim_machine::simulated::Simulated;
use mooseng_sim_machine::{NodeId, Sim, lock};
use std::time::Duration;

/// All that the mounts need.
pub(super) const OPERATIONS: [Operation; 7] = [
    Operation::Create,
    Operation::Unlink,
    Operation::Rename,
    Operation::Readdir,
    Operation::Read,
    Operation::Write,
    Operation::Truncate,
];
const PAUSE: Duration = Duration::from_millis(150);
/// A revoked session ends within this time: a lease, and a round of housekeeping.
const SESSION_END_MAX: Duration = Duration::from_secs(3);
const USER: Caller = Caller { uid: 1_000, gid: 1_000, groups: Vec::new() };
const DENIED: FsError = FsError::Refused(Refusal::AccessDenied);

/// A mount, and a file that it keeps open during the whole run.
pub(super) struct Honest {
    env: Env,
    /// The operator's program on the same host.
    admin: Env,
    mount: Mount,
    handle: HandleId,
}

/// Starts the mounts. Each is sent back when it has stopped working.
pub(super) fn start(
    sim: &mut Sim,
    machines: &[NodeId],
    oracle: &SharedOracle,
) -> Vec<oneshot::Receiver<Honest>> {
    let mut ends = Vec::new();
    for (node, number) in machines.iter().zip(0..) {
        let (admin, oracle, (done, ended)) = (sim.env(*node), oracle.clone(), oneshot::channel());
        let env = admin.acting_as(lock(&oracle).grants[&Client::Honest(number)].principal.clone());
        sim.spawn(*node, "mount", async move {
            match work(env, admin, number, &oracle).await {
                Ok(honest) => drop(done.send(honest)),
                Err(error) => lock(&oracle).require(false, || format!("mount {number} has failed: {error}")),
            }
        });
        ends.push(ended);
    }
    ends
}

fn expect(holds: bool, what: &str) -> Result<(), FsError> {
    if holds { Ok(()) } else { Err(FsError::Io { what: format!("it is not true that {what}") }) }
}

async fn work(env: Env, admin: Env, number: u8, oracle: &SharedOracle) -> Result<Honest, FsError> {
    let mut config = MountConfig::new(session_config(oracle));
    // Maps outlive their capabilities, and every read asks a chunk server.
    (config.file.map_age, config.file.ahead_bytes_max) = (Duration::from_secs(60), 0);
    let mount = Mount::open(&env, config).await?;
    let (root, area) = (mount.root(), lock(oracle).grants[&Client::Honest(number)].area);
    let given = open(&mount, "open").await?;
    let created = mount.create(&USER, new_file(root, name("log"), 0o600), READ_WRITE).await;
    expect(
        (area == Area::ReadOnly) == (created == Err(Refusal::ReadOnly.into())),
        "only `ro` refuses a create",
    )?;
    let (log, mut rng) = (created.ok(), env.rng("honest", 0));
    let (mut contents, mut round) = (Vec::new(), 0_u8);
    while lock(oracle).calm_since.is_none() {
        round = round.wrapping_add(1);
        expect(
            mount.read(given, 0, 1 << 20).await? == [area.byte(); FILE_BYTES][..],
            "the given file is intact",
        )?;
        expect(mount.lookup_parent(&USER, root).await?.inode == root, "the root is its own parent")?;
        let secret = mount.lookup(&Caller::ROOT, root, name("secret")).await?.inode;
        expect(mount.access(&Caller::ROOT, secret, Access::READ).await == Err(DENIED), "root is squashed")?;
        if let Some((attr, handle)) = log {
            let (offset, length) =
                (rng.below(contents.len() as u64 + 1) as usize, *rng.pick(&[100, 100, 70_000]));
            contents.resize(contents.len().max(offset + length), 0);
            contents[offset..offset + length].fill(round);
            mount.write(handle, offset as u64, &vec![round; length], WriteMode::default()).await?;
            mount.fsync(handle).await?;
            contents.truncate(80_000);
            let change = AttrChange { size: Some(contents.len() as u64), ..AttrChange::default() };
            mount.setattr(&USER, attr.inode, Some(handle), change).await?;
            expect(mount.read(handle, 0, 1 << 20).await? == contents, "the log has what was written")?;
            save(&mount, round).await?;
            if round % 8 == 1 {
                Box::pin(read_past(&mount, "open", &[area.byte(); FILE_BYTES])).await?;
            }
            if number == 0 && lock(oracle).groups > 1 {
                nest(&mount).await?;
                take_lock_files(&mount).await?;
            }
        }
        sleep(&env, PAUSE).await;
    }
    read_mixed(&mount, area).await?;
    Ok(Honest { env, admin, handle: log.map_or(given, |(_, handle)| handle), mount })
}

async fn open(mount: &Mount, text: &str) -> Result<HandleId, FsError> {
    let inode = mount.lookup(&USER, mount.root(), name(text)).await?.inode;
    Ok(mount.open_file(&USER, inode, AccessMode { read: true, ..AccessMode::default() }).await?.handle)
}

/// Reads the files whose slices have bytes from outside the export.
async fn read_mixed(mount: &Mount, area: Area) -> Result<(), FsError> {
    let run = |byte| vec![byte; mixing::BYTES as usize];
    for (text, contents) in
        [("note", run(area.byte())), ("excerpt", [run(0), run(Area::Outside.byte())].concat())]
    {
        Box::pin(read_past(mount, text, &contents)).await?;
        let handle = open(mount, text).await?;
        expect(mount.read(handle, 0, 1 << 20).await? == contents, "a file with a mixed slice is intact")?;
        mount.release(handle).await?;
    }
    Ok(())
}

/// Reads a file in the snapshot of the cluster's root, if the export has views.
async fn read_past(mount: &Mount, text: &str, contents: &[u8]) -> Result<(), FsError> {
    if !mount.has_views() {
        return Ok(());
    }
    let view = View::Snapshot(
        mount.find_snapshot(&USER, mount.root(), mount.root(), &name("exported")).await?.number,
    );
    let attr =
        mount.view_attr(&USER, view, &Query::Lookup { parent: mount.root(), name: name(text) }).await?;
    let file = mount.open_view(&USER, view, attr.inode, Access::READ).await?;
    expect(file.read(0, 1 << 20).await? == contents, "a file in a snapshot is intact")
}

/// Saves a file as an editor does, and finds it in a listing.
async fn save(mount: &Mount, round: u8) -> Result<(), FsError> {
    let (root, (source_name, target_name)) = (mount.root(), (name("new"), name("saved")));
    let (attr, handle) =
        mount.create(&Caller::ROOT, new_file(root, source_name.clone(), 0o4600), READ_WRITE).await?;
    expect(
        (attr.uid, attr.gid, attr.mode) == (500, 600, 0o600),
        "root creates plain files of the squashed user",
    )?;
    mount.write(handle, 0, &[round; 10], WriteMode::default()).await?;
    mount.release(handle).await?;
    let mode = RenameMode::Replace;
    let rename = Op::Rename {
        source_parent: root,
        source_name,
        target_parent: root,
        target_name,
        mode,
        expected: None,
    };
    mount.change(&Caller::ROOT, &rename).await?;
    let directory = mount.opendir(&USER, root, false).await?;
    let mut listed = Vec::new();
    let mut offset = 0;
    loop {
        let page = mount.readdir_with_attributes(directory, offset, 100).await?;
        let Some((last, _)) = page.last() else { break };
        offset = last.offset;
        listed.extend(page);
    }
    mount.releasedir(directory)?;
    let saved = match listed.iter().find(|(entry, _)| entry.name == "saved") {
        Some((entry, None)) => Some(mount.getattr(&USER, entry.inode).await?),
        other => other.and_then(|(_, found)| *found),
    };
    expect(
        saved.is_some_and(|saved| (saved.inode, saved.size) == (attr.inode, 10)),
        "the saved file is listed",
    )
}

/// Uses directories as soon as they are made or moved. Most are in another group than their parent.
async fn nest(mount: &Mount) -> Result<(), FsError> {
    let mut path = vec![mount.root()];
    for depth in 0..3 {
        let op = Op::Mkdir {
            parent: path[depth],
            name: name("nest"),
            mode: 0o755,
            umasked: 0,
            uid: USER.uid,
            gid: USER.gid,
        };
        path.push(mount.change_inode(&USER, &op).await?.inode);
    }
    let (source_name, target_name, mode) = (name("nest"), name("lifted"), RenameMode::Keep);
    mount
        .change(
            &USER,
            &Op::Rename {
                source_parent: path[1],
                source_name,
                target_parent: path[0],
                target_name,
                mode,
                expected: None,
            },
        )
        .await?;
    for (depth, text) in [(0, "nest"), (2, "nest"), (0, "lifted")] {
        mount.change(&USER, &Op::Rmdir { parent: path[depth], name: name(text) }).await?;
    }
    Ok(())
}

/// Creates read-only files, as git does. If a fault takes the reply, the mount opens the file separately.
async fn take_lock_files(mount: &Mount) -> Result<(), FsError> {
    for _ in 0..20 {
        let (_, handle) =
            mount.create(&USER, new_file(mount.root(), name("lock"), 0o444), READ_WRITE).await?;
        mount.release(handle).await?;
        mount.change(&USER, &Op::Unlink { parent: mount.root(), name: name("lock"), expected: None }).await?;
    }
    Ok(())
}

/// A rotation of the CA would wait for these mounts, because they renew no credentials.
pub(super) async fn unmount(honest: Honest, oracle: SharedOracle) {
    let closed = honest.mount.close().await;
    lock(&oracle).require(closed.is_ok(), || format!("an unmount got {closed:?}"));
}

/// After a revocation, calls fail with EACCES instead of hanging, and the session ends.
pub(super) async fn revoke_while_writing(Honest { env, admin, mount, handle }: Honest, oracle: SharedOracle) {
    let write = async || mount.write(handle, 0, &[1; 70_000], WriteMode::default()).await;
    let before = write().await.and(mount.fsync(handle).await).and(write().await);
    lock(&oracle).require(before.is_ok(), || format!("a write before the revocation got {before:?}"));
    setup::revoke(&admin, Client::Honest(0), &oracle).await;
    let after = write().await.and(mount.fsync(handle).await);
    lock(&oracle).require(after == Err(DENIED), || format!("a revoked mount's write got {after:?}"));
    sleep(&env, SESSION_END_MAX).await;
    let sessions = setup::revoke(&admin, Client::Honest(0), &oracle).await;
    lock(&oracle).require(sessions == 0, || "a revoked mount still has its session".to_owned());
    let calls = (mount.getattr(&USER, mount.root()).await.err(), mount.read(handle, 0, 10).await.err());
    lock(&oracle).require(calls == (Some(DENIED), Some(DENIED)), || format!("a revoked mount got {calls:?}"));
    probe!("a mount works until its export is revoked");
}
