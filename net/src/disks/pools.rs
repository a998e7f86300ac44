//! Adds up the space of the disks with each label.

use crate::proto::cluster::{ChunkServerLiveness, ChunkServerStatus, PoolSpace};
use mooseng_core::label::{DiskKind, Label};
use mooseng_core::placement::FREE_BYTES_MIN;
use std::collections::BTreeMap;

/// No slice has more parts.
const COUNT_MAX: usize = 64;

impl ChunkServerStatus {
    /// `None` is the pool of all disks.
    pub fn pools(&self) -> impl Iterator<Item = Option<Label>> + use<> {
        DiskKind::from_raw(self.kind).unwrap_or_default().pools(self.labels.parse().unwrap_or_default())
    }

    fn offers_space(&self) -> bool {
        self.liveness() == ChunkServerLiveness::Alive && self.total > 0
    }
}

/// The pools that have disks, sorted by label. That of all disks is the first.
pub fn pool_spaces(disks: &[ChunkServerStatus]) -> Vec<PoolSpace> {
    let mut pools = BTreeMap::<Option<Label>, Vec<&ChunkServerStatus>>::new();
    for disk in disks {
        disk.pools().for_each(|pool| pools.entry(pool).or_default().push(disk));
    }
    pools.into_iter().map(|(pool, disks)| add_up(pool, &disks)).collect()
}

pub fn space_of(pools: &[PoolSpace], pool: Option<Label>) -> Option<&PoolSpace> {
    pools.iter().find(|space| space.label == pool.as_ref().map_or("", Label::as_str))
}

fn sum(bytes: impl Iterator<Item = u64>) -> u64 {
    bytes.fold(0, u64::saturating_add)
}

fn add_up(pool: Option<Label>, disks: &[&ChunkServerStatus]) -> PoolSpace {
    let live = file_systems(disks.iter().copied().filter(|disk| disk.offers_space()));
    let all = file_systems(disks.iter().copied());
    let are_known = disks.iter().all(|disk| disk.total > 0);
    PoolSpace {
        label: pool.map_or_else(String::new, |label| label.to_string()),
        file_systems: live.len() as u64,
        total: sum(live.values().map(|space| space.total)),
        free: sum(live.values().map(|space| space.free)),
        free_beyond_reserve: sum(live.values().map(|space| space.free.saturating_sub(2 * FREE_BYTES_MIN))),
        free_at_most: are_known.then(|| sum(all.values().map(|space| space.free))),
        free_by_count: free_by_count(disks, &all),
    }
}

struct FileSystem {
    total: u64,
    free: u64,
    disks: u64,
}

type FileSystems = BTreeMap<(u64, u64), FileSystem>;

fn file_system_of(disk: &ChunkServerStatus) -> (u64, u64) {
    (disk.disk, if disk.disk == 0 { disk.server } else { 0 })
}

/// The disks of one file system measure at different times and may reserve different amounts, so the lowest values count.
fn file_systems<'a>(disks: impl Iterator<Item = &'a ChunkServerStatus>) -> FileSystems {
    let mut all = FileSystems::new();
    for disk in disks {
        let shared = all.entry(file_system_of(disk)).or_insert(FileSystem {
            total: disk.total,
            free: disk.free,
            disks: 0,
        });
        shared.total = shared.total.min(disk.total);
        shared.free = shared.free.min(disk.free);
        shared.disks += 1;
    }
    all
}

fn free_by_count(disks: &[&ChunkServerStatus], file_systems: &FileSystems) -> Vec<u64> {
    let emptiest_first = |only_live: bool| {
        let counted = disks.iter().filter(|disk| !only_live || disk.offers_space());
        let mut free = Vec::from_iter(counted.map(|disk| match disk.total {
            0 => u64::MAX,
            _ => disk.free.saturating_sub(FREE_BYTES_MIN) / file_systems[&file_system_of(disk)].disks,
        }));
        free.sort_unstable_by(|one, other| other.cmp(one));
        free
    };
    let live = emptiest_first(true);
    let all = emptiest_first(false);
    // With too few live disks, writes wait for those, and not for space.
    live.iter().chain(&all[live.len()..]).take(COUNT_MAX).chain(all.last()).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(server: u64, disk: u64, total: u64, free: u64) -> ChunkServerStatus {
        let liveness = ChunkServerLiveness::Alive.into();
        ChunkServerStatus { server, disk, total, free, liveness, ..Default::default() }
    }

    fn silent(disk: ChunkServerStatus) -> ChunkServerStatus {
        ChunkServerStatus { liveness: ChunkServerLiveness::Silent.into(), ..disk }
    }

    #[test]
    fn a_shared_file_system_counts_once_and_a_silent_disk_only_as_a_bound() {
        let of = |disks: &[ChunkServerStatus]| {
            let all = pool_spaces(disks).remove(0);
            (all.total, all.free, all.free_at_most)
        };
        let disks = [disk(1, 7, 900, 600), disk(2, 7, 900, 590), disk(3, 0, 90, 60), disk(4, 0, 90, 60)];
        assert_eq!(of(&disks), (1_080, 710, Some(710)));
        assert_eq!(of(&[disk(1, 7, 900, 600), silent(disk(2, 9, 90, 60))]), (900, 600, Some(660)));
        assert_eq!(of(&[disk(1, 7, 900, 600), silent(disk(2, 0, 0, 0))]), (900, 600, None));
        assert_eq!(of(&[disk(1, 0, u64::MAX, 1), disk(2, 0, u64::MAX, 1)]), (u64::MAX, 2, Some(2)));
    }

    #[test]
    fn each_label_has_a_sum() {
        let labelled = ChunkServerStatus { kind: 1, labels: "cold".into(), ..disk(2, 0, 90, 60) };
        let pools = pool_spaces(&[disk(1, 0, 9, 6), labelled]);
        let free = |label: &str| space_of(&pools, label.parse().ok()).map(|space| space.free);
        assert_eq!(
            ["", "ssd", "hdd", "cold", "warm"].map(free),
            [Some(66), Some(6), Some(60), Some(60), None]
        );
    }

    #[test]
    fn silent_disks_count_only_where_the_live_ones_are_too_few() {
        let with = |server, shared, free| disk(server, shared, 1 << 40, FREE_BYTES_MIN + free);
        let disks = [with(1, 7, 20), with(2, 7, 20), with(3, 0, 30), silent(with(4, 0, 99))];
        assert_eq!(pool_spaces(&disks)[0].free_by_count, [30, 10, 10, 10, 10]);
    }
}
