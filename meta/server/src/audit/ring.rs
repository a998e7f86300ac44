//! The last notes of one run of a server. Pure.

use bytes::Bytes;
use mooseng_core::{limit, plant};
use mooseng_net::proto::audit::{AuditNote, NotePage, NotePosition};
use prost::Message;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

const NOTES_MAX: usize = 65_536;
/// Max notes of one principal, so that its flood displaces only its own.
const SHARE_MAX: usize = NOTES_MAX / 8;
/// Further notes about callers without a certificate are only counted, or anyone could fill the event files.
const ANONYMOUS_PER_SECOND: u32 = 10;
const PAGE_BYTES: usize = 256 << 10;
/// Max bytes of each text of a note.
const TEXT_BYTES_MAX: usize = 400;

pub(super) struct NoteRing {
    /// `next` is the number of the run's first note.
    start: NotePosition,
    next: u64,
    /// The principal and the encoded note, by number.
    notes: BTreeMap<u64, (Arc<str>, Bytes)>,
    numbers: BTreeMap<Arc<str>, VecDeque<u64>>,
    /// A second of the wall clock, and how many notes without a principal it has had.
    anonymous: (i64, u32),
}

impl NoteRing {
    pub(super) fn new(start: NotePosition) -> Self {
        Self { start, next: start.next, notes: BTreeMap::new(), numbers: BTreeMap::new(), anonymous: (0, 0) }
    }

    pub(super) fn next(&self) -> u64 {
        self.next
    }

    pub(super) fn push(&mut self, mut note: AuditNote) {
        note.number = self.next;
        self.next += 1;
        if note.principal.is_empty() {
            let second = note.time / 1_000_000_000;
            let earlier = if self.anonymous.0 == second { self.anonymous.1 } else { 0 };
            if earlier == ANONYMOUS_PER_SECOND {
                return;
            }
            self.anonymous = (second, earlier + 1);
        }
        for text in [&mut note.detail, &mut note.error] {
            if text.len() > TEXT_BYTES_MAX {
                text.replace_range(text.floor_char_boundary(TEXT_BYTES_MAX).., "…");
            }
        }
        let principal = Arc::<str>::from(note.principal.as_str());
        self.notes.insert(note.number, (principal.clone(), note.encode_to_vec().into()));
        let own = self.numbers.entry(principal.clone()).or_default();
        own.push_back(note.number);
        if own.len() > limit!(SHARE_MAX, 2) {
            self.drop_oldest_of(&principal);
        } else if self.notes.len() > NOTES_MAX
            && let Some((oldest, _)) = self.notes.values().next().cloned()
        {
            self.drop_oldest_of(&oldest);
        }
    }

    fn drop_oldest_of(&mut self, principal: &str) {
        let own = self.numbers.get_mut(principal).expect("each note is listed under its principal");
        self.notes.remove(&own.pop_front().expect("no list is empty"));
        if own.is_empty() {
            self.numbers.remove(principal);
        }
    }

    /// The notes after the reader's position for this server.
    pub(super) fn page(&self, positions: &[NotePosition], time: i64) -> NotePage {
        let own = positions.iter().find(|one| (one.server, one.run) == (self.start.server, self.start.run));
        let first = own.map_or(self.start.next, |own| own.next.clamp(self.start.next, self.next));
        let mut end = NotePosition { next: self.next, ..self.start };
        let mut notes = Vec::new();
        let mut bytes = 0;
        for (number, (_, encoded)) in self.notes.range(first..) {
            if bytes >= limit!(PAGE_BYTES, 1) {
                end.next = *number;
                break;
            }
            bytes += encoded.len();
            notes.push(AuditNote::decode(encoded.clone()).expect("this module has encoded it"));
        }
        let first =
            plant!("dropped-notes-uncounted", first, notes.first().map_or(end.next, |note| note.number));
        NotePage { time, first, notes, end: Some(end) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(ring: &mut NoteRing, principal: &str, count: usize) {
        for _ in 0..count {
            ring.push(AuditNote { principal: principal.to_owned(), ..AuditNote::default() });
        }
    }

    #[test]
    fn most_calls_without_a_certificate_are_only_counted() {
        let mut ring = NoteRing::new(NotePosition::default());
        push(&mut ring, "", 100);
        ring.push(AuditNote { time: 1_000_000_000, ..AuditNote::default() });
        assert_eq!((ring.page(&[], 0).notes.len(), ring.next()), (11, 101));
    }

    #[test]
    fn a_flood_displaces_only_its_own_notes_and_many_principals_the_oldest() {
        let mut ring = NoteRing::new(NotePosition { server: 1, run: 9, next: 5 });
        push(&mut ring, "operator/anna", 1);
        push(&mut ring, "mount/flood", SHARE_MAX + 3);
        let page = ring.page(&[NotePosition { server: 1, run: 8, next: 7 }], 0);
        assert_eq!((page.first, page.notes[0].number, page.notes[1].number), (5, 5, 9));
        for other in 0..8 {
            push(&mut ring, &format!("mount/{other}"), SHARE_MAX);
        }
        assert_eq!((ring.notes.len(), ring.numbers.len()), (NOTES_MAX, 8));

        let mut position = NotePosition::default();
        let mut count = 0;
        while position.next < ring.next() {
            let page = ring.page(&[position], 0);
            count += page.notes.len();
            position = page.end.unwrap();
        }
        assert_eq!(count, NOTES_MAX);
    }
}
