//! One region's replica of a volume: its record, its phases, and what it reports.

use crate::home::Term;
use crate::log::{COUNT_MAX, Log};
use crate::roster::{Roster, is_region_name};
use crate::{Result, check, malformed, refuse_unless, require};
use bytes::Bytes;
use mooseng_core::codec::Field;
use mooseng_core::fields;
use mooseng_core::id::RegionId;
use mooseng_core::time::{Stamp, WallTime};
use mooseng_volume::{
    Epoch, LocalLimits, MemberCommand, MemberId, MemberStatus, Mode, NewMember, Phase, Position, Progress,
    Records, RecordsMut, Settings, Vector, VolumeError, VolumeKey,
};
use std::collections::BTreeMap;

const MEMBER_KEY: [u8; 1] = [0x01];
/// Each attempt keeps the files of the one before, so a resync that can end needs few.
const RESYNCS_MAX: u64 = 5;
/// Calls outlast a shorter burst of writes in the home.
const RESYNC_NANOS_MAX: i64 = 60 * 1_000_000_000;

/// The caller loads it, calls it and saves it. A call that fails has altered nothing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    pub volume: VolumeKey,
    pub id: MemberId,
    /// The ID that the running resync has chosen. It has numbered no change, so each attempt can use it.
    pub next_id: Option<MemberId>,
    pub mode: Mode,
    pub region: RegionId,
    pub phase: Phase,
    pub vector: Vector,
    pub position: Position,
    /// The epoch that it has last voted for or followed.
    pub promised: Epoch,
    pub horizon: Stamp,
    pub settings: Settings,
    pub limits: LocalLimits,
    /// Of every region that has ever had a member.
    pub region_names: BTreeMap<RegionId, String>,
    pub(crate) log: Log,
    pub(crate) roster: Roster,
    pub(crate) term: Term,
    pub(crate) voted: Epoch,
    /// Its position when it last took part. `None` if it may have lost changes that it has acknowledged.
    pub(crate) last_position: Option<Position>,
    /// The resyncs that it has begun by itself since it last merged a change, and the time of the first.
    pub(crate) resyncs: u64,
    first_resync_at: WallTime,
}

fields!(struct Member {
    volume, id, next_id, mode, region, phase, vector, position, promised, horizon, settings, limits, region_names, log,
    roster, term, voted, last_position, resyncs, first_resync_at
});

impl Member {
    /// The first member of a volume is active, and its home if it has one. Any other needs an image.
    pub fn new(new: &NewMember) -> Self {
        let region = new.peer.region;
        let is_home = new.is_first && new.mode != Mode::Convergent;
        let epoch = if is_home { Epoch { number: 1, home: region } } else { Epoch::default() };
        let position = Position { epoch, number: 0 };
        Self {
            volume: new.volume,
            id: new.id,
            next_id: None,
            mode: new.mode,
            region,
            phase: if new.is_first { Phase::Active } else { Phase::Joining },
            vector: Vector::default(),
            position,
            promised: epoch,
            horizon: Stamp::default(),
            settings: new.settings.clone(),
            limits: new.limits,
            region_names: BTreeMap::from([(region, new.peer.region_name.clone())]),
            log: Log::default(),
            roster: Roster::of(new.id, &new.peer),
            term: Term::default(),
            voted: epoch,
            last_position: new.is_first.then_some(position),
            resyncs: 0,
            first_resync_at: WallTime(0),
        }
    }

    pub fn load(records: &dyn Records) -> Option<Self> {
        let mut member = Self::from_bytes(&records.record(&MEMBER_KEY)?).ok()?;
        member.last_position = member.voting_position();
        if !member.phase.is_resync() {
            member.next_id = None;
        }
        Some(member)
    }

    pub fn save(&self, records: &mut dyn RecordsMut) {
        records.set_record(&MEMBER_KEY, Some(self.to_bytes()));
    }

    /// Whether operations run here.
    pub fn makes_changes(&self) -> bool {
        self.phase == Phase::Active
            && (self.mode == Mode::Convergent || (self.is_home() && self.term.successor.is_none()))
    }

    pub fn execute(
        &mut self,
        records: &mut dyn RecordsMut,
        time: WallTime,
        command: &MemberCommand,
    ) -> Result<()> {
        match command {
            MemberCommand::Control(control) => self.control(records, time, control),
            MemberCommand::Enter { member, peer, replaces } => {
                self.enter(records, time, *member, peer, *replaces)
            }
            MemberCommand::ChooseId { member, replaces } => {
                if self.phase == Phase::Joining && self.next_id == *replaces && *member != self.id {
                    self.next_id = Some(*member);
                }
                Ok(())
            }
            MemberCommand::Acknowledge(vectors) => self.acknowledge(vectors),
            MemberCommand::Vote(ballot) => self.vote(ballot),
            MemberCommand::Follow(epoch) => self.follow(*epoch),
            MemberCommand::TakeOver { epoch, removed } => self.take_over(records, time, *epoch, removed),
            MemberCommand::SetLimits(limits) => {
                let keeps_kind = limits.cache_bytes_max.is_some() == self.is_cache();
                refuse_unless(
                    keeps_kind,
                    "cache size: to become a cache or a full member, leave the volume and join again",
                )?;
                self.limits = *limits;
                Ok(())
            }
            MemberCommand::SetPhase(phase) => self.set_phase(phase),
            MemberCommand::Resync { phase, position } => {
                let is_current = self.phase == *phase && self.position == *position;
                if is_current { self.begin_resync(time) } else { Ok(()) }
            }
        }
    }

