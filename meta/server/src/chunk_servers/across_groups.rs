//! Copies the chunk servers from the root group's leader, which receives their heartbeats, into the other groups. Their
//! addresses, racks, labels, modes and keys, orders to rebalance and the format level go into each group's log. Their heartbeats
//! and reports of damage go into its leader's registry.

use crate::Result;
use crate::groups::{CALL_TIMEOUT, FULL_QUEUE_PAUSE, Leader, Leaders, Leadership, Question, question};
use mooseng_core::env::sleep;
use mooseng_core::id::{GroupId, PartId, ServerId};
use mooseng_core::level::Level;
use mooseng_core::plant;
use mooseng_core::setting::Setting;
use mooseng_core::time::Instant;
use mooseng_meta_maintenance::disk_lists::ListedDisks;
use mooseng_meta_maintenance::registry::{Heartbeat, Registry, RegistryConfig, RootReport, ServerSpace};
use mooseng_meta_maintenance::repair::note_damaged;
use mooseng_meta_raft::handle::Input;
use mooseng_meta_raft::members::{Members, Template};
use mooseng_meta_state::command::{
    BackupCommand, CommandKind, GroupCommand, ModeChange, RebalanceChange, Reply,
};
use mooseng_meta_state::exports::AccessKeys;
use mooseng_meta_state::{Field, HeldBackups, RebalancePhase, State};
use mooseng_net::convert;
use mooseng_net::disks::{DiskLists, ListedDisk};
use mooseng_net::proto::cluster::DamagedPart;
use mooseng_net::proto::groups::{
    DamageReceipt, GroupsClient, ListHeartbeatsReply, ListHeartbeatsRequest, RelayedDamage,
};
use mooseng_net::rpc::{Code, Status};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// What the root group's leader reports to the leader of another group.
fn describe(
    root: &State,
    registry: &mut Registry,
    disks: &mut ListedDisks,
    request: ListHeartbeatsRequest,
    now: Instant,
) -> ListHeartbeatsReply {
    disks.refresh(root, registry, now);
    let (relayed, receipt) = registry.relayed_since(GroupId(request.group), request.receipt);
    let damaged = relayed.into_iter().map(|(server, part)| RelayedDamage {
        server: server.0,
        part: Some(DamagedPart { slice: part.slice.raw(), index: part.index.into() }),
    });
    let mut free = BTreeMap::new();
    if request.known.is_some()
        && root.disks.rebalance().is_some_and(|order| order.started != request.ended_rebalance)
    {
        free.extend(root.disks.all().map(|(server, _)| (server.0, registry.space(server).free)));
    }
    ListHeartbeatsReply {
        listened_ms: disks.listened.as_millis() as u64,
        lists: request.known.map(|known| disks.lists.changes_since(known)),
        damaged: damaged.collect(),
        free,
        workers_label: root.settings.get(Setting::WorkersLabel),
        members: Default::default(),
        placement: Vec::new(),
        index: root.applied(),
        generation: root.backups.generation(),
        level: root.level().get().into(),
        keys: root.exports.keys().map(Field::to_bytes).unwrap_or_default(),
        receipt: Some(receipt),
        rebalance: root.disks.rebalance_order().as_ref().map(Field::to_bytes).unwrap_or_default(),
        backups: root.held_backups().backups.into_iter().collect(),
        unconfirmed: !root.backups.may_delete_parts(),
        key_changes: root.keys.key_changes(),
        trash_owner_bytes_max: registry.trash.owner_bytes_max,
    }
}

/// The commands that make a group's state agree with the root group's.
fn differences(state: &State, root: &ListHeartbeatsReply, lists: &DiskLists) -> Vec<CommandKind> {
    let mut commands = Vec::new();
    // First, because the other commands may need it.
    if let Some(level) = Level::new(root.level)
        && level > state.level()
        && plant!("level-only-in-the-root-group", true, false)
    {
        commands.push(CommandKind::RaiseLevel { level });
    }
    if let Ok(keys) = AccessKeys::from_bytes(&root.keys)
        && state.exports.keys().is_none_or(|own| own.epoch < keys.epoch)
        && plant!("keys-only-in-the-root-group", true, false)
    {
        commands.push(CommandKind::Groups(GroupCommand::CopyKeys(keys)));
    }
    commands.extend(disk_differences(state, lists, root.index));
    if state.settings.get(Setting::WorkersLabel) != root.workers_label {
        commands.push(CommandKind::set(Setting::WorkersLabel, root.workers_label));
    }
    if let Ok(order) = Field::from_bytes(&root.rebalance)
        && state.disks.lacks_rebalance_order(order)
    {
        commands.push(CommandKind::Rebalance(RebalanceChange::Copy(order)));
    }
    if !root.unconfirmed && !state.backups.may_delete_parts() {
        commands.push(CommandKind::Backup(BackupCommand::ConfirmGeneration { generation: root.generation }));
    }
    let held = HeldBackups { map_index: root.index, backups: root.backups.iter().copied().collect() };
    if state.backups.has_ended(&held) {
        commands.push(CommandKind::Groups(GroupCommand::EndBackups(held)));
    }
    commands
}

