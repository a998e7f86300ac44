//! What a server knows about the other groups.

pub(crate) mod known_groups;
mod known_memory;
mod known_reports;
mod known_restrictions;
