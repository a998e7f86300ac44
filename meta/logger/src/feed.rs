//! The change feed: replays the archive, derives events from it, and appends them to the store in rounds.
//!
//! ```text
//! archive --> logs --> what each change has done --> changes --> round --> store
//!               `----> commands and replies -------> audit_lines --'
//! ```
//!
//! The feed has no state on disk besides the positions in the last round. After a crash it loads a backup, and replays
//! silently up to those. If the archive cannot lead it there, it writes a gap and goes on from a later backup.

mod audit_lines;
mod changes;
mod derive;
mod driver;
pub mod event;
mod logs;
mod names;
mod round;
mod start;

pub use driver::run;
pub use start::Stored;
