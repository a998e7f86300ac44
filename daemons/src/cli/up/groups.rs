//! The number of metadata groups that a cluster begins with. The servers do not need it again: the file `groups`
//! only lets a later `--groups` be checked.

use super::formed::failure_at;
use crate::cli::failure::CliError;
use crate::settings::{RoleSettings, SettingKey, SettingsError, key};
use std::fs;
use std::io::{ErrorKind, Write};
use std::path::Path;

pub(super) const GROUPS: SettingKey =
    key("groups", "NUMBER", None, "Number of metadata groups of a new cluster: 1, or up to 6 as a preview");

/// A connection has capacity for a client's polls of this many groups.
const GROUPS_MAX: u64 = 6;
const FILE: &str = "groups";

pub(super) fn requested(settings: &RoleSettings) -> Result<Option<u16>, SettingsError> {
    match settings.find::<u64>(GROUPS.name)? {
        None => Ok(None),
        Some(count @ 1..=GROUPS_MAX) => Ok(Some(count as u16)),
        Some(_) => Err(settings.invalid(GROUPS.name, "is not supported", &format!("1 to {GROUPS_MAX}"))),
    }
}

pub(super) fn record(data: &Path, count: u16) -> Result<(), CliError> {
    let path = data.join(FILE);
    let write = |mut file: fs::File| writeln!(file, "{count}").and_then(|()| file.sync_all());
    fs::File::create(&path).and_then(write).map_err(failure_at(&path))
}

/// Fails unless the cluster was created with this many groups.
pub(super) fn check(data: &Path, count: u16) -> Result<(), CliError> {
    let path = data.join(FILE);
    let recorded = match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => "1".to_owned(),
        text => text.map_err(failure_at(&path))?,
    };
    if recorded.trim() == count.to_string() {
        return Ok(());
    }
    Err(CliError::Other(format!(
        "groups: the cluster in {} was created with --groups {}; omit the option, or choose another --data",
        data.display(),
        recorded.trim().escape_debug()
    )))
}
