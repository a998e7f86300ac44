//! Compares two snapshots. It lists the changed inodes, climbs from them to the root, and then descends only that way.
//! So its time follows the changes and the size of the directories above them.

use super::client::{SnapshotClient, SnapshotError};
use super::question::{Listing, PastAnswer, PastEntry, PastQuestion, QUESTIONS_MAX};
use crate::convert::Malformed;
use mooseng_core::history::{Snapshot, SnapshotNumber};
use mooseng_core::id::{InodeId, SLOTS, Slot};
use mooseng_core::namespace::{FileKind, Name};
use mooseng_core::{limit, plant};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// If a directory has more inodes of interest, the diff fetches all its entries.
const WANTED_MAX: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DifferenceKind {
    Removed,
    Added,
    /// The path has the same inode, with other attributes, entries or data.
    Modified,
}

impl DifferenceKind {
    pub fn sign(self) -> char {
        match self {
            Self::Removed => '-',
            Self::Added => '+',
            Self::Modified => 'M',
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Difference {
    pub kind: DifferenceKind,
    /// Below the root. Empty for the root itself.
    pub path: Vec<Name>,
    pub inode: InodeId,
    pub file_kind: FileKind,
    /// For a modified file: sorted ranges of its second version. Outside them, it has the bytes of the first.
    pub ranges: Vec<Range<u64>>,
}

impl Difference {
    /// Such as `a/b`, or `.` for the root.
    pub fn path_bytes(&self) -> Vec<u8> {
        if self.path.is_empty() {
            return b".".to_vec();
        }
        Vec::from_iter(self.path.iter().map(Name::as_bytes)).join(&b'/')
    }
}

/// A diff in progress. All additions follow all removals, and a new directory precedes its contents.
pub struct Diff<'a> {
    client: &'a mut SnapshotClient,
    walk: DiffWalk,
}

impl SnapshotClient {
    /// Begins to list what turns `first` into `second`. Either may be the older one.
    pub async fn diff(&mut self, first: &Snapshot, second: &Snapshot) -> Result<Diff<'_>, SnapshotError> {
        let mut diff = Diff { client: self, walk: DiffWalk::new(first, second) };
        diff.step().await?;
        Ok(diff)
    }
}

impl Diff<'_> {
    /// The next differences, sorted by path. `None` at the end.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Difference>>, SnapshotError> {
        while self.walk.found.is_empty() {
            if self.walk.is_finished() {
                return Ok(None);
            }
            self.step().await?;
        }
        Ok(Some(std::mem::take(&mut self.walk.found)))
    }

    async fn step(&mut self) -> Result<(), SnapshotError> {
        let answers = self.client.read_past(self.walk.numbers(), self.walk.questions()).await?;
        Ok(self.walk.on_answers(answers)?)
    }
}

struct Task {
    question: PastQuestion,
    /// The path that the question is about. It counts as modified if both snapshots have it.
    subject: Difference,
}

/// The pure part of a diff.
#[derive(Default)]
struct DiffWalk {
    root: InodeId,
    /// `None` once the descent has begun.
    second_root: Option<InodeId>,
    first: SnapshotNumber,
    second: SnapshotNumber,
    changed: BTreeSet<InodeId>,
    /// The changed inodes, and the directories above them.
    climbed: BTreeSet<InodeId>,
    /// The same, by their directories.
    children: BTreeMap<InodeId, BTreeSet<InodeId>>,
    tasks: Vec<Task>,
    /// The listings of the second snapshot. They wait for all other tasks.
    additions: Vec<Task>,
    /// The tasks whose answers come next.
    asked: Vec<Task>,
    /// Sorted by path. The driver takes them before it asks again.
    found: Vec<Difference>,
}

fn at_root(kind: DifferenceKind, inode: InodeId) -> Difference {
    Difference { kind, path: Vec::new(), inode, file_kind: FileKind::Directory, ranges: Vec::new() }
}

impl DiffWalk {
    fn new(first: &Snapshot, second: &Snapshot) -> Self {
        let mut walk = Self {
            root: first.root,
            second_root: Some(second.root),
            first: first.number,
            second: second.number,
            climbed: BTreeSet::from([first.root]),
            ..Self::default()
        };
        let slots = match first.root.volume() {
            _ if first.number == second.number || first.root != second.root => Vec::new(),
            Some(volume) => vec![volume.slot()],
            None => (0..SLOTS).filter_map(Slot::new).collect(),
        };
        for slot in slots {
            walk.search(PastQuestion::Changed { slot, old: walk.older(), new: walk.newer(), cursor: None });
        }
        walk.choose_tasks();
        walk
    }

    fn numbers(&self) -> [SnapshotNumber; 2] {
        [self.first, self.second]
    }

    fn is_finished(&self) -> bool {
        self.asked.is_empty()
    }

    fn questions(&self) -> Vec<PastQuestion> {
        self.asked.iter().map(|task| task.question.clone()).collect()
    }

    /// Takes an optional answer for each of [`Self::questions`].
    fn on_answers(&mut self, answers: Vec<Option<PastAnswer>>) -> Result<(), Malformed> {
        for (task, answer) in std::mem::take(&mut self.asked).into_iter().zip(answers) {
            match answer {
                Some(answer) => self.on_answer(task, answer)?,
                None => self.push(task),
            }
        }
        self.choose_tasks();
        self.found.sort_by(|one, other| one.path.cmp(&other.path));
        Ok(())
    }

    fn older(&self) -> SnapshotNumber {
        self.first.min(self.second)
    }

