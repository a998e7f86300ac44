//! G9: drains, maintenance and retirements do what the operator ordered, and cost no data.
//!
//! The oracle keeps its own model of the orders in the log. [`orders`] checks each round of repair.

mod orders;

use crate::{Fact, Observation, Oracle, Promise, Violation, seconds};
use mooseng_core::event::Event;
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::ServerId;
use mooseng_core::namespace::{Op, Refusal};
use mooseng_core::setting::Drain;
use mooseng_core::time::Instant;
use mooseng_meta_state::ServerMode;
use mooseng_meta_state::command::{CommandKind, ModeChange, Reply};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Without faults, every client has learned of a drain by then, and has committed what it stored before.
const KNOWN_AFTER: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct Drains {
    /// Whether the machine is calm, and nothing has failed so far.
    is_undisturbed: bool,
    registered: BTreeSet<ServerId>,
    draining: BTreeSet<ServerId>,
    retired: BTreeSet<ServerId>,
    /// The servers that are retired or sealed.
    closed: BTreeSet<ServerId>,
    /// When each maintenance period began, and its length.
    maintenance: BTreeMap<ServerId, (Instant, Duration)>,
    /// When a server last registered or changed its mode.
    changed: Instant,
    /// The server that the last command has retired without force.
    just_retired: Option<ServerId>,
    modes: BTreeMap<ServerId, ServerMode>,
    /// The log index of the last change that a client made.
    last_outcome: u64,
}

impl Drains {
    pub fn new(is_calm: bool) -> Self {
        Self { is_undisturbed: is_calm, ..Self::default() }
    }

    fn command(&mut self, at: Instant, kind: &CommandKind, reply: &Reply) -> Result<(), String> {
        match (kind, reply) {
            (CommandKind::MovePart { target: Some(server), .. }, Reply::Done)
                if self.closed.contains(server) =>
            {
                return Err(format!("{server} takes no parts, but {kind:?} took effect"));
            }
            (CommandKind::RegisterServer { server, .. }, Reply::Done) if self.retired.contains(server) => {
                return Err(format!("{server} is retired, but {kind:?} took effect"));
            }
            (CommandKind::RegisterServer { server, .. }, Reply::Done) => {
                self.registered.insert(*server);
                self.changed = at;
            }
            (CommandKind::ServerMode { server, change }, Reply::Done) => {
                return self.change(at, *server, *change);
            }
            _ => {}
        }
        Ok(())
    }

    fn change(&mut self, at: Instant, server: ServerId, change: ModeChange) -> Result<(), String> {
        self.changed = at;
        match change {
            ModeChange::Drain(Drain::Off) => _ = self.draining.remove(&server),
            ModeChange::Drain(_) => _ = self.draining.insert(server),
            ModeChange::Maintain { duration_ms: 0 } => _ = self.maintenance.remove(&server),
            ModeChange::Maintain { duration_ms } => {
                self.maintenance.insert(server, (at, Duration::from_millis(duration_ms)));
            }
            ModeChange::CountDown(left) if left.left_ms > 0 => {}
            ModeChange::CountDown(_) => {
                let (began, length) = self.maintenance.remove(&server).unwrap_or_default();
                // The leader's clock may run 1 % fast.
                if at.since(began) < length * 98 / 100 {
                    let (after, length) = (seconds(at.since(began)), seconds(length));
                    return Err(format!("the maintenance of {server} ended after {after} of {length}"));
                }
            }
            ModeChange::Label(_) => {}
            ModeChange::Seal { .. } => _ = self.closed.insert(server),
            ModeChange::Unseal { .. } => _ = self.closed.remove(&server),
            ModeChange::Retire { .. } | ModeChange::RetireByForce => {
                self.closed.insert(server);
                let is_new = self.retired.insert(server);
                self.just_retired = (is_new && change != ModeChange::RetireByForce).then_some(server);
                self.registered.remove(&server);
                self.draining.remove(&server);
                self.maintenance.remove(&server);
            }
        }
        Ok(())
    }

    /// Checks the servers of the slices that a change has committed, or was refused for.
    fn commit(&self, at: Instant, slices: &[SliceInfo], refusal: Option<Refusal>) -> Result<(), String> {
        let on = |servers: &BTreeSet<ServerId>, info: &SliceInfo| {
            info.parts.iter().flatten().copied().find(|server| servers.contains(server))
        };
        match (slices.iter().find_map(|info| on(&self.closed, info)), refusal) {
            (Some(server), None) => {
                return Err(format!("a commit has a part on {server}, which is retired or sealed"));
            }
            (None, Some(Refusal::ServerRetired)) => {
                return Err("a commit was refused without a retired server".into());
            }
            _ if refusal.is_some() || !self.is_undisturbed || at < self.changed + KNOWN_AFTER => {
                return Ok(());
            }
            _ => {}
        }
        let staying = self.registered.difference(&self.draining).count();
        let avoidable = slices
            .iter()
            .filter(|info| info.parts.len() <= staying)
            .find_map(|info| on(&self.draining, info));
        avoidable.map_or(Ok(()), |server| Err(format!("a new part is on {server}, which is draining")))
    }

