//! The commands that change this computer, such as `host join` and `disk add`. They write its settings and credentials,
//! and start its servers.

pub(super) mod add_disk;
pub(super) mod bucket;
mod bucket_file;
mod disk_file;
mod files;
pub(super) mod join;
mod options;
mod services;
pub(super) mod stores;
pub(super) mod supervised;

pub(super) use bucket_file::BucketFile;
pub(super) use disk_file::{DiskFile, configured_kind, disk_files};
pub(super) use files::{HostConfig, HostFiles, SECTION, default_settings, failure_at, sync_ancestors};
pub(super) use options::{
    CHUNK_PORT, DiskPlan, HostOptions, HostPlan, check_empty, check_port, check_usable, with_port,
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
