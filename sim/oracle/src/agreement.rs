//! Differential tests of the model against the real `apply` on long random histories. They must agree on
//! every reply and on the final tree.

mod combinations;

use mooseng_core::class::StorageClass;
use mooseng_core::history::View;
use mooseng_core::id::{IdKind, InodeId, ServerId, SessionId, SliceId};
use mooseng_core::lease::Poll;
use mooseng_core::namespace::{
    Access, AccessTime, AclKind, Answer, Attr, AttrChange, Caller, CommitTerms, ExpectedEntry, FileExtent,
    FileKind, InlinePlace, InodeFlags, Name, NewSlice, NewTime, Op, Outcome, Query, Refusal, RenameMode,
    Target, XattrMode, XattrName,
};
use mooseng_core::plant;
use mooseng_core::random::{self, Rng};
use mooseng_core::time::{Instant, Stamp, WallTime};
use mooseng_meta_service::leases::{ClientChange, LeaseTable, LeasesConfig};
use mooseng_meta_state::apply::apply;
use mooseng_meta_state::command::{Command, CommandKind, Reply};
use mooseng_meta_state::query::query;
use mooseng_meta_state::{State, StateConfig};
use mooseng_sim_model::{Model, ModelLimits, TreeDump, TreeEntry};
use rand_chacha::ChaCha8Rng;

const LINKS_MAX: u32 = 5;

/// The real state machine, driven one operation at a time.
pub(crate) struct RealShard {
    pub(crate) state: State,
    pub(crate) index: u64,
    pub(crate) session: SessionId,
    sequence: u64,
    /// Max extents deleted per command.
    deleted_max: u32,
}

impl RealShard {
    pub(crate) fn new(config: StateConfig) -> Self {
        let (state, session) = (State::new(config), SessionId(0));
        let mut shard = Self { state, index: 0, session, sequence: 0, deleted_max: 2 };
        let Reply::Session { session } =
            shard.apply(CommandKind::OpenSession { nonce: [0; 16], caches: false })
        else {
            panic!("cannot open a session")
        };
        shard.session = session;
        shard
    }

    fn apply(&mut self, kind: CommandKind) -> Reply {
        self.index += 1;
        let (time, stamp) = (WallTime(self.index as i64 % 7), Stamp(self.index));
        let deleted_max = self.deleted_max;
        apply(
            &mut self.state,
            self.index,
            &Command { time, elapsed: Default::default(), stamp, region: 0, deleted_max, kind },
        )
        .reply
    }

    pub(crate) fn change(&mut self, caller: &Caller, op: &Op) -> Outcome {
        self.sequence += 1;
        let (session, sequence) = (self.session, self.sequence);
        let (low_water, slot, op, caller) = (sequence, op.slot(), op.clone(), caller.clone());
        let kind = CommandKind::Mutate { session, sequence, low_water, slot, op, caller, plan: None };
        loop {
            match self.apply(kind.clone()) {
                Reply::Outcome { outcome, .. } => return outcome,
                Reply::HasToWait => {
                    assert_eq!(self.apply(CommandKind::DeleteCut { first: None }), Reply::Done)
                }
                reply => panic!("{reply:?}"),
            }
        }
    }

    /// Deletes all orphans, as if no file were open.
    pub(crate) fn collect(&mut self) {
        let orphans = self.state.namespace.orphans_from(None).collect();
        assert_eq!(self.apply(CommandKind::Collect { orphans }), Reply::Done);
    }

    /// Returns the tree reachable from the root.
    fn tree(&self) -> TreeDump {
        let mut tree = TreeDump::default();
        let mut left = vec![InodeId::ROOT];
        while let Some(id) = left.pop() {
            if tree.inodes.iter().any(|attr| attr.inode == id) {
                continue;
            }
            tree.inodes.push(self.state.attr(id).expect("every entry has an inode"));
            let listing = Query::ReadDir { directory: id, cookie: 0, limit: 1_000 };
            let Ok(Answer::Entries { entries, .. }) = query(&self.state, &Caller::ROOT, &listing) else {
                continue;
            };
            for entry in entries.owned() {
                left.push(entry.inode);
                tree.entries.push(TreeEntry { parent: id, name: entry.name, inode: entry.inode });
            }
        }
        tree.extents = self.state.extents().collect();
        tree.live = crate::data::referred_of(&self.state).into_iter().map(|(slice, _)| slice).collect();
        tree.loans = crate::data::loans_of(&self.state);
        tree.hidden = self.state.data.hidden_extents().collect();
        tree
    }
}

