//! Chunk server registry: liveness, free space and damaged parts, as the leader learns them from heartbeats.
//! It is not replicated: a new leader starts empty and declares no server lost before `lost_after` has
//! passed. The leaders of groups other than the root receive no heartbeats, and adopt a [`RootReport`] instead.
//!
//! Pure: the time is an argument.

use crate::batch::SliceIds;
use crate::buckets::BucketRegistry;
use crate::trash::DiskPressure;
use mooseng_core::class::{Classes, StorageClass};
use mooseng_core::id::{GroupId, PartId, ServerId, SliceId, Slot};
use mooseng_core::label::Label;
use mooseng_core::placement::{FREE_BYTES_MIN, host_of, spare_bytes_min};
use mooseng_core::plant;
use mooseng_core::time::Instant;
use mooseng_meta_state::{ChunkServerRecord, Maintenance, ServerMode, SliceSets, State};
use mooseng_net::proto::cluster::{DiskCondition, DiskState};
use mooseng_net::proto::groups::DamageReceipt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Max damaged parts tracked, for repairable and unrepairable slices each. Reads and scrubs find the rest
/// again.
const DAMAGED_MAX: usize = 65_536;
/// Max damaged parts that wait for the leader of one other group. Its inventory scan finds the rest.
const RELAYED_MAX: usize = 4_096;
/// A disk that has been silent for this long is lost, even if it is being opened.
const OPENING_MAX: Duration = Duration::from_secs(30 * 60);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RegistryConfig {
    /// Interval between a chunk server's heartbeats.
    pub heartbeat: Duration,
    /// After this long without a heartbeat a server is silent: it gets no new parts.
    pub silent_after: Duration,
    /// After this long without a heartbeat a server is lost: its parts are rebuilt elsewhere.
    pub lost_after: Duration,
}

impl Default for RegistryConfig {
    fn default() -> Self {
        let heartbeat = Duration::from_millis(500);
        Self { heartbeat, silent_after: Duration::from_secs(3), lost_after: Duration::from_secs(60) }
    }
}

