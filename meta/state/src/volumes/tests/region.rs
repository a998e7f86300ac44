//! One region's state, with the work of its leader and its gateway. All data are inline, so tests can compare bytes.

use crate::command::{Command, CommandKind, Plan, Reply};
use crate::fixtures::{apply_next, name, with_file};
use crate::image::{image, restore};
use crate::volumes::{VolumeImage, VolumeStep};
use crate::{State, check};
use mooseng_core::class::StorageClass;
use mooseng_core::id::{InodeId, RegionId, SessionId, VolumeId};
use mooseng_core::level::Level;
use mooseng_core::namespace::{Answer, Caller, CommitTerms, FileExtent, Op, Outcome, SliceInfo};
use mooseng_core::time::{Stamp, WallTime};
use mooseng_meta_regions::Member;
use mooseng_volume::{
    Batch, ByteRange, Control, ForwardedCall, LocalLimits, MemberCommand, MemberId, Missing, Mode, NewMember,
    Payload, Peer, Phase, Settings, Source, Stored, VolumeCommand, VolumeError, VolumeKey, VolumeQuery,
    VolumeReply,
};
use std::collections::BTreeSet;

pub(super) const MOUNT: SessionId = SessionId(1);
const GATEWAY: SessionId = SessionId(2);

pub(super) fn volume() -> VolumeId {
    VolumeId::new(7).unwrap()
}

pub(super) fn root() -> InodeId {
    volume().root()
}

pub(super) fn mkdir(parent: InodeId, text: &str) -> Op {
    Op::Mkdir { parent, name: name(text), mode: 0o755, umasked: 0, uid: 0, gid: 0 }
}

pub(super) struct Region {
    pub(super) state: State,
    peer: Peer,
}

impl Region {
    /// Region 0 has the first member, and region 2 a cache. The volume is `/shared`.
    pub(super) fn new(number: u8, mode: Mode) -> Self {
        Self::in_state(with_file().0, number, mode)
    }

    pub(super) fn in_state(state: State, number: u8, mode: Mode) -> Self {
        let peer = Peer {
            region: RegionId::new(number).unwrap(),
            region_name: format!("r{number}"),
            is_cache: number == 2,
        };
        let invited = (0..4).filter_map(RegionId::new).collect();
        let new = NewMember {
            class: Default::default(),
            volume: VolumeKey { id: volume(), nonce: 1 },
            mode,
            id: MemberId(u64::from(number) + 1),
            peer: peer.clone(),
            settings: Settings {
                invited,
                backlog_bytes_max: 1 << 30,
                failover_after_ms: 400,
                level: Level::OLDEST,
            },
            limits: LocalLimits {
                cache_bytes_max: peer.is_cache.then_some(1 << 20),
                held_bytes_max: 1 << 30,
            },
            is_first: number == 0,
        };
        let mut region = Self { state, peer };
        region.apply(CommandKind::OpenSession { nonce: [2; 16], caches: false });
        region.command(VolumeCommand::Create(Box::new(new))).unwrap();
        let plan = Plan { new_inode: Some(root()), ..Plan::default() };
        region.request(MOUNT, region.next_sequence(), &mkdir(InodeId::ROOT, "shared"), plan);
        assert_eq!(region.state.namespace.recorded_parent(root()), Some(InodeId::ROOT));
        region
    }

    pub(super) fn invite(&mut self, number: u8) -> Self {
        let mut other = Self::new(number, self.member().mode);
        other.load_from(self);
        other.fill_from(self);
        other
    }

    pub(super) fn member(&self) -> Member {
        self.state.volume_member(volume()).unwrap()
    }

    /// Each entry must leave a consistent state, which continues from its image.
    pub(super) fn apply(&mut self, kind: CommandKind) -> Reply {
        let command = Command {
            time: WallTime(1),
            elapsed: Default::default(),
            stamp: Stamp(1),
            region: 0,
            deleted_max: 1,
            kind,
        };
        let reply = apply_next(&mut self.state, Command::decode(command.encode()).unwrap().kind);
        assert_eq!(check(&self.state), Ok(()));
        self.state = restore(image(&self.state)).unwrap();
        reply
    }

    pub(super) fn step(&mut self, command: &VolumeCommand, recalled: BTreeSet<InodeId>) -> Reply {
        let step = VolumeStep { volume: volume(), session: GATEWAY, recalled, command: command.clone() };
        self.apply(CommandKind::Volume(Box::new(step)))
    }

    pub(super) fn command(&mut self, command: VolumeCommand) -> Result<(), VolumeError> {
        let mut reply = self.step(&command, BTreeSet::new());
        if let Reply::Recall(inodes) = reply {
            reply = self.step(&command, inodes);
        }
        self.finish_work();
        let Reply::Volume(result) = reply else { panic!("{reply:?}") };
        result
    }

