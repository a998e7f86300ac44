//! Random changes, barriers, sweeps and removals. Each read at a number must equal that of a copy of the state.

use crate::apply::apply;
use crate::command::{Command, CommandKind, Reply};
use crate::fixtures::slots::SESSION;
use crate::fixtures::{name, with_file};
use crate::image::{image, restore};
use crate::undo::{self, UndoCommand, Verdict, is_undo_file};
use crate::{State, check};
use mooseng_core::history::{SnapshotNumber, View};
use mooseng_core::id::{InodeId, ServerId, SliceId};
use mooseng_core::namespace::{
    AclKind, Answer, AttrChange, Caller, FileExtent, FileKind, InlinePlace, Name, Op, Outcome, Query,
    Refusal, RenameMode, SliceInfo, Target, XattrMode, XattrName,
};
use mooseng_core::random::{self, Rng};
use mooseng_core::time::{Stamp, WallTime};
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};

const FILE_BYTES: usize = 32;
const NAMES: [&str; 4] = ["a", "b", "file", "a name too long to lie in its entry"];

struct World {
    rng: ChaCha8Rng,
    state: State,
    deleted_max: u32,
    /// Each written byte has a value of its own, and a hole has 0.
    contents: BTreeMap<SliceId, Vec<u64>>,
    copies: BTreeMap<SnapshotNumber, State>,
    roots: BTreeMap<SnapshotNumber, InodeId>,
    waits: usize,
}

#[test]
fn each_number_reads_as_its_copy_and_nothing_remains() {
    let mut waits = 0;
    for seed in 0..12 {
        let mut world = World::new(seed);
        for step in 1..=300 {
            world.step();
            if step % 50 == 0 {
                world.compare();
            }
        }
        world.sweep_all();
        world.compare();
        world.check_rest();
        world.roots.clear();
        world.sweep_all();
        let state = &world.state;
        let left =
            state.undo.undo_records.len() + state.undo.saved_values.len() + state.undo.saved_ranges.len();
        assert_eq!(left + state.undo.undo_files.len() + state.undo.totals().count(), 0, "seed {seed}");
        assert_eq!(check(state), Ok(()), "seed {seed}");
        waits += world.waits;
    }
    assert!(waits > 0, "no change had to save first");
}

fn xattr_names() -> [XattrName; 3] {
    [XattrName::new(b"user.a".to_vec()).unwrap(), AclKind::Access.into(), AclKind::Default.into()]
}

fn tree(state: &State, root: InodeId) -> BTreeSet<InodeId> {
    state
        .namespace
        .entries_after(root, 0)
        .flat_map(|(_, entry)| tree(state, entry.inode()))
        .chain([root])
        .collect()
}

impl World {
    fn new(seed: u64) -> Self {
        Self {
            rng: random::stream(seed, "undo", 0, 0),
            state: with_file().0,
            deleted_max: [1, 2, 4_096][seed as usize % 3],
            contents: BTreeMap::new(),
            copies: BTreeMap::new(),
            roots: BTreeMap::new(),
            waits: 0,
        }
    }

    fn log(&mut self, kind: CommandKind) -> Reply {
        let index = self.state.applied() + 1;
        let time = WallTime(index as i64);
        let command = Command {
            time,
            elapsed: Default::default(),
            stamp: Stamp(index),
            region: 1,
            deleted_max: self.deleted_max,
            kind,
        };
        apply(&mut self.state, index, &command).reply
    }

    fn run(&mut self, op: Op) -> Outcome {
        for _ in 0..4 * FILE_BYTES {
            let sequence = self.state.applied() + 1;
            let kind = CommandKind::Mutate {
                session: SESSION,
                sequence,
                low_water: sequence,
                slot: op.slot(),
                op: op.clone(),
                caller: Caller::ROOT,
                plan: None,
            };
            if let Reply::Outcome { outcome, .. } = self.log(kind) {
                return outcome;
            }
            let file = op.inodes()[0].unwrap();
            if self.state.waits_to_save(&op, self.deleted_max) {
                self.waits += 1;
                let before = self.state.data.extents_count();
                let ranges = self.state.unsaved_ranges(&op).collect();
                self.log(CommandKind::Undo(UndoCommand::Save { file, ranges }));
                assert!(self.state.data.extents_count() <= before + self.deleted_max as usize);
                self.sweep_one();
            } else {
                self.log(CommandKind::DeleteCut { first: Some(file) });
            }
        }
        panic!("{op:?} waits for ever");
    }

