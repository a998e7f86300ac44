//! Leaders that do not know that they were replaced. They get and send messages, and answer their waiting requests.
//! They can neither commit an entry nor confirm their leadership.

use super::{Event, World};
use crate::transaction::{Context, Message, Output, TransactionLeader};
use mooseng_core::id::GroupId;
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use std::time::Duration;

/// Long enough for a coordinator to forget a commit record, and to be asked again.
const LIFETIME: Duration = Duration::from_millis(400);
const TICK: Duration = Duration::from_millis(50);

pub(super) struct Deposed {
    state: State,
    leader: TransactionLeader,
    until: Instant,
}

impl World {
    /// Takes the leader from a group.
    pub(super) fn depose(&mut self, id: GroupId) {
        let Some(leader) = self.group(id).leader.take() else { return };
        if self.deposed.is_empty() {
            self.schedule(TICK, Event::DeposedTick);
        }
        let state = self.group(id).state.clone();
        self.deposed.push(Deposed { state, leader, until: self.now + LIFETIME });
    }

    pub(super) fn tick_deposed(&mut self) -> Result<(), String> {
        self.deposed.retain(|deposed| self.now < deposed.until);
        if !self.deposed.is_empty() {
            self.schedule(TICK, Event::DeposedTick);
        }
        self.drive_deposed(|leader, cx| leader.tick(cx))
    }

    pub(super) fn deliver_to_deposed(
        &mut self,
        source: GroupId,
        target: GroupId,
        message: &Message,
    ) -> Result<(), String> {
        if self.deposed.is_empty() || !self.fault(50) {
            return Ok(());
        }
        self.drive_deposed(|leader, cx| {
            if cx.state.layout.group() == target && !message.needs_confirmed_leader() {
                leader.receive(cx, source, message.clone());
            }
        })
    }

    fn drive_deposed(
        &mut self,
        input: impl Fn(&mut TransactionLeader, &mut Context<'_>),
    ) -> Result<(), String> {
        let mut all = Vec::new();
        for Deposed { state, leader, .. } in &mut self.deposed {
            let mut outputs = Vec::new();
            input(leader, &mut Context { state, now: self.now, outputs: &mut outputs });
            outputs.retain(|output| !matches!(output, Output::Propose(_)));
            all.extend(outputs.into_iter().map(|output| (state.layout.group(), output)));
        }
        all.into_iter().try_for_each(|(id, output)| self.execute(id, output))
    }
}
