//! Checks that the stories catch planted bugs and do not report controls.

use crate::fault::Fault;
use crate::stories::{LIMIT, ROUNDS, story};
use mooseng_core::plant;
use mooseng_madsim::{Ambient, run};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Each planted bug must be caught within this many seeds.
const SEEDS: u64 = 40;

/// Does the story fail under this seed when the bug is planted?
fn fails(bug: &'static str, fault: Fault, seed: u64) -> bool {
    let planted = AssertUnwindSafe(|| {
        run(seed, Ambient::Seeded, LIMIT, move |world| {
            // Planted bugs are thread-local, and each run has its own thread.
            plant::activate(Some(bug));
            story(world, fault, ROUNDS)
        })
    });
    catch_unwind(planted).is_err()
}

fn assert_caught(bug: &'static str, fault: Fault) {
    let caught = (0..SEEDS).any(|seed| fails(bug, fault, seed));
    assert!(caught, "{bug} was not caught in {SEEDS} seeds of {fault:?}");
}

#[test]
fn an_acknowledgement_before_sync_is_caught() {
    assert_caught("journal-ack-before-sync", Fault::Blackout);
}

#[test]
fn a_change_applied_twice_is_caught() {
    assert_caught("retry-applied-twice", Fault::RepliesAreLost);
}

#[test]
fn a_stale_read_is_caught() {
    assert_caught("stale-read-from-deposed-leader", Fault::LeaderLosesItsPeers);
}

#[test]
fn diverging_replicas_are_caught() {
    assert_caught("apply-reads-ambient-counter", Fault::Nothing);
}

#[test]
fn controls_are_not_reported() {
    for control in ["control-short-listings", "control-small-chunks", "control-emptiness-by-listing"] {
        for fault in [Fault::Nothing, Fault::RollingCrashes] {
            assert!(!fails(control, fault, 1), "{control} was reported by {fault:?}");
        }
    }
}
