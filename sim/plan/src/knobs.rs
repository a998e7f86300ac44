//! The cluster's limits and timings. Seeds also draw small values, so that runs cross boundaries. The
//! simulated machine has its own knobs.

use super::data::DataKnobs;
use super::upgrade::UpgradeKnobs;
use mooseng_core::extent::EXTENT_BYTES;
use mooseng_core::level::Level;
use mooseng_core::namespace::LINKS_MAX;
use mooseng_core::random::Rng;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use toml::{Table, Value};

/// The nodes of a run. The number of clients follows from the plan's step lists.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Topology {
    /// Clusters with their own CA. Each has all of the following, but may have fewer groups.
    pub regions: u32,
    /// This many of the last regions have only one metadata server, one group, one gateway and two chunk servers.
    pub minimal_regions: u32,
    /// A single region has none.
    pub gateways: u32,
    /// Initial voters of each group.
    pub servers: u32,
    /// Raft groups. Each has a replica on every metadata server.
    pub groups: u32,
    /// Servers that stand by to replace one that lost its state.
    pub spares: u32,
    /// Chunk servers, and the number of racks that they are spread over round-robin.
    pub chunk_servers: u32,
    pub racks: u32,
    /// Clients are mounts. Otherwise each client uses its own session directly.
    pub mounts: bool,
    /// Mounts run their steps concurrently. Otherwise they take turns.
    pub concurrent: bool,
}

impl Default for Topology {
    fn default() -> Self {
        Self {
            regions: 1,
            minimal_regions: 0,
            gateways: 2,
            servers: 3,
            groups: 1,
            spares: 0,
            chunk_servers: 0,
            racks: 1,
            mounts: false,
            concurrent: false,
        }
    }
}

impl Topology {
    /// These regions, each with the fewest nodes that work.
    pub(crate) fn minimal(self) -> Self {
        Self { servers: 1, groups: 1, gateways: 1, chunk_servers: 2, ..self }
    }

    /// The nodes of one region. Neighbours have different numbers of groups.
    pub(crate) fn of_region(self, region: u32) -> Self {
        if region > self.regions.saturating_sub(self.minimal_regions) {
            return self.minimal();
        }
        Self { groups: (self.groups + region).saturating_sub(2) % self.groups.max(1) + 1, ..self }
    }

    /// The number of voters that may be lost permanently.
    pub fn minority(&self) -> u32 {
        self.servers.saturating_sub(1) / 2
    }
}

