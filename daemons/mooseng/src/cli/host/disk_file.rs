//! The file that gives a host's chunk server one disk.
//!
//! ```text
//! [disk]
//! server = 1001
//! data = "/srv/d7"
//! kind = "hdd"        # optional
//! ```

use crate::settings::{RoleSettings, Section, SettingsError, key};
use mooseng_core::id::ServerId;
use std::path::{Path, PathBuf};
use std::{fs, io};

static SECTION: Section = Section {
    name: "disk",
    keys: &[
        key("server", "NUMBER", None, "The disk's number"),
        key("data", "DIRECTORY", None, "Data directory"),
        key("kind", "KIND", Some("auto"), "ssd, hdd, or auto"),
    ],
};

#[derive(Clone)]
pub(in crate::cli) struct DiskFile {
    pub(in crate::cli) server: ServerId,
    pub(in crate::cli) data: PathBuf,
    pub(in crate::cli) is_spinning: Option<bool>,
}

impl DiskFile {
    pub(in crate::cli) fn read(path: &Path) -> Result<Self, SettingsError> {
        let settings = RoleSettings::of_file(&SECTION, path)?;
        let missing = |key| SettingsError::File {
            path: path.display().to_string(),
            problem: format!("{key} is not set"),
            remedy: "write it under [disk]".to_owned(),
        };
        Ok(Self {
            server: settings.find("server")?.ok_or_else(|| missing("server"))?,
            data: settings.find("data")?.ok_or_else(|| missing("data"))?,
            is_spinning: configured_kind(&settings)?,
        })
    }
}

/// Whether the key `kind` names a spinning disk. `None` for `auto`.
pub(in crate::cli) fn configured_kind(settings: &RoleSettings) -> Result<Option<bool>, SettingsError> {
    match settings.get::<String>("kind")?.as_str() {
        "auto" => Ok(None),
        "hdd" => Ok(Some(true)),
        "ssd" => Ok(Some(false)),
        _ => Err(settings.invalid("kind", "is not a kind of disk", "ssd, hdd or auto")),
    }
}

pub(in crate::cli) fn disk_files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(directory)?.map(|entry| entry.map(|entry| entry.path()));
    let mut paths = paths.collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "toml"));
    Ok(paths)
}