/// Generates random operations on the inodes it has seen.
pub(crate) struct OpGenerator {
    pub(crate) rng: ChaCha8Rng,
    pub(crate) ids: Vec<InodeId>,
    /// All slices granted so far. `mapped` holds the extent maps seen in replies.
    pub(crate) slices: Vec<SliceId>,
    pub(crate) mapped: Vec<(InodeId, Vec<FileExtent>)>,
}

impl OpGenerator {
    pub(crate) fn new(rng: ChaCha8Rng) -> Self {
        Self { rng, ids: vec![InodeId::ROOT], slices: Vec::new(), mapped: Vec::new() }
    }

    fn id(&mut self) -> InodeId {
        // Recent inodes are more likely to still exist.
        let recent = self.ids.len().saturating_sub(12);
        let from = if self.rng.chance(700_000) { recent } else { 0 };
        if self.rng.chance(200_000) { InodeId::ROOT } else { *self.rng.pick(&self.ids[from..]) }
    }

    fn name(&mut self) -> Name {
        Name::new(self.rng.pick(&["a", "b", "c", "d"]).as_bytes().to_vec()).unwrap()
    }

    /// Usually returns root, whose operations are refused least often.
    pub(crate) fn caller(&mut self) -> Caller {
        if self.rng.chance(600_000) {
            return Caller::ROOT;
        }
        let (uid, gid) = (self.rng.between(1, 2) as u32, self.rng.below(3) as u32);
        Caller { uid, gid, groups: self.rng.pick(&[vec![], vec![1], vec![0, 2]]).clone() }
    }

    pub(crate) fn op(&mut self) -> Op {
        // Most modes grant access to other users.
        let mode = self.rng.below(1 << 16) as u16 | *self.rng.pick(&[0, 0o755, 0o777]);
        let (uid, gid) = (self.rng.below(3) as u32, self.rng.below(3) as u32);
        match self.rng.below(23) {
            22 => Op::CreateUnnamed { parent: self.id(), mode, umasked: 0, uid, gid },
            20..=21 => self.xattr_op(),
            14..=19 => self.data_op(),
            0..=2 => Op::Mkdir { parent: self.id(), name: self.name(), mode, umasked: 0, uid, gid },
            3..=4 => Op::Create { parent: self.id(), name: self.name(), mode, umasked: 0, uid, gid },
            5 => Op::Unlink { parent: self.id(), name: self.name(), expected: None },
            6 => Op::Rmdir { parent: self.id(), name: self.name() },
            7 => Op::Link { inode: self.id(), parent: self.id(), name: self.name() },
            8 => Op::SetAttr { inode: self.id(), change: self.attributes(mode) },
            9 => {
                let target = Target::new(self.rng.pick(&["a", "../b"]).as_bytes().to_vec()).unwrap();
                Op::Symlink { parent: self.id(), name: self.name(), target, uid, gid }
            }
            10 => {
                let kinds = [FileKind::Fifo, FileKind::Regular, FileKind::CharDevice, FileKind::Directory];
                let (kind, rdev) = (*self.rng.pick(&kinds), self.rng.below(3) as u32);
                Op::Mknod { parent: self.id(), name: self.name(), kind, mode, umasked: 0, rdev, uid, gid }
            }
            _ => Op::Rename {
                source_parent: self.id(),
                source_name: self.name(),
                target_parent: self.id(),
                target_name: self.name(),
                mode: *self.rng.pick(&[
                    RenameMode::Replace,
                    RenameMode::Replace,
                    RenameMode::Keep,
                    RenameMode::Exchange,
                    RenameMode::Whiteout,
                    RenameMode::KeepWhiteout,
                ]),
                expected: None,
            },
        }
    }