    fn check_state(
        &mut self,
        modes: &BTreeMap<ServerId, ServerMode>,
        slices: &[SliceInfo],
    ) -> Result<(), String> {
        let those = |is: fn(&ServerMode) -> bool| {
            modes.iter().filter(move |(_, mode)| is(mode)).map(|(server, _)| server)
        };
        if !those(ServerMode::is_draining).eq(&self.draining)
            || !those(|mode| mode.is_retired).eq(&self.retired)
            || !those(|mode| mode.maintenance.is_some()).eq(self.maintenance.keys())
        {
            return Err(format!("the modes {modes:?} do not follow from the operator's orders"));
        }
        self.modes = modes.clone();
        let Some(server) = self.just_retired.take() else { return Ok(()) };
        for info in slices.iter().filter(|info| info.parts.contains(&Some(server))) {
            let left = info.parts.iter().flatten().filter(|other| !self.retired.contains(other)).count();
            if self.is_undisturbed || left < usize::from(info.class.data()) {
                return Err(format!(
                    "{server} was retired with a part of {}, which has {left} left",
                    info.slice
                ));
            }
        }
        Ok(())
    }

    fn check_end(&self, slices: &[SliceInfo], racks: &BTreeMap<ServerId, String>) -> Result<(), String> {
        if let Some(server) = self.maintenance.keys().next() {
            return Err(format!("the maintenance of {server} does not end"));
        }
        slices.iter().find_map(|info| find_movable(info, racks, &self.modes)).map_or(Ok(()), Err)
    }
}

/// How many parts of the slice are in the rack of `server`, without the one on `source`.
pub(super) fn in_rack(
    info: &SliceInfo,
    racks: &BTreeMap<ServerId, String>,
    source: ServerId,
    server: ServerId,
) -> usize {
    let others = info.parts.iter().flatten().filter(|other| **other != source);
    others.filter(|other| racks.get(other) == racks.get(&server)).count()
}

/// Describes a part on a draining server that another server could take.
pub fn find_movable(
    info: &SliceInfo,
    racks: &BTreeMap<ServerId, String>,
    modes: &BTreeMap<ServerId, ServerMode>,
) -> Option<String> {
    let stays = |server| modes.get(&server).is_none_or(|mode| !mode.is_draining() && !mode.is_retired);
    info.parts.iter().flatten().find_map(|&source| {
        let drain = modes.get(&source).filter(|mode| mode.is_draining())?.drain;
        let target = racks.keys().copied().find(|&target| {
            let keeps_spread = in_rack(info, racks, source, target) <= in_rack(info, racks, source, source);
            stays(target)
                && !info.parts.contains(&Some(target))
                && (keeps_spread || drain == Drain::IgnoreRacks)
        })?;
        Some(format!("{source} is draining and keeps a part of {}, which {target} could take", info.slice))
    })
}

impl Oracle for Drains {
    fn identity(&self) -> (&'static str, Promise) {
        ("drains", Promise(9))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        self.is_undisturbed &= match seen.fact {
            Fact::WentDown { .. } | Fact::FaultBegan { .. } => false,
            Fact::Event { event: Event::Elected { .. }, .. } => self.registered.is_empty(),
            _ => true,
        };
        if let Fact::Operator(_) = seen.fact {
            self.changed = seen.at;
        }
        let checked = match seen.fact {
            Fact::Command { command, applied, .. } => match (&command.kind, &applied.reply) {
                // A retry repeats the outcome of an earlier index.
                (CommandKind::Mutate { op, .. }, Reply::Outcome { outcome, index })
                    if *index > self.last_outcome =>
                {
                    self.last_outcome = *index;
                    self.commit(seen.at, new_slices(op), outcome.as_ref().err().copied())
                }
                (kind, reply) => self.command(seen.at, kind, reply),
            },
            Fact::ServerModes { modes, slices } => self.check_state(modes, slices),
            Fact::RepairPlanned { round, .. } => orders::check(round),
            Fact::Drained { slices, racks } => self.check_end(slices, racks),
            _ => Ok(()),
        };
        checked.map_err(|what| self.violation(seen.at, what))
    }
}

fn new_slices(op: &Op) -> &[SliceInfo] {
    match op {
        Op::Commit { slices, .. } | Op::Compact { slices, .. } => slices,
        Op::StoreInline { slice, .. } | Op::Rewrite { slice, .. } => std::slice::from_ref(slice),
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, apply};
    use super::*;
    use mooseng_meta_state::Maintenance;

    fn passes(first: ModeChange, seconds: u64, second: CommandKind) -> bool {
        let (mut script, mut oracle) = (Script::new(), Drains::new(true));
        let first = CommandKind::ServerMode { server: ServerId(1), change: first };
        apply(&mut oracle, &script, (first, Reply::Done), &[]).unwrap();
        script.wait(Duration::from_secs(seconds));
        apply(&mut oracle, &script, (second, Reply::Done), &[]).is_ok()
    }

    #[test]
    fn maintenance_lasts_and_a_retirement_is_final() {
        let (server, maintain) = (ServerId(1), ModeChange::Maintain { duration_ms: 9_000 });
        let end = CommandKind::ServerMode {
            server,
            change: ModeChange::CountDown(Maintenance { since: 1, left_ms: 0 }),
        };
        assert!(passes(maintain, 9, end.clone()) && !passes(maintain, 8, end));
        let register = CommandKind::RegisterServer {
            server,
            process: server,
            kind: Default::default(),
            address: "x".into(),
            rack: "a".into(),
        };
        assert!(passes(maintain, 1, register.clone()) && !passes(ModeChange::RetireByForce, 1, register));
    }
}
