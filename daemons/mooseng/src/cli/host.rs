//! What `cluster init` and `host join` do to this computer: they write its settings and credentials, and start its
//! servers.

mod bucket_file;
mod disk_file;
mod files;
mod options;
mod services;
pub(super) mod stores;

pub(super) use bucket_file::BucketFile;
pub(super) use disk_file::{DiskFile, configured_kind, disk_files};
pub(super) use files::{HostConfig, HostFiles, SECTION, default_settings, failure_at, sync_ancestors};
pub(super) use options::{
    CHUNK_PORT, DiskPlan, HostOptions, HostPlan, check_empty, check_port, check_usable,
};
pub(super) use services::{
    give_to_chunk_server, leader, restart, roles_to_start, start, start_servers, uses_systemd, wait_for_mount,
};

use super::failure::CliError;
use mooseng_meta_server::MetaServerError;

impl From<MetaServerError> for CliError {
    fn from(error: MetaServerError) -> Self {
        Self::Other(error.0)
    }
}