    fn attributes(&mut self, mode: u16) -> AttrChange {
        let mut one = |value| self.rng.chance(300_000).then_some(value);
        AttrChange {
            mode: one(0).map(|_: u64| mode),
            uid: one(4).map(|uid| uid as u32),
            gid: one(4).map(|gid| gid as u32),
            size: one(9).or(one(u64::MAX)),
            atime: one(3).map(|time| NewTime::At(WallTime(time as i64))).or(one(0).map(|_| NewTime::Now)),
            mtime: one(5).map(|time| NewTime::At(WallTime(time as i64))).or(one(0).map(|_| NewTime::Now)),
            by_handle: one(0).is_some(),
        }
    }

    /// Records the inodes and slices in a reply for later operations.
    pub(crate) fn learn(&mut self, op: &Op, outcome: &Outcome) {
        match (op, outcome) {
            (_, Ok(Answer::Attr(attr))) if !self.ids.contains(&attr.inode) => self.ids.push(attr.inode),
            (_, Ok(Answer::Slices { first, count })) => {
                self.slices.extend((0..u64::from(*count)).filter_map(|ahead| first.plus(ahead)));
            }
            _ => {}
        }
    }

    /// Records the extent map in a reply.
    pub(crate) fn learn_map(&mut self, query: &Query, outcome: &Outcome) {
        if let (Query::Map { inode, .. }, Ok(Answer::Map { extents, .. })) = (query, outcome)
            && !extents.is_empty()
        {
            self.mapped.push((*inode, extents.clone()));
        }
    }

    fn file(&mut self) -> InodeId {
        let files: Vec<InodeId> = self.ids.iter().copied().filter(|id| id.kind() == IdKind::File).collect();
        let recent = files.len().saturating_sub(3);
        if files.is_empty() || self.rng.chance(50_000) { self.id() } else { *self.rng.pick(&files[recent..]) }
    }

    fn xattr_name(&mut self) -> XattrName {
        XattrName::new(*self.rng.pick(&["user.a", "user.b", "trusted.a", "security.capability"])).unwrap()
    }

    fn xattr_op(&mut self) -> Op {
        let (inode, name) = (self.id(), self.xattr_name());
        if self.rng.chance(300_000) {
            return Op::RemoveXattr { inode, name };
        }
        let mode = *self.rng.pick(&[XattrMode::Set, XattrMode::Create, XattrMode::Replace]);
        let length = *self.rng.pick(&[0, 3, 65_527, 65_529, 65_536, 65_537]);
        Op::SetXattr { inode, name, value: vec![b'v'; length].into(), mode }
    }

    /// Changes an ACL, or creates an inode under a umask.
    fn acl_op(&mut self) -> Op {
        let (inode, name, umask) = (self.id(), self.name(), *self.rng.pick(&[0o022, 0o077]));
        let (mode, umasked, uid, gid) = (0o2777 & !umask, umask, 1, self.rng.below(3) as u32);
        match self.rng.below(6) {
            0 => Op::Mkdir { parent: inode, name, mode, umasked, uid, gid },
            1 => Op::Create { parent: inode, name, mode, umasked, uid, gid },
            _ => mooseng_sim_plan::acls::change(inode, &[0, 1, 2], &mut self.rng),
        }
    }

    fn quota_op(&mut self) -> Option<Op> {
        let (directory, limits) = (self.id(), mooseng_sim_plan::quotas::limits(12, 120, &mut self.rng));
        self.rng.chance(150_000).then_some(Op::SetQuota { directory, limits })
    }

