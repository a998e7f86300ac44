//! What all records share: the tree that holds them, their encoding and their hash. This crate knows no rule of the state.

pub mod by_slot;
pub mod digest;
pub mod edits;
pub mod field;
pub mod record;
pub mod slice_sets;
pub mod small_table;
pub mod summary;
pub mod table;
pub mod tracked;
pub mod tree;
