//! Plays steps such as `A rename /f /g` and `C hears A` in three regions.
//!
//! In a path, `f~A.2` is the conflict name of A's second inode, and `f~c~B1` that of the copy which B's first change
//! began. In a listing, `=~B1` is the version that this change wrote.

use super::store::{Store, volume};
use crate::{Context, describe, forget, is_unfinished, merge, record, resume, validate};
use bytes::Bytes;
use mooseng_core::id::{IdKind, InodeId, RegionId};
use mooseng_core::namespace::{FileKind, Name};
use mooseng_core::random::mix;
use mooseng_core::time::Stamp;
use mooseng_volume::{
    Attribute, Change, ChangeId, Epoch, FileWrite, MemberId, Node, Place, TreeEdit, Vector, VolumeStore,
};
use std::collections::BTreeMap;

const REGIONS: [&str; 3] = ["A", "B", "C"];
/// Without names, conflict names have the numbers of the regions.
static NO_NAMES: BTreeMap<RegionId, String> = BTreeMap::new();

pub(super) fn context(keeps_history: bool) -> Context<'static> {
    Context { volume: volume(), keeps_history, region_names: &NO_NAMES, work_max: 30 }
}

pub(super) fn permissions(mode: u16) -> Attribute {
    Attribute::Permissions { uid: 0, gid: 0, mode, access_acl: Bytes::new(), default_acl: Bytes::new() }
}

fn node(kind: FileKind, mode: u16) -> Node {
    Node { kind, rdev: 0, target: None, attributes: vec![permissions(mode)] }
}

fn index_of(region: &str) -> usize {
    REGIONS.iter().position(|name| *name == region).unwrap()
}

#[derive(Default)]
pub(super) struct Region {
    pub(super) store: Store,
    pub(super) log: Vec<Change>,
    vector: Vector,
    clock: u64,
    skew: u64,
    inodes: u64,
}

impl Region {
    fn append(&mut self, change: Change) {
        self.vector.advance(change.id);
        self.clock = self.clock.max(change.stamp.0);
        self.log.push(change);
    }
}

#[derive(Default)]
pub(super) struct Script {
    pub(super) regions: Vec<Region>,
    pub(super) has_home: bool,
    /// Of all merges.
    pub(super) work: u64,
    labels: BTreeMap<InodeId, String>,
    wall: u64,
    random: u64,
}

impl Script {
    pub(super) fn new(regions: u8, seed: u64) -> Self {
        let nodes = BTreeMap::from([(volume().root(), node(FileKind::Directory, 0o755))]);
        let stores = (0..regions).map(|region| Store { region, nodes: nodes.clone(), ..Store::default() });
        Self {
            regions: stores.map(|store| Region { store, ..Region::default() }).collect(),
            random: seed,
            ..Self::default()
        }
    }

    /// All regions hear of the steps `first`, which run in A. Then `steps` run, and all hear of them too.
    pub(super) fn play(&mut self, first: &str, steps: &str) {
        for step in first.split_terminator(", ") {
            self.run(&format!("A {step}"));
        }
        self.heal();
        self.run(steps);
        self.heal();
    }

    pub(super) fn run(&mut self, steps: &str) {
        for step in steps.split_terminator(", ") {
            self.wall += 1;
            let words: Vec<&str> = step.split(' ').collect();
            let own = index_of(words[0]);
            match words[1] {
                "hears" => self.pull(own, index_of(words[2]), usize::MAX),
                "clock" => self.regions[own].skew = words[2].parse().unwrap(),
                "forgets" => self.forget(own),
                "ack" => self.commit(own, &[]),
                verb => {
                    let edits = self.steps_of(own, verb, words[2], words.get(3).copied().unwrap_or("755"));
                    self.commit(own, &edits);
                }
            }
        }
    }

    /// Delivers all changes in a random order, and deletes history as early as possible.
    pub(super) fn heal(&mut self) {
        let count = self.regions.len();
        while self.regions.iter().any(|region| region.vector != self.regions[0].vector) {
            self.random = mix(self.random.wrapping_add(1));
            let [target, source, changes, ..] = self.random.to_le_bytes().map(usize::from);
            self.pull(target % count, source % count, changes % 4);
            self.forget(target % count);
        }
        (0..count).for_each(|own| self.forget(own));
    }

    fn pull(&mut self, target: usize, source: usize, count_max: usize) {
        let new =
            self.regions[source].log.iter().filter(|change| !self.regions[target].vector.has(change.id));
        let changes: Vec<Change> = new.take(count_max).cloned().collect();
        let region = &mut self.regions[target];
        for change in changes {
            let merged = merge(&mut region.store, &context(!self.has_home), &change).unwrap();
            region.store.execute(&merged.edits);
            while is_unfinished(&region.store) {
                let edits = resume(&mut region.store, &context(true)).unwrap().edits;
                region.store.execute(&edits);
            }
            region.append(change);
            self.work += merged.work;
        }
    }

