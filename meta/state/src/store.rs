//! What all records share: the tree that holds them, their encoding and their hash.

pub(crate) mod by_slot;
pub(crate) mod digest;
pub(crate) mod edits;
pub(crate) mod field;
pub(crate) mod record;
pub(crate) mod small_table;
pub(crate) mod subject;
pub(crate) mod subjects;
pub(crate) mod summary;
pub(crate) mod table;
pub(crate) mod tables;
pub(crate) mod tracked;
pub(crate) mod tree;