    fn data_op(&mut self) -> Op {
        let inode = self.file();
        match self.rng.below(10) {
            0..=2 => Op::GrantSlices { inode, count: self.rng.below(4) as u32 },
            3 => match (self.rng.below(90), self.rng.below(60)) {
                (offset, length) if offset.is_multiple_of(3) => Op::Lengthen { inode, size: offset + length },
                (offset, length) => Op::Punch { inode, offset, length },
            },
            4 => {
                let class = *self.rng.pick(&["copies=2", "copies=3,strict", "ec=4+2"]);
                Op::SetClass { inode, class: class.parse().unwrap() }
            }
            5 => Op::AbandonSlices { slices: self.some_slices() },
            9 => {
                let (source, source_offset) = (self.file(), self.rng.below(60));
                let (offset, length) = (self.rng.below(90), self.rng.below(40));
                Op::CopyRange { source, source_view: View::Live, source_offset, inode, offset, length }
            }
            6 if !self.mapped.is_empty() => {
                let (inode, replaced) = self.mapped.pop().unwrap();
                if self.rng.chance(200_000) {
                    let (slices, extents) = self.data(replaced[0].offset);
                    return Op::Compact { inode, replaced, slices, extents };
                }
                self.compact(inode, replaced)
            }
            _ => {
                let (slices, extents) = self.data(0);
                let terms = CommitTerms {
                    version: self.rng.chance(200_000).then(|| self.rng.below(12)),
                    delegated_since: 0,
                    append: self.rng.chance(300_000),
                    clear_set_id: self.rng.chance(200_000),
                    keeps_data: self.rng.chance(100_000),
                    has_pages: false,
                };
                Op::Commit { inode, slices, extents, mtime: WallTime(self.rng.below(9) as i64), terms }
            }
        }
    }

    /// Compacts a possibly outdated extent map, as a worker does.
    fn compact(&mut self, inode: InodeId, replaced: Vec<FileExtent>) -> Op {
        let (mut slices, mut extents) = (Vec::new(), Vec::new());
        if let Some(slice) = self.slices.last().copied() {
            let mut length = 0;
            for old in &replaced {
                extents.push(FileExtent { slice, slice_offset: length, ..*old });
                length += old.length;
            }
            let parts = vec![Some(ServerId(1)), Some(ServerId(2))];
            slices.push(NewSlice::stored(slice, StorageClass::default(), length, parts));
        }
        Op::Compact { inode, replaced, slices, extents }
    }

    fn some_slices(&mut self) -> Vec<SliceId> {
        let recent = self.slices.len().saturating_sub(4);
        let recent = self.slices[recent..].to_vec();
        recent.into_iter().filter(|_| self.rng.chance(400_000)).collect()
    }

    /// Generates new slices and their extents, occasionally invalid ones.
    fn data(&mut self, base: u64) -> (Vec<NewSlice>, Vec<FileExtent>) {
        let (mut slices, mut extents) = (Vec::new(), Vec::new());
        for slice in self.some_slices() {
            let class: StorageClass = self.rng.pick(&["copies=2", "copies=3"]).parse().unwrap();
            let server =
                |part| (part != 2).then_some(ServerId(self.rng.between(1, 40) + 40 * u64::from(part)));
            let parts: Vec<Option<ServerId>> = (0..class.parts()).map(server).collect();
            let length = self.rng.below(40) as u32;
            slices.push(NewSlice::stored(slice, class, length, parts));
            for _ in 0..self.rng.between(1, 2) {
                let slice_offset = self.rng.below(5) as u32;
                let length = self.rng.between(1, u64::from(length.max(1))) as u32;
                let offset = base + self.rng.below(50);
                extents.push(FileExtent { offset, length, slice, slice_offset });
            }
        }
        (slices, extents)
    }

    pub(crate) fn query(&mut self) -> Query {
        match self.rng.below(9) {
            8 => Query::Parent { directory: self.id() },
            7 => Query::ListXattr { inode: self.id() },
            6 => Query::GetXattr { inode: self.id(), name: self.xattr_name() },
            5 => Query::Map { inode: self.file(), offset: self.rng.below(70), length: self.rng.below(90) },
            0 => Query::Lookup { parent: self.id(), name: self.name() },
            1 => Query::GetAttr { inode: self.id() },
            2 => Query::ReadLink { inode: self.id() },
            3 => Query::Access { inode: self.id(), access: Access::new(self.rng.below(8) as u8).unwrap() },
            _ => {
                let cookie = if self.rng.chance(500_000) { 0 } else { self.rng.word() };
                Query::ReadDir { directory: self.id(), cookie, limit: *self.rng.pick(&[0, 1, 2, 9]) }
            }
        }
    }
}

