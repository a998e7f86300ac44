//! One member with its tree. Each method stands for a log entry, and loads the member from its records.

use crate::model::{is_directory, registers};
use crate::operation::Operation;
use crate::store::Store;
use crate::{Archive, Checked, Replay, check_conflicts, ensure};
use mooseng_core::id::{InodeId, RegionId, VolumeId};
use mooseng_core::level::Level;
use mooseng_core::time::WallTime;
use mooseng_meta_merge::{self as merge, Context};
use mooseng_meta_regions::{Member, Verdict};
use mooseng_volume::{
    Batch, Change, Control, Effect, LocalLimits, MemberCommand, MemberId, MemberStatus, Mode, NewMember,
    Peer, Phase, Progress, Settings, TreeEdit, Vector, VolumeError, VolumeKey,
};

const REGIONS_MAX: u8 = 5;
/// An image has the records whose keys begin with this byte or a higher one.
const FIRST_SHARED_TABLE: u8 = 0x10;
const START_MS: i64 = 1_800_000_000_000;

pub(crate) fn volume() -> VolumeId {
    VolumeId::new(1).expect("a valid number")
}

fn peer(region: RegionId) -> Peer {
    Peer { region, region_name: format!("r{}", region.get() + 1), is_cache: false }
}

fn context(member: &Member) -> Context<'_> {
    Context {
        volume: volume(),
        keeps_history: member.mode == Mode::Convergent,
        region_names: &member.region_names,
        work_max: merge::PASS_WORK_MAX,
    }
}

/// Whether a change empties a removed directory (M6) that thus leaves a union (M7). Only the model can judge the result.
fn regroups(change: &Change, edits: &[TreeEdit]) -> bool {
    let is_named = |id: &InodeId| {
        change
            .effects
            .iter()
            .any(|effect| matches!(effect, Effect::RemoveDirectory { directory, .. } if directory == id))
    };
    edits.iter().any(|edit| matches!(edit, TreeEdit::Alias { .. }))
        && edits
            .iter()
            .any(|edit| matches!(edit, TreeEdit::RemoveDirectory { directory, .. } if !is_named(directory)))
}

pub(crate) fn unexpected(error: VolumeError) -> String {
    format!("unexpected error: {error}")
}

#[derive(Clone)]
pub(crate) struct Replica {
    pub(crate) store: Store,
    /// Its wall clock, from the start of the run.
    pub(crate) clock_ms: i64,
    /// Of one pass of a merge.
    pub(crate) work_max: u64,
    /// The changes that it has made, until a driver takes them.
    pub(crate) made: Vec<Change>,
    /// The changes that it has deleted from its log.
    trimmed: Vector,
}

impl Replica {
    /// Members that know each other.
    pub(crate) fn federate(mode: Mode, count: u8) -> Checked<Vec<Self>> {
        let mut first = Self::new(mode, 0);
        let mut others = Vec::<Self>::new();
        for number in 1..count {
            let mut joiner = Self::new(mode, number);
            let id = joiner.member().id;
            first.add(&joiner, id).map_err(unexpected)?;
            joiner.load_image(&first, id)?;
            others.push(joiner);
            for other in &mut others {
                other.pull(&first)?;
                first.acknowledge(&other.progress());
            }
        }
        others.insert(0, first);
        Ok(others)
    }

    fn new(mode: Mode, number: u8) -> Self {
        let region = RegionId::new(number).expect("a valid number");
        let invited = (0..REGIONS_MAX).filter_map(RegionId::new).collect();
        let member = Member::new(&NewMember {
            class: Default::default(),
            volume: VolumeKey { id: volume(), nonce: 1 },
            mode,
            id: MemberId(u64::from(number) + 1),
            peer: peer(region),
            settings: Settings {
                invited,
                backlog_bytes_max: 1 << 30,
                failover_after_ms: 400,
                level: Level::OLDEST,
            },
            limits: LocalLimits { cache_bytes_max: None, held_bytes_max: 1 << 30 },
            is_first: number == 0,
        });
        let mut store = Store::new(volume(), region);
        member.save(&mut store);
        Self {
            store,
            clock_ms: 0,
            work_max: merge::PASS_WORK_MAX,
            made: Vec::new(),
            trimmed: Vector::default(),
        }
    }

    pub(crate) fn member(&self) -> Member {
        Member::load(&self.store).expect("a saved member loads")
    }

