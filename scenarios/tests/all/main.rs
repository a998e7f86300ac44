//! Simulation tests of whole clusters: stories, costs and determinism.
#![allow(clippy::disallowed_methods, reason = "the tests read the corpus and the source tree")]

mod balance;
mod costs;
mod counter;
mod determinism;
mod exhaustive;
mod golden;
mod group;
mod group_stories;
mod layout;
mod lists;
mod local_cost;
mod output;
mod plans;
mod quiescence;
mod quotas;
mod regions;
mod rotation;
mod search;
mod slot_moves;
mod snapshots;
mod stories;
mod testbed;
mod traces;
mod upkeep;
mod workloads;
