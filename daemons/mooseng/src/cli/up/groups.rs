//! The number of metadata groups that a cluster begins with. The file `groups` keeps it, to check a later `--raft-groups`.

use super::formed::failure_at;
use crate::cli::failure::{CliError, Result, unless_missing};
use crate::settings::{RoleSettings, SettingKey, SettingsError, key};
use std::fs;
use std::io::Write;
use std::path::Path;

pub(super) const GROUPS: SettingKey =
    key("raft-groups", "NUMBER", None, "Number of metadata groups of a new cluster: 1 to 64; by default 2");

/// The fewest with which changes span groups, as they do in a large cluster.
pub(super) const DEFAULT: u16 = 2;
/// Further groups can be added later.
const GROUPS_MAX: u64 = 64;
const FILE: &str = "groups";

pub(super) fn requested(settings: &RoleSettings) -> Result<Option<u16>, SettingsError> {
    match settings.find::<u64>(GROUPS.name)? {
        None => Ok(None),
        Some(count @ 1..=GROUPS_MAX) => Ok(Some(count as u16)),
        Some(_) => Err(settings.invalid(GROUPS.name, "is not supported", &format!("1 to {GROUPS_MAX}"))),
    }
}

pub(super) fn record(data: &Path, count: u16) -> Result<()> {
    let path = data.join(FILE);
    let write = |mut file: fs::File| writeln!(file, "{count}").and_then(|()| file.sync_all());
    fs::File::create(&path).and_then(write).map_err(failure_at(&path))
}

/// The number of groups that the cluster was created with. Fails if `requested` is another one.
pub(super) fn recorded(data: &Path, requested: Option<u16>) -> Result<u16> {
    let path = data.join(FILE);
    let text = unless_missing(fs::read_to_string(&path)).map_err(failure_at(&path))?;
    let Ok(count) = text.as_deref().unwrap_or("1").trim().parse() else {
        let path = path.display();
        return Err(CliError::Other(format!("{path}: is damaged; write the number of groups into it")));
    };
    if requested.is_none_or(|requested| requested == count) {
        return Ok(count);
    }
    Err(CliError::Other(format!(
        "raft-groups: the cluster in {} was created with --raft-groups {count}; omit the option, or choose another --data",
        data.display(),
    )))
}
