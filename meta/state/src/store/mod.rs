//! What all records share: the tree that holds them, their encoding and their hash.

pub(crate) mod digest;
pub(crate) mod field;
pub(crate) mod record;
pub(crate) mod table;
pub(crate) mod tables;
pub(crate) mod tree;
