//! The drivers of the client on the simulator's machine: against chunk servers that keep parts in
//! memory and misbehave on request, and against the servers that there really are.
#![allow(clippy::unwrap_used, reason = "this is a test")]

mod access_times;
mod chunk;
mod cut_off;
mod data;
mod depth;
mod file;
mod inline;
mod locks;
mod meta;
mod numbers;
mod plants;
mod ranges;
mod reading;
mod sharing;
mod whole;
