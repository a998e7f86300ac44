//! The limits on writes: inline data, the size of file maps, and dead bytes.

pub(crate) mod back_pressure;
mod inline;
pub(crate) mod maps;
