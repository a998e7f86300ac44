//! Finds the newest snapshot that contains a directory. It climbs by ranges of numbers, so its cost follows the moves of
//! directories, and not the number of snapshots.

use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::InodeId;
use mooseng_core::plant;
use mooseng_meta_state::snapshots::Catalog;
use mooseng_net::history::question::{PastAnswer, PastQuestion, QUESTIONS_MAX, Span};
use std::collections::{BTreeMap, BTreeSet};

/// A cache for the numbers that its catalog has decided. All answers must be newer than that catalog.
pub struct Ancestry {
    catalog: Catalog,
    parents: BTreeMap<InodeId, Parents>,
    questions: Vec<PastQuestion>,
    /// The roots of snapshots at or above each directory. `None`: an answer on the way is missing.
    roots: BTreeMap<InodeId, Option<Vec<Span>>>,
}

#[derive(Default)]
struct Parents {
    spans: Vec<Span>,
    is_complete: bool,
}

impl Ancestry {
    pub fn new(catalog: Catalog) -> Self {
        Self { catalog, parents: BTreeMap::new(), questions: Vec::new(), roots: BTreeMap::new() }
    }

    pub fn directories(&self) -> usize {
        self.parents.len()
    }

    /// Queues a question, unless the directory has had one.
    pub fn want(&mut self, directory: InodeId) {
        self.parents.entry(directory).or_insert_with(|| {
            self.questions.push(PastQuestion::Parents { directory, until: SnapshotNumber(u32::MAX) });
            Parents::default()
        });
    }

    /// The questions for the next call. Those that do not come back to [`Self::learn`] stay unanswered.
    pub fn take_questions(&mut self) -> Vec<PastQuestion> {
        self.questions.split_off(self.questions.len().saturating_sub(QUESTIONS_MAX))
    }

    /// Without an answer, it queues the question again.
    pub fn learn(&mut self, question: PastQuestion, answer: Option<PastAnswer>) {
        match (question, answer) {
            (question, None) => self.questions.push(question),
            (PastQuestion::Parents { directory, .. }, Some(PastAnswer::Parents { spans, next })) => {
                spans.iter().for_each(|span| self.want(span.directory));
                self.questions.extend(next.map(|until| PastQuestion::Parents { directory, until }));
                let parents = self.parents.entry(directory).or_default();
                parents.spans.extend(spans);
                parents.is_complete = next.is_none();
            }
            _ => {}
        }
    }

    /// The newest snapshot in the span's range that contains its directory, if any. `None` if an answer is missing.
    pub(super) fn newest(&mut self, span: Span) -> Option<Option<SnapshotNumber>> {
        if !self.roots.contains_key(&span.directory) {
            let roots = self.climb(span.directory);
            self.roots.insert(span.directory, roots);
        }
        let roots = self.roots.get(&span.directory)?.as_ref()?;
        let roots = roots.iter().filter_map(|root| root.within(span.after, span.until));
        Some(roots.filter_map(|root| self.newest_of_root(root)).max())
    }

    /// The snapshots that contain the directory, and all undecided ones. `None` if an answer is missing.
    pub fn snapshots_above(&self, directory: InodeId) -> Option<BTreeSet<SnapshotNumber>> {
        let of_root = |root: Span| {
            self.catalog.numbers_of(root.directory, root.until).take_while(move |number| *number > root.after)
        };
        let undecided = self.catalog.after(self.catalog.decided()).map(|(number, _)| number);
        Some(self.climb(directory)?.into_iter().flat_map(of_root).chain(undecided).collect())
    }

    fn newest_of_root(&self, root: Span) -> Option<SnapshotNumber> {
        self.catalog.numbers_of(root.directory, root.until).next().filter(|number| *number > root.after)
    }

    fn climb(&self, directory: InodeId) -> Option<Vec<Span>> {
        let mut open = vec![Span { directory, after: SnapshotNumber(0), until: self.catalog.decided() }];
        // At the number of an aborted barrier, parents can form a cycle.
        let mut seen = BTreeSet::new();
        let mut roots = BTreeSet::new();
        while let Some(span) = open.pop() {
            let clip = |other: &Span| other.within(span.after, span.until);
            if let Some(known) = self.roots.get(&span.directory) {
                roots.extend(known.as_ref()?.iter().filter_map(clip));
            } else if seen.insert(span) {
                let parents = self.parents.get(&span.directory).filter(|parents| parents.is_complete)?;
                for parent in parents.spans.iter().filter_map(clip) {
                    let directory =
                        plant!("sweep-climbs-live-parents", parent.directory, parents.spans[0].directory);
                    open.extend((directory != span.directory).then_some(Span { directory, ..parent }));
                }
                roots.insert(span);
            }
        }
        Some(roots.into_iter().filter(|root| self.newest_of_root(*root).is_some()).collect())
    }
}