/// The cluster's settings. The defaults match the daemons except for the journal, because zero-filling
/// full-size segments would dominate a run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Knobs {
    pub segment_bytes: u64,
    pub batch_bytes_max: u64,
    pub sector_bytes: u32,

    pub tick_ms: u64,
    pub heartbeat_ticks: u32,
    pub election_ms_min: u64,
    pub election_ms_max: u64,
    pub lease_ms: u64,
    /// The leader serves reads under its lease. Otherwise each read needs a quorum.
    pub lease_reads: bool,
    pub message_bytes_max: u64,
    pub inflight_messages_max: u32,
    /// A snapshot is taken when the log holds this many applied entries.
    pub snapshot_entries: u64,
    pub snapshot_chunk_bytes: u64,
    pub journal_pinned_bytes_max: u64,

    /// A voter that is silent for this long may be replaced or removed.
    pub voter_dead_ms: u64,
    /// Clients start with the addresses of the spares, too. Otherwise they must learn them.
    pub clients_know_spares: bool,
    /// Clients keep a connection to every metadata server, as mounts do.
    pub clients_connect_ahead: bool,
    pub session_lifetime_ms: u64,
    pub deadline_ms: u64,
    pub cached_replies_max: u32,
    /// Max changes in flight per client, independent of the servers' reply cache, and the number of steps
    /// that a client runs concurrently. Mounts that take turns run one.
    pub client_window: u32,
    pub concurrent_steps: u32,
    /// The number of clients that cache metadata, starting from the first.
    pub clients_caching: u32,
    /// The cache lease duration, how long clients wait for recalls, and how long a recalled item stays
    /// uncacheable.
    pub cache_lease_ms: u64,
    pub recall_poll_ms: u64,
    pub uncacheable_ms: u64,
    /// The mounts of steps and of volumes write behind. Steps then bear no fault.
    pub write_behind: bool,

    /// Max extents deleted per log entry, and max memory for extents.
    pub deleted_extents_max: u32,
    pub extent_bytes_max: u64,

    pub sessions_max: u64,
    /// Max requests queued or in flight in a group's task, and max queued messages.
    pub requests_max: u32,
    pub messages_max: u32,

    /// Limits per server: client connections, client calls in flight, and one-way calls from servers.
    pub rpc_connections_max: u32,
    pub rpc_calls_max: u32,
    pub rpc_one_way_calls_max: u32,
    /// Max frames in the send queue of one peer.
    pub rpc_queue_frames_max: u32,

    /// The share of all `limit!`s that have their small value. The seed decides which.
    pub small_limits_ppm: u32,

    /// The mean pause between two attacks; 0: no attackers.
    pub attack_pause_ms: u64,
    /// How long the leader issues capabilities under one key. With 0, it draws keys only for the first export.
    pub key_epoch_ms: u64,
    /// The pause between a server's checks that its group was not replaced. With 0, there are none.
    pub replaced_check_ms: u64,

    pub links_max: u32,
    /// Bits of a name's hash in its cookie; few make names collide.
    pub name_hash_bits: u32,
    /// The retention of the root directory, and the age from which a file goes into the trash.
    pub trash_seconds: u32,
    pub trash_age_seconds: u32,
    /// The first inode number to allocate, so that a run can start near 2^32 or near the maximum.
    pub inode_start: u64,
    /// The share of new directories that a leader places in another group. With 0, it follows its usual policy.
    pub remote_directories_percent: u32,
    /// The pause between two steps that spread the leaders of the groups. With 0, there are none.
    pub leader_balance_ms: u64,
    /// A group other than the root may quiesce after this long without a request.
    pub group_idle_ms: u64,
    /// The operator's longest pause between two slot moves. With 0, it moves none.
    pub slot_move_ms: u64,
    /// A group is overfull only with this many records above the mean. Its new directories then go elsewhere.
    pub overfull_records_min: u64,
    /// The balancer wants a group for each such amount of metadata. It adds only those of the topology.
    pub group_split_bytes: u64,

    /// Knobs of the data path. They matter only with chunk servers.
    pub data: DataKnobs,
    pub upgrade: UpgradeKnobs,
}

impl Default for Knobs {
    fn default() -> Self {
        Self {
            segment_bytes: 4 << 20,
            batch_bytes_max: 1 << 20,
            sector_bytes: 4096,
            tick_ms: 50,
            heartbeat_ticks: 2,
            election_ms_min: 400,
            election_ms_max: 700,
            lease_ms: 340,
            lease_reads: true,
            message_bytes_max: 128 << 10,
            inflight_messages_max: 64,
            snapshot_entries: 10_000,
            snapshot_chunk_bytes: 1 << 18,
            journal_pinned_bytes_max: 64 << 20,
            voter_dead_ms: 60_000,
            clients_know_spares: true,
            clients_connect_ahead: false,
            session_lifetime_ms: 60_000,
            deadline_ms: 10_000,
            cached_replies_max: 1_024,
            client_window: 128,
            concurrent_steps: 1,
            clients_caching: 0,
            cache_lease_ms: 5_000,
            recall_poll_ms: 250,
            uncacheable_ms: 1_000,
            write_behind: false,
            deleted_extents_max: 4_096,
            extent_bytes_max: 512 << 20,
            sessions_max: 100_000,
            requests_max: 4_096,
            messages_max: 4_096,
            rpc_connections_max: 4_096,
            rpc_calls_max: 8_192,
            rpc_one_way_calls_max: 8_192,
            rpc_queue_frames_max: 4_096,
            small_limits_ppm: 0,
            attack_pause_ms: 0,
            key_epoch_ms: 0,
            replaced_check_ms: 0,
            links_max: LINKS_MAX,
            name_hash_bits: 55,
            trash_seconds: 0,
            trash_age_seconds: 0,
            inode_start: 2,
            remote_directories_percent: 0,
            leader_balance_ms: 0,
            group_idle_ms: 2_000,
            slot_move_ms: 0,
            overfull_records_min: 100_000,
            group_split_bytes: 64 << 20,
            data: DataKnobs::default(),
            upgrade: UpgradeKnobs::default(),
        }
    }
}

