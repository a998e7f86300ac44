//! The event files, and the service that reads them.

mod cursor;
mod files;
mod filter;
mod names;
mod reading;
mod round;
mod service;
mod store;
#[cfg(test)]
mod tests;

pub use cursor::{Cursor, NOW, OLDEST};
pub use files::{EventFile, LineReader, list_files};
pub use filter::Filter;
pub use names::check_name;
pub use round::{Chain, Head, Round};
pub use service::EVENTS_MAX;
pub use store::{EventStore, EventsConfig};