/// Generates an access time report. The inodes may have changed or been deleted.
fn reads(rng: &mut impl Rng, ids: &[InodeId]) -> Op {
    let times = (0..rng.between(0, 3)).map(|_| AccessTime {
        inode: *rng.pick(ids),
        atime: WallTime(rng.below(9) as i64),
        seen_version: rng.below(6),
        seen_atime: WallTime(rng.below(7) as i64),
    });
    Op::SetAccessTimes { times: times.collect() }
}

/// Generates either an inline commit, or a `StoreInline` for earlier inline slices, which may no longer
/// exist.
fn inline(rng: &mut impl Rng, generator: &OpGenerator, committed: &mut Vec<(SliceId, u32)>) -> Op {
    let recent = generator.slices.len().saturating_sub(3);
    let first = SliceId::from_raw(1).unwrap();
    let slice = if generator.slices.is_empty() { first } else { *rng.pick(&generator.slices[recent..]) };
    let class = StorageClass::default();
    let is_near = |id: &InodeId| id.kind() == IdKind::File && id.slot() == slice.slot();
    if committed.is_empty() || rng.chance(600_000) {
        let files: Vec<InodeId> = generator.ids.iter().copied().filter(is_near).collect();
        let inode = if files.is_empty() { InodeId::ROOT } else { *rng.pick(&files) };
        let length = rng.between(1, 40) as u32;
        let bytes = vec![rng.word() as u8; length as usize].into();
        let extents = vec![FileExtent { offset: rng.below(60), length, slice, slice_offset: 0 }];
        let slices = vec![NewSlice { inline: bytes, ..NewSlice::stored(slice, class, length, vec![]) }];
        committed.push((slice, length));
        return Op::Commit { inode, slices, extents, mtime: WallTime(7), terms: CommitTerms::default() };
    }
    let (mut places, mut length) = (Vec::new(), 0);
    for (inline, bytes) in committed.drain(..).filter(|(inline, _)| inline.slot() == slice.slot()) {
        places.push(InlinePlace { inline, offset: length });
        length += bytes;
    }
    // The last of them may not fit.
    length -= rng.below(2) as u32 * length.min(9);
    let parts = vec![Some(ServerId(1)), Some(ServerId(2))];
    Op::StoreInline { slice: NewSlice::stored(slice, class, length, parts), places }
}

/// Now and then, generates the rewrite of a stored slice. It may lack a part.
fn rewrite(rng: &mut impl Rng, generator: &OpGenerator, state: &State) -> Option<Op> {
    let new = *generator.slices.last()?;
    let mut stored =
        state.data.slices_from(None).filter(|info| !info.is_inline() && info.slice.slot() == new.slot());
    let old = stored.find(|info| info.slice != new && rng.chance(100_000))?;
    let mut slice = NewSlice { slice: new, ..old.clone() };
    for (part, server) in slice.parts.iter_mut().zip(1..) {
        *part = rng.chance(900_000).then_some(ServerId(server));
    }
    Some(Op::Rewrite { old: old.slice, slice })
}

/// Gives a rename or an unlink a condition. It is true, or differs from the truth in one respect.
fn with_condition(rng: &mut impl Rng, state: &State, mut op: Op) -> Option<Op> {
    let (Op::Unlink { parent, name, expected }
    | Op::Rename { target_parent: parent, target_name: name, expected, .. }) = &mut op
    else {
        return None;
    };
    let found = state.find(*parent, name).ok().and_then(|(_, inode)| state.attr(inode));
    let mut attr = found.or(state.attr(InodeId::ROOT))?;
    match rng.below(8) {
        0 => attr.inode = InodeId::ROOT,
        1 => attr.size += 1,
        2 => attr.mtime = WallTime(attr.mtime.0 + 1),
        _ => {}
    }
    let is_free = rng.chance(if found.is_some() { 150_000 } else { 700_000 });
    *expected = Some(if is_free { ExpectedEntry::Free } else { ExpectedEntry::from(&attr) });
    Some(op)
}

