//! A model of three groups below one quota. Their pages are lost, repeated and reordered.

use super::Shortage;
use crate::command::{CommandKind, GroupCommand, Reply, SlotCommand};
use crate::fixtures::slots::{conclude, log, prepare};
use crate::fixtures::{apply_next, create, mutate, name};
use crate::{
    Amount, BorderViews, Edit, EntryKey, EntryRecord, Growth, Inode, Keyed, State, StateConfig, sessions,
};
use mooseng_core::id::{GroupId, IdKind, InodeId, SessionId};
use mooseng_core::namespace::{AttrChange, Caller, FileKind, Limit, Op, QuotaLimits};
use mooseng_core::plant::with_bug;
use mooseng_core::random::{self, Rng};
use mooseng_core::time::WallTime;

const LIMIT: u64 = 1_000;
/// The search for a planted bug ends at its first failure, usually within a few hundred seeds.
const SEARCH_SEEDS_MAX: u64 = 10_000;
const TIME: WallTime = WallTime(1);
/// The group and the parent of each directory after the root. One path returns to the root's group.
const TREE: [(u64, usize); 4] = [(2, 0), (3, 0), (3, 1), (1, 3)];

#[derive(Clone)]
struct Packet {
    receiver: GroupId,
    page: BorderViews,
    is_reply: bool,
}

struct World {
    states: Vec<State>,
    /// One file in each directory, with its group and its size.
    files: Vec<(GroupId, InodeId, u64)>,
    network: Vec<Packet>,
    /// The packets that the network may repeat.
    old: Vec<Packet>,
}

impl World {
    fn new() -> Self {
        let config = StateConfig::default();
        let mut states = Vec::from_iter((1..=3).map(|group| State::of_group(config, GroupId(group), 3)));
        states.iter_mut().for_each(|state| _ = sessions::open(state, [1; 16], false, &mut Vec::new()));
        let mut world = Self { states, files: Vec::new(), network: Vec::new(), old: Vec::new() };
        let mut directories = vec![(GroupId::ROOT, InodeId::ROOT)];
        let mut ids =
            (1_000..).filter_map(|counter| InodeId::new(0, IdKind::Directory, InodeId::ROOT.slot(), counter));
        for (cookie, (group, parent)) in (1..).zip(TREE) {
            let ((naming, directory), state) = (directories[parent], world.state(GroupId(group)));
            let key = ids.find(|id| state.owns(*id)).unwrap();
            let inode = Keyed { key, record: Inode::directory(directory, 0o755, 0, 0, TIME) };
            state.edit_all(&[Edit::CreateInode { inode, acls: Vec::new() }], |time| time);
            let record = EntryRecord::new(&name(&cookie.to_string()), key, FileKind::Directory);
            world.state(naming).replace_entry(EntryKey { directory, cookie }, Some(record));
            directories.push((GroupId(group), key));
        }
        for (group, directory) in directories {
            let file = create(world.state(group), directory, "file");
            world.files.push((group, file, 0));
        }
        (1..=3).for_each(|group| world.send_round(group));
        world.old = std::mem::take(&mut world.network);
        let [bytes, inodes] = [LIMIT, 100].map(|hard| Limit { soft: None, hard: Some(hard) });
        let limits = QuotaLimits { bytes, inodes, ..QuotaLimits::default() };
        mutate(&mut world.states[0], SessionId(1), Op::SetQuota { directory: InodeId::ROOT, limits })
            .unwrap();
        world.rest();
        world
    }

    fn state(&mut self, group: GroupId) -> &mut State {
        &mut self.states[group.0 as usize - 1]
    }

    fn used(&self) -> u64 {
        self.files.iter().map(|(.., size)| size).sum()
    }

