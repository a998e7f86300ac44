//! Erasure coding: a slice becomes K data and M parity parts, and any K of them can rebuild it. Does no I/O.

mod codec;
mod field;
pub(crate) mod fingerprint;
mod kernel;
mod layout;
mod matrix;
mod portable;
#[cfg(target_arch = "x86_64")]
mod x86;

pub use codec::{Codec, PartsMissing, codec};
pub use layout::{Layout, Piece};

#[cfg(test)]
mod tests;