    fn pick<T>(&mut self, items: Vec<T>) -> Option<T> {
        let position = self.rng.below(items.len().max(1) as u64);
        items.into_iter().nth(position as usize)
    }

    fn inode(&mut self, kind: FileKind) -> InodeId {
        let inodes =
            self.state.namespace.attrs().filter(|attr| attr.kind == kind).map(|attr| attr.inode).collect();
        self.pick(inodes).unwrap_or(InodeId::ROOT)
    }

    fn place(&mut self) -> (InodeId, Name) {
        (self.inode(FileKind::Directory), name(NAMES[self.rng.below(4) as usize]))
    }

    fn step(&mut self) {
        match self.rng.below(40) {
            0..11 => self.change_names(),
            11..25 => _ = self.change_data(),
            25..27 => _ = self.compact(),
            27 => {
                _ = self
                    .log(CommandKind::Collect { orphans: self.state.namespace.orphans_from(None).collect() })
            }
            28..30 => {
                let number = SnapshotNumber(self.copies.len() as u32 + 1);
                let root = self.inode(FileKind::Directory);
                self.roots.insert(number, root);
                self.copies.insert(number, self.state.clone());
                self.state.raise_snapshot_number(None, number);
            }
            30 => {
                let removed = self.pick(self.roots.keys().copied().collect());
                self.roots.retain(|number, _| Some(*number) != removed);
            }
            _ => self.sweep_one(),
        }
    }

    fn change_names(&mut self) {
        let (parent, name) = self.place();
        let file = self.inode(FileKind::Regular);
        let inode = *self.rng.pick(&[file, parent]);
        let xattr = self.rng.pick(&xattr_names()).clone();
        let op = match self.rng.below(16) {
            0..2 => Op::Create { parent, name, mode: 0o640, umasked: 0, uid: 1, gid: 2 },
            2 => Op::Mkdir { parent, name, mode: 0o750, umasked: 0, uid: 1, gid: 2 },
            3 => {
                Op::Symlink { parent, name, target: Target::new(b"target".to_vec()).unwrap(), uid: 1, gid: 2 }
            }
            4..6 => Op::Link { inode: file, parent, name },
            6..8 => Op::Unlink { parent, name, expected: None },
            8..10 => Op::Rmdir { parent, name },
            10..12 => {
                let entries = [1, 2, 4, 16, 32].map(|tag| [tag, 0, self.rng.below(8) as u8, 0, 5, 0, 0, 0]);
                let value = [2, 0, 0, 0].into_iter().chain(entries.concat()).collect();
                Op::SetXattr { inode, name: xattr, value, mode: XattrMode::Set }
            }
            12 => Op::RemoveXattr { inode, name: xattr },
            _ => {
                let (target_parent, target_name) = self.place();
                let mode = *self.rng.pick(&[RenameMode::Replace, RenameMode::Exchange]);
                Op::Rename {
                    source_parent: parent,
                    source_name: name,
                    target_parent,
                    target_name,
                    mode,
                    expected: None,
                }
            }
        };
        assert!(self.run(op.clone()) != Err(Refusal::Invalid) || !matches!(op, Op::SetXattr { .. }));
    }

    fn new_slice(&mut self, inode: InodeId, bytes: Vec<u64>) -> Result<SliceInfo, Refusal> {
        let Answer::Slices { first, .. } = self.run(Op::GrantSlices { inode, count: 1 })? else { panic!() };
        let class = self.state.storage_attr(inode).unwrap().class.plain().unwrap();
        let parts = (1..=class.parts()).map(|server| Some(ServerId(server.into()))).collect();
        let info = SliceInfo::stored(first, class, bytes.len() as u32, parts);
        self.contents.insert(first, bytes);
        Ok(info)
    }

