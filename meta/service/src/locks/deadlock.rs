//! Finds deadlocks of `fcntl` locks that span groups. Pure. A leader refuses a cycle within its own group at once.
//!
//! The groups list their waits at different times, so one survey may show a cycle that never existed. A wait never
//! returns once it has ended. So the waits in two consecutive surveys all existed between them. As on Linux, the
//! threads of a process count as one owner, so a cycle counts even if another thread would end it.

use mooseng_core::id::SessionId;
use std::collections::{BTreeMap, BTreeSet};

/// Max edges that a group lists, oldest first.
pub const EDGES_MAX: usize = 4_096;

/// The session and the number of an owner of `fcntl` locks.
type Process = (SessionId, u64);

/// An edge of the wait-for graph.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct WaitEdge {
    pub waiter: Process,
    /// Identifies the wait within its session.
    pub number: u64,
    pub holder: Process,
}

pub type WaitGraph = BTreeSet<WaitEdge>;

/// The edges of two surveys, of which the second began after the first had ended.
pub fn lasting(first: &WaitGraph, second: WaitGraph) -> WaitGraph {
    first & &second
}

/// The `candidates` that must fail. In each cycle, that is the wait of the greatest owner, so all leaders choose the same.
pub fn victims(graph: &WaitGraph, mut candidates: Vec<WaitEdge>) -> Vec<WaitEdge> {
    let mut holders: BTreeMap<Process, Vec<Process>> = BTreeMap::new();
    graph.iter().for_each(|edge| holders.entry(edge.waiter).or_default().push(edge.holder));
    let closes_cycle = |edge: &WaitEdge| {
        let (mut open, mut seen) = (vec![edge.holder], BTreeSet::new());
        while let Some(next) = open.pop() {
            if seen.insert(next) && next < edge.waiter {
                open.extend(holders.get(&next).into_iter().flatten());
            }
        }
        seen.contains(&edge.waiter)
    };
    candidates.retain(|edge| graph.contains(edge) && closes_cycle(edge));
    candidates
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edge(waiter: u64, holder: u64) -> WaitEdge {
        WaitEdge { waiter: (SessionId(waiter), 0), number: 1, holder: (SessionId(holder), 0) }
    }

    fn all_victims(graph: &WaitGraph) -> WaitGraph {
        victims(graph, graph.iter().copied().collect()).into_iter().collect()
    }

    /// The model: owners that wait for no other finish. Do any remain?
    fn is_stuck(mut graph: WaitGraph) -> bool {
        for _ in 0..graph.len() {
            let waiters = Vec::from_iter(graph.iter().map(|edge| edge.waiter));
            graph.retain(|edge| waiters.contains(&edge.holder));
        }
        !graph.is_empty()
    }

    #[test]
    fn every_graph_of_four_owners_has_victims_only_if_it_is_stuck_and_is_free_without_them() {
        let edges = Vec::from_iter(
            (0..16).map(|pair| edge(pair / 4, pair % 4)).filter(|edge| edge.waiter != edge.holder),
        );
        for bits in 0..1 << edges.len() {
            let graph = WaitGraph::from_iter(
                (0..edges.len()).filter(|bit| bits >> bit & 1 == 1).map(|bit| edges[bit]),
            );
            let victims = all_victims(&graph);
            assert_eq!((is_stuck(&graph - &victims), is_stuck(graph)), (false, !victims.is_empty()));
        }
    }

    #[test]
    fn a_cycle_has_one_victim() {
        let graph = WaitGraph::from([edge(1, 3), edge(3, 2), edge(2, 1), edge(4, 1)]);
        assert_eq!(all_victims(&graph), WaitGraph::from([edge(3, 2)]));
    }

    #[test]
    fn owners_that_take_turns_at_waiting_are_not_deadlocked() {
        let survey = |number| WaitGraph::from([WaitEdge { number, ..edge(1, 2) }, edge(2, 1)]);
        assert!(all_victims(&lasting(&survey(1), survey(2))).is_empty());
    }
}
