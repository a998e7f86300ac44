//! `mooseng host` and `mooseng disk`.

pub(super) mod add_disk;
pub(super) mod bucket;
mod chunk_servers;
pub(super) mod disks;
pub(super) mod drain;
pub(super) mod hosts;
pub(super) mod join;
pub(super) mod label;
pub(super) mod ls;
pub(super) mod maintenance;
pub(super) mod ok_to_stop;
pub(super) mod remove;
pub(super) mod replace;
pub(super) mod retire;
pub(super) mod supervised;
pub(super) mod token;

pub(super) use chunk_servers::report;
