//! Three groups, what is in flight between them, and the oracles.

use crate::command::{CommandKind, GroupCommand, Plan, Prepare, Reply, Resolution, SlotCommand};
use crate::fixtures::slots::{SESSION, begin, conclude, edits, log};
use crate::fixtures::{apply_next, name};
use crate::quota::{BorderCommand, Delivery, Receipts, Restrictions, Shortage, check_sums};
use crate::transaction::footprint::Footprint;
use crate::{Age, CallId, Item, MoveOutcome, State, StateConfig, TransactionId, check, hierarchy, sessions};
use mooseng_core::id::{GroupId, IdKind, InodeId};
use mooseng_core::namespace::{Answer, Caller, Limit, Name, Op, Outcome, QuotaLimits, Refusal};
use mooseng_core::random::Rng;
use mooseng_core::time::{Stamp, WallTime};
use std::collections::{BTreeMap, BTreeSet};

/// The parent and the group of each directory after the root. One path returns to the root's group.
const TREE: [(usize, usize); 8] = [(0, 0), (1, 1), (2, 2), (3, 0), (1, 2), (5, 2), (0, 1), (7, 2)];
/// Directories with their limits on bytes and inodes.
const QUOTAS: [(usize, [u64; 2]); 2] = [(1, [1_000, 14]), (5, [500, 5])];
const PAGE: u32 = 4;

type Names = BTreeMap<(InodeId, Name), InodeId>;

#[derive(Clone)]
struct Request {
    op: Op,
    /// The group for a new directory.
    placement: usize,
    attempts_left: u32,
    plan: Plan,
}

#[derive(Clone)]
enum Packet {
    Delivery { sender: usize, receiver: usize, delivery: Delivery },
    Receipts(usize, Receipts),
    Request(Box<Request>),
    Resolve(Resolution),
}

#[derive(Default)]
pub(super) struct World {
    pub(super) states: Vec<State>,
    pub(super) directories: Vec<InodeId>,
    pub(super) changes: usize,
    network: Vec<Packet>,
    /// The packets that the network may repeat.
    old: Vec<Packet>,
    /// The namespace after all decided changes.
    names: Names,
    sizes: BTreeMap<InodeId, u64>,
    /// Each orphan's last directory, or the nearest one above that still exists.
    pub(super) orphans: BTreeMap<InodeId, InodeId>,
    limits: BTreeMap<InodeId, [u64; 2]>,
    last_outcome: Option<Outcome>,
    serial: u64,
}

pub(super) fn mkdir(parent: InodeId, text: &str) -> Op {
    Op::Mkdir { parent, name: name(text), mode: 0o755, umasked: 0, uid: 0, gid: 0 }
}

pub(super) fn new_file(parent: InodeId, text: &str) -> Op {
    Op::Create { parent, name: name(text), mode: 0o644, umasked: 0, uid: 0, gid: 0 }
}

pub(super) fn mutate(state: &mut State, op: Op, plan: Option<Box<Plan>>) -> Reply {
    let sequence = state.applied() + 1;
    let slot = op.slot();
    let caller = Caller::ROOT;
    apply_next(
        state,
        CommandKind::Mutate { session: SESSION, sequence, low_water: sequence, slot, op, caller, plan },
    )
}

fn index(group: GroupId) -> usize {
    group.0 as usize - 1
}

impl World {
    pub(super) fn without_quotas() -> Self {
        let mut states =
            Vec::from_iter((1..=3).map(|group| State::of_group(StateConfig::default(), GroupId(group), 3)));
        states.iter_mut().for_each(|state| _ = sessions::open(state, [1; 16], false, &mut Vec::new()));
        let mut world = Self { states, directories: vec![InodeId::ROOT], ..Self::default() };
        for (number, (parent, group)) in TREE.into_iter().enumerate() {
            let directory =
                world.finish(mkdir(world.directories[parent], &number.to_string()), group).unwrap();
            world.directories.push(directory);
        }
        world
    }

    pub(super) fn new() -> Self {
        let mut world = Self::without_quotas();
        for (directory, hard) in QUOTAS {
            world.set_quota(world.directories[directory], hard);
        }
        world.rest().unwrap();
        world
    }

    pub(super) fn set_quota(&mut self, directory: InodeId, hard: [u64; 2]) {
        let [bytes, inodes] = hard.map(|hard| Limit { soft: None, hard: Some(hard) });
        let limits = QuotaLimits { bytes, inodes, ..QuotaLimits::default() };
        self.finish(Op::SetQuota { directory, limits }, 0).unwrap();
        self.limits.insert(directory, hard);
    }

    pub(super) fn names(&self) -> Names {
        self.names.clone()
    }

    fn owner(&self, inode: InodeId) -> Option<usize> {
        self.states
            .iter()
            .position(|state| state.layout.owns(inode) && !state.moves.is_frozen(&state.layout, inode.slot()))
    }

