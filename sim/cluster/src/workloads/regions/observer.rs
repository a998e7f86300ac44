//! Follows the committed state of each member and what its clients see, and compares both with the model.

use super::{CONFINED, CONVERGES, Judged, NO_LOST_WRITE, ONE_TREE, PROMISE, SAFE, Volume};
use crate::record::RunRecord;
use crate::site::Site;
use bytes::Bytes;
use mooseng_core::id::{GroupId, InodeId, VolumeId};
use mooseng_core::namespace::{Attr, Name};
use mooseng_core::visits::uncounted;
use mooseng_meta_service::ApplyHook;
use mooseng_meta_state::command::{Command, CommandKind};
use mooseng_meta_state::volumes::Availability;
use mooseng_meta_state::{State, check};
use mooseng_sim_machine::lock;
use mooseng_sim_regions::model::{Tree, View, is_directory};
use mooseng_sim_regions::{Archive, Checked, check_conflicts, check_without_history};
use mooseng_volume::{Attribute, Effect, MemberStatus, Mode, Phase, Place, Progress, VolumeQuery};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// Something that a client has seen.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Seen {
    Inode(InodeId),
    /// No two writes of a run have the same length.
    SyncedWrite {
        file: InodeId,
        length: u64,
    },
}

impl Seen {
    fn is_from(self, effect: &Effect) -> bool {
        match (self, effect) {
            (Self::Inode(seen), Effect::Create { inode, .. }) => seen == *inode,
            (Self::SyncedWrite { length, .. }, Effect::Write { write, .. }) => {
                write.payload_bytes() == length
            }
            _ => false,
        }
    }
}

pub(super) struct Observer {
    record: Arc<RunRecord>,
    regions: u32,
    writes: AtomicU64,
    inner: Mutex<Observed>,
}

#[derive(Default)]
struct Observed {
    states: BTreeMap<(Site, GroupId), State>,
    volumes: BTreeMap<VolumeId, ObservedVolume>,
    /// Writes to an orphan make no change.
    orphans: BTreeSet<InodeId>,
}

struct ObservedVolume {
    archive: Archive,
    members: BTreeMap<Site, ObservedMember>,
    /// What must stay, with the changes that could have caused it. Several homes may have tried one request.
    promised: BTreeMap<Seen, Vec<u128>>,
}

#[derive(Default)]
struct ObservedMember {
    /// The state of the group that has owned it last.
    state: Option<State>,
    /// The hashes of all changes that it has ever had.
    merged: BTreeSet<u128>,
    /// The tree that was last compared with the model. `None` while calls wait.
    checked: Option<(Progress, Arc<Tree>)>,
}

fn tree_of(state: &State, volume: VolumeId) -> Tree {
    let names = state.names().filter(|(directory, ..)| directory.volume() == Some(volume));
    let entries = names.map(|(directory, name, inode)| {
        let name = Name::new(Bytes::copy_from_slice(name)).expect("stored names are valid");
        (Place { directory, name }, inode)
    });
    entries.collect()
}

fn check_inodes(view: &View<'_>, state: &State) -> Checked {
    for file in view.inodes().into_iter().filter(|inode| !is_directory(*inode)) {
        let Some(Attribute::Permissions { mode, .. }) = view.registers(file).remove(&None) else {
            return Err(format!("{file:?} was created without permissions"));
        };
        let links = view.tree().values().filter(|inode| **inode == file).count() as u32;
        let expected = (view.size(file), mode, links);
        let found = state.attr(file).map(|attr| (attr.size, attr.mode, attr.links));
        if found != Some(expected) {
            return Err(format!("{file:?} has the size, mode and links {found:?} instead of {expected:?}"));
        }
    }
    Ok(())
}

impl ObservedVolume {
    fn new(volume: VolumeId) -> Self {
        Self { archive: Archive::new(volume), members: BTreeMap::new(), promised: BTreeMap::new() }
    }

