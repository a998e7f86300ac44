//! Follows the committed state of each member and what its clients see, and compares both with the model.

use super::member::Shown;
use super::past::Past;
use super::schedules::check_kept;
use super::{CONFINED, CONVERGES, Judged, NO_LOST_WRITE, ONE_TREE, PROMISE, SAFE, Volume};
use crate::monitor::Monitor;
use crate::site::Site;
use mooseng_core::history::Snapshot;
use mooseng_core::id::{GroupId, InodeId, VolumeId};
use mooseng_core::namespace::Attr;
use mooseng_core::sync::Mutex;
use mooseng_core::visits::uncounted;
use mooseng_meta_service::ApplyHook;
use mooseng_meta_state::command::{Applied, Command, CommandKind};
use mooseng_meta_state::volumes::Availability;
use mooseng_meta_state::{State, check};
use mooseng_sim_machine::lock;
use mooseng_sim_plan::NodeRole;
use mooseng_sim_regions::{Archive, Checked, check_without_history};
use mooseng_volume::{Effect, MemberId, MemberStatus, Mode, Phase, VolumeQuery, VolumeReply};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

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
    monitor: Arc<Monitor>,
    regions: u32,
    numbers: AtomicU64,
    inner: Mutex<Observed>,
}

#[derive(Default)]
struct Observed {
    states: BTreeMap<(Site, GroupId), Arc<State>>,
    volumes: BTreeMap<VolumeId, ObservedVolume>,
    /// Writes to an orphan make no change.
    orphans: BTreeSet<InodeId>,
    /// For each file, the last request for its lock that was granted.
    lock_requests: BTreeMap<InodeId, u64>,
    pasts: BTreeMap<Site, Past>,
}

/// The hash of each maker's last change. They identify a set of changes.
type Heads = BTreeMap<MemberId, u128>;

struct ObservedVolume {
    archive: Archive,
    members: BTreeMap<Site, ObservedMember>,
    /// What must stay, with the changes that could have caused it. Several homes may have tried one request.
    promised: BTreeMap<Seen, Vec<u128>>,
    /// What has matched the model. Most members pass through the same sets of changes, and the model is slow.
    verified: BTreeMap<Heads, Arc<Shown>>,
    removed_voters: u32,
}

#[derive(Default)]
struct ObservedMember {
    /// The state of the group that has owned it last.
    state: Option<Arc<State>>,
    /// The hashes of all changes that it has ever had.
    merged: BTreeSet<u128>,
    /// The tree that was last compared with the model. `None` while calls wait.
    checked: Option<(Heads, Arc<Shown>)>,
}

impl ObservedVolume {
    fn new(volume: VolumeId) -> Self {
        Self {
            archive: Archive::new(volume),
            members: BTreeMap::new(),
            promised: BTreeMap::new(),
            verified: BTreeMap::new(),
            removed_voters: 0,
        }
    }

    fn has_majority(&self, change: u128, regions: u32) -> bool {
        let holders = self.members.values().filter(|member| member.merged.contains(&change)).count();
        2 * holders > (regions - self.removed_voters) as usize
    }

    fn on_state(&mut self, site: Site, volume: VolumeId, state: &Arc<State>) -> Judged {
        let Some(member) = state.volume_member(volume) else { return Ok(()) };
        let of_history = if member.mode == Mode::Convergent { ONE_TREE } else { SAFE };
        for (_, change) in state.last_changes().iter().filter(|(other, _)| *other == volume) {
            self.archive.add(change, &member.region_names).map_err(|what| (of_history, what))?;
        }
        let own = self.members.entry(site).or_default();
        own.state = Some(state.clone());
        let checked = own.checked.take();
        if member.phase == Phase::Leaving {
            // It merges and counts toward a majority until its removal.
            self.archive.add_ancestors(member.progress().hashes.values().copied(), &mut own.merged);
        }
        if member.phase != Phase::Active {
            return Ok(());
        }
        let progress = member.progress();
        if checked.as_ref().is_some_and(|(before, _)| *before == progress.hashes) {
            own.checked = checked;
            return Ok(());
        }
        self.archive.add_ancestors(progress.hashes.values().copied(), &mut own.merged);
        if state.availability(volume) == Availability::Waits {
            return Ok(());
        }
        let shown = Arc::new(Shown::of(state, volume));
        if self.verified.get(&progress.hashes) != Some(&shown) {
            shown.check(&self.archive.view(&progress).map_err(|what| (of_history, what))?)?;
            self.verified.insert(progress.hashes.clone(), shown.clone());
        }
        own.checked = Some((progress.hashes, shown));
        Ok(())
    }
}