    fn log(&mut self, group: usize, command: BorderCommand) {
        apply_next(&mut self.states[group], command.into());
    }

    pub(super) fn request(&mut self, op: Op, placement: usize) {
        let request = Request { op, placement, attempts_left: 8, plan: Plan::default() };
        self.network.push(Packet::Request(Box::new(request)));
    }

    /// Repeats a change until it has an outcome.
    pub(super) fn finish(&mut self, op: Op, placement: usize) -> Result<InodeId, Refusal> {
        self.last_outcome = None;
        for round in 0..100 {
            self.request(op.clone(), placement);
            self.deliver_all();
            match self.last_outcome.take().transpose()? {
                Some(Answer::Attr(attr)) => return Ok(attr.inode),
                Some(_) => return Ok(InodeId::UNUSED),
                None => self.round(round % 3),
            }
        }
        panic!("{op:?} waits for ever")
    }

    /// Locks one more item, or decides the change. `None` if this attempt has ended without an outcome.
    fn advance(&mut self, request: &mut Request) -> Option<()> {
        let own = self.owner(InodeId::unused_in(request.op.slot()))?;
        self.serial += 1;
        let new = TransactionId { group: self.states[own].layout.group(), term: 0, number: self.serial };
        let transaction = *request.plan.transaction.get_or_insert(new);
        let mut new_inode = None;
        if let (Op::Mkdir { .. }, None) = (&request.op, request.plan.new_inode) {
            let state = &self.states[request.placement];
            let slot = state.owned_slots().find(|slot| !state.moves.is_frozen(&state.layout, *slot))?;
            let mut ids =
                (self.serial * 100..).filter_map(|counter| InodeId::new(0, IdKind::Directory, slot, counter));
            new_inode = ids.find(|id| state.may_allocate(*id));
            request.plan.new_inode = new_inode;
        }
        let Footprint { missing, local, .. } = loop {
            let footprint = Footprint::new(&self.states[own], &request.op, &request.plan);
            let Some(&directory) = footprint.unknown.first() else { break footprint };
            let parent = self.states[self.owner(directory)?].namespace.recorded_parent(directory)?;
            request.plan.parents.insert(directory, parent);
        };
        local.iter().try_for_each(|item| self.owner(item.inode).map(drop))?;
        let Some(first) = missing.first() else { return self.decide(own, request) };
        let other = self.owner(first.inode)?;
        let items: Vec<Item> =
            missing.iter().filter(|item| self.owner(item.inode) == Some(other)).cloned().collect();
        let call = CallId { transaction, number: self.serial as u32 };
        let prepare = Prepare {
            call,
            age: Age { stamp: Stamp(0), first: transaction },
            session: SESSION,
            items,
            new_inode,
        };
        let reply = apply_next(&mut self.states[other], CommandKind::Groups(GroupCommand::Prepare(prepare)));
        let Reply::Prepared(evidence) = reply else { return None };
        request.plan.evidence.push(evidence);
        self.network.push(Packet::Request(Box::new(request.clone())));
        Some(())
    }

    fn decide(&mut self, own: usize, request: &Request) -> Option<()> {
        let outcome =
            match mutate(&mut self.states[own], request.op.clone(), Some(Box::new(request.plan.clone()))) {
                Reply::Outcome { outcome, .. } => outcome,
                Reply::NeedsAllowance(shortage) => {
                    self.relieve(own, shortage);
                    return None;
                }
                _ => return None,
            };
        self.resolve(&request.plan);
        if let Ok(answer) = &outcome {
            self.changes += 1;
            self.follow(&request.op, answer);
        }
        self.last_outcome = Some(outcome);
        Some(())
    }

    /// Copies what a change has done into the model.
    fn follow(&mut self, op: &Op, answer: &Answer) {
        if let Answer::Attr(attr) = answer {
            self.sizes.insert(attr.inode, attr.size);
        }
        let mut removed = Vec::new();
        for (directory, name) in op.names().into_iter().flatten() {
            let mut state = self.states.iter().find(|state| state.layout.owns(directory)).unwrap().clone();
            for (intent, commit) in self.states.iter().flat_map(|state| state.transactions.commit_records()) {
                state.resolve(intent, Some(commit));
            }
            removed.extend(self.names.remove(&(directory, name.clone())).map(|inode| (inode, directory)));
            self.names
                .extend(state.find(directory, name).map(|(_, inode)| ((directory, name.clone()), inode)));
        }
        removed.retain(|(inode, _)| self.names.values().all(|named| named != inode));
        for (inode, directory) in removed {
            self.orphans.values_mut().filter(|at| **at == inode).for_each(|at| *at = directory);
            self.orphans.extend((inode.kind() == IdKind::File).then_some((inode, directory)));
        }
    }

