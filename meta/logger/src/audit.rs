//! The audit log: the lines from the servers' notes, the search, and the proof that the event files are unchanged.

mod inbox;
mod reporting;
mod search;
mod service;
mod verify;

pub use inbox::NoteInbox;
pub use reporting::report_chain;
pub use verify::{Verdict, verify};
