//! The commands that create or recover a cluster, and the discovery of its ID.

pub(super) mod confirm;
mod discovery;
pub(super) mod init;
pub(super) mod recover;

pub(super) use discovery::rediscover;
