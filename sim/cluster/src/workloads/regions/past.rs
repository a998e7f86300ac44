//! What the snapshots and the trash of one region must show. It follows the committed states, and reads no undo record.

use super::Judged;
use mooseng_core::history::{Snapshot, SnapshotNumber};
use mooseng_core::id::{InodeId, VolumeId};
use mooseng_core::namespace::Attr;
use mooseng_meta_merge::version;
use mooseng_meta_state::State;
use mooseng_meta_state::command::{Command, CommandKind};
use mooseng_meta_state::volumes::Availability;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) const REGIONAL_PAST: &str = "regional-past";

/// A file in the trash of a volume.
#[derive(Clone)]
pub(super) struct RemovedFile {
    /// The last state in which it had a name.
    pub(super) before: Arc<State>,
    /// After the removal. Open handles and merges may change it again.
    pub(super) attr: Attr,
}

#[derive(Default)]
pub(super) struct Past {
    /// The state in which each volume's number has last risen.
    raised: BTreeMap<VolumeId, Arc<State>>,
    /// That state for each snapshot in a volume.
    pub(super) instants: BTreeMap<SnapshotNumber, Arc<State>>,
    pub(super) removed: BTreeMap<InodeId, RemovedFile>,
}

fn is_whole(state: &State, volume: VolumeId) -> bool {
    matches!(state.availability(volume), Availability::Writes | Availability::Forwards)
        && !state.is_unfilled(volume)
}

/// No path leads to a directory that a merge has united with another one.
fn check_unions(state: &State, volume: VolumeId) -> Judged {
    let mut names = state.trash.removed_names().filter(|(directory, _)| directory.volume() == Some(volume));
    match names.find(|(directory, _)| state.alias_of(*directory).is_some()) {
        Some(name) if is_whole(state, volume) => Err((REGIONAL_PAST, format!("a union hides {name:?}"))),
        _ => Ok(()),
    }
}

impl Past {
    /// Follows one entry of a group. Returns the snapshot in a volume that it commits.
    pub(super) fn follow(
        &mut self,
        before: &Arc<State>,
        command: &Command,
        after: &Arc<State>,
    ) -> Judged<Option<Snapshot>> {
        if before.backups.generation() != after.backups.generation() {
            self.removed.clear();
            return Ok(None);
        }
        self.follow_purges(command, after)?;
        if let Some((volume, _)) = after.last_changes().first() {
            self.follow_removals(*volume, before, after)?;
            check_unions(after, *volume)?;
        }
        if let CommandKind::Volume(step) = &command.kind
            && before.undo.snapshot_numbers(Some(step.volume))
                != after.undo.snapshot_numbers(Some(step.volume))
        {
            if !is_whole(after, step.volume) {
                return Err((REGIONAL_PAST, "a snapshot is taken of a volume that is not whole".to_owned()));
            }
            self.raised.insert(step.volume, after.clone());
        }
        let new = after
            .snapshots
            .catalog()
            .all()
            .find(|snapshot| before.snapshots.catalog().record(snapshot.number).is_none());
        let Some((volume, snapshot)) = new.and_then(|new| Some((new.root.volume()?, new))) else {
            return Ok(None);
        };
        self.instants.insert(snapshot.number, self.raised[&volume].clone());
        Ok(Some(snapshot))
    }

    /// A file leaves the trash only by a logged purge, with a new name, or when its member is emptied.
    fn follow_purges(&mut self, command: &Command, after: &State) -> Judged {
        for (file, _) in
            self.removed.extract_if(.., |file, _| after.layout.owns(*file) && !after.trash.is_trashed(*file))
        {
            let is_excused = matches!(command.kind, CommandKind::PurgeTrash { .. })
                || after.attr(file).is_some_and(|attr| attr.links > 0)
                || file.volume().is_some_and(|volume| !is_whole(after, volume));
            if !is_excused {
                return Err((REGIONAL_PAST, format!("{file:?} leaves the trash without a purge")));
            }
        }
        Ok(())
    }

    fn follow_removals(&mut self, volume: VolumeId, before: &Arc<State>, after: &State) -> Judged {
        let config = after.config();
        if config.root_retention.0 == 0 || !is_whole(before, volume) || !is_whole(after, volume) {
            return Ok(());
        }
        let is_cache =
            after.volume_member(volume).is_some_and(|member| member.limits.cache_bytes_max.is_some());
        let had_name = |file: &InodeId| before.attr(*file).is_some_and(|attr| attr.links > 0);
        for attr in after.namespace.orphans_from(None).filter(had_name).filter_map(|file| after.attr(file)) {
            let file = attr.inode;
            let is_unwritten =
                version(&before.volume_records(volume), file) == version(&after.volume_records(volume), file);
            match after.trash.is_trashed(file) {
                true if is_cache => {
                    return Err((REGIONAL_PAST, format!("a cache has {file:?} in its trash")));
                }
                true if is_unwritten => {
                    _ = self.removed.insert(file, RemovedFile { before: before.clone(), attr })
                }
                false if !is_cache && config.trash_age_min == 0 => {
                    return Err((REGIONAL_PAST, format!("{file:?} skips the trash")));
                }
                _ => {}
            }
        }
        Ok(())
    }
}
