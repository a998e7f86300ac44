//! The limits of a Raft group, chosen when it is created. They are part of the state: replicas with
//! different limits would apply the same command differently.

use mooseng_core::extent::COMMIT_EXTENTS_MAX;
use mooseng_core::history::Retention;
use mooseng_core::level::Level;
use mooseng_core::namespace::LINKS_MAX;
use mooseng_meta_store::record::{Reader, Sink};

/// Limits that all replicas of a group share. Only the level ever changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StateConfig {
    /// How many of a `readdir` cookie's 63 bits hold the name's hash. The rest distinguish names with the
    /// same hash. Few hash bits make collisions common.
    pub name_hash_bits: u32,
    /// The first inode counter of each slot. The root directory has 1.
    pub first_counter: u64,
    /// The first replica id to allocate. Lower ids belong to the group's initial members.
    pub first_replica: u64,
    /// Max link count of a file or directory.
    pub links_max: u32,
    /// Max consecutive requests in flight per session, and so max cached replies per session.
    pub session_window: u64,
    /// Max concurrent sessions.
    pub sessions_max: u64,
    /// Max extents per commit.
    pub commit_extents_max: u32,
    /// Max pending slices per session.
    pub pending_max: u32,
    /// The first retention of the root directory, and of the root of a volume.
    pub root_retention: Retention,
    /// An inode skips the trash if it has lived for fewer seconds.
    pub trash_age_min: u32,
    /// The format level. An image stores it as its format number.
    pub level: Level,
}

impl Default for StateConfig {
    fn default() -> Self {
        Self {
            name_hash_bits: 55,
            first_counter: 2,
            first_replica: 1_000,
            links_max: LINKS_MAX,
            session_window: 256,
            sessions_max: 100_000,
            commit_extents_max: COMMIT_EXTENTS_MAX as u32,
            pending_max: 4_096,
            root_retention: Retention::DEFAULT,
            trash_age_min: 5,
            level: Level::NEWEST,
        }
    }
}

impl StateConfig {
    /// Validates the limits. The error names the invalid field.
    pub fn check(&self) -> Result<(), String> {
        let ranges = [
            ("name_hash_bits", self.name_hash_bits <= 60, "0 to 60"),
            ("first_counter", (2..=1 << 44).contains(&self.first_counter), "2 to 2^44"),
            ("first_replica", (1..=1 << 62).contains(&self.first_replica), "1 to 2^62"),
            ("links_max", (2..=LINKS_MAX).contains(&self.links_max), "2 to 65000"),
            ("session_window", (1..=65_536).contains(&self.session_window), "1 to 65536"),
            ("sessions_max", self.sessions_max >= 1, "at least 1"),
            ("commit_extents_max", (1..=4_096).contains(&self.commit_extents_max), "1 to 4096"),
            ("pending_max", (1..=65_536).contains(&self.pending_max), "1 to 65536"),
        ];
        let violated = ranges.into_iter().find(|(_, is_within, _)| !is_within);
        violated.map_or(Ok(()), |(name, _, range)| Err(format!("{name} must be {range}")))
    }

    pub(crate) fn put<S: Sink>(&self, sink: &mut S) {
        sink.u32(self.name_hash_bits);
        sink.u64(self.first_counter);
        sink.u64(self.first_replica);
        sink.u32(self.links_max);
        sink.u64(self.session_window);
        sink.u64(self.sessions_max);
        sink.u32(self.commit_extents_max);
        sink.u32(self.pending_max);
        sink.u32(self.root_retention.0);
        sink.u32(self.trash_age_min);
        sink.end();
    }

    pub(crate) fn take(reader: &mut Reader<'_>, level: Level) -> Result<Self, &'static str> {
        let config = Self {
            name_hash_bits: reader.u32("name_hash_bits")?,
            first_counter: reader.u64("first_counter")?,
            first_replica: reader.u64("first_replica")?,
            links_max: reader.u32("links_max")?,
            session_window: reader.u64("session_window")?,
            sessions_max: reader.u64("sessions_max")?,
            commit_extents_max: reader.u32("commit_extents_max")?,
            pending_max: reader.u32("pending_max")?,
            root_retention: Retention(reader.u32("root_retention")?),
            trash_age_min: reader.u32("trash_age_min")?,
            level,
        };
        reader.end()?;
        config.check().map_err(|_| "configuration")?;
        Ok(config)
    }
}
