//! Invariants checked on every story's trace. They are deliberately independent of `sim`'s oracles.

use mooseng_core::event::Event;
use mooseng_madsim::{Entry, Trace};
use std::collections::BTreeMap;
use std::fmt::Debug;

/// Event counts, used to detect a story that exercises nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct EventCounts {
    pub(crate) elections: usize,
    pub(crate) applied: usize,
    pub(crate) snapshots: usize,
    pub(crate) waits: usize,
}

/// Records the first value for a key, and panics if a later one differs.
fn assert_same<K: Ord, V: Copy + PartialEq + Debug>(
    seen: &mut BTreeMap<K, V>,
    key: K,
    value: V,
    (entry, what): (&Entry, &str),
) {
    let first = *seen.entry(key).or_insert(value);
    assert_eq!(first, value, "{what}: {entry:?}");
}

pub(crate) fn check_trace(trace: &Trace) -> EventCounts {
    let mut counts = EventCounts::default();
    let (mut leaders, mut states, mut requests) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    for entry in trace.entries() {
        match &entry.event {
            Event::Elected { group, replica, term } => {
                counts.elections += 1;
                assert_same(&mut leaders, (*group, *term), *replica, (entry, "two leaders in one term"));
            }
            Event::Applied { group, index, hash, request, .. } => {
                counts.applied += 1;
                assert_same(&mut states, (*group, *index), *hash, (entry, "two replicas differ"));
                if let Some(request) = request {
                    assert_same(
                        &mut requests,
                        (*group, *request),
                        *index,
                        (entry, "a change took effect twice"),
                    );
                }
            }
            Event::SnapshotTaken { group, index, hash, .. }
            | Event::SnapshotInstalled { group, index, hash, .. } => {
                counts.snapshots += 1;
                assert_same(
                    &mut states,
                    (*group, *index),
                    *hash,
                    (entry, "a snapshot differs from the applied state"),
                );
            }
            Event::Recovered { waits, .. } => counts.waits += usize::from(*waits),
            Event::Fenced { reason, .. } => {
                panic!("{entry:?}: fenced although no synced data were lost: {reason}")
            }
            Event::Note(line) => {
                assert!(!line.starts_with("halted"), "{entry:?}: unexpected halt")
            }
            _ => {}
        }
    }
    counts
}