    fn on_state(&mut self, site: Site, volume: VolumeId, state: &State) -> Judged {
        let Some(member) = state.volume_member(volume) else { return Ok(()) };
        let of_history = if member.mode == Mode::Convergent { ONE_TREE } else { SAFE };
        for (_, change) in state.last_changes().iter().filter(|(other, _)| *other == volume) {
            self.archive.add(change, &member.region_names).map_err(|what| (of_history, what))?;
        }
        let own = self.members.entry(site).or_default();
        own.state = Some(state.clone());
        let checked = own.checked.take();
        if member.phase != Phase::Active {
            return Ok(());
        }
        let progress = member.progress();
        if checked.as_ref().is_some_and(|(before, _)| *before == progress) {
            own.checked = checked;
            return Ok(());
        }
        own.merged.extend(self.archive.merged(&progress).map_err(|what| (of_history, what))?.into_keys());
        if state.availability(volume) != Availability::Waits {
            own.checked = Some((progress.clone(), Arc::new(tree_of(state, volume))));
            self.check_member(&progress, state)?;
        }
        Ok(())
    }

    fn check_member(&self, progress: &Progress, state: &State) -> Judged {
        let volume = progress.volume.id;
        let tree = tree_of(state, volume);
        let view = self.archive.view(progress).map_err(|what| (ONE_TREE, what))?;
        check_conflicts(&view, &tree, &state.volume_records(volume)).map_err(|what| (NO_LOST_WRITE, what))?;
        view.check_tree(&tree).and_then(|()| check_inodes(&view, state)).map_err(|what| (ONE_TREE, what))
    }
}

impl Observed {
    fn on_apply(&mut self, site: Site, command: &Command, state: &State) -> Judged {
        let key = (site, state.group());
        let position = |state: &State| (state.generation(), state.applied());
        if self.states.get(&key).is_some_and(|newest| position(newest) >= position(state)) {
            return Ok(());
        }
        if let Some(before) = self.states.insert(key, state.clone())
            && before.generation() == state.generation()
            && let CommandKind::Volume(step) = &command.kind
        {
            let is_outside = |attr: &Attr| attr.inode.volume() != Some(step.volume);
            if !before.attrs().filter(is_outside).eq(state.attrs().filter(is_outside)) {
                return Err((
                    CONFINED,
                    format!("a command for {:?} alters an inode outside it", step.volume),
                ));
            }
        }
        self.orphans.extend(state.orphans_from(None));
        for volume in state.volumes().into_iter().filter(|volume| state.owns(volume.root())) {
            self.volumes
                .entry(volume)
                .or_insert_with(|| ObservedVolume::new(volume))
                .on_state(site, volume, state)?;
        }
        Ok(())
    }
}

impl Observer {
    pub(super) fn new(record: Arc<RunRecord>, regions: u32) -> Self {
        Self { record, regions, writes: AtomicU64::new(1), inner: Mutex::default() }
    }

    pub(super) fn hook(self: &Arc<Self>, site: Site) -> ApplyHook {
        let observer = self.clone();
        Arc::new(move |_, command, _, state, _| {
            let result = lock(&observer.inner).on_apply(site, command, state);
            observer.report(result.map_err(|(oracle, what)| (oracle, format!("in {site}: {what}"))));
        })
    }

    pub(super) fn report(&self, result: Judged) {
        // A wait also ends with an error when another region's judge has found the cause.
        if let Err((oracle, what)) = result
            && self.record.violation().is_none()
        {
            self.record.fail(oracle, PROMISE, what);
        }
    }

