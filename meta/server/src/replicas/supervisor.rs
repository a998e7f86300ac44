//! Recovers and supervises a server's replicas, and replaces lost ones.

use super::HostedReplica;
use super::rejoin::{self, LostReplica};
use crate::groups::layout;
use crate::{MetaServer, MetaServerError, Reachability, disk, reachability};
use bytes::Bytes;
use mooseng_core::env::Env;
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, SLOTS};
use mooseng_core::{plant, probe};
use mooseng_meta_raft::driver::{self, GroupInit, RaftGroup, UncertainTail};
use mooseng_meta_raft::machine::StateMachine;
use mooseng_meta_raft::recovery::{RecoveredReplica, Recovery, recover};
use mooseng_meta_raft::{Replica, stream};
use mooseng_meta_service::{FileServiceHandle, FileStateMachine};
use mooseng_meta_state::{State, StateConfig};
use mooseng_storage::{
    Journal, JournalRecord, Manifest, SnapshotReader, StorageError, StreamId, Tail, snapshot,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The state in which a group starts on this server.
pub(crate) enum GroupStart {
    Replica(Box<RecoveredReplica>),
    Lost(LostReplica),
    /// The journal has no record of this group, which is not the root.
    Unknown,
}

/// Opens the journal and starts every group that is on the disk.
pub(crate) async fn groups(server: Arc<MetaServer>) -> Result<Journal, MetaServerError> {
    disk::check_snapshot_formats(&server.env, &server.config).await?;
    // The journal may need the space that unfinished snapshots take.
    for group in &server.config.groups {
        snapshot::remove_unfinished(&server.env, &disk::group_directory(*group)).await?;
    }
    let (mut journal, recovered) =
        disk::open_journal(&server.env, &server.config.journal, server.config.process.levels).await?;
    if let Some(hook) = server.config.tap.on_journal.clone() {
        journal.set_hook(hook, recovered.as_ref().map_or(&[], |recovered| &recovered.records[..]));
    }
    let (mut records, tail) = match recovered {
        Some(recovered) => (by_stream(recovered.records), recovered.tail),
        None => (BTreeMap::new(), Tail::Clean),
    };
    let is_unreadable = !matches!(tail, Tail::Clean);
    let (is_uncertain, damage) = match tail {
        // Treating a clean tail as uncertain is always safe, and costs only a few inquiries.
        Tail::Clean => (server.env.buggify("intact log tail taken as uncertain"), None),
        Tail::Ambiguous { why, .. } => {
            server.env.note(Event::Note(format!("the journal's tail is uncertain: {why}")));
            (true, None)
        }
        Tail::Damaged { why, .. } => (true, Some(why)),
    };
    let logged = records.keys().map(|stream| stream.0).filter(|number| *number <= SLOTS.into());
    let last = GroupId(logged.fold(server.config.groups.len() as u64, u64::max));
    server.known_groups.raise(last);
    let groups: Vec<GroupId> = (1..=last.0).map(GroupId).collect();
    let mut uncertain = is_uncertain.then(|| UncertainTail::new(&groups, is_unreadable));
    let mut starts = Vec::new();
    for group in groups {
        server.replicas.set(group, HostedReplica::Starting);
        let records = records.remove(&StreamId(group.0)).unwrap_or_default();
        let recovery = recover(group, records);
        check_listen_address(&server, group, &recovery)?;
        starts.push((group, classify(group, recovery, damage.as_ref())));
    }
    // The groups rejoin at different times. If the damage stayed on record until the last one has, a restart would
    // fence the new replicas of the others.
    if damage.is_some() {
        for (group, start) in &mut starts {
            let GroupStart::Lost(lost) = start else { continue };
            rejoin::fence(&server.env, &journal, *group, lost).await?;
            lost.fenced = true;
        }
        plant!("damage-stays-recorded-after-rejoin", journal.resolve_tail().await?, ());
        uncertain = None;
    }
    for (group, start) in starts {
        let supervisor = supervise(server.clone(), journal.clone(), group, start, uncertain.clone());
        server.env.spawn("group", supervisor);
    }
    Ok(journal)
}

/// Checks the listen address against the one in the membership. On a mismatch, the server would run but be
/// unreachable.
fn check_listen_address(
    server: &MetaServer,
    group: GroupId,
    recovery: &Recovery,
) -> Result<(), MetaServerError> {
    let Recovery::Replica(recovered) = recovery else { return Ok(()) };
    let Some(own) = recovered.members.get(recovered.replica) else { return Ok(()) };
    let (listens, advertised) =
        (&server.config.address, server.config.advertise.as_ref().unwrap_or(&own.address));
    match reachability(listens, advertised) {
        Reachability::Direct => {}
        Reachability::IfForwarded => server.env.note(Event::Note(format!(
            "listen: {group} expects this server at {advertised}, but it listens at {listens}; it is unreachable unless \
             traffic is forwarded"
        ))),
        Reachability::Never => {
            return Err(MetaServerError(format!(
                "listen: {group} expects this server at {advertised}, not at {listens}; listen there, or \
                 empty the data directory and let the server join again"
            )));
        }
    }
    Ok(())
}

pub(crate) fn by_stream(records: Vec<JournalRecord>) -> BTreeMap<StreamId, Vec<(u64, Bytes)>> {
    let mut streams: BTreeMap<StreamId, Vec<(u64, Bytes)>> = BTreeMap::new();
    for record in records {
        streams.entry(record.stream).or_default().push((record.position.0, record.bytes));
    }
    streams
}

fn classify(group: GroupId, recovery: Recovery, damage: Option<&String>) -> GroupStart {
    let lost =
        |old, members, why: String, fenced| GroupStart::Lost(LostReplica { old, members, why, fenced });
    match recovery {
        Recovery::Absent if group != GroupId::ROOT && damage.is_none() => GroupStart::Unknown,
        Recovery::Absent => {
            let why = damage.map_or("there is none in the journal", String::as_str);
            lost(None, Default::default(), why.into(), false)
        }
        Recovery::Inconsistent { replica, members, fenced: Some(why), .. } => {
            lost(replica, members, why, true)
        }
        Recovery::Inconsistent { replica, members, why, fenced: None } => lost(replica, members, why, false),
        Recovery::Replica(old) => match old.fenced.as_ref().or(damage) {
            Some(why) => lost(Some(old.replica), old.members.clone(), why.clone(), old.fenced.is_some()),
            None => GroupStart::Replica(old),
        },
    }
}

/// Runs the group's replica on this server, and rejoins as a new one whenever it is lost.
pub(crate) async fn supervise(
    server: Arc<MetaServer>,
    journal: Journal,
    group: GroupId,
    mut start: GroupStart,
    mut uncertain: Option<UncertainTail>,
) {
    let env = &server.env;
    loop {
        let recovered = match start {
            GroupStart::Replica(recovered) => recovered,
            GroupStart::Unknown => {
                let Some(first) = Box::pin(layout::first_start(&server, &journal, group)).await else {
                    return;
                };
                start = first;
                continue;
            }
            GroupStart::Lost(mut lost) => {
                server.replicas.set(group, HostedReplica::Lost(lost.old));
                if group != GroupId::ROOT {
                    if let Err(error) = retire(env, &journal, group, &mut lost, uncertain.take()).await {
                        return env.halt(error.to_string());
                    }
                    if Box::pin(layout::drop_unless_placed(&server, &journal, group)).await {
                        return;
                    }
                }
                let Some(joined) = rejoin::rejoin(&server, &journal, group, &lost).await else {
                    server.known_groups.until_removed(group).await;
                    start = GroupStart::Lost(lost);
                    continue;
                };
                if uncertain.take().is_some_and(|uncertain| uncertain.resolve(group))
                    && let Err(error) = journal.resolve_tail().await
                {
                    return env.halt(error.to_string());
                }
                joined
            }
        };
        let old = Some(recovered.replica);
        let lost_replica = |why, members, fenced| GroupStart::Lost(LostReplica { old, members, why, fenced });
        let directory = disk::group_directory(group);
        if let Err(error) = remove_other_snapshots(env, &directory, recovered.log.base()).await {
            return env.halt(format!("{directory}: {error}"));
        }
        let (state, manifest) = match load(env, group, &recovered).await {
            Ok(loaded) => loaded,
            Err(LoadError::Gone(why)) => {
                let is_fenced = plant!("lost-snapshot-taken-as-already-fenced", false, true);
                start = lost_replica(why, recovered.members.clone(), is_fenced);
                continue;
            }
            Err(LoadError::Failed(why)) => return env.halt(why),
        };
        let mut service =
            new_service(&server, &journal, group, *recovered, (state, manifest), uncertain.clone());
        let handle = FileServiceHandle(service.group().handle());
        server.config.tap.notify(group, &handle, &server.admission);
        server.replicas.set(group, HostedReplica::Serving(handle));
        let (why, members) = driver::run(service).await;
        server.known_groups.forget_replica(group);
        start = lost_replica(why, members, true);
    }
}

/// Fences a lost replica that may get no successor here. The journal's tail no longer matters to it.
async fn retire(
    env: &Env,
    journal: &Journal,
    group: GroupId,
    lost: &mut LostReplica,
    uncertain: Option<UncertainTail>,
) -> Result<(), StorageError> {
    if !lost.fenced {
        rejoin::fence(env, journal, group, lost).await?;
        lost.fenced = true;
    }
    if uncertain.is_some_and(|uncertain| uncertain.resolve(group)) {
        journal.resolve_tail().await?;
    }
    Ok(())
}

fn new_service(
    server: &MetaServer,
    journal: &Journal,
    group: GroupId,
    recovered: RecoveredReplica,
    (state, manifest): (State, Option<Manifest>),
    uncertain: Option<UncertainTail>,
) -> FileStateMachine {
    let env = &server.env;
    let mut config = server.config.driver.clone();
    config.levels = server.config.process.levels;
    config.group.record_bytes_max = config.group.record_bytes_max.min(journal.append_bytes_max() - 16);
    let clients = &server.config.rpc.clients;
    let mut files = server.config.files.clone();
    files.lock_calls_max = files.lock_calls_max.min(clients.calls_max.min(clients.connections_max) / 4);
    // The journal frees only whole segments. A lower limit would trigger snapshots continuously.
    config.journal_pinned_bytes_max =
        config.journal_pinned_bytes_max.max(2 * server.config.journal.segment_bytes);
    let now = env.clock().now();
    let replica = Replica::new(group, recovered, uncertain.is_some(), config.group.clone(), now);
    let init = GroupInit {
        replica,
        state,
        manifest,
        journal: journal.clone(),
        channels: server.channels.clone(),
        member_list: server.config.members.clone(),
        directory: disk::group_directory(group),
        disk: server.disk.clone(),
        segment_bytes: server.config.journal.segment_bytes,
        presence: server.presence.clone(),
        conditions: server.conditions.clone(),
        retention: server.retention.clone(),
        uncertain,
    };
    FileStateMachine::new(
        RaftGroup::new(env.clone(), config, init),
        files,
        server.known_groups.clone(),
        server.lease_budget.clone(),
        server.admission.revoked.clone(),
        server.config.tap.on_apply.clone(),
        server.couriers.outbox(),
    )
}

/// Why a replica's state could not be loaded.
pub(crate) enum LoadError {
    /// The snapshot is missing or damaged, so the replica is lost.
    Gone(String),
    /// An I/O error, or an intact snapshot that cannot be decoded. The replica is not lost: a restart, or the
    /// version that wrote the snapshot, may be able to read it.
    Failed(String),
}

impl From<StorageError> for LoadError {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::Absent { file } => Self::Gone(format!(
                "{file}: the snapshot that the journal refers to is missing; if the group has other voters, \
                 a new replica gets the state from them; otherwise restore the data directory from a backup"
            )),
            StorageError::Damaged { .. } => Self::Gone(error.to_string()),
            other => Self::Failed(other.to_string()),
        }
    }
}

