//! Feeds the registry of a root group, or of another group, with heartbeats, damage, maintenance, slots and new terms.
//! After each step it must answer all questions as the model does. Time moves in steps that hit the timeouts exactly.

use super::placement::slice_id;
use super::workload::{Log, first_state, gain_slots};
use super::{Checked, Trial, draw_weights, ensure, one_in, pick_any, pick_ms, same, same_each};
use mooseng_core::id::{GroupId, PartId, ServerId, Slot};
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_meta_maintenance::registry::ServerLiveness::{Alive, Lost, Silent};
use mooseng_meta_maintenance::registry::{Heartbeat, Registry, RegistryConfig, RootReport, ServerSpace};
use mooseng_meta_state::command::{CommandKind, ModeChange};
use mooseng_meta_state::{Maintenance, State};
use mooseng_net::proto::groups::DamageReceipt;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::time::Duration;

const SERVERS: [ServerId; 3] = [ServerId(1), ServerId(2), ServerId(3)];
const SPANS_MS: [u64; 7] = [0, 500, 500, 1_000, 2_000, 3_000, 5_000];
pub(super) const DAMAGED_MAX: usize = 65_536;
const RELAYED_MAX: usize = 4_096;

/// What the leader has learnt in one term.
#[derive(Default)]
struct Term {
    number: u64,
    start: Instant,
    heartbeats: BTreeMap<ServerId, Heartbeat>,
    report: Option<RootReport>,
    /// The incarnation in which each damage was found, and whether it can be repaired.
    damage: BTreeMap<(PartId, ServerId), (u64, bool)>,
    /// How much of both limits on damage other slices have used up.
    filled: usize,
    /// The reports for each group, with the number of receipts that were issued before them.
    relayed: BTreeMap<GroupId, BTreeMap<(ServerId, PartId), usize>>,
    /// When the leader first saw the maintenance record with each log index.
    periods: BTreeMap<u64, Instant>,
}

struct Driver {
    registry: Registry,
    term: Term,
    now: Instant,
    state: State,
    /// A copy that a slow task may still use.
    older_state: State,
    gains: u64,
    receipts: Vec<DamageReceipt>,
}

pub(super) fn play(Trial { rng, log, .. }: &mut Trial) -> Checked {
    let mut driver = Driver::new(rng)?;
    let weights = draw_weights(rng, [10, 10, 20, 10, 10, 4, 1]);
    for _ in 0..200 {
        let (action, server) = (rng.weighted(&weights), *rng.pick(&SERVERS));
        let part = pick_any(rng, parts()).expect("there are parts");
        log.step(|| format!("action {action} for {part:?} on {server} at {}", driver.now));
        match action {
            0 => driver.now = driver.now + pick_ms(rng, &SPANS_MS),
            1 => driver.hear(rng, server),
            2 => driver.change_damage(rng, part, server)?,
            3 => driver.relay(rng, part, server)?,
            4 => driver.maintain(rng, server)?,
            5 => driver.gain_slot(rng)?,
            _ => driver.lead(driver.term.number + rng.below(2)),
        }
        SERVERS.iter().try_for_each(|server| driver.check(*server))?;
    }
    Ok(())
}

fn parts() -> impl Iterator<Item = PartId> {
    (1..=2).flat_map(|number| (0..3).map(move |index| PartId { slice: slice_id(number), index }))
}

/// Parts of slices that no run uses otherwise.
pub(super) fn filler_parts() -> impl Iterator<Item = PartId> {
    (1 << 30..).map(|number| PartId { slice: slice_id(number), index: 0 })
}

impl Driver {
    fn new(rng: &mut ChaCha8Rng) -> Checked<Self> {
        let registry = loop {
            let [heartbeat, silent_after, lost_after] = [(); 3].map(|()| pick_ms(rng, &SPANS_MS));
            let config = RegistryConfig { heartbeat, silent_after, lost_after };
            let is_valid = !heartbeat.is_zero() && [2 * heartbeat, silent_after, lost_after].is_sorted();
            same("the timeouts are valid", config.check().is_ok(), is_valid)?;
            if is_valid {
                break Registry::new(config);
            }
        };
        let mut state = first_state(GroupId(rng.between(1, 2)), 3);
        for server in SERVERS {
            state.commit(CommandKind::RegisterServer {
                server,
                process: server,
                kind: Default::default(),
                address: "host:1".into(),
                rack: "".into(),
            });
        }
        let (term, now, gains, receipts) = Default::default();
        let mut driver = Self { registry, term, now, older_state: state.clone(), state, gains, receipts };
        driver.lead(1);
        if one_in(rng, 40) {
            driver.fill_nearly();
        }
        Ok(driver)
    }

