//! Weighs the groups, and takes the steps of [`GroupBalancer`]. Only the root group's leader does.

use super::LayoutService;
use crate::groups::{Leaders, Proto};
use crate::slots::Give;
use futures::future::join_all;
use mooseng_core::env::sleep;
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, ServerId};
use mooseng_meta_maintenance::group_balance::{BalanceStep, GroupBalancer, WeighedCluster, WeighedGroup};
use mooseng_meta_raft::handle::GroupView;
use mooseng_meta_state::{Removal, State};
use mooseng_net::memory::MemoryLevel;
use mooseng_net::proto::cluster::MetadataMemory;
use mooseng_net::proto::groups::GroupWeight;
use std::time::Duration;

/// Marks the groups that the balancer has added. It removes no others.
const NONCE: u64 = 0;

pub(super) async fn measure_loads(layout: LayoutService, period: Duration) {
    loop {
        sleep(&layout.env, period).await;
        layout.slot_loads.lock().end_period(period);
    }
}

pub(super) async fn balance(layout: LayoutService, pause: Duration) {
    let mut balancer = GroupBalancer::new(layout.config.balance);
    loop {
        sleep(&layout.env, pause).await;
        let steps = match layout.leading().await {
            Ok((_, view, root)) if root.moves.is_balancing() && !layout.upgrade.is_permitting_restarts() => {
                balancer.decide(&layout.weigh_cluster(&view, &root))
            }
            _ => {
                balancer = GroupBalancer::new(layout.config.balance);
                continue;
            }
        };
        let results = join_all(Vec::from_iter(steps.iter().map(|step| layout.take_step(*step)))).await;
        for (step, has_moved) in steps.into_iter().zip(results) {
            if let BalanceStep::Give { source, order } = step {
                balancer.on_order_ended(source, &order, has_moved);
            }
        }
    }
}

impl Leaders {
    /// The weight of a group that this server leads.
    pub(crate) fn weigh(&self, state: &State) -> GroupWeight {
        GroupWeight {
            memory: state.lasting_memory(None),
            load: self.slot_loads.lock().sum(|slot| state.layout.owns_slot(slot)),
        }
    }

    /// The weight of any group, if its leader has reported it.
    pub(crate) fn weight_of(&self, group: GroupId, root: &State) -> Option<GroupWeight> {
        if group == GroupId::ROOT {
            Some(self.weigh(root))
        } else {
            self.known_groups.reports.lock().weight(group)
        }
    }
}

impl LayoutService {
    pub(super) fn memory_of(&self, server: ServerId) -> MetadataMemory {
        let known = self.known_groups.memory.lock();
        if server == self.identity.server {
            return known.own();
        }
        known.of_peer(server, self.now()).unwrap_or_default()
    }

    pub(super) fn weigh_cluster(&self, view: &GroupView, root: &State) -> WeighedCluster {
        let servers = self.candidates(view, root);
        let staying = || servers.values().filter(|server| !server.is_leaving);
        let is_root_wide = self.known_groups.slots.lock().is_root_wide;
        let slots = root.layout.slot_table().counts();
        let weigh = |group: GroupId| {
            let is_root = group == GroupId::ROOT;
            let is_short = |server: ServerId| self.memory_of(server).level() >= MemoryLevel::Short;
            let is_pinned =
                root.layout.placement(group).is_some_and(|placement| !placement.pinned.is_empty());
            let weighed = WeighedGroup {
                weight: self.weight_of(group, root)?,
                slots: slots.get(&group).copied().unwrap_or(0),
                is_avoided: (is_root && is_root_wide)
                    || root.layout.servers_of(group, &view.answer.members).into_iter().any(is_short),
                is_removable: root.layout.is_added_by(group, NONCE) && !is_pinned,
            };
            (is_root || self.leader_of(group).is_some()).then_some((group, weighed))
        };
        let kept = root.layout.ready_groups().filter(|group| root.layout.removal(*group).is_none());
        let groups = Vec::from_iter(kept.filter_map(weigh));
        let open = root.layout.groups().filter(|group| root.layout.removal(*group) <= Some(Removal::Leaving));
        WeighedCluster {
            is_complete: groups.len() == open.count(),
            groups: groups.into_iter().collect(),
            last_number: root.layout.last_group().0,
            servers: staying().count() as u64,
            budget_min: staying().map(|server| server.memory.budget).filter(|budget| *budget > 0).min(),
        }
    }

    /// Returns whether the step has changed anything. A later round repeats what has failed.
    pub(super) async fn take_step(&self, step: BalanceStep) -> bool {
        match step {
            BalanceStep::Add(group) => Box::pin(self.add_group(group, NONCE)).await.is_ok(),
            BalanceStep::Remove(group) => Box::pin(self.remove_group(group)).await.is_ok(),
            BalanceStep::Give { source, order } => {
                match self.ask(source, Give { order: Proto(order) }).await {
                    Ok(moved) => moved > 0,
                    Err(status) => {
                        let line = format!("cannot move slots out of group {}: {}", source.0, status.message);
                        self.env.note(Event::Note(line));
                        false
                    }
                }
            }
        }
    }
}