    fn newer(&self) -> SnapshotNumber {
        self.first.max(self.second)
    }

    fn push(&mut self, task: Task) {
        match &task.question {
            PastQuestion::Entries(listing) if listing.number == self.second => self.additions.push(task),
            _ => self.tasks.push(task),
        }
    }

    fn search(&mut self, question: PastQuestion) {
        self.push(Task { question, subject: at_root(DifferenceKind::Modified, self.root) });
    }

    fn choose_tasks(&mut self) {
        if let Some(second_root) = self.second_root.take_if(|_| self.tasks.is_empty()) {
            self.descend(second_root);
        }
        let stack = if self.tasks.is_empty() { &mut self.additions } else { &mut self.tasks };
        let mut weight = 0;
        let fitting = stack.iter().rev().take_while(|task| {
            weight += task.question.weight();
            weight <= QUESTIONS_MAX
        });
        let rest = stack.len() - fitting.count();
        self.asked = stack.split_off(rest);
    }

    fn climb(&mut self, inode: InodeId) {
        if self.climbed.insert(inode) {
            self.search(PastQuestion::Directories { inode, number: self.older() });
        }
    }

    /// Starts at the root, once all climbs have ended. If another directory has replaced the root, all below it differs.
    fn descend(&mut self, second_root: InodeId) {
        if second_root == self.root {
            return self.visit(at_root(DifferenceKind::Modified, self.root));
        }
        self.found.push(at_root(DifferenceKind::Modified, second_root));
        self.list_all(at_root(DifferenceKind::Removed, self.root), self.first);
        self.list_all(at_root(DifferenceKind::Added, second_root), self.second);
    }

    /// Examines a path that has the same inode in both snapshots.
    fn visit(&mut self, subject: Difference) {
        let inode = subject.inode;
        let is_changed = self.changed.contains(&inode);
        let mut questions = Vec::new();
        if is_changed {
            questions.push(PastQuestion::Compare { inode, first: self.first, second: self.second });
        }
        let wanted = self.children.remove(&inode).unwrap_or_default();
        let wanted = (wanted.len() <= limit!(WANTED_MAX, 1)).then_some(wanted);
        let listing = |number, compared, wanted| {
            PastQuestion::Entries(Listing { directory: inode, number, compared, wanted, cookie: 0 })
        };
        if subject.file_kind == FileKind::Directory {
            questions.push(listing(self.first, is_changed.then_some(self.second), wanted));
            if is_changed {
                questions.push(listing(self.second, Some(self.first), Some(BTreeSet::new())));
            }
        }
        for question in questions {
            self.push(Task { question, subject: subject.clone() });
        }
    }

    fn list_all(&mut self, subject: Difference, number: SnapshotNumber) {
        let listing = Listing { directory: subject.inode, number, compared: None, wanted: None, cookie: 0 };
        self.push(Task { question: PastQuestion::Entries(listing), subject });
    }

    fn on_answer(&mut self, Task { question, subject }: Task, answer: PastAnswer) -> Result<(), Malformed> {
        match (question, answer) {
            (PastQuestion::Changed { slot, old, new, .. }, PastAnswer::Inodes { inodes, next }) => {
                self.changed.extend(&inodes);
                inodes.into_iter().for_each(|inode| self.climb(inode));
                if next.is_some() {
                    self.search(PastQuestion::Changed { slot, old, new, cursor: next });
                }
            }
            (PastQuestion::Directories { inode, .. }, PastAnswer::Inodes { inodes, .. }) => {
                for directory in inodes {
                    self.children.entry(directory).or_default().insert(inode);
                    plant!("diff-climbs-one-level", self.climb(directory), ());
                }
            }
            (PastQuestion::Entries(listing), PastAnswer::Entries { entries, next }) => {
                entries.into_iter().for_each(|entry| self.on_entry(&subject, listing.number, entry));
                if let Some(cookie) = next {
                    self.push(Task {
                        question: PastQuestion::Entries(Listing { cookie, ..listing }),
                        subject,
                    });
                }
            }
            (PastQuestion::Compare { .. }, PastAnswer::Modified(ranges)) => {
                let ranges = ranges.into_iter().map(|(start, end)| start..end).collect();
                self.found.push(Difference { ranges, ..subject });
            }
            // The sweep has dropped the record of an inode outside the tree.
            (PastQuestion::Directories { .. }, PastAnswer::Stale) => {}
            (PastQuestion::Compare { .. }, PastAnswer::Unchanged) => {}
            _ => {
                return Err(Malformed::new(
                    "answers",
                    "a snapshot lacks an inode; run `mooseng cluster fsck`",
                ));
            }
        }
        Ok(())
    }

    fn on_entry(&mut self, directory: &Difference, number: SnapshotNumber, entry: PastEntry) {
        let kind = match entry.differs {
            false => directory.kind,
            true if number == self.first => DifferenceKind::Removed,
            true => DifferenceKind::Added,
        };
        if kind == DifferenceKind::Modified && !self.climbed.contains(&entry.inode) {
            return;
        }
        let path = directory.path.iter().cloned().chain([entry.name]).collect();
        let subject =
            Difference { kind, path, inode: entry.inode, file_kind: entry.kind, ranges: Vec::new() };
        if kind == DifferenceKind::Modified {
            return self.visit(subject);
        }
        // A snapshot ends at the root of a volume.
        if entry.kind == FileKind::Directory && entry.inode.volume() == directory.inode.volume() {
            self.list_all(subject.clone(), number);
        }
        self.found.push(subject);
    }
}