    fn fill_nearly(&mut self) {
        self.term.filled = DAMAGED_MAX - 3;
        let (server, mut parts) = (ServerId(9), filler_parts());
        parts.by_ref().take(self.term.filled).for_each(|part| self.registry.mark_unrepairable(part, server));
        parts.by_ref().take(self.term.filled).for_each(|part| self.registry.mark_damaged(part, server));
        parts.take(RELAYED_MAX - 1).for_each(|part| self.report_to(GroupId(2), part, server));
    }

    fn lead(&mut self, number: u64) {
        self.registry.lead_group(self.state.layout.group(), number, self.now);
        if number > self.term.number {
            let report = (self.state.layout.group() != GroupId::ROOT).then(RootReport::default);
            self.term = Term { number, start: self.now, report, ..Term::default() };
            self.older_state = self.state.clone();
        }
    }

    /// The root group receives a heartbeat, and another group a report.
    fn hear(&mut self, rng: &mut ChaCha8Rng, server: ServerId) {
        let space = ServerSpace { total: rng.word(), free: rng.word(), disk: rng.word() };
        let incarnation = rng.between(1, 3);
        self.term.heartbeats.insert(server, Heartbeat { at: self.now, space, incarnation });
        let Some(report) = &mut self.term.report else {
            return self.registry.record_heartbeat(server, incarnation, space, self.now);
        };
        let mut silences = BTreeMap::from(SERVERS.map(|server| (server, pick_ms(rng, &SPANS_MS))));
        silences.retain(|_, _| !one_in(rng, 5));
        self.term.heartbeats.retain(|server, _| silences.contains_key(server) && !one_in(rng, 5));
        let receipt = Some(DamageReceipt { term: 1, reports: rng.word() });
        *report = RootReport { listened: pick_ms(rng, &SPANS_MS), silences, receipt, gains: self.gains };
        self.registry.adopt(report.clone(), self.term.heartbeats.clone());
    }

    fn change_damage(&mut self, rng: &mut ChaCha8Rng, part: PartId, server: ServerId) -> Checked {
        let (registry, term) = (&mut self.registry, &mut self.term);
        let current = term.heartbeats.get(&server).map_or(0, |heartbeat| heartbeat.incarnation);
        match rng.weighted(&[8, 4, 8, 2, 1]) {
            0 => {
                registry.mark_damaged(part, server);
                term.add_damage((part, server), current, true);
            }
            1 => {
                registry.mark_unrepairable(part, server);
                for (key, (found, _)) in
                    term.damage.clone().into_iter().filter(|(key, _)| key.0.slice == part.slice)
                {
                    term.damage.remove(&key);
                    term.add_damage(key, found, false);
                }
                term.add_damage((part, server), current, false);
            }
            2 => {
                let incarnation = rng.between(1, 3);
                term.damage.retain(|key, (found, _)| (*key, *found) != ((part, server), incarnation));
                let is_intact = !term.damage.contains_key(&(part, server));
                same("the listing is trusted", registry.listed_intact(part, server, incarnation), is_intact)?;
            }
            3 => {
                registry.clear_damage(part, server);
                term.damage.remove(&(part, server));
            }
            _ => {
                registry.forget(|_, other| other == server);
                term.damage.retain(|(_, other), _| *other != server);
            }
        }
        Ok(())
    }

    fn report_to(&mut self, group: GroupId, part: PartId, server: ServerId) {
        self.registry.relay_damage(group, part, server);
        let waiting = self.term.relayed.entry(group).or_default();
        if waiting.len() < RELAYED_MAX {
            waiting.insert((server, part), self.receipts.len());
        }
    }

    /// A receipt covers the reports that its leader had received before issuing it.
    fn relay(&mut self, rng: &mut ChaCha8Rng, part: PartId, server: ServerId) -> Checked {
        let group = GroupId(rng.between(2, 3));
        if !one_in(rng, 3) {
            self.report_to(group, part, server);
            return Ok(());
        }
        let at = self.receipts.len().saturating_sub(rng.below(4) as usize);
        let (receipt, waiting) =
            (self.receipts.get(at).copied(), self.term.relayed.entry(group).or_default());
        waiting.retain(|_, issued| receipt.is_none() || at < *issued);
        let round = self.registry.damage_round(&self.state);
        let (reports, next) = self.registry.relayed_since(group, receipt);
        self.receipts.push(next);
        same(
            "servers repeat their reports",
            self.registry.damage_round(&self.state) > round,
            receipt.is_none(),
        )?;
        same_each("a relayed report", &reports, &Vec::from_iter(waiting.keys().copied()))
    }

