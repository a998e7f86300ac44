//! `mooseng cluster group`: the Raft groups that share the metadata.

use crate::action::Outcome;
use crate::actions::slot::moving::{Moved, Mover};
use crate::call;
use crate::context::Admin;
use crate::error::{AdminError, Result};
use crate::groups::{GroupSummary, RunningReplica, summaries};
use crate::words::{human_size, or_dash, table};
use clap::Args;
use mooseng_core::env::sleep;
use mooseng_core::random::Rng;
use mooseng_meta_state::GROUPS_MAX;
use mooseng_net::proto::groups::{
    AddGroupRequest, LayoutClient, MoveLeaderRequest, PlaceGroupRequest, RemoveGroupRequest,
};
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;
use utoipa::ToSchema;

const POLL_PAUSE: Duration = Duration::from_millis(100);
/// By default, a session leaves an empty group or expires within this time.
const SESSIONS_WAIT: Duration = Duration::from_secs(60);

/// List the groups, with their leaders and sizes
#[derive(Args)]
pub struct GroupLs {}

pub(crate) async fn ls(admin: &Admin, _: GroupLs) -> Result<Outcome<Groups>> {
    // This asks every server, so it also works without a leader.
    let groups = summaries(&admin.survey().await?);
    if groups.is_empty() {
        return Err(AdminError::Unanswered("no metadata server answers; see `mooseng status`".to_owned()));
    }
    let header = ["GROUP", "STATE", "LEADER", "VOTERS", "SLOTS", "INODES", "MEMORY", "RUNS ON", "SERVERS"];
    let lines = table(header, groups.iter().map(row));
    Ok(Outcome::new(Groups { groups }, lines))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct Groups {
    groups: Vec<GroupSummary>,
}

/// Add an empty group, which owns no slot
#[derive(Args)]
pub struct GroupCreate {
    /// Add this many groups
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..GROUPS_MAX))]
    count: u64,
}