impl RegistryConfig {
    /// Checks that the timeouts are consistent.
    pub fn check(&self) -> Result<(), String> {
        if self.heartbeat.is_zero() || self.heartbeat * 2 > self.silent_after {
            return Err("silent_after: must be at least two heartbeat intervals".into());
        }
        if self.lost_after < self.silent_after {
            return Err("lost_after: must be at least silent_after".into());
        }
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ServerLiveness {
    Alive,
    Silent,
    Lost,
}

impl ServerLiveness {
    /// The liveness that operators see. A server in maintenance does not count as lost.
    pub fn during(self, mode: ServerMode) -> Self {
        if mode.maintenance.is_some() { self.min(Self::Silent) } else { self }
    }
}

/// A server's disk space, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ServerSpace {
    pub total: u64,
    pub free: u64,
    /// Identifies the file system; 0 if not reported.
    pub disk: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct Heartbeat {
    pub at: Instant,
    pub space: ServerSpace,
    /// The incarnation of the server process that sent it.
    pub incarnation: u64,
}

/// What the root group's leader knew at one time. It does not age: without a newer one, no server changes its liveness.
#[derive(Clone, Debug, Default)]
pub struct RootReport {
    /// For how long that leader had received heartbeats.
    pub listened: Duration,
    /// A server that is not listed may have registered since.
    pub silences: BTreeMap<ServerId, Duration>,
    pub receipt: Option<DamageReceipt>,
    /// Identifies the slots that the group had gained.
    pub gains: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Registry {
    config: RegistryConfig,
    term: u64,
    /// When this leader started to receive heartbeats.
    started: Instant,
    heartbeats: BTreeMap<ServerId, Heartbeat>,
    /// In the root group: the last report on each disk, and its time.
    conditions: BTreeMap<ServerId, (Instant, DiskCondition)>,
    /// Damaged parts, each with the server incarnation in which the damage was found.
    damaged: BTreeMap<(PartId, ServerId), u64>,
    /// Damaged parts of slices that have too few healthy parts, unless a lost server returns. They have their
    /// own limit: a lost disk may hold millions of them, and repair of other slices must continue.
    beyond_repair: BTreeMap<(PartId, ServerId), u64>,
    /// When this leader first saw the current maintenance record of each server, by the record's log index.
    maintenance_seen: BTreeMap<ServerId, (u64, Instant)>,
    /// The slices whose part a server does not have. They need no limit: they take at most the memory of the state's
    /// index. So an emptied disk is known in full.
    missing: SliceSets<ServerId>,
    missing_pruned: Option<(ServerId, u64)>,
    /// `None` in the root group.
    adopted: Option<RootReport>,
    /// In the root group: reports of damaged parts for which their group has sent no receipt, each with its number.
    relayed: BTreeMap<GroupId, BTreeMap<(ServerId, PartId), u64>>,
    relayed_count: u64,
    /// How often a group has asked without a receipt, and so lacked the older reports.
    fresh_starts: u64,
    pub trash: DiskPressure,
    pub buckets: BucketRegistry,
    /// The root group's definitions. A new leader of another group has none until its first report.
    pub classes: Arc<Classes>,
    classes_hash: Option<u128>,
}

impl Registry {
    pub fn new(config: RegistryConfig) -> Self {
        assert_eq!(config.check(), Ok(()));
        Self { config, ..Self::default() }
    }

    pub fn config(&self) -> &RegistryConfig {
        &self.config
    }

    pub fn term(&self) -> u64 {
        self.term
    }

    /// Sets the leader's term. A new term resets the registry.
    pub fn lead(&mut self, term: u64, now: Instant) {
        if term != self.term {
            let started = plant!("new-leader-declares-servers-lost", now, self.started);
            let trash = plant!(
                "new-leader-expects-no-space",
                DiskPressure::of_new_leader(now),
                DiskPressure::default()
            );
            *self = Self { term, started, trash, ..Self::new(self.config) };
        }
    }

    /// Like [`Self::lead`], for any group.
    pub fn lead_group(&mut self, group: GroupId, term: u64, now: Instant) {
        self.lead(term, now);
        if group != GroupId::ROOT {
            self.adopted.get_or_insert_default();
        }
    }

    /// Records a heartbeat of a registered server.
    pub fn record_heartbeat(&mut self, server: ServerId, incarnation: u64, space: ServerSpace, now: Instant) {
        self.heartbeats.insert(server, Heartbeat { at: now, space, incarnation });
    }

    /// Records what a chunk server reports of a disk, which need not serve.
    pub fn record_condition(&mut self, server: ServerId, condition: DiskCondition, now: Instant) {
        self.conditions.insert(server, (now, condition));
    }

    /// `None` without a recent report.
    pub fn condition(&self, server: ServerId, now: Instant) -> Option<&DiskCondition> {
        let (at, condition) = self.conditions.get(&server)?;
        (now.since(*at) < self.config.silent_after).then_some(condition)
    }

    pub fn heartbeat(&self, server: ServerId) -> Option<Heartbeat> {
        self.heartbeats.get(&server).copied()
    }

    pub fn started(&self) -> Instant {
        self.started
    }

    /// Replaces the heartbeats with those that the root group's leader has received.
    pub fn adopt(&mut self, report: RootReport, heartbeats: BTreeMap<ServerId, Heartbeat>) {
        (self.adopted, self.heartbeats) = (Some(report), heartbeats);
    }

    /// False if the server may have registered after the adopted report.
    pub fn knows(&self, server: ServerId) -> bool {
        server.is_bucket() || self.adopted.as_ref().is_none_or(|report| report.silences.contains_key(&server))
    }

    /// Keeps the report of a damaged part for the group that owns its slot.
    pub fn relay_damage(&mut self, group: GroupId, part: PartId, server: ServerId) {
        let waiting = self.relayed.entry(group).or_default();
        if waiting.len() < RELAYED_MAX {
            self.relayed_count += 1;
            waiting.insert((server, part), self.relayed_count);
        }
    }

    /// Drops the reports that a group has received. Returns the others, and the receipt for them.
    pub fn relayed_since(
        &mut self,
        group: GroupId,
        receipt: Option<DamageReceipt>,
    ) -> (Vec<(ServerId, PartId)>, DamageReceipt) {
        self.fresh_starts += u64::from(receipt.is_none());
        let received =
            receipt.filter(|receipt| receipt.term == self.term).map_or(0, |receipt| receipt.reports);
        let waiting = self.relayed.get_mut(&group).map(|waiting| {
            waiting.retain(|_, number| *number > received);
            waiting.keys().copied().collect()
        });
        (waiting.unwrap_or_default(), DamageReceipt { term: self.term, reports: self.relayed_count })
    }

    /// Grows whenever the chunk servers must repeat their reports of damage. The new owner of a slot and the root
    /// group learn of a move at different times, so both count.
    pub fn damage_round(&self, root: &State) -> u64 {
        self.fresh_starts + root.layout.slot_table().moves()
    }

    /// The receipt for the reports of damage that this leader has adopted, unless it has gained slots since.
    pub fn receipt(&self, state: &State) -> Option<DamageReceipt> {
        self.adopted.as_ref().filter(|report| report.gains == state.layout.slot_gains())?.receipt
    }

    /// Could another incarnation still be using this server id?
    pub fn is_taken(&self, server: ServerId, incarnation: u64, now: Instant) -> bool {
        let latest = self.heartbeats.get(&server);
        latest.is_none_or(|latest| latest.incarnation != incarnation)
            && self.silence(server, now) < self.config.silent_after
    }

    /// False if the last heartbeat with this server id came from another incarnation.
    pub fn is_current(&self, server: ServerId, incarnation: u64) -> bool {
        self.heartbeats.get(&server).is_none_or(|latest| latest.incarnation == incarnation)
    }

    /// Records that a part is damaged on its assigned server.
    pub fn mark_damaged(&mut self, part: PartId, server: ServerId) {
        if self.damaged.len() < DAMAGED_MAX && !self.is_damaged(part, server) {
            self.damaged.insert((part, server), self.incarnation_of(server));
        }
    }

    fn incarnation_of(&self, server: ServerId) -> u64 {
        self.heartbeats.get(&server).map_or(0, |latest| latest.incarnation)
    }

    /// Records a damaged part whose slice has too few healthy parts to rebuild it. The slice's other damaged
    /// parts become unrepairable as well.
    pub fn mark_unrepairable(&mut self, part: PartId, server: ServerId) {
        let first = (PartId { index: 0, ..part }, ServerId(0));
        let last = (PartId { index: u8::MAX, ..part }, ServerId(u64::MAX));
        let own = ((part, server), self.incarnation_of(server));
        // They leave `damaged` even if `beyond_repair` is full: it must keep its capacity for repairable damage.
        for (key, incarnation) in self.damaged.extract_if(first..=last, |_, _| true).chain([own]) {
            if self.beyond_repair.len() < DAMAGED_MAX {
                self.beyond_repair.entry(key).or_insert(incarnation);
            }
        }
    }

    /// Records that a server does not have its part of a slice.
    pub fn mark_missing(&mut self, slice: SliceId, server: ServerId) {
        self.missing.set_slice(server, slice, true);
    }

    /// Is the part damaged or missing on its assigned server?
    pub fn is_damaged(&self, part: PartId, server: ServerId) -> bool {
        self.damaged_in(part, server).is_some() || self.missing.has_slice(server, part.slice)
    }

    /// Lists that together have all slices from `from` on with a damaged or missing part.
    pub(crate) fn faulty_slices(&self, from: Option<SliceId>) -> Vec<SliceIds<'_>> {
        let slice = from.unwrap_or(SliceId::first_in(Slot::default()));
        let first = (PartId { slice, index: 0 }, ServerId(0));
        let mut lists: Vec<SliceIds<'_>> = Vec::new();
        for parts in [&self.damaged, &self.beyond_repair] {
            lists.push(Box::new(parts.range(first..).map(|((part, _), _)| part.slice)));
        }
        for server in self.missing.set_keys() {
            lists.push(Box::new(self.missing.slices(server, from)));
        }
        lists
    }

    /// The slots in which a server has damaged or missing parts.
    pub fn faulty_slots(&self, server: ServerId) -> BTreeSet<Slot> {
        let damaged = self.damaged.keys().chain(self.beyond_repair.keys()).filter(|(_, of)| *of == server);
        let missing = std::iter::successors(self.missing.slices(server, None).next(), |slice| {
            let in_next_slot = SliceId::new(slice.region(), Slot::new(slice.slot().get() + 1)?, 1)?;
            self.missing.slices(server, Some(in_next_slot)).next()
        });
        damaged.map(|(part, _)| part.slice).chain(missing).map(SliceId::slot).collect()
    }

    /// Forgets some of the missing parts that are no longer assigned to their server.
    pub fn prune_missing(&mut self, state: &State, slices_max: usize) {
        let is_stale =
            |server, slice| state.data.live().get(&slice).is_none_or(|live| !live.servers.holds(server));
        self.missing.prune(&mut self.missing_pruned, slices_max, is_stale);
    }

    fn damaged_in(&self, part: PartId, server: ServerId) -> Option<u64> {
        let key = (part, server);
        self.damaged.get(&key).or_else(|| self.beyond_repair.get(&key)).copied()
    }

    /// Handles a part that a server lists as intact. Returns false if the damage was found in another
    /// incarnation: a restarted server forgets its findings and must verify the part again.
    pub fn listed_intact(&mut self, part: PartId, server: ServerId, incarnation: u64) -> bool {
        let is_trusted = self.damaged_in(part, server).is_none_or(|found| found == incarnation);
        if is_trusted {
            self.clear_damage(part, server);
        }
        is_trusted
    }

    /// Clears the damage record of a part that was rebuilt or verified.
    pub fn clear_damage(&mut self, part: PartId, server: ServerId) {
        self.damaged.remove(&(part, server));
        self.beyond_repair.remove(&(part, server));
        self.missing.set_slice(server, part.slice, false);
    }

    /// Drops the damage records that match the predicate.
    pub fn forget(&mut self, is_stale: impl Fn(PartId, ServerId) -> bool) {
        self.damaged.retain(|(part, server), _| !is_stale(*part, *server));
        self.beyond_repair.retain(|(part, server), _| !is_stale(*part, *server));
    }

    /// The time since the server's last heartbeat, or else since the start of this leader's term. While a disk is
    /// being opened, this stops short of `lost_after`.
    pub fn silence(&self, server: ServerId, now: Instant) -> Duration {
        let Some(report) = &self.adopted else {
            let silence = now.since(self.heartbeats.get(&server).map_or(self.started, |latest| latest.at));
            let is_opening =
                || self.condition(server, now).is_some_and(|disk| disk.state() == DiskState::Opening);
            if (self.config.lost_after..OPENING_MAX).contains(&silence) && is_opening() {
                return self.config.silent_after;
            }
            return silence;
        };
        report.silences.get(&server).copied().unwrap_or(Duration::ZERO)
    }

    pub fn liveness(&self, server: ServerId, now: Instant) -> ServerLiveness {
        if server.is_bucket() {
            let is_served = self.buckets.server_of(server, now).is_some();
            return if is_served { ServerLiveness::Alive } else { ServerLiveness::Silent };
        }
        let silence = self.silence(server, now);
        if silence >= self.config.lost_after {
            ServerLiveness::Lost
        } else if silence >= self.config.silent_after || !self.heartbeats.contains_key(&server) {
            ServerLiveness::Silent
        } else {
            ServerLiveness::Alive
        }
    }

    /// Like [`Self::liveness`], but `None` while a new leader waits for the server's first heartbeat.
    pub fn known_liveness(&self, server: ServerId, now: Instant) -> Option<ServerLiveness> {
        let is_known = self.heartbeats.contains_key(&server) || !self.awaits_first_heartbeats(now);
        (is_known && self.knows(server)).then(|| self.liveness(server, now))
    }

    /// Is this leader so new that a live server may not have reported to it yet?
    pub fn awaits_first_heartbeats(&self, now: Instant) -> bool {
        self.adopted.as_ref().map_or(now.since(self.started), |report| report.listened)
            < self.config.silent_after
    }

    /// Starts the clock of each maintenance record that is new to this leader.
    pub fn observe_maintenance(&mut self, state: &State, now: Instant) {
        self.maintenance_seen.retain(|server, _| state.disks.get(*server).is_some());
        for (server, mode) in state.disks.modes() {
            let Some(Maintenance { since, .. }) = mode.maintenance else { continue };
            let seen = self.maintenance_seen.entry(server).or_insert((since, now));
            if seen.0 < since {
                *seen = plant!("renewed-maintenance-keeps-old-clock", (since, now), (since, seen.1));
            }
        }
    }

    /// The rest of a maintenance period on this leader's clock.
    pub fn maintenance_left(&self, server: ServerId, record: Maintenance, now: Instant) -> Duration {
        let seen = self.maintenance_seen.get(&server).filter(|(since, _)| *since == record.since);
        let start = seen.map_or(now, |(_, at)| *at);
        Duration::from_millis(record.left_ms).saturating_sub(now.since(start))
    }

    /// The maintenance periods whose rest the log must record: those that are over, and each other one after every
    /// `lost_after`. So a change of leader prolongs a period by little more than that.
    pub fn countdowns(&self, state: &State, now: Instant) -> Vec<(ServerId, Maintenance)> {
        let due = state.disks.modes().filter_map(|(server, mode)| {
            let record = mode.maintenance?;
            let left_ms = self.maintenance_left(server, record, now).as_millis() as u64;
            let is_due =
                left_ms == 0 || Duration::from_millis(record.left_ms - left_ms) >= self.config.lost_after;
            is_due.then_some((server, Maintenance { left_ms, ..record }))
        });
        due.collect()
    }

    /// Keeps [`Self::classes`] current in the root group.
    pub fn observe_classes(&mut self, state: &State) {
        let hash = state.classes.records_hash();
        if state.layout.group() == GroupId::ROOT && self.classes_hash.replace(hash) != Some(hash) {
            self.classes = Arc::new(state.classes.all());
        }
    }

    /// Can so many disks of the pool take parts that could also stay where they are?
    pub fn pool_has_space(&self, state: &State, pool: Option<Label>, parts: u8, now: Instant) -> bool {
        let suitable = disks_of_pool(state, pool).filter(|(server, _)| self.takes_parts(*server, now));
        suitable.take(parts.into()).count() == usize::from(parts)
    }

    /// Like [`Self::pool_has_space`], for a rewrite. If a backup holds the old parts, a rewrite frees nothing. It must
    /// then stop before the trash gives way.
    pub(crate) fn pool_takes_rewrites(
        &self,
        state: &State,
        pool: Option<Label>,
        parts: u8,
        now: Instant,
    ) -> bool {
        let is_ample = |space: ServerSpace| space.free >= ample_bytes_min(space.total);
        let suitable = disks_of_pool(state, pool).filter(|(server, _)| {
            self.takes_parts(*server, now) && (state.data.held_count() == 0 || is_ample(self.space(*server)))
        });
        suitable.take(parts.into()).count() == usize::from(parts)
    }

    /// Would a new slice in the pool depend on one host, only because disks of other hosts are silent or full?
    pub(crate) fn pool_lacks_hosts(
        &self,
        state: &State,
        pool: Option<Label>,
        class: StorageClass,
        now: Instant,
    ) -> bool {
        let survives_host = |is_usable: &dyn Fn(ServerId) -> bool| {
            let mut hosts = BTreeMap::<&str, u8>::new();
            let usable = disks_of_pool(state, pool).filter(|(server, _)| is_usable(*server));
            let counted = usable.filter(|(_, disk)| {
                let parts = hosts.entry(host_of(&disk.address)).or_default();
                *parts = parts.saturating_add(1);
                *parts <= class.parity()
            });
            counted.take(class.parts().into()).count() == usize::from(class.parts())
        };
        !survives_host(&|server| self.takes_parts(server, now)) && survives_host(&|_| true)
    }

    fn takes_parts(&self, server: ServerId, now: Instant) -> bool {
        self.has_spare_space(server) && self.liveness(server, now) == ServerLiveness::Alive
    }

    pub(crate) fn has_spare_space(&self, server: ServerId) -> bool {
        let space = self.space(server);
        space.free >= spare_bytes_min(space.total)
    }

    /// Groups other than the root know the exact free space only during a rebalance. Otherwise a disk with space to
    /// spare counts as empty there.
    pub fn space(&self, server: ServerId) -> ServerSpace {
        self.heartbeats.get(&server).map_or(ServerSpace::default(), |latest| latest.space)
    }
}

/// About 15 % of a disk. The trash gives way only below 10 %.
pub(crate) fn ample_bytes_min(total: u64) -> u64 {
    spare_bytes_min(total) + FREE_BYTES_MIN + total / 7
}

fn disks_of_pool(state: &State, pool: Option<Label>) -> impl Iterator<Item = (ServerId, &ChunkServerRecord)> {
    let in_pool = state.disks.all().filter(move |(_, disk)| disk.is_in(pool));
    in_pool.filter(|(server, _)| !state.disks.mode(*server).is_draining())
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_meta_state::fixtures::at_second;

    const SPACE: ServerSpace = ServerSpace { total: 100, free: 40, disk: 7 };

    fn registry() -> Registry {
        let mut registry = Registry::new(RegistryConfig::default());
        registry.lead(1, at_second(100));
        registry
    }

    #[test]
    fn server_goes_from_alive_to_silent_to_lost_and_back() {
        let mut registry = registry();
        let server = ServerId(1);
        registry.record_heartbeat(server, 1, SPACE, at_second(100));
        let liveness = |registry: &Registry, seconds| registry.liveness(server, at_second(seconds));
        assert_eq!([100, 102].map(|seconds| liveness(&registry, seconds)), [ServerLiveness::Alive; 2]);
        assert_eq!([103, 159].map(|seconds| liveness(&registry, seconds)), [ServerLiveness::Silent; 2]);
        assert_eq!(liveness(&registry, 160), ServerLiveness::Lost);
        registry.record_heartbeat(server, 1, SPACE, at_second(170));
        assert_eq!((liveness(&registry, 171), registry.space(server)), (ServerLiveness::Alive, SPACE));
    }

    /// Otherwise every election would trigger a rebuild of all parts.
    #[test]
    fn new_leader_waits_the_full_timeout_before_declaring_a_server_lost() {
        let mut registry = registry();
        let (known, never) = (ServerId(1), ServerId(2));
        registry.record_heartbeat(known, 1, SPACE, at_second(100));
        assert_eq!(registry.liveness(never, at_second(101)), ServerLiveness::Silent);
        registry.lead(2, at_second(500));
        for server in [known, never] {
            assert_eq!(registry.liveness(server, at_second(500)), ServerLiveness::Silent);
            assert_eq!(registry.liveness(server, at_second(559)), ServerLiveness::Silent);
            assert_eq!(registry.liveness(server, at_second(560)), ServerLiveness::Lost);
        }
        registry.record_heartbeat(known, 1, SPACE, at_second(561));
        registry.lead(2, at_second(562));
        let liveness = registry.liveness(known, at_second(562));
        assert_eq!(liveness, ServerLiveness::Alive, "the same term resets nothing");
    }

    #[test]
    fn damage_is_tracked_per_part_and_server() {
        let mut registry = registry();
        let part = |index| PartId { slice: SliceId::from_raw(7).unwrap(), index };
        registry.mark_damaged(part(1), ServerId(1));
        assert!(registry.is_damaged(part(1), ServerId(1)));
        assert!(!registry.is_damaged(part(1), ServerId(2)) && !registry.is_damaged(part(0), ServerId(1)));
        registry.clear_damage(part(1), ServerId(1));
        assert!(!registry.is_damaged(part(1), ServerId(1)));
    }

    #[test]
    fn damage_record_survives_a_chunk_server_restart() {
        let mut registry = registry();
        let (server, part) = (ServerId(1), PartId { slice: SliceId::from_raw(7).unwrap(), index: 0 });
        assert!(registry.listed_intact(part, server, 1));
        registry.record_heartbeat(server, 1, SPACE, at_second(100));
        registry.mark_damaged(part, server);
        registry.record_heartbeat(server, 2, SPACE, at_second(101));
        registry.mark_unrepairable(part, server);
        assert!(!registry.listed_intact(part, server, 2) && registry.is_damaged(part, server));
        assert!(registry.listed_intact(part, server, 1), "verified again");
        assert!(!registry.is_damaged(part, server));
    }

    #[test]
    fn unrepairable_damage_does_not_displace_repairable_damage() {
        let mut registry = registry();
        let part = |slice, index| PartId { slice: SliceId::from_raw(slice).unwrap(), index };
        for slice in 1..=2 * DAMAGED_MAX as u64 {
            registry.mark_damaged(part(slice, 0), ServerId(1));
            registry.mark_unrepairable(part(slice, 1), ServerId(2));
        }
        let next = part(2 * DAMAGED_MAX as u64 + 1, 0);
        registry.mark_damaged(next, ServerId(1));
        assert!(registry.is_damaged(next, ServerId(1)));
    }

    #[test]
    fn inconsistent_timeouts_are_rejected() {
        let default = RegistryConfig::default();
        let second = Duration::from_secs(1);
        assert!(RegistryConfig { silent_after: second / 2, ..default }.check().is_err());
        assert!(RegistryConfig { lost_after: second, ..default }.check().is_err());
        assert!(RegistryConfig { heartbeat: Duration::ZERO, ..default }.check().is_err());
    }

    #[test]
    fn server_id_is_taken_while_its_incarnation_is_alive() {
        let (server, mut registry) = (ServerId(7), registry());
        assert!(registry.is_taken(server, 1, at_second(101)), "a new leader has no heartbeats yet");
        assert!(!registry.is_taken(server, 1, at_second(103)));
        assert!(registry.is_current(server, 1) && registry.is_current(server, 2));
        registry.record_heartbeat(server, 1, SPACE, at_second(110));
        assert!(registry.is_current(server, 1) && !registry.is_current(server, 2));
        assert!(
            !registry.is_taken(server, 1, at_second(111)) && registry.is_taken(server, 2, at_second(111))
        );
        assert!(!registry.is_taken(server, 2, at_second(113)), "the old incarnation timed out");
    }

    #[test]
    fn an_opening_disk_is_not_lost_for_half_an_hour() {
        let mut registry = Registry::new(RegistryConfig::default());
        let disk = ServerId(101);
        for (state, seconds, expected) in [
            (DiskState::Opening, 100, ServerLiveness::Silent),
            (DiskState::Stalled, 200, ServerLiveness::Lost),
            (DiskState::Opening, 1_799, ServerLiveness::Silent),
            (DiskState::Opening, 1_800, ServerLiveness::Lost),
        ] {
            let now = Instant::ZERO + Duration::from_secs(seconds);
            registry.record_condition(disk, DiskCondition { state: state.into(), ..Default::default() }, now);
            assert_eq!(registry.liveness(disk, now), expected, "{state:?} after {seconds} s");
            assert_eq!(registry.liveness(disk, now + Duration::from_secs(3)), ServerLiveness::Lost);
        }
    }
}
