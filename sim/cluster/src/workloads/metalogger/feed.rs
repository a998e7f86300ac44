//! The oracle `feed`: a tree that follows a metalogger's events has the cluster's names after each round, each change of
//! contents or attributes has its event, and no ID is stored twice.
//!
//! After a gap it does what a consumer does, and scans. It needs a round whose positions cut no transaction or slot move.

use super::{Loggers, PROMISE};
use crate::ClusterRun;
use crate::workloads::{Selected, Workload};
use mooseng_core::delegation::LocalAction;
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::{Op, Subject};
use mooseng_core::probe;
use mooseng_core::sync::Mutex;
use mooseng_meta_logger::feed::Stored;
use mooseng_meta_logger::feed::event::{Event, EventOp, is_at_or_below};
use mooseng_meta_state::State;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_sim_machine::lock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

type Positions = BTreeMap<u64, u64>;
/// The inode of each path.
type Tree = BTreeMap<Vec<u8>, InodeId>;

/// What the servers have applied, by group and index.
#[derive(Default)]
struct History(BTreeMap<u64, BTreeMap<u64, Entry>>);

struct Entry {
    state: State,
    /// The inodes whose contents or attributes it has changed.
    changed: Vec<(EventOp, InodeId)>,
}

struct Feed {
    loggers: Arc<Loggers>,
    history: Arc<Mutex<History>>,
}

pub(crate) fn select(run: &mut ClusterRun<'_>) -> Selected {
    let loggers = run.loggers.clone()?;
    let history = Arc::new(Mutex::new(History::default()));
    let followed = history.clone();
    run.servers.watch(Arc::new(move |_, command, applied, state, _| {
        lock(&followed).follow(&command.kind, &applied.reply, state);
    }));
    Some(Box::new(Feed { loggers, history }))
}

impl Workload for Feed {
    fn check(&mut self, run: &mut ClusterRun<'_>) {
        let Some(states) = self.loggers.catch_up(run) else { return };
        for logger in &self.loggers.all {
            let checked = self.loggers.eventually(run, |run| {
                let files = run.sim.files(logger.node, "events");
                let lines = files.values().flat_map(|file| file.bytes.split(|byte| *byte == b'\n'));
                let history = lock(&self.history);
                match Follower::read(&history, lines) {
                    Ok(follower) => follower.check_end(&states).map(Ok),
                    Err(what) => Ok(Err(what)),
                }
            });
            if let Err(what) = checked.flatten() {
                run.record.fail("feed", PROMISE, format!("{}: {what}", logger.name));
            }
        }
    }
}

fn changed_by(op: &Op) -> Option<(EventOp, InodeId)> {
    let inode = op.inodes()[0]?;
    match op.shape().subject {
        Subject::Contents(_) => Some((EventOp::Write, inode)),
        Subject::Attributes | Subject::Xattr(_) | Subject::Quota => Some((EventOp::Attributes, inode)),
        _ => None,
    }
}

impl History {
    fn follow(&mut self, command: &CommandKind, reply: &Reply, state: &State) {
        let entries = self.0.entry(state.layout.group().0).or_default();
        if entries.contains_key(&state.applied()) {
            return;
        }
        let mut changed = Vec::new();
        // In a volume, the reply may come later than the change.
        if let (CommandKind::Mutate { op, .. }, Reply::Outcome { outcome: Ok(_), index }) = (command, reply)
            && *index == state.applied()
        {
            changed.extend(changed_by(op).filter(|(_, inode)| inode.volume().is_none()));
        }
        changed.extend(state.last_batch().iter().filter_map(|applied| match &applied.change.action {
            LocalAction::Op { op, .. } => changed_by(op),
            LocalAction::Append(append) => Some((EventOp::Write, append.inode)),
        }));
        let before = entries.last_key_value().map(|(_, entry)| &entry.state);
        let size = |state: &State, file| state.attr(file).map_or(0, |attr| attr.size);
        let files =
            state.last_changes().iter().flat_map(|(_, change)| change.writes()).map(|write| write.file);
        let resized =
            files.filter(|file| before.is_some_and(|before| size(before, *file) != size(state, *file)));
        changed.extend(resized.map(|file| (EventOp::Write, file)));
        entries.insert(state.applied(), Entry { state: state.clone(), changed });
    }