pub(crate) async fn create(admin: &Admin, options: GroupCreate) -> Result<Outcome<NewGroups>> {
    let groups = add(admin, options.count).await?;
    let line = match &groups[..] {
        [group] => format!("added group {group}; it owns no slot yet"),
        groups => format!(
            "added {} groups, up to group {}; they own no slots yet",
            options.count,
            or_dash(groups.last())
        ),
    };
    Ok(Outcome::line(NewGroups { group: groups.last().copied(), groups }, line))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct NewGroups {
    /// The last one.
    group: Option<u64>,
    groups: Vec<u64>,
}

/// Add a group, and move half of the slots of GROUP to it
#[derive(Args)]
pub struct GroupSplit {
    /// The number of the group
    group: u64,
}

pub(crate) async fn split(admin: &Admin, options: GroupSplit) -> Result<Outcome<Moved>> {
    let mut mover = Mover::new(admin);
    let slots = mover.slots_of(options.group).await?;
    // Adjacent slots stay together, and with them most trees.
    let half = BTreeSet::from_iter(slots.iter().copied().skip(slots.len().div_ceil(2)));
    if half.is_empty() {
        return Err(AdminError::Other(format!(
            "group: {} has fewer than two slots; see `mooseng cluster slot ls`",
            options.group
        )));
    }
    let added = add(admin, 1).await?[0];
    admin.surface.say(format_args!("added group {added}"))?;
    Ok(mover.move_all(half, added).await?.outcome())
}

/// Move all slots of a group to the other groups, and delete it; its number is never used again
#[derive(Args)]
pub struct GroupRm {
    /// The number of the group
    group: u64,
}

/// Waits for as long as the removal makes progress.
pub(crate) async fn rm(admin: &Admin, GroupRm { group }: GroupRm) -> Result<Outcome<RemovedGroup>> {
    let Admin { env, settings, .. } = admin;
    let timeout = settings.timeout + SESSIONS_WAIT;
    let mut leader = admin.leader();
    let mut progress_at = env.clock().now();
    let mut slots = u32::MAX;
    loop {
        let reply = call!(leader, LayoutClient::remove_group, RemoveGroupRequest { group })?;
        if reply.removed {
            let line = format!("removed group {group}");
            return Ok(Outcome::line(RemovedGroup { group, removed: true }, line));
        }
        if reply.slots < std::mem::replace(&mut slots, reply.slots) {
            progress_at = env.clock().now();
        } else if env.clock().now() >= progress_at + timeout {
            let obstacle = match reply.awaited_sessions.first() {
                Some(session) => {
                    format!("session {session} has not left it; see `mooseng cluster session ls`")
                }
                None => format!("it has {slots} slots left; see `mooseng status` and the leader's log"),
            };
            return Err(AdminError::Other(format!("the removal of group {group} goes on, but {obstacle}")));
        }
        sleep(env, POLL_PAUSE).await;
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct RemovedGroup {
    group: u64,
    removed: bool,
}

/// Move the replicas of a group to other servers, and keep them there
#[derive(Args)]
pub struct GroupPlace {
    /// The number of the group
    group: u64,
    /// The numbers of three or five metadata servers, as in 1,4,5
    #[arg(long = "to", value_name = "SERVERS", value_delimiter = ',', required_unless_present = "auto")]
    on: Vec<u64>,
    /// Let the balancer choose the servers again
    #[arg(long, conflicts_with = "on")]
    auto: bool,
}

pub(crate) async fn place(admin: &Admin, options: GroupPlace) -> Result<Outcome<PlacedGroup>> {
    let GroupPlace { group, on, auto } = options;
    pin(admin, &PlaceGroupRequest { group, servers: on.clone() }).await?;
    let line = match auto {
        true => format!("the balancer chooses the servers of group {group}"),
        false => format!(
            "group {group} runs on servers {}",
            Vec::from_iter(on.iter().map(u64::to_string)).join(", ")
        ),
    };
    Ok(Outcome::line(PlacedGroup { group, pinned_to: on }, line))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct PlacedGroup {
    group: u64,
    pinned_to: Vec<u64>,
}

/// Make a server the leader of a group; the balancer leaves it there for an hour
#[derive(Args)]
pub struct GroupLead {
    /// The number of the group
    group: u64,
    /// The number of the metadata server
    #[arg(long, value_name = "SERVER")]
    to: u64,
}

pub(crate) async fn lead(admin: &Admin, GroupLead { group, to }: GroupLead) -> Result<Outcome<GroupLeader>> {
    let end = admin.env.clock().now() + admin.settings.timeout;
    let mut leader = admin.leader();
    loop {
        match call!(leader, LayoutClient::move_leader, MoveLeaderRequest { group, server: to })?.leader {
            server if server == to => break,
            server if admin.env.clock().now() >= end => {
                return Err(AdminError::Other(format!("server {server} still leads; see `mooseng status`")));
            }
            _ => sleep(&admin.env, POLL_PAUSE).await,
        }
    }
    Ok(Outcome::line(GroupLeader { group, leader: to }, format_args!("server {to} leads group {group}")))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct GroupLeader {
    group: u64,
    leader: u64,
}

/// Adds `count` groups, waits until they can take slots, and returns their numbers.
async fn add(admin: &Admin, count: u64) -> Result<Vec<u64>> {
    let Admin { env, settings, .. } = admin;
    let (timeout, mut leader) = (settings.timeout, admin.leader());
    let nonce = env.rng("added groups", 0).word();
    let mut ask = async |group| call!(leader, LayoutClient::add_group, AddGroupRequest { group, nonce });
    let (mut last, mut added) = (ask(1).await?.groups, Vec::new());
    if last.saturating_add(count) > GROUPS_MAX {
        return Err(AdminError::Other(format!(
            "count: the cluster has used {last} of the {GROUPS_MAX} numbers for groups; add fewer"
        )));
    }
    while (added.len() as u64) < count {
        last += 1;
        if !ask(last).await?.taken {
            added.push(last);
        }
    }
    for &group in &added {
        let end = env.clock().now() + timeout;
        while !ask(group).await?.ready {
            if env.clock().now() >= end {
                return Err(AdminError::Other(format!(
                    "group {group} is added, but not ready yet; see `mooseng cluster group ls`"
                )));
            }
            sleep(env, POLL_PAUSE).await;
        }
    }
    Ok(added)
}

async fn pin(admin: &Admin, request: &PlaceGroupRequest) -> Result<()> {
    let Admin { env, settings, .. } = admin;
    let (group, end, mut leader) = (request.group, env.clock().now() + settings.timeout, admin.leader());
    let mut ask = async || call!(leader, LayoutClient::place_group, request);
    let mut reply = ask().await?;
    while !reply.done && env.clock().now() < end {
        sleep(env, POLL_PAUSE).await;
        reply = ask().await.map_err(|error| {
            AdminError::Other(format!("group {group} is pinned, but may end up on other servers: {error}"))
        })?;
    }
    if reply.done {
        return Ok(());
    }
    let groups = summaries(&admin.survey().await?);
    Err(AdminError::Other(match groups.iter().find(|one| one.group == group && one.leader.is_none()) {
        Some(one) => format!(
            "group {group} has {}, and moves once its servers are back; see `mooseng cluster group ls`",
            one.state
        ),
        None => {
            format!(
                "group {group} is still moving; repeat the command to wait, or see `mooseng cluster group ls`"
            )
        }
    }))
}

fn row(group: &GroupSummary) -> [String; 9] {
    let name = |RunningReplica { server, voter }: &RunningReplica| {
        if *voter { server.to_string() } else { format!("({server})") }
    };
    let running = Vec::from_iter(group.running.iter().map(name)).join(",");
    [
        group.group.to_string(),
        group.state.to_string() + if group.is_leaving { ", leaving" } else { "" },
        or_dash(group.leader),
        or_dash(group.voters.map(|all| format!("{} of {all}", group.voters_available))),
        group.slots.to_string(),
        or_dash(group.inodes),
        human_size(group.memory_bytes),
        or_dash(Some(running).filter(|running| !running.is_empty())),
        group.servers.join(",") + if group.is_pinned { " (pinned)" } else { "" },
    ]
}