    fn change_data(&mut self) -> Outcome {
        let inode = self.inode(FileKind::Regular);
        let offset = self.rng.below(20);
        let length = *self.rng.pick(&[1, 2, 3, 5, 12]);
        let op = match self.rng.below(10) {
            0 => Op::Punch { inode, offset, length },
            1 => Op::SetAttr { inode, change: AttrChange { size: Some(offset), ..AttrChange::default() } },
            2..4 => {
                let source = self.inode(FileKind::Regular);
                let views =
                    self.roots.keys().map(|number| View::Snapshot(*number)).chain([View::Live]).collect();
                let source_view = self.pick(views).unwrap();
                Op::CopyRange { source, source_view, source_offset: self.rng.below(8), inode, offset, length }
            }
            _ => {
                let first = self.state.applied() * 100;
                let mut info = self.new_slice(inode, (first..first + length).collect())?;
                if self.rng.below(4) == 0 {
                    info = SliceInfo { inline: vec![1; length as usize].into(), parts: Vec::new(), ..info };
                }
                let extents =
                    vec![FileExtent { offset, length: info.length, slice: info.slice, slice_offset: 0 }];
                Op::Commit {
                    inode,
                    slices: vec![info],
                    extents,
                    mtime: WallTime(5),
                    terms: Default::default(),
                }
            }
        };
        self.run(op)
    }

    fn bytes_of(&self, extent: &FileExtent) -> &[u64] {
        &self.contents[&extent.slice][extent.slice_offset as usize..][..extent.length as usize]
    }

    /// Moves an extent of a file or of an undo file to a new slice.
    fn compact(&mut self) -> Option<()> {
        let (inode, old) = self.pick(self.state.extents().collect())?;
        let saved = Vec::from_iter(self.state.undo.totals());
        let op = if let Some(file) = self.state.file_of_inline(old.slice) {
            let slice = self.new_slice(file, self.contents[&old.slice].clone()).unwrap();
            Op::StoreInline { slice, places: vec![InlinePlace { inline: old.slice, offset: 0 }] }
        } else {
            assert!(!self.state.data.inline.contains(&old.slice));
            let info = self.new_slice(inode, self.bytes_of(&old).to_vec()).unwrap();
            let extents = vec![FileExtent { slice: info.slice, slice_offset: 0, ..old }];
            Op::Compact { inode, replaced: vec![old], slices: vec![info], extents }
        };
        self.run(op).unwrap();
        assert!(self.state.undo.totals().eq(saved), "compaction saves nothing");
        Some(())
    }

    fn contains(&self, number: SnapshotNumber, inode: InodeId) -> bool {
        self.state.parents_at(number, inode).is_ok_and(|parents| {
            self.roots[&number] == inode || parents.into_iter().any(|parent| self.contains(number, parent))
        })
    }

    fn due_records(&self) -> Vec<(undo::UndoKey, SnapshotNumber)> {
        let verdicts =
            self.state.undo.totals().map(|(_, verdict, _)| verdict).filter(|verdict| match verdict {
                Verdict::NeededBy(number) => !self.roots.contains_key(number),
                other => *other == Verdict::Unjudged,
            });
        verdicts.flat_map(|verdict| self.state.undo.records(None, verdict, None)).collect()
    }

    fn sweep_one(&mut self) {
        let numbers = self.state.undo.snapshot_numbers(None);
        let command = match self.pick(self.due_records()) {
            _ if self.roots.is_empty() && numbers.is_saving() => {
                UndoCommand::End { scope: None, through: numbers.current }
            }
            Some((key, since)) => {
                let mut served =
                    self.roots.keys().copied().filter(|number| since < *number && *number <= key.until);
                UndoCommand::Judge(vec![(key, served.rfind(|number| self.contains(*number, key.inode)))])
            }
            None => UndoCommand::Merge,
        };
        self.log(CommandKind::Undo(command));
    }

    fn sweep_all(&mut self) {
        for _ in 0..10_000 {
            if self.due_records().is_empty() && !self.state.undo.has_dropped_records() {
                return;
            }
            self.sweep_one();
        }
        panic!("the sweep never rests");
    }