    pub(crate) fn progress(&self) -> Progress {
        self.member().progress()
    }

    pub(crate) fn status(&self) -> MemberStatus {
        self.member().status(&self.store)
    }

    fn time(&self) -> WallTime {
        WallTime((START_MS + self.clock_ms) * 1_000_000)
    }

    pub(crate) fn execute(&mut self, command: &MemberCommand) -> Result<(), VolumeError> {
        let time = self.time();
        let mut member = self.member();
        let before = member.vector.clone();
        member.execute(&mut self.store, time, command)?;
        if member.vector != before {
            self.made.extend(member.last_change(&self.store));
        }
        member.save(&mut self.store);
        Ok(())
    }

    pub(crate) fn add(&mut self, joiner: &Self, member: MemberId) -> Result<(), VolumeError> {
        self.execute(&MemberCommand::Control(Control::Add { member, peer: peer(joiner.store.region) }))
    }

    /// The member itself must ignore what it cannot use yet.
    pub(crate) fn acknowledge(&mut self, peer: &Progress) {
        let mut vectors = peer.acknowledged.clone();
        vectors.insert(peer.member, peer.vector.clone());
        let _ = self.execute(&MemberCommand::Acknowledge(vectors));
    }

    /// Runs a whole resync.
    pub(crate) fn load_image(&mut self, source: &Self, id: MemberId) -> Checked {
        self.execute(&MemberCommand::SetPhase(Phase::Joining)).map_err(unexpected)?;
        let mut member = self.member();
        member.adopt(&source.member().shared(), id).map_err(unexpected)?;
        member.phase = Phase::Active;
        let mut store =
            Store { region: self.store.region, counter: self.store.counter, ..source.store.clone() };
        store.records.retain(|key, _| key[0] >= FIRST_SHARED_TABLE);
        self.store.records.retain(|key, _| key[0] < FIRST_SHARED_TABLE);
        store.records.append(&mut self.store.records);
        member.save(&mut store);
        self.store = store;
        self.trimmed = source.trimmed.clone();
        Ok(())
    }

    /// An operation must have its POSIX effect in its own region, however contested its objects are.
    pub(crate) fn operate(&mut self, operation: &Operation) -> Checked {
        let time = self.time();
        let mut member = self.member();
        let store = &mut self.store;
        let Some(steps) = operation.steps(store, time) else { return Ok(()) };
        for step in &steps {
            if let TreeEdit::Write(write) = step {
                store.held.insert(write.version);
            }
        }
        store.execute(&steps)?;
        let intended = Vec::from_iter(steps.iter().filter_map(|step| match step {
            TreeEdit::Link { place, .. } | TreeEdit::Unlink { place, .. } => {
                Some((place, store.tree.get(place).copied()))
            }
            _ => None,
        }));
        let mut effects = merge::describe(store, &context(&member), &steps).map_err(unexpected)?;
        if let Operation::Keep(place) = operation {
            effects.push(Effect::Keep { file: store.tree[place] });
        }
        let change = member.make(store, time, effects, None);
        let merged = merge::record(store, &context(&member), &change).map_err(unexpected)?;
        store.execute(&merged.edits)?;
        let is_regrouped = regroups(&change, &merged.edits);
        for (place, inode) in intended {
            ensure!(
                is_regrouped || store.tree.get(place).copied() == inode,
                "after {operation:?}, {place:?} is not {inode:?}"
            );
        }
        member.save(store);
        self.made.push(change);
        Ok(())
    }

    pub(crate) fn changes_for(&self, puller: &Progress) -> Result<Batch, VolumeError> {
        self.member().changes(&self.store, puller, &puller.vector)
    }

    /// Merges all that the source has. Returns the work of each merge.
    pub(crate) fn pull(&mut self, source: &Self) -> Checked<Vec<Replay>> {
        let mut work = Vec::new();
        loop {
            let more = self.merge(&source.changes_for(&self.progress()).map_err(unexpected)?)?;
            if more.is_empty() {
                return Ok(work);
            }
            work.extend(more);
        }
    }