    /// `None` if the positions cut a transaction or a slot move, or precede a group's first command.
    fn scan(&self, positions: &Positions) -> Option<Tree> {
        let mut states = BTreeMap::new();
        for (group, index) in positions {
            if let Some(entries) = self.0.get(group) {
                states.insert(GroupId(*group), &entries.range(..=index).next_back()?.1.state);
            }
        }
        let root = states.get(&GroupId::ROOT)?;
        let has_arrived = |state: &State| {
            state.layout.moved_slots().iter().all(|(slot, line)| match states.get(&line.group) {
                Some(owner) => owner.layout.ownership(*slot).epoch >= line.epoch,
                None => root.layout.is_removed(line.group),
            })
        };
        if !states.values().all(|state| state.transactions.intents_table().is_empty() && has_arrived(state)) {
            return None;
        }
        let mut tree = Tree::new();
        let mut directories = vec![(Vec::new(), InodeId::ROOT)];
        while let Some((path, directory)) = directories.pop() {
            for (_, entry) in states.values().flat_map(|state| state.namespace.entries_after(directory, 0)) {
                let child = [&path[..], b"/", entry.name()].concat();
                tree.insert(child.clone(), entry.inode());
                directories.push((child, entry.inode()));
            }
        }
        Some(tree)
    }

    /// The changes after `first` and up to `last`, with their groups and indexes.
    fn changes(&self, first: &Positions, last: &Positions) -> Vec<(u64, u64, EventOp, InodeId)> {
        let mut changes = Vec::new();
        for (group, end) in last {
            let start = first.get(group).map_or(0, |index| index + 1);
            let entries = self.0.get(group).into_iter().flat_map(|entries| entries.range(start..));
            for (index, entry) in entries.take_while(|(index, _)| *index <= end) {
                changes.extend(entry.changed.iter().map(|(op, inode)| (*group, *index, *op, *inode)));
            }
        }
        changes
    }
}

struct Follower<'a> {
    history: &'a History,
    /// `None` until the scan after a gap.
    tree: Option<Tree>,
    positions: Option<Positions>,
}

