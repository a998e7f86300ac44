//! The limits on writes: inline data, the size of file maps, and dead bytes.

pub(crate) mod back_pressure;
pub(crate) mod inline;
pub(crate) mod maps;
pub(crate) mod recent_use;