impl Observed {
    /// Is this the first replica that reaches this state?
    fn is_new(&self, site: Site, state: &State) -> bool {
        let position = |state: &State| (state.backups.generation(), state.applied());
        self.states.get(&(site, state.layout.group())).is_none_or(|newest| position(newest) < position(state))
    }

    /// A snapshot in a `strong` volume has only changes that a majority has.
    fn follow_past(&mut self, site: Site, command: &Command, state: &Arc<State>) -> Judged {
        let Some(before) = self.states.get(&(site, state.layout.group())) else { return Ok(()) };
        check_kept(before, command, state)?;
        let past = self.pasts.entry(site).or_default();
        let Some(snapshot) = past.follow(before, command, state)? else { return Ok(()) };
        let volume = snapshot.root.volume().expect("it is in a volume");
        let member = past.instants[&snapshot.number].volume_member(volume).expect("it has a member");
        let members = &self.volumes[&volume].members;
        let status = past.instants[&snapshot.number].volume_status(volume).expect("it has a member");
        // A removed region no longer votes.
        let voters = members.len().min(status.members.len());
        let is_safe =
            |hash: &u128| 2 * members.values().filter(|one| one.merged.contains(hash)).count() > voters;
        if member.mode == Mode::Strong && !member.progress().hashes.values().all(is_safe) {
            return Err((SAFE, format!("{snapshot:?} has a change that no majority has")));
        }
        Ok(())
    }

    fn on_apply(&mut self, site: Site, command: &Command, state: &Arc<State>) -> Judged {
        self.follow_past(site, command, state)?;
        if let Some(before) = self.states.insert((site, state.layout.group()), state.clone())
            && before.backups.generation() == state.backups.generation()
            && let CommandKind::Volume(step) = &command.kind
        {
            let is_outside = |attr: &Attr| attr.inode.volume() != Some(step.volume);
            if !before.namespace.attrs().filter(is_outside).eq(state.namespace.attrs().filter(is_outside)) {
                return Err((
                    CONFINED,
                    format!("a command for {:?} alters an inode outside it", step.volume),
                ));
            }
        }
        self.orphans.extend(state.namespace.orphans_from(None));
        for volume in state.volumes.ids().into_iter().filter(|volume| state.layout.owns(volume.root())) {
            self.volumes
                .entry(volume)
                .or_insert_with(|| ObservedVolume::new(volume))
                .on_state(site, volume, state)?;
        }
        Ok(())
    }
}

impl Observer {
    pub(super) fn new(monitor: Arc<Monitor>, regions: u32) -> Self {
        Self { monitor, regions, numbers: AtomicU64::new(1), inner: Mutex::default() }
    }

    pub(super) fn hook(self: &Arc<Self>, site: Site) -> ApplyHook {
        let observer = self.clone();
        Arc::new(move |_, command, applied, state, _| observer.on_apply(site, command, applied, state))
    }

    fn on_apply(&self, site: Site, command: &Command, applied: &Applied, state: &State) {
        if !lock(&self.inner).is_new(site, state) {
            return;
        }
        self.trace(site, || {
            format!("{} executes {:?}: {:?}", state.layout.group(), command.kind, applied.reply)
        });
        for (volume, change) in state.last_changes() {
            self.trace(site, || format!("volume {} has {change:?}", volume.get()));
        }
        let result = lock(&self.inner).on_apply(site, command, &Arc::new(state.clone()));
        self.report(result.map_err(|(oracle, what)| (oracle, format!("in {site}: {what}"))));
    }

    /// The trace shows all that happens to a region's volumes at its client.
    pub(super) fn trace(&self, site: Site, text: impl FnOnce() -> String) {
        self.monitor.trace_note(site.node(NodeRole::Client, 1), text);
    }

