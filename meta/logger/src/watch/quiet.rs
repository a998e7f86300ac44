//! Holds a file's `write` back until the file has rested, and keeps the cursor before it. Pure.

use crate::events::Filter;
use crate::feed::event::{Event, EventOp, is_at_or_below};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::FileKind;
use mooseng_core::plant;
use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// A file that never rests gets a `write` this often.
pub const HOLD_MAX: Duration = Duration::from_secs(600);
/// With more files, the one that has rested longest goes early.
const FILES_MAX: usize = 65_536;
/// Max names that are remembered for one file. The oldest go first.
const NAMES_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Quiet {
    rest: Duration,
    filter: Filter,
    /// The cursor after all that was taken.
    pub(super) position: String,
    /// Each file's last `write`, in the feed's order.
    held: BTreeMap<u64, Held>,
    numbers: BTreeMap<InodeId, u64>,
    next_number: u64,
    passed: Vec<Event>,
}

struct Held {
    event: Event,
    /// The names that the file is known to have, the newest last.
    paths: Vec<Vec<u8>>,
    /// Reading from this cursor yields the event again.
    before: String,
    rested_at: Instant,
    overdue_at: Instant,
}

impl Quiet {
    pub(super) fn new(rest: Duration, filter: Filter, position: String) -> Self {
        let shows_writes = filter.operations.is_empty() || filter.operations.contains(&EventOp::Write);
        let rest = if shows_writes { rest } else { Duration::ZERO };
        Self { rest, filter, position, ..Self::default() }
    }

    /// What to ask the metalogger for. A held event needs those that change its path.
    pub(super) fn operations(&self) -> Vec<EventOp> {
        let mut operations = self.filter.operations.clone();
        if !self.rest.is_zero() && !operations.is_empty() {
            operations.extend([EventOp::Link, EventOp::Remove, EventOp::Rename]);
        }
        operations
    }

    /// Where to begin again after all that was passed on.
    pub(super) fn cursor(&self) -> &str {
        let oldest = plant!("quiet-cursor-passes-held-write", self.held.values().next(), None::<&Held>);
        oldest.map_or(&self.position, |held| &held.before)
    }

    pub(super) fn next_release(&self) -> Option<Instant> {
        self.held.values().map(|held| held.rested_at.min(held.overdue_at)).min()
    }

    /// Takes a reply, and returns the events to pass on. Before the end of the feed, no file is known to rest.
    pub(super) fn take(
        &mut self,
        events: Vec<Event>,
        end: String,
        is_at_end: bool,
        now: Instant,
    ) -> Vec<Event> {
        for event in events {
            self.take_one(event, now);
        }
        self.position = end;
        self.release_where(|held| now >= held.overdue_at || is_at_end && now >= held.rested_at);
        std::mem::take(&mut self.passed)
    }

    fn take_one(&mut self, event: Event, now: Instant) {
        let number = event.inode.and_then(|inode| self.numbers.get(&inode).copied());
        let held = number.and_then(|number| self.held.get_mut(&number));
        match (event.op, held) {
            (EventOp::Write, _) if !self.rest.is_zero() && event.inode.is_some() => {
                return self.hold(event, number, now);
            }
            // The gap may hide a rename.
            (EventOp::Gap, _) => self.release_where(|_| true),
            // `link` and `unlink` are another way to rename.
            (EventOp::Link, Some(held)) => held.add(&event.path),
            (EventOp::Remove, Some(_)) if event.links.unwrap_or(0) == 0 => drop(self.remove(number)),
            (EventOp::Remove, Some(held)) if held.paths == event.path.as_slice() => self.release(number),
            (EventOp::Remove, Some(held)) => held.forget(&event.path),
            (EventOp::Rename, _) if event.is_exchange || event.kind == Some(FileKind::Directory) => {
                self.held.values_mut().for_each(|held| held.follow(&event));
            }
            // The file may return from outside the watched path, under a name that is unknown here.
            (EventOp::Rename, Some(held)) => {
                held.forget(&event.from);
                held.add(&event.path);
            }
            _ => {}
        }
        self.advance(&event);
        self.pass(event);
    }

    /// Returns the position before the event.
    fn advance(&mut self, event: &Event) -> String {
        let after = event.cursor.clone().unwrap_or_else(|| self.position.clone());
        std::mem::replace(&mut self.position, after)
    }

    fn hold(&mut self, event: Event, earlier: Option<u64>, now: Instant) {
        let earlier = self.remove(earlier);
        let overdue_at = earlier.as_ref().map_or(now + HOLD_MAX, |held| held.overdue_at);
        let paths = earlier.map(|held| held.paths).unwrap_or_default();
        let before = self.advance(&event);
        self.numbers.extend(event.inode.map(|inode| (inode, self.next_number)));
        let path = event.path.clone();
        let mut held = Held { event, paths, before, rested_at: now + self.rest, overdue_at };
        held.add(&path);
        self.held.insert(self.next_number, held);
        self.next_number += 1;
        if self.held.len() > FILES_MAX {
            self.release(self.held.keys().next().copied());
        }
    }

    fn remove(&mut self, number: Option<u64>) -> Option<Held> {
        let held = self.held.remove(&number?)?;
        self.numbers.remove(&held.event.inode?);
        Some(held)
    }