/// The root group had applied its log up to `map_index` when it sent the lists.
fn disk_differences(state: &State, lists: &DiskLists, map_index: u64) -> Vec<CommandKind> {
    let mut commands = Vec::new();
    for (server, disk, heard) in lists.disks() {
        let ListedDisk { process, kind, labels, .. } = *disk;
        let (address, rack) = (disk.address.as_str(), disk.rack.as_str());
        let known = state.disks.get(server);
        if known.map(|own| (own.process, own.kind, &*own.address, &*own.rack))
            != Some((process, kind, address, rack))
        {
            let address = address.into();
            commands.push(CommandKind::RegisterServer { server, process, kind, address, rack: rack.into() });
        }
        let own = state.disks.mode(server);
        let changes = [
            (known.map(|known| known.labels).unwrap_or_default() != labels)
                .then_some(ModeChange::Label(labels)),
            (own.drain != heard.drain).then_some(ModeChange::Drain(heard.drain)),
            // Only the root group counts the period down.
            (own.maintenance.is_some() != (heard.maintenance_ms > 0)
                && plant!("maintenance-only-in-the-root-group", true, false))
            .then_some(ModeChange::Maintain { duration_ms: heard.maintenance_ms }),
            (own.sealed < heard.sealed).then_some(ModeChange::Seal { since: heard.sealed }),
            (own.sealed != 0 && heard.sealed == 0).then_some(ModeChange::Unseal { map_index }),
        ];
        commands
            .extend(changes.into_iter().flatten().map(|change| CommandKind::ServerMode { server, change }));
    }
    let retired = lists.incarnations.value.retired.iter().copied();
    let newly_retired = retired.filter(|server| !state.disks.mode(*server).is_retired);
    commands.extend(
        newly_retired.map(|server| CommandKind::ServerMode { server, change: ModeChange::RetireByForce }),
    );
    commands
}

/// Takes over the heartbeats and the reports of damage. `state` must be older than `root`. Then a server that has parts
/// in it, and is not listed, is not registered at all.
fn adopt(
    state: &State,
    registry: &mut Registry,
    root: &ListHeartbeatsReply,
    lists: &DiskLists,
    now: Instant,
) {
    let listened = Duration::from_millis(root.listened_ms);
    let mut silences: BTreeMap<_, _> =
        state.data.servers_with_parts().map(|server| (server, listened)).collect();
    let mut heartbeats = BTreeMap::new();
    let RegistryConfig { silent_after, lost_after, .. } = *registry.config();
    for (server, disk, heard) in lists.disks() {
        // Repair must know of the maintenance before it finds the server lost.
        let lacks_maintenance = heard.maintenance_ms > 0 && state.disks.mode(server).maintenance.is_none();
        let silence = if heard.is_lost && !lacks_maintenance {
            lost_after
        } else if heard.is_silent {
            silent_after.min(lost_after.saturating_sub(Duration::from_millis(1)))
        } else {
            Duration::ZERO
        };
        silences.insert(server, silence);
        if let Some(&incarnation) = lists.incarnations.value.heard.get(&server) {
            let free = root.free.get(&server.0).copied().or(heard.free).unwrap_or(disk.total);
            let space = ServerSpace { total: disk.total, free, disk: disk.file_system };
            heartbeats.insert(server, Heartbeat { at: now, space, incarnation });
        }
    }
    if *registry.classes != lists.table.value.classes {
        registry.classes = Arc::new(lists.table.value.classes.clone());
    }
    registry.buckets.adopted.clone_from(&lists.table.value.buckets);
    registry.trash.owner_bytes_max = root.trash_owner_bytes_max;
    registry.adopt(
        RootReport { listened, silences, receipt: root.receipt, gains: state.layout.slot_gains() },
        heartbeats,
    );
    for RelayedDamage { server, part } in &root.damaged {
        let part = part.unwrap_or_default();
        if let (Ok(slice), Ok(index)) = (convert::slice("slice", part.slice), u8::try_from(part.index)) {
            note_damaged(state, registry, now, PartId { slice, index }, ServerId(*server));
        }
    }
}