    pub(super) fn order(&mut self, command: MemberCommand) {
        self.command(VolumeCommand::Member(command)).unwrap();
    }

    pub(super) fn finish_work(&mut self) {
        for _ in 0..100 {
            if !self.state.volume_has_work(volume()) {
                return;
            }
            assert_eq!(self.step(&VolumeCommand::Continue, BTreeSet::new()), Reply::Volume(Ok(())));
        }
        panic!("the work does not end");
    }

    pub(super) fn next_sequence(&self) -> u64 {
        self.state.applied() + 1_000
    }

    pub(super) fn request(&mut self, session: SessionId, sequence: u64, op: &Op, plan: Plan) -> Reply {
        let plan = Some(Box::new(plan));
        self.apply(CommandKind::Mutate {
            session,
            sequence,
            low_water: sequence,
            slot: op.slot(),
            op: op.clone(),
            caller: Caller::ROOT,
            plan,
        })
    }

    /// The plan of a client that knows which locks it has lost.
    fn plan(&self, session: SessionId) -> Plan {
        Plan { lock_epoch: self.state.view(volume()).lock_epoch(session), ..Plan::default() }
    }

    pub(super) fn run_as(&mut self, session: SessionId, sequence: u64, op: &Op) -> Outcome {
        let plan = Plan {
            recalled: self.state.namespace.attrs().map(|attr| attr.inode).collect(),
            ..self.plan(session)
        };
        let reply = self.request(session, sequence, op, plan);
        let Reply::Outcome { outcome, .. } = reply else { panic!("{reply:?}") };
        outcome
    }

    pub(super) fn run(&mut self, op: &Op) -> Outcome {
        self.run_as(MOUNT, self.next_sequence(), op)
    }

    pub(super) fn create(&mut self, parent: InodeId, text: &str, bytes: &[u8]) -> InodeId {
        self.run(&Op::Create { parent, name: name(text), mode: 0o644, umasked: 0, uid: 0, gid: 0 }).unwrap();
        let file = self.find(parent, text);
        self.write(file, 0, bytes);
        file
    }

    pub(super) fn find(&self, parent: InodeId, text: &str) -> InodeId {
        self.state.find(parent, &name(text)).unwrap().1
    }

    fn store(&mut self, session: SessionId, offset: u64, bytes: &[u8]) -> Stored {
        if bytes.is_empty() {
            return Stored::default();
        }
        let grant = Op::GrantSlices { inode: volume().held_file(), count: 1 };
        let Ok(Answer::Slices { first: slice, .. }) = self.run_as(session, self.next_sequence(), &grant)
        else {
            panic!("no slice")
        };
        let length = bytes.len() as u32;
        let info = SliceInfo {
            inline: bytes.to_vec().into(),
            ..SliceInfo::stored(slice, StorageClass::default(), length, Vec::new())
        };
        Stored { slices: vec![info], extents: vec![FileExtent { offset, length, slice, slice_offset: 0 }] }
    }

    pub(super) fn commit(&mut self, inode: InodeId, offset: u64, bytes: &[u8], terms: CommitTerms) -> Op {
        let Stored { slices, extents } = self.store(MOUNT, offset, bytes);
        Op::Commit { inode, slices, extents, mtime: WallTime(2), terms }
    }

    pub(super) fn write(&mut self, file: InodeId, offset: u64, bytes: &[u8]) {
        let op = self.commit(file, offset, bytes, CommitTerms::default());
        self.run(&op).unwrap();
    }

    pub(super) fn read(&self, file: InodeId) -> Vec<u8> {
        let extents = Vec::from_iter(self.state.extents_in(file, 0, u64::MAX));
        let slices = extents.iter().filter_map(|extent| self.state.data.slice(extent.slice)).collect();
        let mut bytes = vec![0; self.state.attr(file).unwrap().size as usize];
        paste(&mut bytes, &Stored { slices, extents });
        bytes
    }

    pub(super) fn read_source(&self, source: Source, range: ByteRange) -> Vec<u8> {
        let last = range.offset + range.length;
        let mut bytes = vec![0; last as usize];
        let mut offset = range.offset;
        while offset < last {
            let reply =
                self.ask(&VolumeQuery::Map { source, range: ByteRange { offset, length: last - offset } });
            let VolumeReply::Map { stored, end } = reply else { panic!("{reply:?}") };
            paste(&mut bytes, &stored);
            offset = end;
        }
        bytes.split_off(range.offset as usize)
    }

    pub(super) fn ask(&self, query: &VolumeQuery) -> VolumeReply {
        self.state.query_volume(volume(), query)
    }

    pub(super) fn batch_from(&self, source: &Self) -> Batch {
        let puller = Box::new(self.member().progress());
        let reply = source.ask(&VolumeQuery::Changes { after: puller.vector.clone(), puller });
        let VolumeReply::Changes { batch, .. } = reply else { panic!("{reply:?}") };
        batch
    }