    fn maintain(&mut self, rng: &mut ChaCha8Rng, server: ServerId) -> Checked {
        if one_in(rng, 3) {
            let change = ModeChange::Maintain { duration_ms: 2 * rng.pick(&SPANS_MS) };
            self.state.commit(CommandKind::ServerMode { server, change });
        }
        let records = Vec::from_iter(
            self.state.disks.modes().filter_map(|(server, mode)| Some((server, mode.maintenance?))),
        );
        if one_in(rng, 2) {
            self.registry.observe_maintenance(&self.state, self.now);
            self.registry
                .observe_maintenance(&std::mem::replace(&mut self.older_state, self.state.clone()), self.now);
            records
                .iter()
                .for_each(|(_, record)| _ = self.term.periods.entry(record.since).or_insert(self.now));
        }
        let mut due = Vec::new();
        for (server, record @ Maintenance { since, left_ms }) in records {
            let (start, length) =
                (*self.term.periods.get(&since).unwrap_or(&self.now), Duration::from_millis(left_ms));
            let left = (start + length).since(self.now);
            same("the rest of maintenance", self.registry.maintenance_left(server, record, self.now), left)?;
            if self.now >= start + length.min(self.registry.config().lost_after) {
                due.push((server, Maintenance { since, left_ms: left.as_millis() as u64 }));
            }
        }
        same("the countdowns", self.registry.countdowns(&self.state, self.now), due)
    }

    /// A new slot outdates the receipt for damage.
    fn gain_slot(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        if one_in(rng, 3) {
            let round = self.registry.damage_round(&self.state);
            let slots = (0..)
                .map_while(Slot::new)
                .filter(|slot| !self.state.layout.owns_slot(*slot))
                .take(1)
                .collect();
            gain_slots(&mut self.state, &slots, Vec::new());
            self.gains = self.state.layout.slot_gains();
            ensure!(
                self.registry.damage_round(&self.state) > round,
                "the new owner of a slot misses its damage"
            );
        }
        let report = self.term.report.as_ref().filter(|report| report.gains == self.gains);
        same("the receipt", self.registry.receipt(&self.state), report.and_then(|report| report.receipt))
    }

    fn check(&self, server: ServerId) -> Checked {
        let (Self { registry, term, .. }, now, config) = (self, self.now, self.registry.config());
        let heartbeat = term.heartbeats.get(&server);
        let (listened, known_silence) = match &term.report {
            Some(report) => (report.listened, report.silences.get(&server).copied()),
            None => (now.since(term.start), Some(now.since(heartbeat.map_or(term.start, |last| last.at)))),
        };
        let (silence, is_new) = (known_silence.unwrap_or_default(), listened < config.silent_after);
        let liveness = match heartbeat {
            Some(_) if silence < config.silent_after => Alive,
            _ if silence < config.lost_after => Silent,
            _ => Lost,
        };
        same("the silence", registry.silence(server, now), silence)?;
        same("the liveness", registry.liveness(server, now), liveness)?;
        same("the leader is new", registry.awaits_first_heartbeats(now), is_new)?;
        let known = known_silence.filter(|_| heartbeat.is_some() || !is_new).map(|_| liveness);
        same("the known liveness", registry.known_liveness(server, now), known)?;
        let mode = self.state.disks.mode(server);
        let shown = if liveness == Lost && mode.maintenance.is_some() { Silent } else { liveness };
        same("the liveness for operators", liveness.during(mode), shown)?;
        same("the space", registry.space(server), heartbeat.map(|last| last.space).unwrap_or_default())?;
        let is_same = heartbeat.map(|last| last.incarnation == 2);
        same("the incarnation is current", registry.is_current(server, 2), is_same != Some(false))?;
        same(
            "the id is taken",
            registry.is_taken(server, 2, now),
            is_same != Some(true) && silence < config.silent_after,
        )?;
        parts().try_for_each(|part| {
            same(
                "a part is damaged",
                registry.is_damaged(part, server),
                term.damage.contains_key(&(part, server)),
            )
        })
    }
}

impl Term {
    fn add_damage(&mut self, key: (PartId, ServerId), incarnation: u64, is_repairable: bool) {
        if self.filled + self.damage.values().filter(|(_, other)| *other == is_repairable).count()
            < DAMAGED_MAX
        {
            self.damage.entry(key).or_insert((incarnation, is_repairable));
        }
    }
}