/// Returns how many conditions have failed, or the first disagreement.
fn agree_on_conditions(seed: u64) -> Result<u32, String> {
    let mut shard = RealShard::new(StateConfig::default());
    let mut model =
        Model::new(ModelLimits { links_max: StateConfig::default().links_max, numbers_max: u64::MAX });
    let mut generator = OpGenerator::new(random::stream(seed, "agreement on conditions", 0, 0));
    let mut failed = 0;
    for number in 1..=400 {
        let plain = generator.op();
        let op = with_condition(&mut generator.rng, &shard.state, plain.clone()).unwrap_or(plain);
        let caller = generator.caller();
        let outcome = shard.change(&caller, &op);
        model
            .apply_as(Some(shard.session), &caller, number, &op, Some(&outcome))
            .map_err(|why| format!("{op:?} by {caller:?} gave {outcome:?}, not {why}"))?;
        generator.learn(&op, &outcome);
        failed += u32::from(op.removes_names() && outcome == Err(Refusal::Conflict));
    }
    Ok(failed)
}

#[test]
fn the_model_and_the_system_agree_on_conditions() {
    let failed: u32 = (0..30).map(|seed| agree_on_conditions(seed).unwrap()).sum();
    assert!(failed > 10, "{failed}");
}

/// Compares the ACLs of an inode, and a user's permissions on it.
fn check_acls(state: &State, model: &mut Model, generator: &mut OpGenerator) -> Result<(), String> {
    let (inode, caller) = (generator.id(), generator.caller());
    let acls = AclKind::ALL.map(|kind| Query::GetXattr { inode, name: kind.into() });
    let accesses = (1..8).filter_map(Access::new).map(|access| Query::Access { inode, access });
    acls.into_iter().chain(accesses).try_for_each(|one| {
        let outcome = query(state, &caller, &one);
        let checked = model.check_query_as(&caller, &one, &outcome);
        checked.map_err(|why| format!("{one:?} by {caller:?} gave {outcome:?}, not {why}"))
    })
}

/// Compares the totals and quotas of a directory, and what `df` shows for an inode.
fn check_totals(state: &State, model: &mut Model, generator: &mut OpGenerator) -> Result<(), String> {
    let caller = generator.caller();
    [Query::Usage { directory: generator.id() }, Query::Space { inode: generator.id() }]
        .into_iter()
        .try_for_each(|one| {
            let outcome = query(state, &caller, &one);
            model
                .check_query_as(&caller, &one, &outcome)
                .map_err(|why| format!("{one:?} gave {outcome:?}, not {why}"))
        })
}

