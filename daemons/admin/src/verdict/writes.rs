//! Judges whether the cluster accepts writes, and knows what frees space.

use super::Topic;
use super::storage::add_command;
use crate::classes::definitions;
use crate::survey::Survey;
use crate::words::{count, human_size};
use mooseng_client::data::FREE_BYTES_MIN;
use mooseng_core::class::{FileClass, StorageClass};
use mooseng_meta_raft::disk_space::majority_has_space;
use mooseng_net::proto::admin::LeaderReport;
use mooseng_net::proto::cluster::{ChunkServerLiveness, DiskSpaceLevel};
use std::collections::{BTreeMap, BTreeSet};

/// Those of the default storage class.
const COPIES: usize = 2;

pub(super) fn judge_chunk_servers(topic: &mut Topic, survey: &Survey, report: &LeaderReport) {
    let with = |liveness| report.chunk_servers.iter().filter(move |chunk| chunk.liveness() == liveness);
    let alive = with(ChunkServerLiveness::Alive).count();
    let with_space = with(ChunkServerLiveness::Alive).filter(|chunk| chunk.free >= FREE_BYTES_MIN).count();
    let used = report.slice_kinds.iter().filter_map(|count| StorageClass::from_raw(count.kind?.class));
    let mut classes = BTreeSet::from_iter(used);
    let writable = with_space + with(ChunkServerLiveness::Unspecified).count();
    let describe = |writes: &str, need: &str| {
        if with_space < alive {
            format!("{writes} fail, because {need} with space; {}", space_remedy(report))
        } else {
            format!(
                "{writes} wait or fail, because {need}; start another, or add one with {}",
                add_command(survey)
            )
        }
    };
    let has_single_copies = classes.iter().map(|class| class.parts_to_commit()).max() == Some(1);
    let needed = if has_single_copies { 1 } else { COPIES };
    if writable < needed {
        return topic.error(describe("writes", "two copies need two servers"));
    }
    let of_root = report.root_class.and_then(FileClass::from_raw);
    let of_root =
        of_root.and_then(|class| Some(definitions(report).target(class, 0, false)?.format.redundancy));
    classes.extend(of_root);
    for class in classes.into_iter().filter(|class| usize::from(class.parts_to_commit()) > writable) {
        let need = format!("they need {} servers", class.parts_to_commit());
        let reason = describe(&format!("writes in {class}"), &need) + "; a class with fewer parts also helps";
        // New files inherit the root's class. Another class may be that of old files only.
        if Some(class) == of_root {
            topic.error(reason);
        } else {
            topic.warn(reason);
        }
    }
}

/// What helps against full chunk servers.
pub(super) fn space_remedy(report: &LeaderReport) -> String {
    let backup = report.backup.unwrap_or_default();
    if backup.unconfirmed {
        "add space: removing files frees none before `mooseng cluster confirm`".to_owned()
    } else if backup.count > 0 {
        format!(
            "add space, or release backups: removed files keep their space for {}, {} now; see `mooseng backup ls`",
            count(backup.count.into(), "backup"),
            human_size(backup.held_bytes)
        )
    } else if backup.points > 0 && backup.held_bytes > 0 {
        format!(
            "add space, or remove files: they keep their space, {} now, until a metalogger replaces the last restore \
             point, or you run `mooseng config set points.keep off`",
            human_size(backup.held_bytes)
        )
    } else if let Some(history) = report.history.filter(|history| history.snapshots > 0) {
        let held = human_size(history.snapshot_bytes);
        format!("add space, or remove files and snapshots, which hold {held}; see `mooseng snapshot ls`")
    } else {
        "add space, or remove files".to_owned()
    }
}

/// A group refuses to grow unless most of its voters have space.
pub(super) fn judge_metadata(topic: &mut Topic, survey: &Survey) {
    let mut short = BTreeMap::<u64, BTreeSet<u64>>::new();
    for group in survey.statuses().flat_map(|status| &status.groups) {
        if matches!(group.space_level(), DiskSpaceLevel::NearlyFull | DiskSpaceLevel::Full) {
            let replicas = short.entry(group.group).or_default();
            replicas.insert(group.replica);
            let voters = group.voters.iter().filter(|voter| replicas.contains(voter)).count();
            if voters > 0 && !majority_has_space(group.voters.len(), voters) {
                return topic.error("writes fail, because too few voters have disk space; see the warnings");
            }
        }
    }
}