    fn forget(&mut self, own: usize) {
        let region = &self.regions[own];
        let mut horizon = region.clock;
        for other in &self.regions {
            let unmerged = other.log.iter().filter(|change| !region.vector.has(change.id));
            for known in unmerged.map(|change| &change.seen).chain([&other.vector]) {
                let unknown = region.log.iter().filter(|change| !known.has(change.id));
                horizon = unknown.map(|change| change.stamp.0 - 1).fold(horizon, u64::min);
            }
        }
        forget(&mut self.regions[own].store, &context(true), Stamp(horizon), u64::MAX).unwrap();
    }

    fn commit(&mut self, own: usize, steps: &[TreeEdit]) {
        let context = context(!self.has_home);
        let region = &mut self.regions[own];
        let member = MemberId(own as u64 + 1);
        region.store.execute(steps);
        let change = Change {
            id: ChangeId { member, number: region.vector.get(member) + 1 },
            is_marked: false,
            stamp: Stamp((region.clock + 1).max(self.wall + region.skew)),
            epoch: Epoch::default(),
            seen: region.vector.clone(),
            previous: 0,
            effects: describe(&mut region.store, &context, steps).unwrap(),
            origin: None,
        };
        validate(volume(), &change).unwrap();
        for write in change.writes() {
            self.labels.insert(write.version, format!("c~{}{}", REGIONS[own], change.id.number));
        }
        let edits = record(&mut region.store, &context, &change).unwrap().edits;
        region.store.execute(&edits);
        region.append(change);
    }

    fn steps_of(&mut self, own: usize, verb: &str, path: &str, argument: &str) -> Vec<TreeEdit> {
        let place = self.place(own, path);
        let mode = u16::from_str_radix(argument, 8).unwrap_or(0);
        let target = argument.starts_with('/').then(|| self.place(own, argument));
        let region = &mut self.regions[own];
        let store = &mut region.store;
        if matches!(verb, "create" | "mkdir") {
            let inode = store.new_id(if verb == "mkdir" { IdKind::Directory } else { IdKind::File });
            let node = node(if verb == "mkdir" { FileKind::Directory } else { FileKind::Regular }, mode);
            region.inodes += 1;
            self.labels.insert(inode, format!("{}.{}", REGIONS[own], region.inodes));
            return vec![TreeEdit::Create { inode, node }, TreeEdit::Link { inode, place }];
        }
        let inode = store.tree[&place];
        let unlink = TreeEdit::Unlink { inode, place: place.clone() };
        match (verb, target) {
            ("write", _) => {
                let version = store.new_id(IdKind::File);
                vec![TreeEdit::Write(FileWrite {
                    file: inode,
                    version,
                    hole: None,
                    ranges: Vec::new(),
                    size: 0,
                })]
            }
            ("chmod", _) => {
                let before = Some(Box::new(store.nodes[&inode].attributes[0].clone()));
                vec![TreeEdit::Set { inode, value: permissions(mode), before }]
            }
            ("unlink", _) => vec![unlink],
            ("rmdir", _) => vec![
                unlink,
                TreeEdit::RemoveDirectory { directory: inode, node: store.nodes[&inode].clone() },
            ],
            ("link", Some(place)) => vec![TreeEdit::Link { inode, place }],
            ("rename" | "exchange", Some(target)) => {
                let other = store.lookup(&target);
                let mut steps = vec![unlink];
                steps.extend(other.map(|inode| TreeEdit::Unlink { inode, place: target.clone() }));
                steps.push(TreeEdit::Link { inode, place: target });
                if verb == "exchange" {
                    steps.push(TreeEdit::Link { inode: other.unwrap(), place });
                }
                steps
            }
            _ => panic!("unknown step: {verb}"),
        }
    }

    pub(super) fn place(&self, own: usize, path: &str) -> Place {
        let (parent, last) = path.rsplit_once('/').unwrap();
        let store = &self.regions[own].store;
        let directory =
            if parent.is_empty() { volume().root() } else { store.tree[&self.place(own, parent)] };
        let mut names = store.entries(directory, usize::MAX).into_iter().map(|(name, _)| name);
        let found = names.find(|name| self.short_name(name) == last);
        Place { directory, name: found.unwrap_or_else(|| Name::new(last.to_owned()).unwrap()) }
    }

    fn short_name(&self, name: &Name) -> String {
        let name = String::from_utf8(name.as_bytes().to_vec()).unwrap();
        self.labels.iter().rev().fold(name, |name, (id, label)| {
            name.replace(&format!(".conflict-{}-{}", id.region(), id.counter()), &format!("~{label}"))
        })
    }

    pub(super) fn listing(&self, own: usize) -> String {
        self.lines(&self.regions[own].store, volume().root(), "").join(" ")
    }

    fn lines(&self, store: &Store, directory: InodeId, path: &str) -> Vec<String> {
        let mut lines = Vec::new();
        for (name, inode) in store.entries(directory, usize::MAX) {
            let path = format!("{path}/{}", self.short_name(&name));
            if inode.kind() == IdKind::Directory {
                lines.push(format!("{path}/"));
                lines.extend(self.lines(store, inode, &path));
            } else {
                let version = store.writes.get(&inode).and_then(|writes| writes.last());
                assert_eq!(crate::version(store, inode), *version.unwrap_or(&inode));
                lines.push(format!("{path}={}", version.map_or("", |version| &self.labels[version][1..])));
            }
        }
        lines
    }
}