impl Knobs {
    /// Draws each knob from its valid values, favoring the default. Timings stay consistent: a lease longer
    /// than the election timeout would be a misconfiguration.
    pub(super) fn draw(rng: &mut impl Rng) -> Self {
        let default = Self::default();
        // Low server concurrency makes clients wait, so it is never combined with a short deadline.
        let low_limits = rng.chance(400_000);
        let mut limit = |small: &[u32], default| if low_limits { *rng.pick(small) } else { default };
        let requests_max = limit(&[2, 16, default.requests_max], default.requests_max);
        let rpc_connections_max = limit(&[3, 12, default.rpc_connections_max], default.rpc_connections_max);
        let rpc_calls_max = limit(&[1, 2, 16], default.rpc_calls_max);
        let deadline_ms = *rng.pick(&[500, 2_000, default.deadline_ms]);
        let long_deadline = low_limits || deadline_ms == default.deadline_ms;
        let concurrency = *rng.pick(&[1, 1, 2, 8]);
        let segment_bytes = *rng.pick(&[16 << 10, 64 << 10, 256 << 10, default.segment_bytes]);
        let batch_bytes_max = *rng.pick(&[4 << 10, 64 << 10, default.batch_bytes_max]);
        // A removed knob drew here. Without this draw, every seed would give another plan.
        rng.word();
        let mut knobs = Self {
            segment_bytes,
            batch_bytes_max,
            sector_bytes: *rng.pick(&[512, 4096, 4096]),
            lease_ms: *rng.pick(&[100, default.lease_ms, default.lease_ms]),
            lease_reads: rng.chance(750_000),
            message_bytes_max: *rng.pick(&[1, 4 << 10, default.message_bytes_max]),
            inflight_messages_max: *rng.pick(&[1, 4, default.inflight_messages_max]),
            snapshot_entries: *rng.pick(&[4, 16, 64, default.snapshot_entries]),
            snapshot_chunk_bytes: *rng.pick(&[1 << 10, 4 << 10, default.snapshot_chunk_bytes]),
            journal_pinned_bytes_max: *rng.pick(&[256 << 10, 1 << 20, default.journal_pinned_bytes_max]),
            session_lifetime_ms: *rng.pick(&[2_000, 5_000, default.session_lifetime_ms]),
            deadline_ms: if low_limits { default.deadline_ms } else { deadline_ms },
            cached_replies_max: *rng.pick(&[4, 64, default.cached_replies_max]),
            client_window: *rng.pick(&[2, 4, default.client_window]),
            // Concurrent steps delay each other.
            concurrent_steps: if long_deadline { concurrency } else { 1 },
            requests_max,
            messages_max: *rng.pick(&[16, default.messages_max]),
            rpc_connections_max,
            rpc_calls_max,
            rpc_one_way_calls_max: *rng.pick(&[2, default.rpc_one_way_calls_max]),
            rpc_queue_frames_max: *rng.pick(&[2, 16, default.rpc_queue_frames_max]),
            links_max: *rng.pick(&[3, 4, default.links_max, default.links_max]),
            name_hash_bits: *rng.pick(&[0, 2, default.name_hash_bits]),
            inode_start: *rng.pick(&[default.inode_start, (1 << 32) - 8, (1 << 44) - 8]),
            ..default.clone()
        };
        // Entries replicate one at a time, so a dozen queued changes take longer than the shortest deadline. With a
        // send queue of two frames, each burst overflows it, and the leader then waits for each acknowledgement.
        let is_stop_and_wait = knobs.inflight_messages_max == 1 || knobs.rpc_queue_frames_max == 2;
        if knobs.message_bytes_max == 1 && is_stop_and_wait {
            knobs.deadline_ms = default.deadline_ms;
        }
        knobs
    }

