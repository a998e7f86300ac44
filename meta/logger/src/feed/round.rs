//! Collects the lines of one round. Pure.

use super::event::{Event, EventOp};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::path_text;
use mooseng_core::plant;
use std::collections::BTreeMap;

/// A round ends at about this size.
const ROUND_BYTES_MAX: usize = 4 << 20;
/// About what a line has besides its paths.
const LINE_BYTES: usize = 256;
/// Max bytes of a path in a line. Directories can be nested without limit, so one user could otherwise fill the store fast.
pub(super) const PATH_BYTES_MAX: usize = 8 << 10;
/// Max bytes in a line for each byte of a path: `\\xNN`.
const ESCAPED_BYTES_MAX: usize = 5;

/// Does the path take too many bytes in a line?
fn is_long(path: &[u8]) -> bool {
    let encoded = || path_text(path).bytes().map(|byte| if byte == b'\\' { 2 } else { 1 }).sum::<usize>();
    path.len() > PATH_BYTES_MAX
        || (path.len() > PATH_BYTES_MAX / ESCAPED_BYTES_MAX && encoded() > PATH_BYTES_MAX)
}

/// A round keeps only the last event of each of these.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Repeated {
    Write {
        inode: Option<InodeId>,
        name: Option<Vec<u8>>,
        session: Option<u64>,
        uid: Option<u32>,
        region: Option<u8>,
    },
    Gap(Vec<u8>),
}

#[derive(Default)]
pub(super) struct Round {
    events: Vec<Option<Event>>,
    last: BTreeMap<Repeated, usize>,
    bytes: usize,
}

impl Round {
    pub(super) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= ROUND_BYTES_MAX
    }

    /// An event loses a path that is too long. A gap at the start of that path follows it.
    pub(super) fn add(&mut self, mut event: Event) {
        if !event.path.iter().chain(&event.from).any(|path| is_long(path)) {
            return self.push(event);
        }
        let paths = Vec::from_iter(event.path.iter().chain(&event.from).cloned());
        event.path.take_if(|path| is_long(path));
        event.from.take_if(|path| is_long(path));
        let detail = Some("a path is too long".to_owned());
        let gap = Event { detail: detail.clone(), ..Event::new(event.id.clone(), event.time, EventOp::Gap) };
        let is_in_feed = event.op.is_in_feed();
        self.push(Event { detail, ..event });
        if !is_in_feed {
            return;
        }
        for (number, mut path) in paths.into_iter().enumerate() {
            path.truncate(PATH_BYTES_MAX / ESCAPED_BYTES_MAX);
            path.truncate(path.iter().rposition(|byte| *byte == b'/').unwrap_or(0).max(1));
            self.push(Event { id: format!("{}.{number}", gap.id), path: Some(path), ..gap.clone() });
        }
    }

    fn push(&mut self, event: Event) {
        let repeated = match event {
            Event { op: EventOp::Write, inode, links, session, uid, region, .. } => {
                let name = links.and_then(|_| event.path.clone());
                Some(Repeated::Write { inode, name, session, uid, region })
            }
            Event { op: EventOp::Gap, path: Some(ref path), .. } => Some(Repeated::Gap(path.clone())),
            // No consumer sees a volume that is not attached, and its attachment is a gap.
            Event { op: EventOp::Gap, .. } => return,
            _ => None,
        };
        if let Some(earlier) = repeated.and_then(|repeated| self.last.insert(repeated, self.events.len())) {
            plant!("feed-keeps-first-write", self.events[earlier] = None, {
                self.events.push(None);
                return;
            });
        }
        self.bytes += LINE_BYTES + event.path.iter().chain(&event.from).map(Vec::len).sum::<usize>();
        self.events.push(Some(event));
    }

    pub(super) fn events_mut(&mut self) -> impl Iterator<Item = &mut Event> {
        self.events.iter_mut().flatten()
    }

    pub(super) fn into_lines(self) -> Vec<String> {
        self.events.iter().flatten().map(Event::to_json).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(events: impl IntoIterator<Item = Event>) -> Vec<Event> {
        let mut round = Round::default();
        events.into_iter().for_each(|event| round.add(event));
        round.into_lines().iter().map(|line| Event::parse(line.as_bytes()).unwrap()).collect()
    }

    #[test]
    fn each_session_keeps_its_last_write() {
        let write = |(id, session): (&str, u64)| Event {
            id: id.into(),
            op: EventOp::Write,
            session: Some(session),
            ..Event::default()
        };
        assert_eq!(lines([("a", 1), ("b", 2), ("c", 1)].map(write)), [("b", 2), ("c", 1)].map(write));
    }

    #[test]
    fn escapes_count_towards_the_length_of_a_path() {
        let remove =
            |name: &[u8]| Event { op: EventOp::Remove, path: Some(name.repeat(1_000)), ..Event::default() };
        assert_eq!(lines([remove(b"/abc")]).len(), 1);
        assert_eq!(lines([remove(b"/\xff\x01\x01")]).len(), 2);
    }

    #[test]
    fn a_rename_keeps_its_short_path() {
        let (path, from) = (Some(b"/abcd".repeat(PATH_BYTES_MAX)), Some(b"/plan".to_vec()));
        let found = lines([Event { op: EventOp::Rename, path, from: from.clone(), ..Event::default() }]);
        assert_eq!((&found[0].path, &found[0].from), (&None, &from));
    }

    #[test]
    fn a_long_path_becomes_a_gap_at_an_ancestor() {
        let path = b"/abcd".repeat(PATH_BYTES_MAX);
        let found = lines([Event { op: EventOp::Remove, path: Some(path.clone()), ..Event::default() }]);
        assert_eq!((found.len(), found[0].op, &found[0].path), (2, EventOp::Remove, &None));
        assert!(found[1].op == EventOp::Gap && found[1].is_below(&path));
    }
}