    pub(super) fn collect(&mut self) {
        for state in &mut self.states {
            let orphans = state.namespace.orphans_from(None).filter(|file| {
                state.layout.owns(*file) && !state.moves.is_frozen(&state.layout, file.slot())
            });
            let orphans = Vec::from_iter(orphans);
            apply_next(state, CommandKind::Collect { orphans: orphans.clone() });
            self.orphans.retain(|file, _| !orphans.contains(file) || state.namespace.is_orphan(*file));
        }
    }

    fn resolve(&mut self, plan: &Plan) {
        let Some(transaction) = plan.transaction else { return };
        for intent in plan.evidence.iter().map(|evidence| evidence.intent) {
            let commit =
                self.states[index(transaction.group)].transactions.commit_records.get(&intent).cloned();
            self.network.push(Packet::Resolve(Resolution { transaction, intent, commit }));
        }
    }

    pub(super) fn relieve(&mut self, group: usize, shortage: Shortage) {
        match shortage {
            Shortage::Claims(claims) => {
                self.log(group, BorderCommand::Claim(claims));
                self.send(group);
            }
            Shortage::Below(_) => self.log(0, BorderCommand::Announce),
            Shortage::Reserved(_) => {}
        }
    }

    fn send(&mut self, sender: usize) {
        let state = &self.states[sender];
        for (receiver, delivery) in state.deliveries(state.quotas.batch_slots(), PAGE as usize) {
            self.network.push(Packet::Delivery { sender, receiver: index(receiver), delivery });
        }
    }

    pub(super) fn round(&mut self, group: usize) {
        if let Some(index) = self.states[group].quotas.unannounced_quota() {
            self.log(0, BorderCommand::Announce);
            self.log(group, BorderCommand::Announced { index });
        }
        let version = self.states[0].quotas.version();
        if self.states[group].border_round_steps(version).is_some() {
            self.log(group, BorderCommand::Round { version, count_max: PAGE });
        }
        self.send(group);
    }

    fn deliver(&mut self, packet: Packet) {
        match packet {
            Packet::Delivery { sender, receiver, delivery } => {
                let restrictions = Restrictions::default();
                let shortages =
                    self.states[receiver].clone().shortages_for(&delivery, &restrictions, WallTime(1));
                self.log(receiver, BorderCommand::Deliver { delivery: delivery.clone(), restrictions });
                self.network.push(Packet::Receipts(
                    sender,
                    self.states[receiver].quotas.receipts_for(&delivery, 500),
                ));
                shortages.into_iter().take(1).for_each(|shortage| self.relieve(receiver, shortage));
            }
            Packet::Receipts(group, receipts) => self.log(group, BorderCommand::Confirm(receipts)),
            Packet::Resolve(resolution) => {
                self.states[index(resolution.transaction.group)]
                    .transactions
                    .commit_records
                    .remove(&resolution.intent);
                let state = &mut self.states[index(resolution.intent.group)];
                apply_next(state, CommandKind::Groups(GroupCommand::Resolve(resolution)));
            }
            Packet::Request(mut request) => {
                if self.advance(&mut request).is_none() {
                    self.resolve(&std::mem::take(&mut request.plan));
                    request.attempts_left -= 1;
                    self.network.extend((request.attempts_left > 0).then_some(Packet::Request(request)));
                }
            }
        }
    }

    pub(super) fn step(&mut self, rng: &mut impl Rng) {
        if self.network.is_empty() {
            return;
        }
        let packet = self.network.swap_remove(rng.below(self.network.len() as u64) as usize);
        if let Packet::Delivery { .. } | Packet::Receipts(..) = packet {
            self.old.push(packet.clone());
            if rng.below(10) == 0 {
                return;
            }
        }
        self.deliver(packet);
    }

    pub(super) fn repeat_old_packet(&mut self, rng: &mut impl Rng) {
        if !self.old.is_empty() {
            self.deliver(rng.pick(&self.old).clone());
        }
    }

    pub(super) fn deliver_all(&mut self) {
        while !self.network.is_empty() {
            let packet = self.network.remove(0);
            self.deliver(packet);
        }
    }

    /// Freezes, releases or acquires a slot.
    pub(super) fn continue_move(&mut self, rng: &mut impl Rng) {
        let Some(departure) =
            self.states.iter().find_map(|state| state.moves.departure(&state.layout)).cloned()
        else {
            let inode = **rng.pick(&Vec::from_iter(self.names.values()));
            let own = self.owner(inode).unwrap();
            let [source, target] =
                self.states.get_disjoint_mut([own, (own + rng.between(1, 2) as usize) % 3]).unwrap();
            let id = begin(source, target, &[inode.slot()].into());
            return drop(log(source, SlotCommand::Freeze(id)));
        };
        let id = departure.id;
        let [source, target] =
            self.states.get_disjoint_mut([index(id.source), index(departure.target)]).unwrap();
        if departure.is_frozen && rng.below(8) > 0 {
            let edits = edits(None, source, &departure.slots()).into();
            let stage = SlotCommand::Stage { id, level: target.level(), number: 0, edits };
            if let Reply::Staged(hash) = log(target, stage)
                && let Reply::SlotsMoved(_) = log(source, SlotCommand::Release { id, hash, sessions: None })
            {
                return;
            }
        }
        if let MoveOutcome::Released { .. } = conclude(source, target).outcome {
            self.states
                .iter_mut()
                .for_each(|state| _ = log(state, SlotCommand::Learn(departure.lines().collect())));
        }
    }

