//! Carries the notes of the servers from `ReadLog` into the rounds of the feed. Pure.
//!
//! A round stores its lines together with the positions after them. The servers keep their notes, so after a crash
//! the metalogger fetches from the stored positions again, and writes each note once.

use crate::feed::event::{Event, EventOp};
use mooseng_core::capability::PrincipalId;
use mooseng_core::id::InodeId;
use mooseng_core::identity::Principal;
use mooseng_core::plant;
use mooseng_core::sync::Mutex;
use mooseng_core::time::{Instant, WallTime};
use mooseng_net::proto::audit::{AuditNote, NoteKind, NotePage, NotePosition, NotedName, NotesRequest};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// With this many lines waiting, further notes stay on the servers.
const LINES_MAX: usize = 8_192;
/// How long a note waits for the replay to reach the creation of its inode.
const PATH_WAIT: Duration = Duration::from_secs(2);

/// Max operators whose names are remembered.
const OPERATORS_MAX: usize = 256;
/// Max names that a round stores.
const STORED_NAMES_MAX: usize = 16;

/// Clones share everything. It asks for no notes until [`Self::resume`].
#[derive(Clone, Default)]
pub struct NoteInbox(Arc<Mutex<Option<Inbox>>>);

struct Inbox {
    /// By server: the end of the last page that has arrived, and of the last that a round has taken.
    fetched: BTreeMap<u64, NotePosition>,
    taken: BTreeMap<u64, NotePosition>,
    pages: VecDeque<Page>,
    /// The operators in the notes, by their [`hashed_name`]; and those that a line has needed.
    operators: BTreeMap<String, String>,
    needed: BTreeSet<String>,
}

struct Page {
    arrived: Instant,
    end: NotePosition,
    /// Each with the names that it has no path for yet.
    lines: Vec<(Event, Vec<NotedName>)>,
}

impl NoteInbox {
    /// Begins anew at the positions that [`Self::take`] has returned for the last stored round.
    pub fn resume(&self, stored: &Value) {
        let position = |text: &Value| {
            let mut numbers = text.as_str()?.split('.').map(|number| u64::from_str_radix(number, 16).ok());
            let server = numbers.next()??;
            let run = numbers.next()??;
            let next = numbers.next()??;
            plant!("notes-fetched-twice", Some((server, NotePosition { server, run, next })), None)
        };
        let taken = BTreeMap::from_iter(stored.as_array().into_iter().flatten().filter_map(position));
        let texts = stored.as_array().into_iter().flatten().filter_map(Value::as_str);
        let operators =
            BTreeMap::from_iter(texts.filter_map(|name| Some((hashed_name(name)?, name.to_owned()))));
        let needed = operators.values().cloned().collect();
        *self.0.lock() =
            Some(Inbox { fetched: taken.clone(), taken, pages: VecDeque::new(), operators, needed });
    }

    /// What the next `ReadLog` asks for.
    pub fn request(&self) -> Option<NotesRequest> {
        let inbox = self.0.lock();
        let inbox = inbox.as_ref()?;
        let waiting: usize = inbox.pages.iter().map(|page| page.lines.len()).sum();
        (waiting < LINES_MAX).then(|| NotesRequest { positions: inbox.fetched.values().copied().collect() })
    }

    /// Takes the reply to a [`Self::request`]. Returns whether the feed has something new.
    pub fn add(&self, asked: Option<NotesRequest>, page: Option<NotePage>, now: Instant) -> bool {
        let mut inbox = self.0.lock();
        let (Some(inbox), Some(asked), Some(page)) = (inbox.as_mut(), asked, page) else { return false };
        let Some(end) = page.end else { return false };
        let before = inbox.fetched.get(&end.server).copied();
        let is_current =
            asked.positions.iter().find(|position| position.server == end.server) == before.as_ref();
        if !is_current || before == Some(end) {
            return false;
        }
        for note in page.notes.iter().filter(|note| note.kind() == NoteKind::Call && note.session != 0) {
            if inbox.operators.len() < OPERATORS_MAX {
                inbox
                    .operators
                    .extend(hashed_name(&note.principal).map(|hash| (hash, note.principal.clone())));
            }
        }
        let loss = loss_line(before, &page, end).map(|line| (line, Vec::new()));
        let lines = loss.into_iter().chain(page.notes.into_iter().map(|note| note_line(end, note))).collect();
        inbox.fetched.insert(end.server, end);
        inbox.pages.push_back(Page { arrived: now, end, lines });
        true
    }

