//! Scripted tests that drive a small group message by message, without the simulator.

mod basic;
mod checkpoints;
mod group;
mod malformed;
mod uncertain_tail;
mod votes;
