//! Copies the chunk servers from the root group's leader, which receives their heartbeats, into the other groups. Their
//! addresses, racks, modes and keys, orders to rebalance and the format level go into each group's log. Their heartbeats
//! and reports of damage go into its leader's registry.

use crate::MetaServer;
use crate::groups::{CALL_TIMEOUT, FULL_QUEUE_PAUSE};
use mooseng_core::env::sleep;
use mooseng_core::id::{GroupId, PartId, ServerId};
use mooseng_core::level::Level;
use mooseng_core::plant;
use mooseng_core::time::Instant;
use mooseng_meta_maintenance::registry::{Heartbeat, Registry, RootReport, ServerSpace};
use mooseng_meta_maintenance::repair::note_damaged;
use mooseng_meta_raft::handle::Input;
use mooseng_meta_raft::members::{Members, Template};
use mooseng_meta_state::command::{
    BackupCommand, CommandKind, GroupCommand, ModeChange, RebalanceChange, Reply,
};
use mooseng_meta_state::exports::AccessKeys;
use mooseng_meta_state::{Field, HeldBackups, State};
use mooseng_net::convert;
use mooseng_net::proto::cluster::DamagedPart;
use mooseng_net::proto::drain::DrainMode;
use mooseng_net::proto::groups::{
    DamageReceipt, GroupsClient, HeardServer, LastHeartbeat, ListHeartbeatsReply, ListHeartbeatsRequest,
};
use mooseng_net::rpc::{Code, Status};
use std::collections::BTreeMap;
use std::time::Duration;

/// What the root group's leader reports to the leader of another group.
fn describe(
    root: &State,
    registry: &mut Registry,
    request: ListHeartbeatsRequest,
    now: Instant,
) -> ListHeartbeatsReply {
    let mut damaged: BTreeMap<ServerId, Vec<DamagedPart>> = BTreeMap::new();
    let (relayed, receipt) = registry.relayed_since(GroupId(request.group), request.receipt);
    for (server, part) in relayed {
        damaged
            .entry(server)
            .or_default()
            .push(DamagedPart { slice: part.slice.raw(), index: part.index.into() });
    }
    let servers = root.chunk_servers().map(|(server, record)| {
        let mode = root.server_mode(server);
        let heartbeat = registry.heartbeat(server).map(|Heartbeat { at, space, incarnation }| {
            let ServerSpace { total, free, disk } = space;
            LastHeartbeat { age_ms: now.since(at).as_millis() as u64, incarnation, total, free, disk }
        });
        HeardServer {
            server: server.0,
            address: record.address.to_string(),
            rack: record.rack.to_string(),
            heartbeat,
            drain: DrainMode::from(mode.drain).into(),
            maintenance_ms: mode.maintenance.map_or(0, |maintenance| maintenance.left_ms),
            sealed: mode.sealed,
            damaged: damaged.remove(&server).unwrap_or_default(),
        }
    });
    ListHeartbeatsReply {
        listened_ms: now.since(registry.started()).as_millis() as u64,
        servers: servers.collect(),
        members: Default::default(),
        placement: Vec::new(),
        index: root.applied(),
        generation: root.generation(),
        level: root.level().get().into(),
        retired: root
            .server_modes()
            .filter(|(_, mode)| mode.is_retired)
            .map(|(server, _)| server.0)
            .collect(),
        keys: root.keys().map(Field::to_bytes).unwrap_or_default(),
        receipt: Some(receipt),
        rebalance: root.rebalance_order(),
        backups: root.held_backups().backups.into_iter().collect(),
        unconfirmed: !root.may_delete_parts(),
        trash_owner_bytes_max: registry.trash.owner_bytes_max,
    }
}

