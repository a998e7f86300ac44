//! Injects a plan's faults, and passes the servers' events to the model.

use super::HostsRun;
use crate::lock;
use crate::machine::{Control, Fault, NodeId, SimEvent};
use crate::plan::{Milestone, renamed};
use mooseng_core::env::sleep;
use mooseng_core::event::Event;

/// Resolves roles, and spares the nodes that are off: a restart would start them against the operator's will.
fn inject(control: &Control, fault: &Fault, leader: Option<NodeId>) {
    let Some(leader) = leader.map(|node| control.name(node)) else { return };
    let fault = renamed(fault, &|name: &str| {
        Some(if control.node(name).is_some() { name } else { &leader }.to_owned())
    });
    let is_up = |name: &&str| control.node(name).is_some_and(|node| control.is_up(node));
    if let Some(fault) = fault.filter(|fault| fault.nodes().iter().all(is_up)) {
        control.apply(&fault).expect("the node was added");
    }
}

impl HostsRun<'_> {
    pub(super) fn start_faults(&mut self) {
        let (timed, triggered): (Vec<_>, Vec<_>) =
            self.plan.faults.iter().cloned().partition(|planned| planned.when.after.is_none());
        for planned in timed {
            let (env, control, model) =
                (self.sim.env(self.client), self.sim.control().clone(), self.model.clone());
            self.sim.spawn(self.client, "fault", async move {
                sleep(&env, planned.when.wait).await;
                let leader = lock(&model).target();
                inject(&control, &planned.fault, leader);
            });
        }
        let (model, mut changes) = (self.model.clone(), 0);
        self.sim.on_event(Box::new(move |seen, control| {
            let (Some(node), SimEvent::Logic(event)) = (seen.node, &seen.event) else { return };
            lock(&model).observe(node, event, seen.time);
            let leader = lock(&model).target();
            if matches!(event, Event::Members { .. }) && leader == Some(node) {
                changes += 1;
                let due = triggered
                    .iter()
                    .filter(|planned| planned.when.after == Some((Milestone::Members, changes)));
                due.for_each(|planned| inject(control, &planned.fault, leader));
            }
        }));
    }
}