/// The request of a group's leader that has these lists.
fn request_of(state: &State, registry: &Registry, lists: &DiskLists) -> ListHeartbeatsRequest {
    let ended = state.disks.rebalance().filter(|rebalance| rebalance.phase != RebalancePhase::Running);
    ListHeartbeatsRequest {
        group: state.layout.group().0,
        receipt: registry.receipt(state),
        known: Some(lists.hashes()),
        ended_rebalance: ended.map_or(0, |rebalance| rebalance.started),
    }
}

impl Leaders {
    pub(crate) async fn list_heartbeats(
        &self,
        request: ListHeartbeatsRequest,
    ) -> Result<ListHeartbeatsReply> {
        let (_, view, root) = self.confirmed(GroupId::ROOT).await?;
        let tables = self.tables(GroupId::ROOT);
        let mut reply = self.with_registry(|registry| {
            describe(&root, registry, &mut tables.disks.lock(), request, self.now())
        });
        if !view.is_changing_voters {
            reply.members = view.answer.members.encode();
            let servers = root.layout.servers_of(GroupId(request.group), &view.answer.members);
            reply.placement = servers.into_iter().map(|server| server.0).collect();
        }
        Ok(reply)
    }

    async fn fetch_heartbeats(&self, request: ListHeartbeatsRequest) -> Option<ListHeartbeatsReply> {
        let deadline = self.now() + CALL_TIMEOUT;
        let servers = loop {
            match self.list_heartbeats(request).await {
                Ok(reply) => return Some(reply),
                // All groups ask at the same time, so the same ones would fail again.
                Err(status)
                    if status.code == Code::Overloaded
                        && self.now() < deadline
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
        let receipt = Some(DamageReceipt::default());
        let request = ListHeartbeatsRequest { group: group.0, receipt, ..Default::default() };
        let reply = self.fetch_heartbeats(request).await.filter(|reply| !reply.members.is_empty())?;
        Some(reply.placement.contains(&self.identity.server.0))
    }

    /// Updates a group that this server leads from the root group. Without a reply, it keeps what it knows.
    pub(crate) async fn follow_root(&self, group: GroupId) -> Result<()> {
        let (handle, tables) = (self.replicas.serving(group)?, self.tables(group));
        // An older reply must not undo a newer one.
        let _alone = tables.changing_modes.lock().await;
        let (handle, view, state) = self.leading_group(group, handle).await?;
        let lists = tables.disks.lock().lists.clone();
        let request = tables.with_registry(|registry| request_of(&state, registry, &lists));
        let root =
            self.fetch_heartbeats(request).await.filter(|root| root.generation == state.backups.generation());
        let root = root.ok_or_else(|| Status::unavailable("the root group does not answer"))?;
        let lists = lists.updated(root.lists.as_ref());
        let lists = lists.map_err(|field| Status::new(Code::Internal, format!("{field}: malformed")))?;
        tables.disks.lock().lists = lists.clone();
        let servers = root.placement.iter().copied().map(ServerId).collect();
        if let Ok(root) = Members::decode(root.members.clone()) {
            handle.notify(Input::Follow(Box::new(Template {
                root,
                servers,
                own: view.answer.members.clone(),
            })));
        }
        // First, because a rebalance must not begin without the free space.
        tables.with_registry(|registry| {
            if registry.term() == view.answer.term {
                adopt(&state, registry, &root, &lists, self.now());
            }
        });
        let updates = self.keyring().keys.updates_for(&state, root.key_changes);
        let keys = updates.iter().flatten().cloned().map(CommandKind::Keys);
        for command in [differences(&state, &root, &lists), keys.collect()].concat() {
            if !matches!(handle.propose(command).await, Ok((Reply::Done, _))) {
                return Err(Status::unavailable("the group has not logged its chunk servers yet"));
            }
        }
        if updates.is_none() {
            return Err(Status::unavailable("this server does not have the newest keys yet"));
        }
        Ok(())
    }
}

question!(10 => Follow -> ());

/// Returns once the group has logged what `ListHeartbeats` returns now.
impl Question for Follow {
    const LEADERSHIP: Leadership = Leadership::Informed;

    async fn answer(self, _: Leader<'_>) -> Result<Self::Answer> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
