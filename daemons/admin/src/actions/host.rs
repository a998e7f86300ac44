//! The actions of `mooseng host` and `mooseng disk`. Those that change this computer are not here.

pub mod chunk_servers;
pub mod disks;
pub mod drain;
pub mod label;
pub mod ls;
pub mod maintenance;
pub mod ok_to_stop;
pub mod remove;
pub mod retire;
