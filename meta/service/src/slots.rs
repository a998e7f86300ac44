//! Serves requests while their slots move between groups.

mod disposal;
pub mod handover;
pub(crate) mod known_slots;
mod reach;
pub(crate) mod redirect;