    pub(super) fn end_requests(&mut self, rng: &mut impl Rng) {
        while self.states.iter().any(|state| state.moves.departure(&state.layout).is_some()) {
            self.continue_move(rng);
        }
        self.network.retain(|packet| matches!(packet, Packet::Request(_) | Packet::Resolve(_)));
        for _ in 0..1_000 {
            self.step(rng);
        }
    }

    /// Runs rounds until no group logs or sends anything.
    pub(super) fn rest(&mut self) -> Result<(), String> {
        let applied = |world: &Self| world.states.iter().map(State::applied).sum::<u64>();
        for _ in 0..60 {
            let before = applied(self);
            (0..3).for_each(|group| self.round(group));
            self.deliver_all();
            if applied(self) == before {
                return Ok(());
            }
        }
        Err("the groups never fall silent".into())
    }

    fn parents(&self) -> BTreeMap<InodeId, InodeId> {
        self.names.iter().map(|((directory, _), inode)| (*inode, *directory)).collect()
    }

    /// The bytes and inodes that each directory really has.
    fn real_use(&self) -> BTreeMap<InodeId, [u64; 2]> {
        let parents = self.parents();
        let directories = parents.keys().filter(|inode| inode.kind() == IdKind::Directory);
        let mut sums = BTreeMap::from_iter(directories.map(|directory| (*directory, [0; 2])));
        let named = self.names.iter().map(|((directory, _), inode)| (inode, directory));
        for (inode, directory) in named.chain(&self.orphans) {
            for at in std::iter::successors(Some(*directory), |at| parents.get(at).copied()) {
                let [bytes, inodes] = sums.entry(at).or_default();
                *bytes += self.sizes.get(inode).unwrap_or(&0);
                *inodes += 1;
            }
        }
        sums
    }

    /// No quota is exceeded, its group knows an upper bound of its use, and each allowance knows its quotas.
    pub(super) fn check_bounds(&self) -> Result<(), String> {
        let real = self.real_use();
        for (&quota, limits) in &self.limits {
            let Some(used) = real.get(&quota) else { continue };
            let bound = self.owner(quota).map(|owner| {
                self.states[owner]
                    .quotas
                    .amount_below(hierarchy!(self.states[owner]), quota)
                    .bound()
                    .limited()
            });
            let is_wrong =
                |at: usize| used[at] > limits[at] || bound.is_some_and(|bound| bound[at] < used[at].into());
            if (0..2).any(is_wrong) {
                return Err(format!("{quota:?} has {used:?}, the bound {bound:?} and the limits {limits:?}"));
            }
        }
        let parents = self.parents();
        for state in &self.states {
            let directories = state.quotas.allowances.iter().map(|(purpose, _)| purpose.directory);
            for directory in directories.filter(|directory| real.contains_key(directory)) {
                let above = std::iter::successors(Some(directory), |at| parents.get(at).copied());
                let known = state
                    .quotas
                    .reported_ceiling(directory)
                    .into_iter()
                    .flatten()
                    .map(|quota| quota.directory);
                if BTreeSet::from_iter(known) != above.filter(|at| self.limits.contains_key(at)).collect() {
                    return Err(format!("an allowance for {directory:?} has the wrong quotas"));
                }
            }
        }
        self.states.iter().try_for_each(|state| state.quotas.check_caches(hierarchy!(state)))
    }

    pub(super) fn check_states(&self) -> Result<(), String> {
        self.states.iter().try_for_each(check)?;
        check_sums(&Vec::from_iter(&self.states))
    }

    /// All totals are exact, and nothing of a quota is reserved.
    pub(super) fn check_exact(&self) -> Result<(), String> {
        for (directory, used) in self.real_use() {
            let amount = self.states[self.owner(directory).unwrap()]
                .quotas
                .amount_below(hierarchy!(self.states[self.owner(directory).unwrap()]), directory);
            let is_reserved = self.limits.contains_key(&directory) && amount.bound() != amount.used();
            if amount.used().limited() != used.map(i128::from) || is_reserved {
                return Err(format!("{directory:?} has {used:?}, and shows {amount:?}"));
            }
        }
        Ok(())
    }
}
