//! Serves requests while their slots move between groups.

pub mod handover;
pub(crate) mod known_slots;
pub(crate) mod redirect;
