//! Turns what one change has done into events, and keeps the index of names current. Pure.
//!
//! A change removes and adds its names at once. A consumer needs steps that it can take one after another: no name is
//! added while it exists, and no directory is removed before its contents.

use super::event::{Event, EventOp};
use super::names::Names;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::FileKind;
use mooseng_meta_state::deltas::DeltaEdit;
use mooseng_meta_state::volumes::is_root;
use mooseng_volume::Place;
use std::collections::{BTreeMap, BTreeSet};

/// Max passes over the moves of one change. Each takes those that are possible by then.
const PASSES_MAX: usize = 16;
/// Max further names of a file that get an event of its contents or attributes.
const FURTHER_NAMES_MAX: usize = 63;

/// An inode loses a name, gains one, or both.
struct Move<'a> {
    inode: InodeId,
    kind: FileKind,
    source: Option<&'a Place>,
    target: Option<&'a Place>,
}

/// The events have neither an ID nor a time nor an author.
pub(super) fn events(names: &mut Names, edits: &[DeltaEdit]) -> Vec<Event> {
    let moves = moves(names, edits);
    let created =
        edits.iter().filter_map(|edit| if let DeltaEdit::Created(new) = edit { Some(*new) } else { None });
    let mut steps = Steps { names, created: created.collect(), events: Vec::new() };
    let rebuilt =
        |edit: &DeltaEdit| if let DeltaEdit::Rebuilt(volume) = edit { Some(volume.root()) } else { None };
    if let Some(root) = edits.iter().find_map(rebuilt) {
        steps.skip(&moves, root, "the volume was resynced, dropped or merged in several steps");
    } else {
        steps.take_all(moves);
        steps.add_inodes(edits);
    }
    steps.events
}

/// Pairs the lost and the gained names of each inode, in the order of the edits.
fn moves<'a>(names: &Names, edits: &'a [DeltaEdit]) -> Vec<Move<'a>> {
    let mut moves: Vec<Move<'a>> = Vec::new();
    let mut of_inode: BTreeMap<InodeId, Vec<usize>> = BTreeMap::new();
    for edit in edits {
        let (inode, kind, source, target) = match edit {
            DeltaEdit::Linked(inode, kind, place) => (*inode, Some(*kind), None, Some(place)),
            DeltaEdit::Unlinked(inode, place) => (*inode, names.kind(*inode), Some(place), None),
            _ => continue,
        };
        let own = of_inode.entry(inode).or_default();
        // A name that comes and goes, or goes and comes, cancels out. So a removal only continues a move to its place.
        let same = own.iter().find(|at| match source {
            Some(_) => moves[**at].target == source,
            None => moves[**at].target.is_none() && moves[**at].source == target,
        });
        let open = || own.iter().find(|at| target.is_some() && moves[**at].target.is_none());
        if let Some(&at) = same.or_else(open) {
            moves[at].target = target;
        } else if let Some(&at) = own.iter().find(|at| source.is_some() && moves[**at].source.is_none()) {
            moves[at].source = source;
        } else {
            own.push(moves.len());
            moves.push(Move { inode, kind: kind.unwrap_or(FileKind::Regular), source, target });
        }
    }
    moves.retain(|one| one.source != one.target);
    moves
}

fn key(place: &Place) -> (InodeId, &[u8]) {
    (place.directory, place.name.as_bytes())
}

struct Steps<'a> {
    names: &'a mut Names,
    created: BTreeSet<InodeId>,
    events: Vec<Event>,
}