/// Loads the state and manifest of the snapshot that the checkpoint points to. A replica that has just joined
/// has no snapshot yet. Changes no file.
pub(crate) async fn load(
    env: &Env,
    group: GroupId,
    recovered: &RecoveredReplica,
) -> Result<(State, Option<Manifest>), LoadError> {
    let directory = disk::group_directory(group);
    let index = recovered.log.base();
    if index == 0 {
        return Ok((State::vacant(StateConfig::default()), None));
    }
    let (mut reader, manifest) = SnapshotReader::open(env, &directory, index).await?;
    if manifest.group != group || Some(manifest.term) != recovered.log.term_of(index) {
        let why = format!("snapshot {index} is not the one the journal points to");
        return Err(LoadError::Gone(why));
    }
    let undecodable =
        |why: String| LoadError::Failed(format!("{directory}: snapshot {index} is intact, but {why}"));
    let (hash, _) = stream::decode_meta(&manifest.meta).map_err(|error| undecodable(error.to_string()))?;
    let mut assembly = Ok(stream::Assembler::default());
    // Keep reading after a decode error: the checksums show whether the file is damaged.
    while let Some(piece) = reader.next().await? {
        assembly = match assembly {
            Ok(mut assembly) => {
                let bytes = piece.len();
                env.compute(bytes, move || assembly.piece(&piece).map(|()| assembly)).await
            }
            Err(error) => Err(error),
        };
    }
    let finish = move || assembly.and_then(|assembly| assembly.finish(hash));
    let state = env.compute(manifest.bytes as usize, finish).await;
    let state = state.map_err(|error| undecodable(error.to_string()))?;
    Ok((state, Some(manifest)))
}

/// Removes all snapshots except the one at `index`, if there is one.
async fn remove_other_snapshots(env: &Env, directory: &str, index: u64) -> Result<(), StorageError> {
    snapshot::open_directory(env, directory).await?;
    for other in snapshot::list(env, directory).await? {
        if other > index {
            probe!("snapshot that the journal does not point to");
        }
        // A replica without a snapshot keeps those of the replica that it replaces.
        if other != index && index != 0 {
            snapshot::remove(env, directory, other).await?;
        }
    }
    Ok(())
}