    fn begin_resync(&mut self, time: WallTime) -> Result<()> {
        self.set_phase(&Phase::Joining)?;
        if self.resyncs == 0 {
            self.first_resync_at = time;
        }
        self.resyncs = self.resyncs.saturating_add(1);
        Ok(())
    }

    /// Does its resync start again and again? It goes on, because a majority may need this member, but calls fail.
    pub fn is_outrun(&self, time: WallTime) -> bool {
        self.phase.is_resync()
            && self.resyncs >= RESYNCS_MAX
            && time.0.saturating_sub(self.first_resync_at.0) >= RESYNC_NANOS_MAX
    }

    fn set_phase(&mut self, phase: &Phase) -> Result<()> {
        let is_writing_home = self.mode != Mode::Convergent && self.makes_changes();
        let is_allowed = match (&self.phase, phase) {
            (old, new) if old == new => true,
            (Phase::Dropped, _) => false,
            (_, Phase::Dropped | Phase::Restored) => true,
            (_, Phase::Joining) | (Phase::Active, Phase::Leaving) => {
                refuse_unless(
                    !is_writing_home,
                    "this region is the home; run `mooseng volume promote` in another",
                )?;
                true
            }
            (Phase::Restored, _) => false,
            (_, Phase::Stopped { .. }) => true,
            (Phase::Leaving, Phase::Active) => self.roster.peer(self.id).is_some(),
            // Only the loading of an image leads through the phases of a resync.
            _ => false,
        };
        refuse_unless(is_allowed, "the volume's state does not allow that; see `mooseng volume ls`")?;
        self.last_position = self.voting_position();
        self.phase = phase.clone();
        Ok(())
    }

    /// What an image needs of this member, beside the shared records.
    pub fn shared(&self) -> Bytes {
        self.to_bytes()
    }

    /// Takes the state of the source of an image. Phase, limits and vote stay its own.
    pub fn adopt(&mut self, shared: &[u8], id: MemberId) -> Result<()> {
        let source = Self::from_bytes(shared).map_err(malformed)?;
        check(source.volume == self.volume && source.mode == self.mode, "the volume of an image")?;
        check(source.region_names.values().all(|name| is_region_name(name)), "the name of a region")?;
        check(source.log.fits(&source.vector) && source.horizon <= source.log.clock, "the log of an image")?;
        let position = source.position;
        check(position.number == source.vector.get(MemberId::HOME), "the position of an image")?;
        check(position.epoch.number < COUNT_MAX, "the epoch of an image")?;
        require(
            source.roster.peer(id).is_some_and(|peer| peer.region == self.region),
            VolumeError::NotMember,
        )?;
        // A deposed home may lack changes that this member has helped to make safe.
        require(self.mode != Mode::Strong || self.voting_position() <= Some(position), VolumeError::NotHome)?;
        self.take_history(Self { id, ..source });
        Ok(())
    }

    /// Returns to what [`Self::shared`] gave before a resync.
    pub fn revert(&mut self, shared: &[u8]) -> Result<()> {
        self.take_history(Self::from_bytes(shared).map_err(malformed)?);
        Ok(())
    }

    fn take_history(&mut self, source: Self) {
        let position = source.position;
        // A former home may have made more changes in its epoch than the source has.
        let is_ended = source.mode != Mode::Convergent && position.epoch.home == self.region;
        *self = Self {
            next_id: self.next_id,
            region: self.region,
            phase: self.phase.clone(),
            promised: if self.may_follow(position.epoch) { position.epoch } else { self.promised },
            limits: self.limits,
            term: Term { is_ended, ..source.term },
            voted: self.voted,
            last_position: self.voting_position(),
            resyncs: self.resyncs,
            first_resync_at: self.first_resync_at,
            ..source
        };
    }

    /// The leader fills in `safe`, `lacks_data` and what concerns free space.
    pub fn progress(&self) -> Progress {
        let acknowledged = self.acknowledgements().map(|(id, vector)| (id, vector.clone()));
        Progress {
            volume: self.volume,
            member: self.id,
            phase: self.phase.clone(),
            vector: self.vector.clone(),
            hashes: self.log.streams.iter().map(|(maker, stream)| (*maker, stream.last.hash)).collect(),
            position: self.position,
            promised: self.promised,
            safe: 0,
            lacks_data: false,
            free_bytes: None,
            is_metadata_full: false,
            expects_metadata_space: false,
            acknowledged: if self.phase.takes_part() { acknowledged.collect() } else { BTreeMap::new() },
        }
    }

    /// The caller fills in `group_level`, `held_bytes` and `conflicts`.
    pub fn status(&self, records: &dyn Records) -> MemberStatus {
        let others =
            self.acknowledgements().filter(|(id, _)| *id != self.id && self.roster.peer(*id).is_some());
        MemberStatus {
            progress: self.progress(),
            mode: self.mode,
            region: self.region,
            is_home: self.is_home(),
            successor: self.term.successor,
            next_id: self.next_id,
            members: self.roster.peers().map(|(id, peer)| (id, peer.clone())).collect(),
            settings: self.settings.clone(),
            limits: self.limits,
            group_level: self.settings.level,
            horizon: self.horizon,
            backlog_changes: self.lag(records, &Vector::default()).changes,
            backlog_bytes: self.log.bytes,
            held_bytes: 0,
            size: None,
            conflicts: 0,
            lags: others.map(|(id, vector)| (id, self.lag(records, vector))).collect(),
        }
    }

    pub(crate) fn is_cache(&self) -> bool {
        self.limits.cache_bytes_max.is_some()
    }
}