    pub(super) fn report(&self, result: Judged) {
        // A wait also ends with an error when another region's judge has found the cause.
        if let Err((oracle, what)) = result
            && self.monitor.record.violation().is_none()
        {
            self.monitor.record.fail(oracle, PROMISE, what);
        }
    }

    /// Numbers the writes, mounts and lock requests of the run, from 1.
    pub(super) fn next_number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn on_seen(&self, volume: Volume, seen: Seen) {
        self.monitor.record.count_checked();
        self.report(self.promise(volume, seen));
    }

    fn promise(&self, volume: Volume, seen: Seen) -> Judged {
        let inner = &mut *lock(&self.inner);
        let own = inner.volumes.get_mut(&volume.id).expect("the volume was created");
        let is_orphan = match seen {
            Seen::Inode(_) if volume.mode != Mode::Strong || own.promised.contains_key(&seen) => {
                return Ok(());
            }
            Seen::Inode(_) => false,
            Seen::SyncedWrite { file, .. } => inner.orphans.contains(&file),
        };
        let mut causes = own.archive.find(|effect| seen.is_from(effect));
        if causes.is_empty() && !is_orphan {
            return Err((NO_LOST_WRITE, format!("{seen:?} has made no change")));
        }
        if volume.mode == Mode::Strong {
            causes.retain(|hash| own.has_majority(*hash, self.regions));
            if causes.is_empty() && !is_orphan {
                return Err((SAFE, format!("a client sees {seen:?}, which no majority has")));
            }
        }
        if !causes.is_empty() {
            own.promised.entry(seen).or_insert(causes);
        }
        Ok(())
    }

    /// A client has found a file in the trash of a `strong` volume.
    pub(super) fn check_removal_is_safe(&self, volume: VolumeId, removed: InodeId) -> Judged {
        let inner = lock(&self.inner);
        let own = &inner.volumes[&volume];
        let removals =
            own.archive.find(|effect| matches!(effect, Effect::RemoveLink { file, .. } if *file == removed));
        if removals.iter().any(|hash| own.has_majority(*hash, self.regions)) {
            return Ok(());
        }
        Err((SAFE, format!("a client sees the removal of {removed:?}, which no majority has")))
    }

    pub(super) fn on_locked(&self, file: InodeId, request: u64) {
        let mut inner = lock(&self.inner);
        let last = inner.lock_requests.entry(file).or_default();
        *last = request.max(*last);
    }

    /// Was the lock granted to a request with a higher number?
    pub(super) fn is_locked_after(&self, file: InodeId, number: u64) -> bool {
        lock(&self.inner).lock_requests.get(&file).is_some_and(|last| *last > number)
    }

    /// The locks and writes of an orphan are regional.
    pub(super) fn was_orphan(&self, file: InodeId) -> bool {
        lock(&self.inner).orphans.contains(&file)
    }