impl<'a> Follower<'a> {
    fn read<'l>(history: &'a History, lines: impl Iterator<Item = &'l [u8]>) -> Result<Self, String> {
        let mut follower = Self { history, tree: None, positions: None };
        let mut ids = BTreeSet::new();
        let mut events = Vec::new();
        for line in lines {
            if let Some(event) = Event::parse(line) {
                if !ids.insert(event.id.clone()) {
                    return Err(format!("an ID is stored twice: {}", event.to_json()));
                }
                events.push(event);
            } else if let Ok(mut round) = serde_json::from_slice::<serde_json::Value>(line)
                && !round["positions"].is_null()
            {
                let stored: Stored =
                    serde_json::from_value(round["positions"].take()).map_err(|error| error.to_string())?;
                follower.take_round(&std::mem::take(&mut events), stored.groups)?;
            }
        }
        Ok(follower)
    }

    fn take_round(&mut self, events: &[Event], positions: Positions) -> Result<(), String> {
        let gaps = Vec::from_iter(events.iter().filter(|event| event.op == EventOp::Gap));
        // These are the words of a failed replay, and of a change that only a merge can make.
        let is_defect = |detail: &str| detail.starts_with("group ") || detail.contains("circle");
        let is_whole = |gap: &Event| gap.path.as_deref() == Some(b"/");
        if let Some(gap) =
            gaps.iter().find(|gap| is_whole(gap) && gap.detail.as_deref().is_some_and(is_defect))
        {
            return Err(format!("a gap has no cause: {}", gap.to_json()));
        }
        if !gaps.is_empty() {
            self.tree = None;
        }
        if let Some(tree) = &mut self.tree {
            for event in events.iter().filter(|event| event.op.is_in_feed()) {
                take_event(tree, event).map_err(|what| format!("{what}: {}", event.to_json()))?;
            }
        }
        self.check_round(events, &positions, gaps.iter().any(|gap| is_whole(gap)))?;
        self.tree = self.tree.take().or_else(|| self.history.scan(&positions));
        self.positions = Some(positions);
        Ok(())
    }

    fn check_round(&self, events: &[Event], positions: &Positions, is_skipped: bool) -> Result<(), String> {
        let Some(before) = self.positions.as_ref().filter(|_| !is_skipped) else { return Ok(()) };
        for (group, index, op, inode) in self.history.changes(before, positions) {
            // The slot may have moved on, and a later write then has another group's index.
            let is_in_time = |event: &Event| {
                let id = Vec::from_iter(event.id.split('.').filter_map(|part| part.parse::<u64>().ok()));
                id[1] != group || id[2] >= index
            };
            let has_event =
                events.iter().any(|event| (event.op, event.inode) == (op, Some(inode)) && is_in_time(event));
            let is_visible = || self.tree.iter().flatten().any(|(_, named)| *named == inode);
            if !has_event && (inode.volume().is_none() || is_visible()) {
                return Err(format!("entry {index} of group {group} has no `{op}` for {inode}"));
            }
        }
        let (Some(tree), Some(scanned)) = (&self.tree, self.history.scan(positions)) else { return Ok(()) };
        probe!("a tree that follows the events is compared");
        let missing = scanned.iter().filter(|(path, inode)| tree.get(*path) != Some(inode));
        let surplus = tree.iter().filter(|(path, _)| !scanned.contains_key(*path));
        missing.chain(surplus).next().map_or(Ok(()), |(path, inode)| {
            Err(format!("at {positions:?}, the events are wrong about {inode} at {}", path.escape_ascii()))
        })
    }

    /// No change up to these states may lie beyond the last round.
    fn check_end(&self, states: &[State]) -> Result<(), String> {
        let mut positions = self.positions.clone().ok_or("no round is stored")?;
        for state in states {
            let position = positions.entry(state.layout.group().0).or_default();
            *position = state.applied().max(*position);
        }
        self.check_round(&[], &positions, false)
    }
}

fn take_event(tree: &mut Tree, event: &Event) -> Result<(), &'static str> {
    let inode = event.inode.ok_or("it has no inode")?;
    let Some(path) = &event.path else {
        return require(tree.values().all(|named| *named != inode), "it lacks the path");
    };
    let parent = &path[..path.iter().rposition(|byte| *byte == b'/').ok_or("the path is relative")?];
    require(parent.is_empty() || tree.contains_key(parent), "its directory does not exist")?;
    match event.op {
        EventOp::Create | EventOp::Link => {
            require(tree.values().any(|named| *named == inode) == (event.op == EventOp::Link), "wrong `op`")?;
            require(tree.insert(path.clone(), inode).is_none(), "the name exists")
        }
        EventOp::Remove => require(cut(tree, path) == [(Vec::new(), inode)], "it is absent, or not empty"),
        EventOp::Rename => {
            let source = event.from.as_ref().ok_or("it has no `from`")?;
            require(
                tree.get(source) == Some(&inode) && !is_at_or_below(path, source),
                "the source is wrong",
            )?;
            let moved = cut(tree, source);
            let replaced = cut(tree, path);
            require(replaced.is_empty() != event.is_exchange, "the target is wrong")?;
            for (top, names) in [(path, moved), (source, replaced)] {
                tree.extend(names.into_iter().map(|(rest, inode)| ([&top[..], &rest].concat(), inode)));
            }
            Ok(())
        }
        _ => require(
            tree.get(path) == Some(&inode) || (path == b"/" && inode == InodeId::ROOT),
            "the path is wrong",
        ),
    }
}

/// Removes a subtree, and returns its paths without `top`.
fn cut(tree: &mut Tree, top: &[u8]) -> Vec<(Vec<u8>, InodeId)> {
    let below = tree.extract_if(.., |path, _| is_at_or_below(path, top));
    below.map(|(path, inode)| (path[top.len()..].to_vec(), inode)).collect()
}

fn require(condition: bool, otherwise: &'static str) -> Result<(), &'static str> {
    if condition { Ok(()) } else { Err(otherwise) }
}
