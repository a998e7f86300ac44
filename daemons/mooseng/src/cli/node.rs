//! The verbs of `mooseng host` and `mooseng disk` that change this computer.

pub(super) mod add_disk;
pub(super) mod bucket;
pub(super) mod join;
pub(super) mod supervised;