    pub(super) fn remove_voter(&self, volume: VolumeId) {
        lock(&self.inner).volumes.get_mut(&volume).expect("the volume was created").removed_voters += 1;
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

    /// What a member shows. It is another `Arc` after each change.
    pub(super) fn shown(&self, site: Site, volume: VolumeId) -> Option<Arc<Shown>> {
        Some(lock(&self.inner).volumes.get(&volume)?.members.get(&site)?.checked.as_ref()?.1.clone())
    }

    pub(super) fn state(&self, site: Site, volume: VolumeId) -> Judged<Arc<State>> {
        let state =
            lock(&self.inner).volumes.get(&volume).and_then(|own| own.members.get(&site)?.state.clone());
        state.ok_or_else(|| (CONVERGES, format!("{site} has no member of {volume:?}")))
    }

    pub(super) fn states(&self) -> BTreeMap<(Site, GroupId), Arc<State>> {
        lock(&self.inner).states.clone()
    }

    pub(super) fn past<T>(&self, site: Site, access: impl FnOnce(&mut Past) -> T) -> T {
        access(lock(&self.inner).pasts.entry(site).or_default())
    }

    pub(super) fn snapshots(&self, site: Site) -> Vec<Snapshot> {
        lock(&self.inner).states[&(site, GroupId::ROOT)].snapshots.catalog().all().collect()
    }

    pub(super) fn owner(&self, site: Site, volume: VolumeId) -> Option<GroupId> {
        self.state(site, volume).ok().map(|state| state.layout.group())
    }

    pub(super) fn status(&self, site: Site, volume: VolumeId) -> Judged<MemberStatus> {
        let state = self.state(site, volume)?;
        Ok(uncounted(|| state.volume_status(volume)).expect("the state has the member"))
    }

    /// The bytes that these files of a member must have.
    pub(super) fn contents(&self, site: Site, volume: VolumeId, files: &[InodeId]) -> Checked<Vec<Vec<u8>>> {
        self.contents_in(&*self.state(site, volume).map_err(|(_, what)| what)?, volume, files)
    }

    /// The same for an earlier state of a member.
    pub(super) fn contents_in(
        &self,
        state: &State,
        volume: VolumeId,
        files: &[InodeId],
    ) -> Checked<Vec<Vec<u8>>> {
        let progress =
            uncounted(|| state.volume_member(volume)).expect("the state has the member").progress();
        let inner = lock(&self.inner);
        let view = inner.volumes[&volume].archive.view(&progress)?;
        Ok(files.iter().map(|file| view.bytes(*file)).collect())
    }

    pub(super) fn check_merged(&self, volume: VolumeId) -> Judged {
        let first = self.status(Site::FIRST, volume)?.progress;
        for site in (1..=self.regions).map(Site) {
            let progress = self.status(site, volume)?.progress;
            let what = if progress.phase != Phase::Active {
                format!("it is {:?}", progress.phase)
            } else if progress.vector != first.vector || progress.hashes != first.hashes {
                format!("it has {:?}, and r1 has {:?}", progress.vector, first.vector)
            } else {
                continue;
            };
            return Err((CONVERGES, format!("{volume:?} in {site}: {what}")));
        }
        Ok(())
    }

    pub(super) fn check_converged(&self, volume: VolumeId) -> Judged {
        self.check_merged(volume)?;
        for site in (1..=self.regions).map(Site) {
            let state = self.state(site, volume)?;
            let MemberStatus { backlog_changes, held_bytes, .. } = self.status(site, volume)?;
            let result = if backlog_changes > 0 || held_bytes > 0 {
                Err(format!("{backlog_changes} changes and {held_bytes} held bytes remain"))
            } else if state.is_unfilled(volume) {
                Err("deferred payloads are not fetched".to_owned())
            } else if !state.forwarded(volume, 1).is_empty() {
                Err("a forwarded request has no reply".to_owned())
            } else {
                check_without_history(&state.volume_records(volume))
                    .and_then(|()| self.check_no_duplicate(site, volume, &state))
            };
            result.map_err(|what| (CONVERGES, format!("{volume:?} in {site}: {what}")))?;
        }
        Ok(())
    }

    fn check_no_duplicate(&self, site: Site, volume: VolumeId, state: &State) -> Checked {
        let reply = uncounted(|| state.query_volume(volume, &VolumeQuery::Duplicates { after: None }));
        let VolumeReply::Duplicates { found, .. } = reply else { return Err(format!("{reply:?}")) };
        for duplicate in found {
            let contents = self.contents(site, volume, &[duplicate.file, duplicate.holder])?;
            if contents[0] == contents[1] {
                return Err(format!("{duplicate:?} is still a conflict"));
            }
        }
        Ok(())
    }

    pub(super) fn check_at_rest(&self, site: Site, volume: VolumeId) -> Judged {
        let state = self.state(site, volume)?;
        let status = self.status(site, volume)?;
        // They also cover the times, which the model leaves out.
        let digests = |state: &State| state.query_volume(volume, &VolumeQuery::Digests { after: None });
        if digests(&state) != digests(&*self.state(Site::FIRST, volume)?) {
            return Err((ONE_TREE, format!("the inodes of {volume:?} differ between {site} and r1")));
        }
        let inner = lock(&self.inner);
        let own = &inner.volumes[&volume];
        Shown::of(&state, volume)
            .check(&own.archive.view(&status.progress).map_err(|what| (ONE_TREE, what))?)?;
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