/// The commands that make a group's state agree with the root group's.
fn differences(state: &State, root: &ListHeartbeatsReply) -> Vec<CommandKind> {
    let mut commands = Vec::new();
    // First, because the other commands may need it.
    if let Some(level) = Level::new(root.level)
        && level > state.level()
        && plant!("level-only-in-the-root-group", true, false)
    {
        commands.push(CommandKind::RaiseLevel { level });
    }
    if let Ok(keys) = AccessKeys::from_bytes(&root.keys)
        && state.keys().is_none_or(|own| own.epoch < keys.epoch)
        && plant!("keys-only-in-the-root-group", true, false)
    {
        commands.push(CommandKind::Groups(GroupCommand::CopyKeys(keys)));
    }
    for heard in &root.servers {
        let (server, address, rack) = (ServerId(heard.server), heard.address.as_str(), heard.rack.as_str());
        if state.chunk_server(server).is_none_or(|known| *known.address != *address || *known.rack != *rack) {
            commands.push(CommandKind::RegisterServer { server, address: address.into(), rack: rack.into() });
        }
        let own = state.server_mode(server);
        let changes = [
            convert::drain("drain", heard.drain)
                .ok()
                .filter(|drain| *drain != own.drain)
                .map(ModeChange::Drain),
            // Only the root group counts the period down.
            (own.maintenance.is_some() != (heard.maintenance_ms > 0)
                && plant!("maintenance-only-in-the-root-group", true, false))
            .then_some(ModeChange::Maintain { duration_ms: heard.maintenance_ms }),
            (own.sealed < heard.sealed).then_some(ModeChange::Seal { since: heard.sealed }),
            (own.sealed != 0 && heard.sealed == 0).then_some(ModeChange::Unseal { map_index: root.index }),
        ];
        commands
            .extend(changes.into_iter().flatten().map(|change| CommandKind::ServerMode { server, change }));
    }
    let retired =
        root.retired.iter().copied().map(ServerId).filter(|server| !state.server_mode(*server).is_retired);
    commands
        .extend(retired.map(|server| CommandKind::ServerMode { server, change: ModeChange::RetireByForce }));
    if let Some(order) = root.rebalance.filter(|order| state.lacks_rebalance_order(*order)) {
        commands.push(CommandKind::Rebalance(RebalanceChange::Copy(order)));
    }
    if !root.unconfirmed && !state.may_delete_parts() {
        commands.push(CommandKind::Backup(BackupCommand::ConfirmGeneration { generation: root.generation }));
    }
    let held = HeldBackups { map_index: root.index, backups: root.backups.iter().copied().collect() };
    if state.has_ended_backups(&held) {
        commands.push(CommandKind::Groups(GroupCommand::EndBackups(held)));
    }
    commands
}

/// Takes over the heartbeats and the reports of damage. `state` must be older than `root`. Then a server that has parts
/// in it, and is not listed, is not registered at all.
fn adopt(state: &State, registry: &mut Registry, root: &ListHeartbeatsReply, now: Instant) {
    let listened = Duration::from_millis(root.listened_ms);
    let mut silences: BTreeMap<_, _> = state.servers_with_parts().map(|server| (server, listened)).collect();
    let mut heartbeats = BTreeMap::new();
    for heard in &root.servers {
        let server = ServerId(heard.server);
        let mut silence = heard.heartbeat.map_or(listened, |last| Duration::from_millis(last.age_ms));
        // Repair must know of the maintenance before it finds the server lost.
        if heard.maintenance_ms > 0 && state.server_mode(server).maintenance.is_none() {
            let almost_lost = registry.config().lost_after.saturating_sub(Duration::from_millis(1));
            silence = silence.min(almost_lost);
        }
        silences.insert(server, silence);
        if let Some(LastHeartbeat { incarnation, total, free, disk, .. }) = heard.heartbeat {
            heartbeats
                .insert(server, Heartbeat { at: now, space: ServerSpace { total, free, disk }, incarnation });
        }
    }
    registry.trash.owner_bytes_max = root.trash_owner_bytes_max;
    registry.adopt(
        RootReport { listened, silences, receipt: root.receipt, gains: state.slot_gains() },
        heartbeats,
    );
    for heard in &root.servers {
        for part in &heard.damaged {
            if let (Ok(slice), Ok(index)) = (convert::slice("slice", part.slice), u8::try_from(part.index)) {
                note_damaged(state, registry, now, PartId { slice, index }, ServerId(heard.server));
            }
        }
    }
}