fn agree(seed: u64, config: StateConfig) -> [u32; 2] {
    let mut shard = RealShard::new(config);
    let mut model = Model::new(ModelLimits {
        links_max: config.links_max,
        numbers_max: (1 << 44) - config.first_counter,
    });
    let mut generator = OpGenerator::new(random::stream(seed, "agreement", 0, 0));
    let mut read_rng = random::stream(seed, "agreement on reads", 0, 0);
    let mut inline_rng = random::stream(seed, "agreement on inline slices", 0, 0);
    let mut flag_rng = random::stream(seed, "agreement on flags", 0, 0);
    let mut committed = Vec::new();
    let mut counts = [0, 0];
    // Applies an operation to both sides. Returns the system's outcome, which the model must accept.
    let change = |shard: &mut RealShard, model: &mut Model, caller: &Caller, key: u64, op: &Op| {
        let outcome = shard.change(caller, op);
        if let Err(why) = model.apply_as(Some(shard.session), caller, key, op, Some(&outcome)) {
            panic!("seed {seed}, {key}: {op:?} by {caller:?} gave {outcome:?}, not {why}");
        }
        outcome
    };
    shard.deleted_max = [u32::MAX, 1, 2, 5, 4_096][seed as usize % 5];
    for number in 1..=300 {
        if generator.rng.chance(100_000) {
            shard.collect();
        }
        let op = generator.op();
        let caller = generator.caller();
        let outcome = change(&mut shard, &mut model, &caller, number, &op);
        counts[usize::from(outcome.is_err())] += 1;
        generator.learn(&op, &outcome);
        if seed >= 60 && flag_rng.chance(200_000) {
            let flags = InodeFlags::new(*flag_rng.pick(&[0, 0, 1, 2, 3])).unwrap();
            let op = Op::SetFlags { inode: *flag_rng.pick(&generator.ids), flags };
            let _ = change(&mut shard, &mut model, &caller, 3_000 + number, &op);
        }
        if seed >= 160 {
            if let Some(op) = generator.quota_op() {
                let _ = change(&mut shard, &mut model, &caller, 5_000 + number, &op);
            }
            assert_eq!(check_totals(&shard.state, &mut model, &mut generator), Ok(()), "seed {seed}");
        } else if seed >= 120 {
            let (caller, op) = (generator.caller(), generator.acl_op());
            let outcome = change(&mut shard, &mut model, &caller, 4_000 + number, &op);
            generator.learn(&op, &outcome);
            check_acls(&shard.state, &mut model, &mut generator)
                .unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        }
        let op = reads(&mut read_rng, &generator.ids);
        let _ = change(&mut shard, &mut model, &Caller::ROOT, 1_000 + number, &op);
        let op = rewrite(&mut inline_rng, &generator, &shard.state);
        let op = op.unwrap_or_else(|| inline(&mut inline_rng, &generator, &mut committed));
        let _ = change(&mut shard, &mut model, &Caller::ROOT, 2_000 + number, &op);
        let query_one = generator.query();
        let caller = generator.caller();
        let outcome = query(&shard.state, &caller, &query_one);
        generator.learn_map(&query_one, &outcome);
        let checked = model.check_query_as(&caller, &query_one, &outcome);
        checked
            .unwrap_or_else(|why| panic!("seed {seed}, {number}: {query_one:?} gave {outcome:?}, not {why}"));
    }
    // The tree omits orphans, so their extents must be deleted first.
    shard.collect();
    let tree = shard.tree();
    assert_eq!(crate::tree::well_formed(&tree), Ok(()), "seed {seed}");
    let orphans = shard.state.namespace.orphans_from(None).count();
    assert_eq!(tree.inodes.len() + orphans, shard.state.inodes_count(), "seed {seed}");
    model.compare(&tree).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    counts
}

#[test]
fn the_model_and_the_system_agree() {
    let configs = [
        StateConfig { links_max: LINKS_MAX, name_hash_bits: 2, ..StateConfig::default() },
        StateConfig { first_counter: (1 << 44) - 8, name_hash_bits: 0, ..StateConfig::default() },
        StateConfig::default(),
    ];
    let mut total = [0, 0];
    for seed in 0..200 {
        let counts = agree(seed, configs[seed as usize % configs.len()]);
        total = [total[0] + counts[0], total[1] + counts[1]];
    }
    let [succeeded, refused] = total;
    assert!(succeeded > 4_000 && refused > 4_000, "{total:?}");
}

/// Moves the parts of a slice, using both current and stale source locations.
fn parts_moved(seed: u64) -> Result<(), String> {
    let mut shard = RealShard::new(StateConfig::default());
    let mut rng = random::stream(seed, "moves", 0, 0);
    let name = Name::new(&b"f"[..]).unwrap();
    let create = Op::Create { parent: InodeId::ROOT, name, mode: 0o644, umasked: 0, uid: 0, gid: 0 };
    let Ok(Answer::Attr(Attr { inode, .. })) = shard.change(&Caller::ROOT, &create) else { panic!("a file") };
    let grant = Op::GrantSlices { inode, count: 1 };
    let Ok(Answer::Slices { first: slice, .. }) = shard.change(&Caller::ROOT, &grant) else {
        panic!("a slice")
    };
    let mut places: Vec<Option<ServerId>> = (1..=3).map(|server| Some(ServerId(server))).collect();
    let class = "copies=3".parse().unwrap();
    let slices = vec![NewSlice::stored(slice, class, 9, places.clone())];
    let extents = vec![FileExtent { offset: 0, length: 9, slice, slice_offset: 0 }];
    let commit = Op::Commit { inode, slices, extents, mtime: WallTime(0), terms: CommitTerms::default() };
    assert!(shard.change(&Caller::ROOT, &commit).is_ok());
    let mut stale = places.clone();
    for _ in 0..100 {
        let believed = if rng.chance(500_000) { &places } else { &stale };
        let index = rng.below(3) as usize;
        let source = believed[index];
        let target = rng.chance(900_000).then(|| ServerId(rng.between(1, 6)));
        let twice = target.is_some() && places.contains(&target);
        let right = places[index] == source && !twice;
        let moved = CommandKind::MovePart { slice, index: index as u8, source, target };
        if (shard.apply(moved) == Reply::Done) != right {
            return Err(format!(
                "part {index} from {source:?} to {target:?}, while the parts are at {places:?}"
            ));
        }
        if right {
            stale.clone_from(&places);
            places[index] = target;
        }
    }
    let held = shard.state.data.slice(slice).map(|info| info.parts);
    if held.as_ref() == Some(&places) { Ok(()) } else { Err(format!("{places:?}, not {held:?}")) }
}

