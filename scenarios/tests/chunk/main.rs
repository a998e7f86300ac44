//! Tests the chunk server through its RPC interface, in the simulator.
#![allow(clippy::unwrap_used, reason = "this is a test")]

mod announce;
mod crash;
mod fixture;
mod repair;
mod repair_share;
mod service;