    /// Returns the work of each change that was merged.
    pub(crate) fn merge(&mut self, batch: &Batch) -> Checked<Vec<Replay>> {
        let mut member = self.member();
        let mut work = Vec::new();
        for change in &batch.changes {
            if member.admit(batch).is_err() {
                break;
            }
            match member.judge(&self.store, change) {
                Ok(Verdict::Next) => work.push(self.merge_next(&mut member, change)?),
                Ok(Verdict::Duplicate) => {}
                Ok(Verdict::Early) => break,
                Err(VolumeError::Diverged) if member.mode != Mode::Convergent => break,
                Err(error) => return Err(unexpected(error)),
            }
        }
        member.save(&mut self.store);
        Ok(work)
    }

    fn merge_next(&mut self, member: &mut Member, change: &Change) -> Checked<Replay> {
        let id = change.id;
        ensure!(member.vector.covers(&change.seen), "{id:?} is merged before its cause");
        ensure!(
            change.stamp > member.horizon && change.seen.covers(&self.trimmed),
            "{id:?} is concurrent with deleted history"
        );
        if id.member == MemberId::HOME {
            let last = member.progress().hashes.get(&id.member).copied().unwrap_or(0);
            ensure!(change.previous == last, "{id:?} is merged after a change that its home did not have");
        }
        merge::validate(volume(), change).map_err(unexpected)?;
        self.store.held.extend(change.writes().map(|write| write.version));
        let context = Context { work_max: self.work_max, ..context(member) };
        let mut merged = merge::merge(&mut self.store, &context, change).map_err(unexpected)?;
        let mut replay = Replay::default();
        loop {
            self.store.execute(&merged.edits).map_err(|what| format!("the merge of {id:?}: {what}"))?;
            replay = replay.join(Replay { work: merged.work, work_max: merged.work });
            if !merge::is_unfinished(&self.store) {
                break;
            }
            merged = merge::resume(&mut self.store, &context).map_err(unexpected)?;
        }
        member.append(&mut self.store, change);
        Ok(replay)
    }

    /// Offers a hostile change to the rules. Whatever they answer, they must not panic or hang.
    pub(crate) fn try_merge(mut self, change: &Change) -> Result<(), VolumeError> {
        let member = self.member();
        merge::validate(volume(), change)?;
        let context = Context { work_max: self.work_max, ..context(&member) };
        merge::merge(&mut self.store, &context, change)?;
        while merge::is_unfinished(&self.store) {
            merge::resume(&mut self.store, &context)?;
        }
        Ok(())
    }

    /// Deletes some history, and then the data and the orphans that the rules no longer ask for.
    pub(crate) fn trim(&mut self, work_max: u64) -> Checked {
        let mut member = self.member();
        let store = &mut self.store;
        let mut versions = Vec::new();
        for change in member.trim(store, 0, work_max as usize) {
            self.trimmed.advance(change.id);
            versions.extend(change.writes().map(|write| write.version));
        }
        versions
            .extend(merge::forget(store, &context(&member), member.horizon, work_max).map_err(unexpected)?);
        for version in versions {
            if !member.has_logged(&*store, version) && !merge::needs_version(&*store, version) {
                store.held.remove(&version);
            }
        }
        let orphans =
            store.inodes.iter().filter(|(inode, own)| own.parents.is_empty() && !is_directory(**inode));
        let orphans = Vec::from_iter(orphans.map(|(inode, _)| *inode));
        for orphan in orphans {
            if !merge::has_history(&*store, orphan) {
                store.inodes.remove(&orphan);
                merge::on_collected(store, orphan);
            }
        }
        member.save(store);
        Ok(())
    }

    /// Archives its new changes, and compares it with the model.
    pub(crate) fn check(&mut self, archive: &mut Archive) -> Checked {
        let member = self.member();
        self.made.drain(..).try_for_each(|change| archive.add(&change, &member.region_names))?;
        let view = archive.view(&member.progress())?;
        view.check_tree(&self.store.tree)?;
        self.store.check_reachable()?;
        for inode in view.inodes() {
            let own = &self.store.inodes[&inode];
            let version = own.writes.last().map_or(inode, |write| write.version);
            ensure!(
                version == view.version(inode),
                "{inode:?} has {version:?} instead of {:?}",
                view.version(inode)
            );
            ensure!(own.bytes() == view.bytes(inode), "{inode:?} has other bytes than the model");
            let found = registers(&own.node.attributes);
            let expected = view.registers(inode);
            ensure!(found == expected, "{inode:?} has {found:?} instead of {expected:?}");
        }
        check_conflicts(&view, &self.store.tree, &self.store)
    }
}