    /// All answers about an inode, and its bytes.
    fn read(&self, inode: InodeId, ask: impl Fn(&Query) -> Outcome) -> (Vec<Outcome>, [u64; FILE_BYTES]) {
        let mut bytes = [0; FILE_BYTES];
        if let Ok(Answer::Map { extents, .. }) = ask(&Query::Map { inode, offset: 0, length: u64::MAX }) {
            for extent in extents {
                bytes[extent.offset as usize..extent.end() as usize].copy_from_slice(self.bytes_of(&extent));
            }
        }
        let queries = [
            Query::GetAttr { inode },
            Query::ReadLink { inode },
            Query::ListXattr { inode },
            Query::Parent { directory: inode },
            Query::ReadDir { directory: inode, cookie: 0, limit: 10 },
        ];
        let queries = queries.into_iter().chain(xattr_names().map(|name| Query::GetXattr { inode, name }));
        let mut answers = Vec::from_iter(queries.map(|query| ask(&query)));
        if let Ok(Answer::Attr(attr)) = &mut answers[0] {
            attr.atime = attr.mtime;
        }
        (answers, bytes)
    }

    fn read_copy(&self, copy: &State, inode: InodeId) -> (Vec<Outcome>, [u64; FILE_BYTES]) {
        self.read(inode, |query| crate::query::query(copy, &Caller::ROOT, query))
    }

    fn compare(&mut self) {
        assert_eq!(check(&self.state), Ok(()));
        self.state = restore(image(&self.state)).unwrap();
        for (&number, copy) in &self.copies {
            let ask = |query: &Query| undo::query(&self.state, number, &Caller::ROOT, query);
            let inside = self.roots.get(&number).map(|root| tree(copy, *root)).unwrap_or_default();
            for inode in BTreeSet::from_iter(
                copy.namespace.attrs().chain(self.state.namespace.attrs()).map(|attr| attr.inode),
            ) {
                if inside.contains(&inode) || self.state.attr_at(number, inode).is_ok() {
                    assert_eq!(self.read(inode, ask), self.read_copy(copy, inode), "{inode:?} at {number:?}");
                }
            }
            for &parent in inside.iter().filter(|inode| copy.namespace.directory(**inode).is_ok()) {
                for name in NAMES.map(name) {
                    let found =
                        copy.find(parent, &name).and_then(|(_, inode)| self.state.attr_at(number, inode));
                    assert_eq!(ask(&Query::Lookup { parent, name }), found.map(Answer::Attr));
                }
            }
        }
        for (old, new) in self.roots.keys().zip(self.roots.keys().skip(1 + self.roots.len() % 2)) {
            self.compare_diff(*old, *new);
        }
    }

    fn compare_diff(&self, old: SnapshotNumber, new: SnapshotNumber) {
        let pages = self.state.used_slots().into_iter().flat_map(|slot| {
            let page = move |cursor| self.state.undo.changed_inodes(slot, old, new, cursor, 2);
            std::iter::successors(Some(page(None)), move |(_, next)| next.map(|next| page(Some(next))))
        });
        let listed = BTreeSet::from_iter(pages.flat_map(|(inodes, _)| inodes));
        for inode in tree(&self.copies[&old], self.roots[&old]) {
            let [before, after] = [old, new].map(|number| self.read_copy(&self.copies[&number], inode));
            // A change that has saved first may have been refused then.
            if before != after || self.waits == 0 {
                assert_eq!(listed.contains(&inode), before != after, "{inode:?} from {old:?} to {new:?}");
            }
            let ranges = self.state.changed_ranges(inode, old, new, 3);
            for offset in 0..self.state.attr_at(new, inode).map_or(0, |attr| attr.size) {
                let is_listed = ranges.iter().any(|range| range.contains(&offset));
                assert!(is_listed || before.1[offset as usize] == after.1[offset as usize]);
            }
        }
    }

    /// Each record and each saved byte is needed by the snapshot that its verdict names.
    fn check_rest(&self) {
        for (key, record) in self.state.undo.undo_records.iter() {
            let Verdict::NeededBy(number) = record.verdict else { panic!("{key:?} is {:?}", record.verdict) };
            assert!(tree(&self.copies[&number], self.roots[&number]).contains(&key.inode));
            let (_, shown) = self.read_copy(&self.copies[&number], key.inode);
            for (file, extent) in self.state.extents().filter(|(file, _)| Some(*file) == record.file) {
                assert!(is_undo_file(file));
                assert_eq!(&shown[extent.offset as usize..extent.end() as usize], self.bytes_of(&extent));
            }
        }
    }
}