    /// Returns whether the change took effect, or `None` if it must wait.
    fn resize(&mut self, file: usize, size: u64) -> Option<bool> {
        let (group, inode, _) = self.files[file];
        let op = Op::SetAttr { inode, change: AttrChange { size: Some(size), ..AttrChange::default() } };
        let (session, sequence, slot, caller) =
            (SessionId(1), self.state(group).applied() + 1, op.slot(), Caller::ROOT);
        let kind =
            CommandKind::Mutate { session, sequence, low_water: sequence, slot, op, caller, plan: None };
        match apply_next(self.state(group), kind) {
            Reply::NeedsAllowance(growth) => {
                self.claim(group, growth);
                None
            }
            Reply::Outcome { outcome, .. } => Some(outcome.map(|_| self.files[file].2 = size).is_ok()),
            other => panic!("{other:?}"),
        }
    }

    fn claim(&mut self, own: GroupId, growth: Growth) {
        if let Some(Shortage::Cap { inode, group, wanted }) = self.state(own).shortage_of(growth, TIME) {
            let page = self.state(own).claim((inode, group), wanted, TIME);
            self.network.push(Packet { receiver: group, page, is_reply: false });
        }
    }

    /// Claims as for a new file beside this one.
    fn claim_an_inode(&mut self, file: usize) {
        let (group, file, _) = self.files[file];
        let inode = self.state(group).directories_naming(file).next().unwrap();
        self.claim(group, Growth { inode, gain: Amount::of_resources([0, 1]) });
    }

    fn send_round(&mut self, group: u64) {
        let state = self.state(GroupId(group));
        let pages = state.border_pages(InodeId::default(), 8, TIME).0.into_iter().chain(state.recalls(
            u64::MAX,
            8,
            TIME,
        ));
        self.network.extend(pages.map(|(receiver, page)| Packet { receiver, page, is_reply: false }));
    }

    fn deliver(&mut self, Packet { receiver, page, is_reply }: Packet) {
        let state = self.state(receiver);
        let (news, waiting) = state.clone().news_in(&page, TIME);
        news.map(|news| apply_next(state, CommandKind::Groups(GroupCommand::Borders(news))));
        let reply = Packet { receiver: page.group, page: state.reply_to(&page, TIME), is_reply: true };
        self.network.extend((!is_reply).then_some(reply));
        waiting.into_iter().for_each(|growth| self.claim(receiver, growth));
    }

    fn deliver_all(&mut self) {
        while let Some(packet) = self.network.pop() {
            self.deliver(packet);
        }
    }

    fn rest(&mut self) {
        for round in 0..24 {
            self.send_round(1 + round % 3);
            self.deliver_all();
        }
    }

    /// Lets files try to grow, while pages overtake each other. `absent` is in neither group.
    fn press(&mut self, rng: &mut impl Rng, absent: Option<usize>) {
        for _ in 0..rng.below(30) {
            match (rng.below(6), rng.below(self.files.len() as u64) as usize) {
                (0, _) => self.send_round(rng.between(1, 3)),
                (1 | 2, file) if Some(file) != absent => {
                    _ = self.resize(file, self.files[file].2 + LIMIT / 10)
                }
                _ if self.network.is_empty() => {}
                _ => {
                    let packet = self.network.swap_remove(rng.below(self.network.len() as u64) as usize);
                    self.deliver(packet);
                }
            }
        }
    }

    /// Moves a file with its directory to another group. The third group learns of it late.
    fn move_under_pressure(&mut self, rng: &mut impl Rng, file: usize) {
        let (group, inode, _) = self.files[file];
        let pair = [group.0 as usize - 1, (group.0 + rng.below(2)) as usize % 3];
        let [source, target] = self.states.get_disjoint_mut(pair).unwrap();
        let release = prepare(source, target, &[inode.slot()].into());
        assert!(matches!(log(source, release), Reply::SlotsMoved(_)));
        self.press(rng, Some(file));
        let [source, target] = self.states.get_disjoint_mut(pair).unwrap();
        let departure = conclude(source, target);
        self.files[file].0 = departure.target;
        self.press(rng, None);
        for state in &mut self.states {
            log(state, SlotCommand::Learn(departure.lines().collect()));
        }
    }

    fn resize_at_last(&mut self, file: usize, size: u64) -> Option<bool> {
        (0..=TREE.len()).find_map(|_| {
            self.deliver_all();
            self.resize(file, size)
        })
    }
}