    pub(super) fn pull(&mut self, source: &Self) {
        let batch = self.batch_from(source);
        let mut payloads = Vec::new();
        if !self.peer.is_cache {
            for write in batch.changes.iter().flat_map(|change| change.writes()) {
                let length = write.payload_bytes();
                let bytes =
                    source.read_source(Source::Written(write.version), ByteRange { offset: 0, length });
                payloads.push(Payload {
                    version: write.version,
                    length,
                    stored: self.store(GATEWAY, 0, &bytes),
                });
            }
        }
        let merge = VolumeCommand::Merge { batch, payloads };
        self.command(merge.clone()).unwrap();
        self.command(merge).unwrap();
    }

    /// Exchanges all changes and acknowledgements. The trees must then be equal, with nothing held.
    pub(super) fn sync(&mut self, other: &mut Self) {
        other.pull(self);
        self.pull(other);
        self.order(MemberCommand::Acknowledge(other.member().progress().acknowledged));
        other.order(MemberCommand::Acknowledge(self.member().progress().acknowledged));
        let digests = VolumeQuery::Digests { after: None };
        assert_eq!(self.ask(&digests), other.ask(&digests));
        for state in [&self.state, &other.state] {
            assert_eq!(state.attr(volume().held_file()).unwrap().blocks, 0);
            assert_eq!(state.volume_status(volume()).unwrap().held_bytes, 0);
        }
    }

    /// Begins a resync, and returns its ID.
    pub(super) fn choose_id(&mut self, proposed: u64) -> MemberId {
        self.order(MemberCommand::SetPhase(Phase::Joining));
        self.order(MemberCommand::ChooseId { member: MemberId(proposed), replaces: None });
        self.member().next_id.unwrap()
    }

    /// Enters the volume again, and returns the commands that load the image.
    pub(super) fn enter_at(&mut self, source: &mut Self) -> Vec<VolumeCommand> {
        let member = self.choose_id(self.member().id.0 + 10_000 * self.state.applied());
        source.order(MemberCommand::Control(Control::Add { member, peer: self.peer.clone() }));
        let image = self.state.applied();
        let mut pieces = VolumeImage::new(&source.state, volume()).unwrap();
        let mut loads = Vec::new();
        for number in 0..100 {
            let (piece, is_last) = pieces.next_piece();
            loads.push(VolumeCommand::Load { image, member, number, piece, is_last });
            if is_last {
                return loads;
            }
        }
        panic!("the image does not end");
    }

    pub(super) fn load_from(&mut self, source: &mut Self) {
        for load in self.enter_at(source) {
            self.command(load.clone()).unwrap();
            self.command(load).unwrap();
        }
    }

    pub(super) fn fill_from(&mut self, source: &Self) {
        self.fetch(source, &self.state.missing_for_resync(volume(), 100));
        assert_eq!(self.member().phase, Phase::Active);
    }

    pub(super) fn fetch(&mut self, other: &Self, missing: &[Missing]) {
        for &Missing { source, range, .. } in missing {
            let stored = self.store(GATEWAY, range.offset, &other.read_source(source, range));
            self.command(VolumeCommand::Fill { source, stored }).unwrap();
        }
    }

    /// Delivers the outbox twice.
    pub(super) fn deliver(&self, home: &mut Self) {
        let calls = self.state.forwarded(volume(), 100);
        for call in calls.iter().chain(&calls) {
            let length =
                if let ForwardedCall::Op { payload_bytes, .. } = call.call { payload_bytes } else { 0 };
            let bytes = self.read_source(Source::Forwarded(call.request), ByteRange { offset: 0, length });
            let stored = Some(home.store(GATEWAY, 0, &bytes));
            let epoch = home.member().promised;
            home.command(VolumeCommand::Execute { epoch, forwarded: Box::new(call.clone()), stored })
                .unwrap();
        }
    }

    pub(super) fn forward(&mut self, home: &mut Self, op: &Op) -> Outcome {
        let sequence = self.next_sequence();
        assert_eq!(self.request(MOUNT, sequence, op, self.plan(MOUNT)), Reply::Forwarded);
        self.deliver(home);
        assert_eq!(self.state.forward_stage(volume(), MOUNT, sequence), Some(false));
        self.pull(home);
        self.run_as(MOUNT, sequence, op)
    }
}

pub(super) fn paste(bytes: &mut [u8], stored: &Stored) {
    for extent in &stored.extents {
        let info = stored.slices.iter().find(|info| info.slice == extent.slice).unwrap();
        let source = &info.inline[extent.slice_offset as usize..extent.slice_end() as usize];
        bytes[extent.offset as usize..extent.end() as usize].copy_from_slice(source);
    }
}
