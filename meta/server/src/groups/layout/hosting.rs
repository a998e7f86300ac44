//! Gives this server a replica of each group that the root group places on it.

use super::{LayoutService, dropping};
use crate::format::{GENESIS, write_first_snapshot};
use crate::replicas::HostedReplica;
use crate::replicas::rejoin::{LostReplica, begin_replica};
use crate::replicas::supervisor::{GroupStart, supervise};
use crate::{MetaServer, groups, maintenance};
use mooseng_core::env::sleep;
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, ReplicaId};
use mooseng_core::probe;
use mooseng_meta_raft::Members;
use mooseng_meta_raft::records::GroupCheckpoint;
use mooseng_meta_state::State;
use mooseng_storage::Journal;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const PLACEMENT_PAUSE: Duration = Duration::from_millis(200);

/// Starts the tasks of each group when it becomes known.
pub(crate) async fn host_all(server: &Arc<MetaServer>, journal: Journal) {
    for group in (1..).map(GroupId) {
        server.known_groups.until_known(group).await;
        host(server, &journal, group);
    }
}

fn host(server: &Arc<MetaServer>, journal: &Journal, group: GroupId) {
    let env = &server.env;
    groups::start_courier(server, group);
    if group == GroupId::ROOT {
        groups::start(server);
        env.spawn("memberships checked", dropping::check_memberships(server.clone()));
        env.spawn("placements followed", follow_placements(server.clone(), journal.clone()));
        env.spawn("replicas balanced", super::placement::balance(server.layout.clone()));
        env.spawn("groups removed", super::removal::continue_removals(server.layout.clone()));
        if let Some(pause) = server.config.balance_pause {
            env.spawn("loads measured", super::balancing::measure_loads(server.layout.clone(), pause));
            env.spawn("groups balanced", super::balancing::balance(server.layout.clone(), pause));
            env.spawn("leaders balanced", super::leadership::balance(server.layout.clone(), pause));
        }
        return;
    }
    let owner = server.clone();
    env.spawn("maintenance", async move {
        owner.unless_removed(group, Box::pin(maintenance::run(owner.clone(), group))).await;
    });
    env.spawn("group started", make_ready(server.layout.clone(), group));
    if server.replicas.get(group).is_none() {
        server.replicas.set(group, HostedReplica::Starting);
        env.spawn("group", supervise(server.clone(), journal.clone(), group, GroupStart::Unknown, None));
    }
}

/// Runs on every server, because any may come to lead the root group.
async fn make_ready(layout: LayoutService, group: GroupId) {
    let known = &layout.known_groups;
    while known.removal(group).is_none() && !known.ready.lock().contains(&group) {
        let _ = layout.start_group(group).await;
        sleep(&layout.env, PAUSE).await;
    }
}

/// Creates this server's replica if it is a founder of the group. Any other server must join. `None`: it has halted.
///
/// The directory is durable before the first record. If an uncertain tail of the journal takes that record, the
/// directory shows the group at the next start, and the replica begins as uncertain.
pub(crate) async fn first_start(
    server: &MetaServer,
    journal: &Journal,
    group: GroupId,
) -> Option<GroupStart> {
    let (env, (root_replica, _, root)) = (&server.env, server.root_replica_with(group).await);
    let was_dropped =
        dropping::was_dropped(env, group).await.inspect_err(|error| env.halt(error.to_string())).ok()?;
    let first = (!was_dropped).then(|| root.first_replica(group, (server.identity.server, root_replica)));
    let Some((replica, members, state)) = first.flatten() else {
        probe!("a server learns of a group that it must join");
        return Some(without_replica());
    };
    drop(root);
    while let Err(error) = write_first_snapshot(env, group, GENESIS, &members, state.clone()).await {
        env.note(Event::Note(format!("{group}: cannot create its replica yet: {error}")));
        sleep(env, RETRY_PAUSE).await;
    }
    probe!("a founder creates its replica");
    let checkpoint = GroupCheckpoint::first(group, replica, GENESIS, members);
    begin_replica(env, journal, checkpoint).await.map(GroupStart::Replica)
}

/// Follows this server's replica of the root group: learns of the other servers, and joins the groups placed here.
async fn follow_placements(server: Arc<MetaServer>, journal: Journal) {
    loop {
        sleep(&server.env, PLACEMENT_PAUSE).await;
        let Some((view, root)) = server.copy_root().await else { continue };
        let members = &view.answer.members;
        let addresses =
            BTreeMap::from_iter(members.iter().map(|(_, member)| (member.server, member.address.clone())));
        server.known_groups.slots.lock().is_root_wide = addresses.len() > members.voting_servers().len();
        *server.addresses.lock() = addresses;
        for group in root.layout.groups().skip(1) {
            if matches!(server.replicas.get(group), Some(HostedReplica::Absent))
                && root.layout.servers_of(group, members).contains(&server.identity.server)
            {
                server.replicas.set(group, HostedReplica::Lost(None));
                server.env.spawn(
                    "group",
                    supervise(server.clone(), journal.clone(), group, without_replica(), None),
                );
            }
        }
    }
}

fn without_replica() -> GroupStart {
    let why = "the group is placed on this server, which now joins it".into();
    GroupStart::Lost(LostReplica { old: None, members: Members::default(), why, fenced: true })
}

impl MetaServer {
    /// Waits until this server's replica of the root group knows a group. Returns its ID, members and state.
    pub(crate) async fn root_replica_with(&self, group: GroupId) -> (ReplicaId, Members, State) {
        loop {
            if let Some((view, state)) = self.copy_root().await
                && let Some(replica) = view.answer.replica.filter(|_| state.layout.last_group() >= group)
            {
                return (replica, view.answer.members, state);
            }
            sleep(&self.env, PAUSE).await;
        }
    }
}