/// Returns how many files have grown.
fn run(seed: u64) -> Result<u64, String> {
    let (rng, mut world, mut grown) = (&mut random::stream(seed, "allowances", 0, 0), World::new(), 0);
    let step_max = *rng.pick(&[100, 300, 700]);
    for _ in 0..1_500 {
        let file = rng.below(world.files.len() as u64) as usize;
        match rng.below(40) {
            0 => _ = world.resize(file, 0),
            1..10 => {
                grown += u64::from(
                    world.resize(file, world.files[file].2 + rng.between(1, step_max)) == Some(true),
                )
            }
            10 | 11 => world.send_round(rng.between(1, 3)),
            12 => world.deliver(rng.pick(&world.old).clone()),
            13 => world.claim_an_inode(file),
            choice if !world.network.is_empty() => {
                let packet = world.network.swap_remove(rng.below(world.network.len() as u64) as usize);
                world.old.push(packet.clone());
                if choice > 14 {
                    world.deliver(packet);
                }
            }
            _ => {}
        }
        if world.used() > LIMIT {
            return Err(format!("{} bytes are in use", world.used()));
        }
    }
    world.rest();
    let grants: usize = world.states.iter().map(|state| state.granted_allowances.len()).sum();
    let file = seed as usize % world.files.len();
    let size = world.files[file].2 + LIMIT - world.used();
    match (grants, [size + 1, size].map(|size| world.resize_at_last(file, size))) {
        (0, [Some(false), Some(true)]) => Ok(grown),
        other => {
            Err(format!("the grants at rest, and the results of too much and of all that is free: {other:?}"))
        }
    }
}

#[test]
fn groups_share_exactly_the_limit() {
    let grown: u64 =
        (0..300).map(|seed| run(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"))).sum();
    assert!(grown > 3_000, "only {grown} files have grown");
}

#[test]
fn the_model_catches_a_planted_bug() {
    assert!(with_bug("quota-allowance-spent-twice", || (0..SEARCH_SEEDS_MAX).any(|seed| run(seed).is_err())));
}

#[test]
fn a_late_claim_for_an_inode_gets_no_freed_bytes() {
    let mut world = World::new();
    world.resize_at_last(2, 900);
    world.rest();
    world.claim_an_inode(2);
    let late = world.network.pop().unwrap();
    world.resize(2, 0);
    world.rest();
    world.resize(1, 900);
    world.deliver_all();
    world.deliver(late);
    world.deliver_all();
    [1, 2].into_iter().for_each(|file| _ = world.resize(file, 900));
    assert_eq!(world.used(), 900);
}

#[test]
fn a_full_quota_stays_full_while_slots_move() {
    let holds = |seed| {
        let (rng, mut world) = (&mut random::stream(seed, "moves", 0, 0), World::new());
        let count = world.files.len() as u64;
        for file in 0..world.files.len() {
            world.resize_at_last(file, LIMIT / count);
            world.rest();
        }
        for _ in 0..8 {
            let file = rng.below(count) as usize;
            world.move_under_pressure(rng, file);
        }
        let (used, file) = (world.used(), rng.between(1, count - 1) as usize);
        world.resize(0, 0);
        world.rest();
        world.states.iter().for_each(|state| state.check_totals().and(state.check_quota_use()).unwrap());
        used == LIMIT
            && [1, 0].map(|excess| world.resize_at_last(file, 2 * LIMIT / count + excess))
                == [Some(false), Some(true)]
    };
    assert_eq!((0..200).find(|seed| !holds(*seed)), None);
    assert!(!with_bug("moved-slot-loses-its-ceilings", || (0..SEARCH_SEEDS_MAX).all(holds)));
}

#[test]
fn groups_share_the_rest_of_a_quota_while_a_slot_moves() {
    let holds = |seed| {
        let (rng, mut world) = (&mut random::stream(seed, "moves", 1, 0), World::new());
        world.resize(0, LIMIT - LIMIT / 10);
        world.rest();
        world.move_under_pressure(rng, seed as usize % world.files.len());
        world.used() <= LIMIT
    };
    assert_eq!((0..500).find(|seed| !holds(*seed)), None);
}
