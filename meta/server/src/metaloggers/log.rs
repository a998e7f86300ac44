//! Collects the entries for one `ReadLog` from the replicas of this server.

use crate::{MetaServer, Result};
use mooseng_core::env::timeout;
use mooseng_core::id::{GroupId, SLOTS};
use mooseng_core::identity::Principal;
use mooseng_meta_raft::replica::CommittedEntry;
use mooseng_meta_raft::retention::entry_memory;
use mooseng_net::proto::metalogger::{GroupLog, LogEntry, LogPosition, ReadLogRequest};
use mooseng_net::rpc::Status;
use std::collections::BTreeMap;
use std::time::Duration;

const WAIT_MAX: Duration = Duration::from_millis(200);
/// A replica whose disk hangs may take no input.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(1);

/// Records the reader's positions, waits for an entry that it wants, and returns the state of each replica.
pub(super) async fn read(
    server: &MetaServer,
    reader: &Principal,
    request: &ReadLogRequest,
) -> Result<Vec<GroupLog>> {
    let is_valid = |position: &LogPosition| (1..=u32::from(SLOTS)).contains(&position.group);
    if request.groups.len() > usize::from(SLOTS) || !request.groups.iter().all(is_valid) {
        return Err(Status::invalid(format!("groups: name each once, from 1 to {SLOTS}")));
    }
    if (request.cluster, request.generation) != (server.identity.cluster.0, server.known_groups.generation())
    {
        return Ok(Vec::new());
    }
    let pair = |position: &LogPosition| (GroupId(position.group.into()), position.after);
    let positions = Vec::from_iter(request.groups.iter().map(pair));
    let wanted = Vec::from_iter(request.groups.iter().filter(|position| position.wants_entries).map(pair));
    server.retention.lock().hear(reader, &positions, server.now());
    if !positions.is_empty() {
        let _ = timeout(&server.env, WAIT_MAX, until_applied(server, &wanted)).await;
    }
    let mut logs = BTreeMap::new();
    let running = server.retention.lock().progress();
    for (group, progress) in running.into_iter().filter(|(group, _)| server.replicas.serving(*group).is_ok())
    {
        let applied = progress.applied;
        let leads = progress.leads;
        logs.insert(group, GroupLog { group: group.0 as u32, applied, leads, ..GroupLog::default() });
    }
    // Notes take their part of the message.
    let bytes_max = server.config.retention.reply_bytes_max / if request.notes.is_some() { 3 } else { 1 };
    add_entries(server, wanted, bytes_max, &mut logs).await;
    Ok(logs.into_values().collect())
}

async fn until_applied(server: &MetaServer, wanted: &[(GroupId, u64)]) {
    loop {
        let Some(progress) = server.retention.lock().wait(wanted) else { return };
        let _ = progress.await;
    }
}

/// Shares the reply among the groups. Those with few new entries go first, and leave the rest to the others.
async fn add_entries(
    server: &MetaServer,
    wanted: Vec<(GroupId, u64)>,
    mut bytes_left: u64,
    logs: &mut BTreeMap<GroupId, GroupLog>,
) {
    let mut behind = Vec::from_iter(wanted.into_iter().filter_map(|(group, after)| {
        let count = logs.get(&group)?.applied.saturating_sub(after);
        (count > 0).then_some((count, group, after))
    }));
    behind.sort_unstable();
    let put = |CommittedEntry { index, term, context, data }| LogEntry { index, term, context, data };
    for (done, (_, group, after)) in behind.iter().enumerate() {
        let (Ok(handle), Some(log)) = (server.replicas.serving(*group), logs.get_mut(group)) else {
            continue;
        };
        let share = bytes_left / (behind.len() - done) as u64;
        let Ok(Ok(entries)) = timeout(&server.env, REPLICA_TIMEOUT, handle.read_log(*after, share)).await
        else {
            // The reader must turn to another replica.
            logs.remove(group);
            return;
        };
        bytes_left = bytes_left.saturating_sub(entries.iter().map(entry_memory).sum());
        log.is_compacted = entries.is_empty();
        log.applied = log.applied.max(after + entries.len() as u64);
        log.entries = entries.into_iter().map(put).collect();
        if bytes_left == 0 {
            return;
        }
    }
}