    /// Numbers the writes of the run, from 1.
    pub(super) fn next_write(&self) -> u64 {
        self.writes.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn on_seen(&self, volume: Volume, seen: Seen) {
        self.record.count_checked();
        self.report(self.promise(volume, seen));
    }

    fn promise(&self, volume: Volume, seen: Seen) -> Judged {
        let inner = &mut *lock(&self.inner);
        let own = inner.volumes.get_mut(&volume.id).expect("the volume was created");
        let mut causes = own.archive.find(|effect| seen.is_from(effect));
        let is_orphan = match seen {
            Seen::Inode(_) if volume.mode != Mode::Strong => return Ok(()),
            Seen::Inode(_) => false,
            Seen::SyncedWrite { file, .. } => inner.orphans.contains(&file),
        };
        if causes.is_empty() && !is_orphan {
            return Err((NO_LOST_WRITE, format!("{seen:?} has made no change")));
        }
        if volume.mode == Mode::Strong {
            let holders =
                |hash: &u128| own.members.values().filter(|member| member.merged.contains(hash)).count();
            causes.retain(|hash| 2 * holders(hash) > self.regions as usize);
            if causes.is_empty() && !is_orphan {
                return Err((SAFE, format!("a client sees {seen:?}, which no majority has")));
            }
        }
        if !causes.is_empty() {
            own.promised.entry(seen).or_insert(causes);
        }
        Ok(())
    }

    /// Outside `strong`, a lost region takes along what it has not sent.
    pub(super) fn excuse_unsent(&self, lost: Site, volume: VolumeId) {
        let mut inner = lock(&self.inner);
        let ObservedVolume { members, promised, .. } =
            inner.volumes.get_mut(&volume).expect("the volume was created");
        members.remove(&lost);
        promised.retain(|_, causes| {
            causes.iter().any(|hash| members.values().any(|member| member.merged.contains(hash)))
        });
    }

    /// The tree that a member shows. It is another `Arc` after each change.
    pub(super) fn tree(&self, site: Site, volume: VolumeId) -> Option<Arc<Tree>> {
        Some(lock(&self.inner).volumes.get(&volume)?.members.get(&site)?.checked.as_ref()?.1.clone())
    }

    pub(super) fn state(&self, site: Site, volume: VolumeId) -> Judged<State> {
        let state =
            lock(&self.inner).volumes.get(&volume).and_then(|own| own.members.get(&site)?.state.clone());
        state.ok_or_else(|| (CONVERGES, format!("{site} has no member of {volume:?}")))
    }

    pub(super) fn owner(&self, site: Site, volume: VolumeId) -> Option<GroupId> {
        self.state(site, volume).ok().map(|state| state.group())
    }

    pub(super) fn status(&self, site: Site, volume: VolumeId) -> Judged<MemberStatus> {
        let state = self.state(site, volume)?;
        Ok(uncounted(|| state.volume_status(volume)).expect("the state has the member"))
    }

    /// The bytes that each file of a member must have.
    pub(super) fn contents(&self, site: Site, volume: VolumeId) -> Checked<BTreeMap<InodeId, Vec<u8>>> {
        let progress = self.status(site, volume).map_err(|(_, what)| what)?.progress;
        let inner = lock(&self.inner);
        let view = inner.volumes[&volume].archive.view(&progress)?;
        let files = view.inodes().into_iter().filter(|inode| !is_directory(*inode));
        Ok(files.map(|file| (file, view.bytes(file))).collect())
    }

    pub(super) fn check_converged(&self, volume: VolumeId) -> Judged {
        let first = self.status(Site::FIRST, volume)?.progress;
        for site in (1..=self.regions).map(Site) {
            let state = self.state(site, volume)?;
            let MemberStatus { progress, backlog_changes, held_bytes, .. } = self.status(site, volume)?;
            let result = if progress.phase != Phase::Active {
                Err(format!("it is {:?}", progress.phase))
            } else if progress.vector != first.vector || progress.position.epoch != first.position.epoch {
                Err(format!("it has {:?}, and r1 has {:?}", progress.vector, first.vector))
            } else if backlog_changes > 0 || held_bytes > 0 {
                Err(format!("{backlog_changes} changes and {held_bytes} held bytes remain"))
            } else if !state.forwarded(volume, 1).is_empty() {
                Err("a forwarded request has no reply".to_owned())
            } else {
                check_without_history(&state.volume_records(volume))
            };
            result.map_err(|what| (CONVERGES, format!("{volume:?} in {site}: {what}")))?;
        }
        Ok(())
    }

    pub(super) fn check_at_rest(&self, site: Site, volume: VolumeId) -> Judged {
        let state = self.state(site, volume)?;
        let status = self.status(site, volume)?;
        // They also cover the times, which the model leaves out.
        let digests = |state: &State| state.query_volume(volume, &VolumeQuery::Digests { after: None });
        if digests(&state) != digests(&self.state(Site::FIRST, volume)?) {
            return Err((ONE_TREE, format!("the inodes of {volume:?} differ between {site} and r1")));
        }
        let inner = lock(&self.inner);
        let own = &inner.volumes[&volume];
        own.check_member(&status.progress, &state)?;
        let oracle = if status.mode == Mode::Strong { SAFE } else { NO_LOST_WRITE };
        let merged = own.archive.merged(&status.progress).map_err(|what| (oracle, what))?;
        for (seen, causes) in &own.promised {
            let count = causes.iter().filter(|hash| merged.contains_key(*hash)).count();
            if count != 1 {
                return Err((oracle, format!("{site} has {count} changes for {seen:?}")));
            }
        }
        Ok(())
    }

    pub(super) fn check_states(&self) -> Judged {
        for ((site, group), state) in &lock(&self.inner).states {
            check(state).map_err(|what| ("state", format!("{group} in {site}: {what}")))?;
        }
        Ok(())
    }
}