    /// Enables the tasks that most plans leave out, at the daemons' intervals.
    pub(super) fn enable_periodic_tasks(&mut self) {
        self.key_epoch_ms = 600_000;
        self.replaced_check_ms = 1_000;
        self.leader_balance_ms = 5_000;
        self.data.write_check_ms = 5_000;
    }

    /// With tiny slices, a truncation cuts hundreds of extents. If each takes an entry, the next write waits for
    /// twenty rounds of syncs, which is longer than the shortest deadline.
    pub(super) fn allow_for_slow_deletion(&mut self) {
        if self.deleted_extents_max == 1 && self.data.slice_bytes_max <= 5_000 {
            self.deadline_ms = self.deadline_ms.max(2_000);
        }
    }

    /// Mostly draws a tiny `deleted_extents_max`, so that deleting a cut takes several entries even in small files.
    pub(super) fn draw_extents(&mut self, rng: &mut impl Rng) {
        self.deleted_extents_max = *rng.pick(&[1, 1, 2, 5, self.deleted_extents_max]);
    }

    /// In one run of four, limits map memory to so few extents that the run can fill it.
    pub(super) fn draw_map_memory(&mut self, rng: &mut impl Rng) {
        if rng.chance(250_000) {
            self.extent_bytes_max = EXTENT_BYTES * *rng.pick(&[64, 128, 256]);
        }
    }

    /// Draws how many of the clients cache, and for how long. In half of all runs none does.
    pub(super) fn draw_caching(&mut self, clients: u64, ordinary: bool, rng: &mut impl Rng) {
        if rng.chance(500_000) {
            return;
        }
        self.clients_caching = rng.between(1, clients.max(1)) as u32;
        if ordinary {
            return;
        }
        self.cache_lease_ms = *rng.pick(&[100, 1_000, self.cache_lease_ms]);
        self.recall_poll_ms = *rng.pick(&[20, 100, self.recall_poll_ms]);
        self.uncacheable_ms = *rng.pick(&[0, 0, 50, self.uncacheable_ms]);
    }

    /// Validates the knobs. The error names the first invalid one and its remedy.
    pub(super) fn check(&self) -> Result<(), String> {
        let at_least_one = [
            ("segment_bytes", self.segment_bytes),
            ("batch_bytes_max", self.batch_bytes_max),
            ("sector_bytes", u64::from(self.sector_bytes)),
            ("tick_ms", self.tick_ms),
            ("heartbeat_ticks", u64::from(self.heartbeat_ticks)),
            ("inflight_messages_max", u64::from(self.inflight_messages_max)),
            ("snapshot_entries", self.snapshot_entries),
            ("snapshot_chunk_bytes", self.snapshot_chunk_bytes),
            ("session_lifetime_ms", self.session_lifetime_ms),
            ("deadline_ms", self.deadline_ms),
            ("cached_replies_max", u64::from(self.cached_replies_max)),
            ("client_window", u64::from(self.client_window)),
            ("concurrent_steps", u64::from(self.concurrent_steps)),
            ("cache_lease_ms", self.cache_lease_ms),
            ("deleted_extents_max", u64::from(self.deleted_extents_max)),
            ("sessions_max", self.sessions_max),
            ("requests_max", u64::from(self.requests_max)),
            ("messages_max", u64::from(self.messages_max)),
            ("rpc_connections_max", u64::from(self.rpc_connections_max)),
            ("rpc_calls_max", u64::from(self.rpc_calls_max)),
            ("rpc_one_way_calls_max", u64::from(self.rpc_one_way_calls_max)),
            ("rpc_queue_frames_max", u64::from(self.rpc_queue_frames_max)),
        ];
        self.data.check()?;
        if let Some((name, _)) = at_least_one.iter().find(|(_, value)| *value == 0) {
            return Err(format!("knobs.{name}: must be at least 1"));
        }
        if !(2..=1 << 44).contains(&self.inode_start) {
            return Err("knobs.inode_start: must be between 2 and 2^44 (1 is the root)".to_owned());
        }
        if self.name_hash_bits > 60 {
            return Err("knobs.name_hash_bits: must be at most 60 to fit in a cookie".to_owned());
        }
        if self.upgrade.level != 0 && !Level::new(self.upgrade.level).is_some_and(Level::is_known) {
            return Err(format!(
                "knobs.upgrade.level: must be at most {}, or {}",
                Level::NEWEST,
                Level::TEST
            ));
        }
        if self.links_max < 3 {
            return Err("knobs.links_max: must be at least 3 to allow one subdirectory".to_owned());
        }
        if self.election_ms_min > self.election_ms_max {
            return Err("knobs.election_ms_min: must not exceed election_ms_max".to_owned());
        }
        let heartbeat_ms = self.tick_ms.saturating_mul(u64::from(self.heartbeat_ticks));
        if heartbeat_ms >= self.election_ms_min {
            return Err("knobs.election_ms_min: must exceed the heartbeat interval".to_owned());
        }
        if self.lease_ms >= self.election_ms_min {
            return Err("knobs.lease_ms: must be below election_ms_min".to_owned());
        }
        Ok(())
    }
}