#[test]
fn move_part_requires_the_current_location() {
    (0..20).for_each(|seed| assert_eq!(parts_moved(seed), Ok(()), "seed {seed}"));
}

#[test]
fn planted_move_without_compare_is_detected() {
    plant::activate(Some("move-part-without-compare"));
    let seen = (0..20).filter(|seed| parts_moved(*seed).is_err()).count();
    plant::activate(None);
    assert_eq!(seen, 20);
}

/// Runs `check` with a new leader's lease table and a change by session 1. Session 2 has not polled yet.
fn with_leases(check: impl Fn(&mut LeaseTable, &ClientChange<'_>, &State) -> bool) -> bool {
    let state = State::new(StateConfig::default());
    let mut leases = LeaseTable::new(LeasesConfig::default(), 0);
    leases.lead(1, [SessionId(2)].into_iter(), Instant::ZERO);
    let name = Name::new(&b"a"[..]).expect("a valid name");
    let op = Op::Unlink { parent: InodeId::ROOT, name, expected: None };
    check(&mut leases, &ClientChange { session: SessionId(1), op: &op, given_up: 0, dropped: &[] }, &state)
}

/// Does the second of two changes of one name wait for the first?
fn changes_are_serialized(leases: &mut LeaseTable, request: &ClientChange<'_>, state: &State) -> bool {
    let later = Instant::ZERO + LeasesConfig::default().lease * 2;
    let [first, second] = [leases.track(request.op), leases.track(request.op)];
    leases.may_propose(first, request, state, later) && !leases.may_propose(second, request, state, later)
}

/// Does a change wait until a session has confirmed its new epoch?
fn change_waits_for_epoch(leases: &mut LeaseTable, request: &ClientChange<'_>, state: &State) -> bool {
    leases.poll(SessionId(2), &Poll { epoch: 7, ..Poll::default() }, Instant::ZERO);
    let change = leases.track(request.op);
    let waits = !leases.may_propose(change, request, state, Instant::ZERO);
    let epoch = leases.answer(SessionId(2), Instant::ZERO).epoch;
    leases.poll(SessionId(2), &Poll { epoch, ..Poll::default() }, Instant::ZERO);
    waits && leases.may_propose(change, request, state, Instant::ZERO)
}

/// Does the leader propose only once that a session holds no leases, until it knows the outcome?
fn idle_is_proposed_once(leases: &mut LeaseTable, _: &ClientChange<'_>, _: &State) -> bool {
    let later = Instant::ZERO + LeasesConfig::default().lease * 2;
    leases.begin_disable(later, 9) == [SessionId(2)]
        && leases.begin_disable(later + LeasesConfig::default().lease * 2, 9).is_empty()
}

#[test]
fn changes_of_one_name_keep_their_order() {
    assert!(with_leases(changes_are_serialized));
}

#[test]
fn a_change_waits_until_a_new_epoch_is_confirmed() {
    assert!(with_leases(change_waits_for_epoch));
}

#[test]
fn a_session_is_marked_idle_once() {
    assert!(with_leases(idle_is_proposed_once));
}
