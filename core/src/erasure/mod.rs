//! Erasure coding: a slice becomes K data and M parity parts, and any K of them can rebuild it. Does no I/O.

mod codec;
mod field;
pub(crate) mod fingerprint;
mod layout;
mod matrix;

pub use codec::{Codec, PartsMissing, XorCodec, codec};
pub use layout::{Layout, Piece};

#[cfg(test)]
mod tests;