/// The settings that differ from their defaults. A plan file lists only these, and the shrinker can reset
/// them.
pub struct Differences {
    default: Table,
    changed: Vec<(Vec<String>, Value)>,
}

impl Differences {
    pub fn of<T: Serialize>(value: &T, default: &T) -> Self {
        let table = |value: &T| Table::try_from(value).expect("knobs are tables of plain values");
        let (value, default) = (table(value), table(default));
        let mut changed = Vec::new();
        collect(&value, &default, &mut Vec::new(), &mut changed);
        Self { default, changed }
    }

    pub fn len(&self) -> usize {
        self.changed.len()
    }

    pub fn is_empty(&self) -> bool {
        self.changed.is_empty()
    }

    /// The dotted path and the value of each difference.
    pub fn lines(&self) -> impl Iterator<Item = (String, &Value)> {
        self.changed.iter().map(|(path, value)| (path.join("."), value))
    }

    /// Rebuilds the value with only the differences whose index `keep` accepts.
    pub fn keep<T: DeserializeOwned>(&self, keep: impl Fn(usize) -> bool) -> Option<T> {
        let mut table = self.default.clone();
        for (_, (path, value)) in self.changed.iter().enumerate().filter(|(number, _)| keep(*number)) {
            set(&mut table, path, value);
        }
        table.try_into().ok()
    }
}

/// Returns `default` with the overrides in `table` applied. The error names the invalid entry.
pub(super) fn merge<T: Serialize + DeserializeOwned>(
    section: &str,
    default: &T,
    table: &Table,
) -> Result<T, String> {
    let mut merged = Table::try_from(default).expect("knobs are tables of plain values");
    overlay(section, &mut merged, table)?;
    merged.try_into().map_err(|error: toml::de::Error| {
        format!("{section}: {}: use a value of the expected type", error.message().replace('\n', " "))
    })
}

fn overlay(section: &str, base: &mut Table, table: &Table) -> Result<(), String> {
    for (key, value) in table {
        let path = format!("{section}.{key}");
        match (base.get_mut(key), value) {
            (None, _) => return Err(format!("{path}: unknown setting: remove it")),
            (Some(Value::Table(base)), Value::Table(table)) => overlay(&path, base, table)?,
            (Some(before), value) if before.same_type(value) => *before = value.clone(),
            (Some(before), _) => {
                let default = before.to_string().replace('\n', " ");
                return Err(format!("{path}: must have the same type as its default, {default}"));
            }
        }
    }
    Ok(())
}

fn collect(value: &Table, default: &Table, path: &mut Vec<String>, changed: &mut Vec<(Vec<String>, Value)>) {
    for (key, value) in value {
        path.push(key.clone());
        match (value, default.get(key)) {
            (Value::Table(value), Some(Value::Table(default))) => collect(value, default, path, changed),
            (value, default) if default != Some(value) => changed.push((path.clone(), value.clone())),
            _ => {}
        }
        path.pop();
    }
}

fn set(table: &mut Table, path: &[String], value: &Value) {
    match path {
        [] => {}
        [key] => drop(table.insert(key.clone(), value.clone())),
        [key, rest @ ..] => {
            if let Some(Value::Table(inner)) = table.get_mut(key) {
                set(inner, rest, value);
            }
        }
    }
}