    fn release(&mut self, number: Option<u64>) {
        let Some(held) = self.remove(number) else { return };
        let path = held.paths.into_iter().rfind(|path| is_at_or_below(path, &self.filter.path));
        if path.is_some() {
            self.pass(Event { path, ..held.event });
        }
    }

    fn release_where(&mut self, is_due: impl Fn(&Held) -> bool) {
        let due = self.held.iter().filter(|(_, held)| is_due(held));
        for number in Vec::from_iter(due.map(|(number, _)| *number)) {
            self.release(Some(number));
        }
    }

    fn pass(&mut self, event: Event) {
        if self.filter.passes(&event) {
            let cursor = Some(self.cursor().to_owned());
            self.passed.push(Event { cursor, ..event });
        }
    }
}

impl Held {
    fn add(&mut self, path: &Option<Vec<u8>>) {
        self.forget(path);
        self.paths.extend(path.clone());
        if self.paths.len() > NAMES_MAX {
            self.paths.remove(0);
        }
    }

    fn forget(&mut self, path: &Option<Vec<u8>>) {
        self.paths.retain(|known| Some(known) != path.as_ref());
    }

    fn follow(&mut self, rename: &Event) {
        let (Some(source), Some(target)) = (&rename.from, &rename.path) else { return };
        for path in &mut self.paths {
            if is_at_or_below(path, source) {
                *path = [&target[..], path.get(source.len()..).unwrap_or_default()].concat();
            } else if rename.is_exchange && is_at_or_below(path, target) {
                *path = [&source[..], path.get(target.len()..).unwrap_or_default()].concat();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REST: Duration = Duration::from_secs(5);

    /// Takes lines such as `rename /in/b /in/a` about one file, and shows what passes with its cursor.
    fn take(quiet: &mut Quiet, second: u64, is_at_end: bool, lines: &[&str]) -> Vec<String> {
        let mut position: usize = quiet.position.parse().unwrap();
        let mut events = Vec::new();
        for line in lines {
            let words = Vec::from_iter(line.split(' '));
            position += 1;
            events.push(Event {
                cursor: Some(position.to_string()),
                op: EventOp::from_name(words[0]).unwrap(),
                path: Some(words[1].into()),
                from: words.get(2).map(|from| (*from).into()),
                inode: Some(InodeId::ROOT),
                kind: words.contains(&"directory").then_some(FileKind::Directory),
                is_exchange: words.contains(&"exchange"),
                links: words.contains(&"linked").then_some(1),
                ..Event::default()
            });
        }
        let now = Instant::ZERO + Duration::from_secs(second);
        let show = |event: Event| {
            let path = String::from_utf8(event.path.unwrap()).unwrap();
            format!("{} {path} {}", event.op, event.cursor.unwrap())
        };
        quiet.take(events, position.to_string(), is_at_end, now).into_iter().map(show).collect()
    }

    fn quiet(operations: &[EventOp]) -> Quiet {
        Quiet::new(REST, Filter { path: b"/in".to_vec(), operations: operations.to_vec() }, "0".to_owned())
    }

    #[test]
    fn a_write_waits_for_rest_and_the_cursor_stays_before_it() {
        let quiet = &mut quiet(&[]);
        let first = take(quiet, 0, true, &["create /in/a", "write /in/a", "attributes /in/a"]);
        assert_eq!(first, ["create /in/a 1", "attributes /in/a 1"]);
        assert!(take(quiet, 4, true, &["write /in/a"]).is_empty());
        assert!(take(quiet, 8, true, &[]).is_empty());
        assert!(take(quiet, 9, false, &[]).is_empty());
        assert_eq!(quiet.cursor(), "3");
        assert_eq!(take(quiet, 9, true, &[]), ["write /in/a 4"]);
    }

    #[test]
    fn a_file_that_never_rests_passes_every_ten_minutes() {
        let quiet = &mut quiet(&[]);
        let passing = (0..1_300).filter(|second| !take(quiet, *second, true, &["write /in/a"]).is_empty());
        assert_eq!(Vec::from_iter(passing), [600, 1_201]);
    }

    #[test]
    fn a_held_write_follows_its_file() {
        for (changes, expected) in [
            (&["rename /in/b /in/d/a"][..], &["write /in/b 2"][..]),
            (&["rename /in/e /in/d directory"], &["write /in/e/a 2"]),
            (&["rename /in/d /in/e exchange"], &["write /in/e/a 2"]),
            (&["link /in/b", "remove /in/d/a - linked"], &["write /in/b 3"]),
            (&["remove /in/d/a - linked"], &["write /in/d/a 1"]),
            (&["link /in/b", "remove /in/b - linked"], &["write /in/d/a 3"]),
            (&["rename /out /in/d/a", "rename /in/b /elsewhere"], &["write /in/b 3"]),
            (&["gap /"], &["write /in/d/a 1", "gap / 2"]),
            (&["rename /out /in/d/a"], &[]),
            (&["remove /in/d/a"], &[]),
        ] {
            let quiet = &mut quiet(&[EventOp::Write]);
            let mut passed = take(quiet, 0, true, &[&["write /in/d/a"], changes].concat());
            passed.extend(take(quiet, 5, true, &[]));
            assert_eq!(passed, expected, "{changes:?}");
            assert!(quiet.numbers.is_empty() && quiet.cursor() == quiet.position);
        }
    }
}
