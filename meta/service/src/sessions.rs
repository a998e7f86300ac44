//! The leader's in-memory tables of sessions: their clients, last contacts and open files.

mod ahead;
pub mod awaited;
pub mod clients;
pub mod contacts;
pub mod expired;
mod holdings;
pub mod opens;