impl MetaServer {
    pub(crate) async fn list_heartbeats(
        &self,
        request: ListHeartbeatsRequest,
    ) -> Result<ListHeartbeatsReply, Status> {
        let (_, view, root) = self.confirmed(GroupId::ROOT).await?;
        let mut reply =
            self.with_registry(|registry| describe(&root, registry, request, self.env.clock().now()));
        if !view.is_changing_voters {
            reply.members = view.answer.members.encode();
            let servers = root.servers_of(GroupId(request.group), &view.answer.members);
            reply.placement = servers.into_iter().map(|server| server.0).collect();
        }
        Ok(reply)
    }

    async fn fetch_heartbeats(
        &self,
        group: GroupId,
        receipt: Option<DamageReceipt>,
    ) -> Option<ListHeartbeatsReply> {
        let request = ListHeartbeatsRequest { group: group.0, receipt };
        let deadline = self.env.clock().now() + CALL_TIMEOUT;
        let servers = loop {
            match self.list_heartbeats(request).await {
                Ok(reply) => return Some(reply),
                // All groups ask at the same time, so the same ones would fail again.
                Err(status)
                    if status.code == Code::Overloaded
                        && self.env.clock().now() < deadline
                        && plant!("overloaded-root-group-not-asked-again", true, false) =>
                {
                    sleep(&self.env, FULL_QUEUE_PAUSE).await;
                }
                Err(status) => break status.leader.map_or_else(|| self.peers(), |leader| vec![leader]),
            }
        };
        let call =
            |client: GroupsClient, deadline| async move { client.list_heartbeats(&request, deadline).await };
        self.ask_any(servers, call, |_| true).await
    }

    /// Does the root group's leader want a replica of the group on this server? `None` if it cannot say.
    pub(crate) async fn ask_placement(&self, group: GroupId) -> Option<bool> {
        // This receipt confirms no report, and asks for none again.
        let reply = self
            .fetch_heartbeats(group, Some(DamageReceipt::default()))
            .await
            .filter(|reply| !reply.members.is_empty())?;
        Some(reply.placement.contains(&self.identity.server.0))
    }

    /// Updates a group that this server leads from the root group. Without a reply, it keeps what it knows.
    pub(crate) async fn follow_root(&self, group: GroupId) -> Result<(), Status> {
        let (handle, tables) = (self.replicas.serving(group)?, self.tables(group));
        // An older reply must not undo a newer one.
        let _alone = tables.changing_modes.lock().await;
        let (handle, view, state) = self.leading_group(group, handle).await?;
        let receipt = tables.with_registry(|registry| registry.receipt(&state));
        let root =
            self.fetch_heartbeats(group, receipt).await.filter(|root| root.generation == state.generation());
        let root = root.ok_or_else(|| Status::new(Code::Unavailable, "the root group does not answer"))?;
        let servers = root.placement.iter().copied().map(ServerId).collect();
        if let Ok(root) = Members::decode(root.members.clone()) {
            handle.notify(Input::Follow(Box::new(Template {
                root,
                servers,
                own: view.answer.members.clone(),
            })));
        }
        let mut copied = Ok(());
        for command in differences(&state, &root) {
            if !matches!(handle.propose(command).await, Ok((Reply::Done, _))) {
                copied =
                    Err(Status::new(Code::Unavailable, "the group has not logged its chunk servers yet"));
                break;
            }
        }
        tables.with_registry(|registry| {
            if registry.term() == view.answer.term {
                adopt(&state, registry, &root, self.env.clock().now());
            }
        });
        copied
    }
}

#[cfg(test)]
mod tests;
