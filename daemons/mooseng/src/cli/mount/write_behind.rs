//! The setting `write-behind`, of `mount` and `up`.

use crate::settings::{RoleSettings, SettingKey, SettingsError, key};

pub(in crate::cli) const WRITE_BEHIND: SettingKey = key(
    "write-behind",
    "MODE",
    Some("auto"),
    "Answer changes before they are committed: on, off, or auto (on if syncfs reaches the mount)",
);

/// `None` stands for `auto`.
pub(in crate::cli) fn configured(settings: &RoleSettings) -> Result<Option<bool>, SettingsError> {
    match settings.get::<String>(WRITE_BEHIND.name)?.as_str() {
        "auto" => Ok(None),
        "on" => Ok(Some(true)),
        "off" => Ok(Some(false)),
        _ => Err(settings.invalid(WRITE_BEHIND.name, "is not a mode", "auto, on or off")),
    }
}
