//! Answers questions about the past from a group's state, within limits on work and size.

use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::InodeId;
use mooseng_core::limit;
use mooseng_core::namespace::{Answer, Attr, Caller, DirEntry, FileKind, Query, Refusal};
use mooseng_meta_state::query::ENTRIES_MAX;
use mooseng_meta_state::undo::{self, DiffCursor};
use mooseng_meta_state::{Field, State};
use mooseng_net::history::question::{Listing, PastAnswer, PastEntry, PastQuestion, Span};

/// A reply takes no further answer once it has this size. The largest answer still fits in a message then.
pub const ANSWER_BYTES_MAX: usize = 256 << 10;
/// The same for the records that a call has visited.
const CALL_VISITS_MAX: usize = 16_384;
/// A query costs about as much as this many visits.
const QUERY_VISITS: usize = 8;
/// Max undo records that one answer visits.
const ANSWER_RECORDS_MAX: usize = 1_024;
const CHANGED_RANGES_MAX: usize = 4_096;

/// Leaves out the questions about other groups' slots, and those beyond the limits.
pub fn answer_all(state: &State, questions: &[PastQuestion], bytes_max: usize) -> Vec<Option<PastAnswer>> {
    let mut reader = PastReader { state, visits: 0 };
    let mut bytes = 0;
    let answer = |question: &PastQuestion| {
        let is_full = bytes > bytes_max.min(ANSWER_BYTES_MAX) || reader.visits > limit!(CALL_VISITS_MAX, 8);
        if is_full || !state.layout.owns_slot(question.slot()) {
            return None;
        }
        let answer = reader.answer(question).unwrap_or(PastAnswer::Stale);
        bytes += answer.to_bytes().len();
        Some(answer)
    };
    questions.iter().map(answer).collect()
}

struct PastReader<'a> {
    state: &'a State,
    visits: usize,
}

impl PastReader<'_> {
    fn answer(&mut self, question: &PastQuestion) -> Result<PastAnswer, Refusal> {
        match *question {
            PastQuestion::Changed { slot, old, new, ref cursor } => {
                let from =
                    cursor.as_deref().map(DiffCursor::from_bytes).transpose().or(Err(Refusal::Invalid))?;
                let records_max = limit!(ANSWER_RECORDS_MAX, 2);
                let (inodes, next) = self.state.undo.changed_inodes(slot, old, new, from, records_max);
                self.visits += if next.is_some() { records_max } else { inodes.len() };
                Ok(PastAnswer::Inodes { inodes, next: next.map(|next| next.to_bytes()) })
            }
            PastQuestion::Directories { inode, number } => {
                self.visits += 1;
                Ok(PastAnswer::Inodes { inodes: self.state.parents_at(number, inode)?, next: None })
            }
            PastQuestion::Parents { directory, until } => Ok(self.parents(directory, until)),
            PastQuestion::Entries(ref listing) => self.entries(listing),
            PastQuestion::Compare { inode, first, second } => self.compare(inode, first, second),
        }
    }

    fn parents(&mut self, directory: InodeId, until: SnapshotNumber) -> PastAnswer {
        let state = self.state;
        let mut versions = state.parent_spans(directory, until);
        let mut spans: Vec<Span> = Vec::new();
        for span in versions.by_ref().take(limit!(ANSWER_RECORDS_MAX, 2)) {
            self.visits += 1;
            match spans.last_mut() {
                Some(newer) if newer.directory == span.directory && newer.after == span.until => {
                    newer.after = span.after
                }
                _ => spans.push(span),
            }
        }
        PastAnswer::Parents { spans, next: versions.next().map(|span| span.until) }
    }

    fn query(&mut self, number: SnapshotNumber, query: &Query) -> Result<Answer, Refusal> {
        self.visits += QUERY_VISITS;
        undo::query(self.state, number, &Caller::ROOT, query)
    }

    /// Returns entries, and the cookie of the next page.
    fn page(
        &mut self,
        listing: &Listing,
        number: SnapshotNumber,
    ) -> Result<(Vec<DirEntry>, Option<u64>), Refusal> {
        let query =
            Query::ReadDir { directory: listing.directory, cookie: listing.cookie, limit: ENTRIES_MAX };
        let Answer::Entries { mut entries, end } = self.query(number, &query)? else {
            return Err(Refusal::Invalid);
        };
        let next = if end { None } else { entries.last().map(|entry| entry.cookie) };
        self.visits += if end { entries.len() } else { ENTRIES_MAX as usize };
        entries.retain(|entry| entry.inode != InodeId::UNUSED);
        Ok((entries.to_vec(), next))
    }

    fn entries(&mut self, listing: &Listing) -> Result<PastAnswer, Refusal> {
        let (page, next) = self.page(listing, listing.number)?;
        let other = match listing.compared {
            Some(number) => self.page(listing, number)?.0,
            None => Vec::new(),
        };
        let mut entries = Vec::new();
        for entry in page {
            let at = other.binary_search_by_key(&entry.cookie, |other| other.cookie);
            let differs = match listing.compared {
                // The name may have another cookie, or be beyond the other page.
                Some(number) if !at.is_ok_and(|at| other[at] == entry) => {
                    self.lacks(listing, number, &entry)?
                }
                _ => false,
            };
            if differs || listing.wanted.as_ref().is_none_or(|wanted| wanted.contains(&entry.inode)) {
                entries.push(PastEntry { name: entry.name, inode: entry.inode, kind: entry.kind, differs });
            }
        }
        Ok(PastAnswer::Entries { entries, next })
    }

    fn lacks(
        &mut self,
        listing: &Listing,
        number: SnapshotNumber,
        entry: &DirEntry,
    ) -> Result<bool, Refusal> {
        match self.query(number, &Query::Lookup { parent: listing.directory, name: entry.name.clone() }) {
            Ok(Answer::Attr(Attr { inode, kind, .. }) | Answer::Elsewhere { inode, kind }) => {
                Ok(inode != entry.inode || kind != entry.kind)
            }
            Ok(_) | Err(Refusal::NotFound) => Ok(true),
            Err(refusal) => Err(refusal),
        }
    }

    fn compare(
        &mut self,
        inode: InodeId,
        first: SnapshotNumber,
        second: SnapshotNumber,
    ) -> Result<PastAnswer, Refusal> {
        let before = self.state.attr_at(first, inode)?;
        let after = self.state.attr_at(second, inode)?;
        self.visits += QUERY_VISITS;
        if before == (Attr { blocks: before.blocks, ..after }) {
            return Ok(PastAnswer::Unchanged);
        }
        if after.kind != FileKind::Regular {
            return Ok(PastAnswer::Modified(Vec::new()));
        }
        let ranges_max = limit!(CHANGED_RANGES_MAX, 2);
        let changed = self.state.changed_ranges(inode, first.min(second), first.max(second), ranges_max);
        let mut ranges = Vec::from_iter(changed.iter().map(|range| (range.start, range.end.min(after.size))));
        if second < first {
            ranges.push((before.size, after.size));
        }
        ranges.retain(|(start, end)| start < end);
        self.visits += ranges.len();
        Ok(PastAnswer::Modified(ranges))
    }
}
