//! Sorts the options of mount(8) into those for the kernel, those for `mooseng mount`, and those without effect.

use crate::cli::failure::{CliError, Result};
use crate::cli::mount::SECTION;
use crate::settings::{FromText, SWITCH, SettingKey};
use mooseng_core::env::Address;
use mooseng_fuse::KernelOptions;
use std::collections::BTreeMap;

/// Options for mount(8) itself, and those that are always in force.
pub(super) const IGNORED: [&str; 13] = [
    "defaults",
    "auto",
    "noauto",
    "user",
    "nouser",
    "users",
    "group",
    "owner",
    "nofail",
    "_netdev",
    "lazytime",
    "allow_other",
    "default_permissions",
];
/// Options with a value that appear in the mount table but are not MooseNG settings.
const IGNORED_WITH_VALUE: [&str; 7] =
    ["user", "comment", "user_id", "group_id", "fsname", "subtype", "blksize"];

#[derive(Default)]
pub(super) struct FstabOptions {
    pub(super) remount: bool,
    pub(super) kernel: KernelOptions,
    /// The values of flags of `mooseng mount`.
    settings: BTreeMap<&'static str, String>,
}

/// The settings that are also mount options.
pub(super) fn keys() -> impl Iterator<Item = &'static SettingKey> {
    SECTION.keys.iter().filter(|key| key.name != "options")
}

impl FstabOptions {
    /// If two options conflict, the later one wins. `sloppy` ignores unknown ones.
    pub(super) fn read<'a>(options: impl Iterator<Item = &'a str>, sloppy: bool) -> Result<Self> {
        let (mut read, mut unknown) = (Self::default(), Vec::new());
        let mut options = options.filter(|option| !option.is_empty()).peekable();
        while let Some(option) = options.next() {
            let (name, value) =
                option.split_once('=').map_or((option, None), |(name, value)| (name, Some(value)));
            let ignored =
                if value.is_some() { IGNORED_WITH_VALUE.contains(&name) } else { IGNORED.contains(&name) };
            if ignored || option.starts_with("x-") || option.starts_with("X-") || read.kernel.add(option) {
                continue;
            }
            let (name, mut value) = match (name, value, keys().find(|key| key.name == name)) {
                ("remount", None, _) => {
                    read.remount = true;
                    continue;
                }
                ("hard", None, _) => ("soft", "false".to_owned()),
                ("config", Some(value), _) => ("config", value.to_owned()),
                (_, Some(value), Some(key)) => (key.name, value.to_owned()),
                (_, None, Some(key)) if key.value_name == SWITCH => (key.name, "true".to_owned()),
                ("config", None, _) | (_, None, Some(_)) => {
                    return Err(CliError::Usage(format!("option {name}: has no value; write {name}=…")));
                }
                _ => {
                    unknown.push(option);
                    continue;
                }
            };
            // The commas in a list of addresses also separate options.
            let continues =
                |next: &&str| name == "metadata" && !next.contains('=') && Address::from_text(next).is_ok();
            while let Some(address) = options.next_if(continues) {
                value.extend([",", address]);
            }
            read.settings.insert(name, value);
        }
        // `noatime` includes directories.
        unknown.retain(|option| *option != "nodiratime" || !read.kernel.has("noatime"));
        match unknown.first() {
            Some(option) if !sloppy => {
                Err(CliError::Usage(format!("option {option}: unknown; remove it, or see mount.mooseng(8)")))
            }
            _ => Ok(read),
        }
    }

    /// The flags for `mooseng mount`.
    pub(super) fn flags(&self) -> impl Iterator<Item = String> {
        let kernel = Some(self.kernel.to_string()).filter(|kernel| !kernel.is_empty());
        let settings = self.settings.iter().map(|(name, value)| format!("--{name}={value}"));
        settings.chain(kernel.map(|kernel| format!("--options={kernel}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(options: &str, sloppy: bool) -> Result<String, String> {
        let read = FstabOptions::read(options.split(','), sloppy).map_err(|error| error.to_string())?;
        Ok(read.flags().collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn options_are_split_into_kernel_options_and_flags() {
        for (options, expected) in [
            (
                "rw,relatime,_netdev,x-systemd.automount,noexec,soft,timeo=5s,user_id=0,strictatime,,ro",
                "--soft=true --timeo=5s --options=noexec,strictatime,ro",
            ),
            ("soft,hard,timeo=1s,timeo=2s", "--soft=false --timeo=2s"),
            (
                "metadata=a:1,b:2,[::1]:3,http=c:4,config=/f",
                "--config=/f --http=c:4 --metadata=a:1,b:2,[::1]:3",
            ),
            ("write-behind=off", "--write-behind=off"),
            ("nodiratime,noatime", "--options=noatime"),
        ] {
            assert_eq!(flags(options, false).as_deref(), Ok(expected));
        }
        assert!(FstabOptions::read(["remount", "ro"].into_iter(), false).unwrap().remount);
    }

    #[test]
    fn unknown_options_are_rejected_unless_sloppy() {
        for option in ["fast=1", "options=ro", "ro=1", "nodiratime", "b:2"] {
            let line = format!("option {option}: unknown; remove it, or see mount.mooseng(8)");
            assert_eq!((flags(option, false), flags(option, true)), (Err(line), Ok(String::new())));
        }
        assert_eq!(flags("timeo", true), Err("option timeo: has no value; write timeo=…".to_owned()));
    }
}