impl Steps<'_> {
    fn take_all(&mut self, mut moves: Vec<Move<'_>>) {
        let mut occupied = BTreeSet::from_iter(moves.iter().filter_map(|one| one.source.map(key)));
        let mut unplaced =
            BTreeSet::from_iter(moves.iter().filter(|one| one.source.is_none()).map(|one| one.inode));
        for _ in 0..PASSES_MAX {
            moves.retain(|one| {
                let is_possible = match one.target {
                    Some(target) => {
                        !occupied.contains(&key(target))
                            && !unplaced.contains(&target.directory)
                            && (one.kind != FileKind::Directory
                                // A new directory has nothing below it.
                                || (one.source.is_none() && !is_root(one.inode))
                                || !self.names.is_at_or_below(target.directory, one.inode))
                    }
                    None => {
                        occupied.range((one.inode, &[][..])..).next().is_none_or(|name| name.0 != one.inode)
                    }
                };
                if is_possible {
                    one.source.iter().for_each(|source| _ = occupied.remove(&key(source)));
                    unplaced.remove(&one.inode);
                    self.take(one);
                }
                !is_possible
            });
        }
        match &moves[..] {
            [] => {}
            [one, other] if (one.source, one.target) == (other.target, other.source) => {
                self.take(one);
                self.move_name(other);
                if let Some(event) = self.events.last_mut() {
                    event.is_exchange = true;
                }
            }
            [first, ..] => {
                let top = first.inode.volume().map_or(InodeId::ROOT, |volume| volume.root());
                self.skip(&moves, top, "a merge has moved names in a circle");
            }
        }
    }

    fn take(&mut self, one: &Move<'_>) {
        let path_of = |place: &Place| self.names.path_in(place.directory, place.name.as_bytes());
        let source = one.source.and_then(path_of);
        let target = one.target.and_then(path_of);
        let op = match (one.source, one.target) {
            (Some(_), Some(_)) => EventOp::Rename,
            (Some(_), None) => EventOp::Remove,
            _ if self.names.links(one.inode) > 0 => EventOp::Link,
            _ => EventOp::Create,
        };
        self.move_name(one);
        let (path, from) = if op == EventOp::Remove { (source, None) } else { (target, source) };
        let mut event = Event { path, from, kind: Some(one.kind), ..self.event(op, one.inode) };
        if op == EventOp::Remove && one.kind != FileKind::Directory {
            event.links = Some(self.names.links(one.inode));
        }
        self.events.push(event);
        if op == EventOp::Create && is_root(one.inode) {
            self.add_gap(one.inode, "the volume was attached");
        } else if op == EventOp::Create && one.kind == FileKind::Regular && !self.created.contains(&one.inode)
        {
            // It was written while it had no name.
            self.add(EventOp::Write, one.inode);
        }
    }

    fn move_name(&mut self, one: &Move<'_>) {
        self.names.move_name(one.inode, one.kind, one.source, one.target);
    }

    fn skip(&mut self, moves: &[Move<'_>], top: InodeId, reason: &str) {
        moves.iter().for_each(|one| self.move_name(one));
        self.add_gap(top, reason);
    }

    /// Adds the events of contents and attributes. Times have one only if they are all that the change has set.
    fn add_inodes(&mut self, edits: &[DeltaEdit]) {
        let has_only_times = edits.iter().all(|edit| matches!(edit, DeltaEdit::Touched(_)));
        let mut seen = BTreeSet::new();
        for edit in edits {
            let (op, inode) = match *edit {
                DeltaEdit::Written(inode) => (EventOp::Write, inode),
                DeltaEdit::Altered(inode) => (EventOp::Attributes, inode),
                DeltaEdit::Touched(inode) if has_only_times => (EventOp::Attributes, inode),
                _ => continue,
            };
            if seen.insert((op, inode)) {
                self.add(op, inode);
            }
        }
    }

    /// Each name gets the event, because a consumer may see only one of them.
    fn add(&mut self, op: EventOp, inode: InodeId) {
        self.events.push(Event { path: self.names.path(inode), ..self.event(op, inode) });
        let further = Vec::from_iter(self.names.further(inode).take(FURTHER_NAMES_MAX + 1));
        let (named, left) = further.split_at(further.len().min(FURTHER_NAMES_MAX));
        let paths = named.iter().map(|(directory, name)| self.names.path_in(*directory, name));
        let events = Vec::from_iter(paths.map(|path| Event { path, ..self.event(op, inode) }));
        let top = left.first().map(|(directory, _)| self.names.common_ancestor_from(inode, *directory));
        self.events.extend(events);
        if let Some(top) = top {
            self.add_gap(top, "a file with many names has changed");
        }
    }

    fn add_gap(&mut self, top: InodeId, reason: &str) {
        let path = self.names.path(top);
        self.events.push(Event { op: EventOp::Gap, path, detail: Some(reason.into()), ..Event::default() });
    }

    fn event(&self, op: EventOp, inode: InodeId) -> Event {
        let links = Some(self.names.links(inode)).filter(|links| *links > 1);
        Event { op, inode: Some(inode), kind: self.names.kind(inode), links, ..Event::default() }
    }
}

#[cfg(test)]
mod tests;
