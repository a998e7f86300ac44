//! G9: chunk servers follow the cluster-wide settings in the log, without a restart.
//!
//! In the end, each server must report the right limits. While nothing fails, the moves to a server must also take as
//! long as `repair.rate` demands.

use crate::{Fact, Observation, Oracle, Promise, Violation, seconds};
use mooseng_core::event::Event;
use mooseng_core::id::ServerId;
use mooseng_core::setting::Setting;
use mooseng_core::time::Instant;
use mooseng_meta_state::command::{CommandKind, Reply};
use std::collections::BTreeMap;
use std::time::Duration;

/// Without faults, every chunk server knows a setting after two heartbeats.
const KNOWN_AFTER: Duration = Duration::from_secs(1);
/// How far a server's rebuilds may run ahead of the rate.
const BURST: Duration = Duration::from_millis(20);

/// A limit of a chunk server: by its own configuration, and as it reports it.
#[derive(Clone, Copy, Debug)]
pub struct RateInForce {
    pub server: ServerId,
    pub setting: Setting,
    pub own: u64,
    pub in_force: u64,
}

#[derive(Default)]
pub struct Settings {
    is_undisturbed: bool,
    /// The value of each setting, and when it was committed.
    values: BTreeMap<Setting, (u64, Instant)>,
    /// When the last round of repair was planned, and the length of the shortest slice then.
    round: Option<(Instant, u32)>,
    /// The moves to each server since.
    moves: BTreeMap<ServerId, u32>,
}

impl Settings {
    pub fn new(is_calm: bool) -> Self {
        Self { is_undisturbed: is_calm, ..Self::default() }
    }

    fn check_move(&mut self, at: Instant, target: ServerId) -> Result<(), String> {
        let moves = self.moves.entry(target).or_default();
        let earlier = std::mem::replace(moves, *moves + 1);
        let known = self.values.get(&Setting::RepairRate).zip(self.round);
        let Some((&(rate, set_at), (planned, length))) = known else { return Ok(()) };
        let time_min = Duration::from_nanos(u64::from(length) * 1_000_000_000 / rate) * earlier;
        // The server's clock may run 1 % fast.
        if self.is_undisturbed
            && planned >= set_at + KNOWN_AFTER
            && at.since(planned) + BURST < time_min * 98 / 100
        {
            let (moves, time) = (earlier + 1, seconds(at.since(planned)));
            return Err(format!("{target} got {moves} parts in {time}, although repair.rate is {rate}"));
        }
        Ok(())
    }

    fn check_rate(&self, rate: &RateInForce) -> Result<(), String> {
        let RateInForce { server, setting, own, in_force } = *rate;
        match self.values.get(&setting).map_or(own, |(value, _)| *value) {
            expected if expected == in_force => Ok(()),
            expected => Err(format!("{} is {in_force} on {server}, instead of {expected}", setting.name())),
        }
    }
}

impl Oracle for Settings {
    fn identity(&self) -> (&'static str, Promise) {
        ("settings", Promise(9))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        let mut checked = Ok(());
        match seen.fact {
            Fact::WentDown { .. } | Fact::FaultBegan { .. } => self.is_undisturbed = false,
            Fact::Event { event: Event::Elected { .. }, .. } => self.is_undisturbed &= self.round.is_none(),
            Fact::RepairPlanned { round, .. } => {
                self.round = Some((seen.at, round.slices.iter().map(|info| info.length).min().unwrap_or(0)));
                self.moves.clear();
            }
            Fact::Command { command, applied, .. } if applied.reply == Reply::Done => match command.kind {
                CommandKind::SetSetting { setting, value: Some(value), .. } => {
                    self.values.insert(setting, (value, seen.at));
                }
                CommandKind::SetSetting { setting, value: None, .. } => _ = self.values.remove(&setting),
                CommandKind::MovePart { target: Some(target), .. } => {
                    checked = self.check_move(seen.at, target)
                }
                _ => {}
            },
            Fact::Rates { rates } => checked = rates.iter().try_for_each(|rate| self.check_rate(rate)),
            _ => {}
        }
        checked.map_err(|what| self.violation(seen.at, what))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, apply, feed};
    use super::*;

    #[test]
    fn a_setting_overrides_the_own_value_until_it_is_reset() {
        let (script, mut oracle, setting) = (Script::new(), Settings::new(true), Setting::ScrubRate);
        for (value, expected) in [(Some(7), 7), (None, 5)] {
            apply(&mut oracle, &script, (CommandKind::set(setting, value), Reply::Done), &[]).unwrap();
            for in_force in [5, 7] {
                let rates = [RateInForce { server: ServerId(1), setting, own: 5, in_force }];
                assert_eq!(
                    feed(&mut oracle, &script, Fact::Rates { rates: &rates }).is_ok(),
                    in_force == expected
                );
            }
        }
    }
}
