//! Finds the restore points: the root group at the end of the archive says which ones the cluster still holds.

use super::playback::Positions;
use super::{Access, RestoreError, backups, replay_to_end};
use crate::archive::{Backup, Gap, Reader, Record};
use mooseng_core::env::Env;
use mooseng_core::id::GroupId;
use mooseng_core::time::WallTime;
use mooseng_meta_state::backup::points::{GroupMark, Point};
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Clone, Debug)]
pub struct ListedPoint {
    pub generation: u64,
    pub number: u64,
    pub point: Point,
    /// Who had access at the end of its generation.
    pub access: Arc<Access>,
}

impl ListedPoint {
    pub(crate) fn follows(&self, backup: &Backup) -> bool {
        let positions = backup.positions();
        let is_later = |(group, mark): (&GroupId, &GroupMark)| positions.get(group) < Some(&mark.index);
        backup.info.generation == self.generation && self.point.marks.iter().all(is_later)
    }

    pub(crate) fn positions(&self) -> Positions {
        self.point.marks.iter().map(|(group, mark)| (*group, mark.index)).collect()
    }
}

#[derive(Clone, Default, Debug)]
pub struct Listing {
    /// The points that the archive reaches, oldest first.
    pub points: Vec<ListedPoint>,
    pub backups: Vec<Backup>,
    pub gaps: Vec<Gap>,
    /// The time of the root group's last entry.
    pub end: Option<WallTime>,
    /// What could not be read. Points may be missing then, and the cluster may have released some that are listed.
    pub defects: Vec<String>,
}

/// Until a restore is confirmed, the cluster deletes nothing. So the points of the generation before it still count.
pub async fn list(env: &Env) -> Result<Listing, RestoreError> {
    let (backups, errors) = backups(env).await?;
    let mut listing =
        Listing { defects: errors.iter().map(ToString::to_string).collect(), ..Listing::default() };
    let mut held = Vec::new();
    let generations = BTreeSet::from_iter(backups.iter().map(|backup| backup.info.generation));
    for generation in generations.into_iter().rev() {
        let only_root = Some([(GroupId::ROOT, u64::MAX)].into());
        let (playback, defects) = match replay_to_end(env, &backups, generation, only_root).await {
            Ok(replayed) => replayed,
            Err(error) => {
                listing.defects.push(error.into_defect()?);
                continue;
            }
        };
        listing.defects.extend(defects);
        let Some(root) = playback.root() else { continue };
        listing.end = listing.end.or(Some(root.time()));
        let access = Arc::new(Access::of(root));
        held.extend(root.backups.points().map(|(number, point)| ListedPoint {
            generation,
            number,
            point: point.clone(),
            access: access.clone(),
        }));
        if root.backups.may_delete_parts() {
            break;
        }
    }
    for backup in &backups {
        let reach = listing.scan(env, backup).await;
        let is_reached = |listed: &mut ListedPoint| {
            listed.follows(backup)
                && listed.positions().iter().all(|(group, index)| reach.get(group) >= Some(index))
        };
        listing.points.extend(held.extract_if(.., is_reached));
    }
    listing.points.sort_by_key(|listed| (listed.generation, listed.number));
    listing.gaps.dedup();
    let mut seen = BTreeSet::new();
    listing.defects.retain(|defect| seen.insert(defect.clone()));
    Ok(Listing { backups, ..listing })
}

impl Listing {
    /// The last point that is not after `time`, to the millisecond.
    pub fn point_at(&self, time: WallTime, generation: Option<u64>) -> Option<&ListedPoint> {
        let own = self.points.iter().filter(|listed| generation.is_none_or(|one| one == listed.generation));
        own.filter(|listed| listed.point.time.0 / 1_000_000 <= time.0 / 1_000_000)
            .max_by_key(|listed| listed.point.time)
    }

    /// How far the logs continue a backup. Notes the gap or the defect at which they end.
    async fn scan(&mut self, env: &Env, backup: &Backup) -> Positions {
        let mut reader = Reader::new(backup);
        let mut reach = backup.positions();
        loop {
            match reader.next(env, None).await {
                Ok(Some(Record::Entries { group, entries })) => {
                    reach.extend(entries.last().map(|entry| (group, entry.index)));
                    continue;
                }
                Ok(Some(Record::Gap(gap))) => self.gaps.push(gap),
                Ok(Some(_)) => continue,
                Ok(None) => {}
                Err(error) => self.defects.push(error.to_string()),
            }
            return reach;
        }
    }
}