    /// The log has only a hash of an operator that the cluster has no record of. The note of its session has the name.
    pub fn name_operators<'a>(&self, events: impl Iterator<Item = &'a mut Event>) {
        let mut inbox = self.0.lock();
        let Some(inbox) = inbox.as_mut() else { return };
        for principal in events.filter_map(|event| event.principal.as_mut()) {
            let Some(name) = inbox.operators.get(principal) else { continue };
            principal.clone_from(name);
            if inbox.needed.len() < STORED_NAMES_MAX && !inbox.needed.contains(name) {
                inbox.needed.insert(name.clone());
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.lock().as_ref().is_none_or(|inbox| inbox.pages.is_empty())
    }

    /// Gives the waiting lines their paths. Call it before later entries rename or remove the files.
    pub fn resolve(&self, path_of: impl Fn(InodeId) -> Option<Vec<u8>>) {
        let path = |named: &NotedName| {
            let top = path_of(InodeId::from_raw(named.inode)?)?;
            let parent = top.strip_suffix(b"/").unwrap_or(&top);
            Some(if named.name.is_empty() { top.clone() } else { [parent, b"/", &named.name].concat() })
        };
        let mut inbox = self.0.lock();
        for (event, names) in
            inbox.iter_mut().flat_map(|inbox| &mut inbox.pages).flat_map(|page| &mut page.lines)
        {
            for (field, named) in [&mut event.path, &mut event.from].into_iter().zip(names.iter().rev()) {
                *field = field.take().or_else(|| path(named));
            }
            if event.path.iter().chain(&event.from).count() == names.len() {
                names.clear();
            }
        }
    }

    /// The lines for a round, and the positions to store with it.
    pub fn take(&self, now: Instant, path_of: impl Fn(InodeId) -> Option<Vec<u8>>) -> (Vec<Event>, Value) {
        self.resolve(path_of);
        let mut inbox = self.0.lock();
        let Some(inbox) = inbox.as_mut() else { return (Vec::new(), Value::Null) };
        let is_ready = |page: &&Page| {
            now >= page.arrived + PATH_WAIT || page.lines.iter().all(|(_, names)| names.is_empty())
        };
        let ready = inbox.pages.iter().take_while(is_ready).count();
        let mut events = Vec::new();
        for page in inbox.pages.drain(..ready) {
            inbox.taken.insert(page.end.server, page.end);
            events.extend(page.lines.into_iter().map(|(event, _)| event));
        }
        let text = |at: &NotePosition| format!("{:x}.{:x}.{:x}", at.server, at.run, at.next);
        (events, inbox.taken.values().map(text).chain(inbox.needed.iter().cloned()).collect())
    }
}

/// How a line from the log shows a principal whose name is unknown.
pub(super) fn hashed_name(principal: &str) -> Option<String> {
    Some(format!("#{:016x}", PrincipalId::of(&principal.parse::<Principal>().ok()?).0))
}

/// The line for the notes that a page skips. A restart always has one, because its count may be too low.
fn loss_line(before: Option<NotePosition>, page: &NotePage, end: NotePosition) -> Option<Event> {
    let dropped = end.next.saturating_sub(page.first).saturating_sub(page.notes.len() as u64);
    let (count, reason) = match before {
        Some(before) if before.run != end.run => (
            dropped.saturating_add(page.first.saturating_sub(before.next)),
            "has restarted; the notes of its last moments may be lost, too",
        ),
        _ if dropped > 0 => (dropped, "has dropped notes before the metalogger fetched them"),
        _ => return None,
    };
    let id = format!("lost.{}.{:x}.{}.{}", end.server, end.run, page.first, end.next);
    let time = page.notes.first().map_or(page.time, |note| note.time);
    Some(Event {
        count: Some(count),
        detail: Some(format!("metadata server {} {reason}", end.server)),
        ..Event::new(id, WallTime(time), EventOp::Lost)
    })
}

fn note_line(source: NotePosition, mut note: AuditNote) -> (Event, Vec<NotedName>) {
    let op = match note.kind() {
        NoteKind::Denied => EventOp::Refused,
        NoteKind::Open => EventOp::Open,
        NoteKind::Call | NoteKind::Unspecified => EventOp::Call,
    };
    note.names.truncate(2);
    let present = |text: String| (!text.is_empty()).then_some(text);
    let itself = note.names.iter().find(|named| named.name.is_empty());
    let id = format!("note.{}.{:x}.{}", source.server, source.run, note.number);
    let event = Event {
        inode: itself.and_then(|named| InodeId::from_raw(named.inode)),
        uid: note.uid,
        principal: present(note.principal),
        peer: present(note.peer),
        session: (note.session != 0).then_some(note.session),
        action: present(note.action),
        error: present(note.error),
        detail: present(note.detail),
        ..Event::new(id, WallTime(note.time), op)
    };
    (event, note.names)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant::ZERO;

    fn page(run: u64, first: u64, numbers: &[u64], next: u64) -> Option<NotePage> {
        let notes =
            numbers.iter().map(|number| AuditNote { number: *number, ..AuditNote::default() }).collect();
        Some(NotePage { time: 0, first, notes, end: Some(NotePosition { server: 1, run, next }) })
    }

    #[test]
    fn each_note_has_one_line_or_is_counted() {
        let inbox = NoteInbox::default();
        assert_eq!(inbox.request(), None);
        inbox.resume(&Value::Null);
        let first = inbox.request();
        assert!(inbox.add(first.clone(), page(7, 0, &[0, 3], 4), NOW));
        assert!(!inbox.add(first, page(7, 0, &[0, 3, 4], 5), NOW), "a late reply");
        let (events, stored) = inbox.take(NOW, |_| None);
        assert_eq!(Vec::from_iter(events.iter().map(|event| event.count)), [Some(2), None, None]);

        // The metalogger crashes before it stores the next page, and the server restarts.
        inbox.add(inbox.request(), page(7, 4, &[4, 5], 6), NOW);
        inbox.resume(&stored);
        assert_eq!(inbox.request().unwrap().positions, [NotePosition { server: 1, run: 7, next: 4 }]);
        inbox.add(inbox.request(), page(8, 9, &[9], 10), NOW);
        let (events, _) = inbox.take(NOW, |_| None);
        assert_eq!(Vec::from_iter(events.iter().map(|event| event.count)), [Some(5), None]);
    }

    #[test]
    fn a_note_waits_a_while_for_its_path_and_keeps_it() {
        let inbox = NoteInbox::default();
        inbox.resume(&Value::Null);
        let add = |first| {
            let mut page = page(7, first, &[first], first + 1).unwrap();
            page.notes[0].names =
                ["a", "b"].map(|name| NotedName { inode: InodeId::ROOT.raw(), name: name.into() }).into();
            inbox.add(inbox.request(), Some(page), NOW);
        };
        add(0);
        assert_eq!(inbox.take(NOW, |_| None), (Vec::new(), Value::Array(Vec::new())));
        inbox.resolve(|_| Some(b"/".to_vec()));
        let (events, _) = inbox.take(NOW, |_| None);
        assert_eq!(events[0].from.as_deref(), Some(&b"/a"[..]));
        assert_eq!(events[0].path.as_deref(), Some(&b"/b"[..]));
        add(1);
        assert_eq!(inbox.take(NOW + PATH_WAIT, |_| None).0[0].path, None);
    }
}
