//! Options of mount(8). The kernel keeps all but those for access times, which are up to the mount's process.

use super::{MountError, Place};
use crate::settings::FromText;
use fuser::MountOption;
use mooseng_client::mount::AtimeMode;
use rustix::mount::{MountFlags, mount_remount};
use std::fmt;

struct Known {
    name: &'static str,
    option: MountOption,
    /// Options of the same flag contradict each other.
    flag: MountFlags,
    sets: bool,
}

const fn sets(name: &'static str, option: MountOption, flag: MountFlags) -> Known {
    Known { name, option, flag, sets: true }
}

const fn clears(name: &'static str, option: MountOption, flag: MountFlags) -> Known {
    Known { name, option, flag, sets: false }
}

static KNOWN: [Known; 15] = [
    sets("ro", MountOption::RO, MountFlags::RDONLY),
    clears("rw", MountOption::RW, MountFlags::RDONLY),
    sets("nosuid", MountOption::NoSuid, MountFlags::NOSUID),
    clears("suid", MountOption::Suid, MountFlags::NOSUID),
    sets("nodev", MountOption::NoDev, MountFlags::NODEV),
    clears("dev", MountOption::Dev, MountFlags::NODEV),
    sets("noexec", MountOption::NoExec, MountFlags::NOEXEC),
    clears("exec", MountOption::Exec, MountFlags::NOEXEC),
    sets("noatime", MountOption::NoAtime, MountFlags::NOATIME),
    clears("atime", MountOption::Atime, MountFlags::NOATIME),
    clears("relatime", MountOption::Atime, MountFlags::NOATIME),
    clears("strictatime", MountOption::Atime, MountFlags::NOATIME),
    sets("sync", MountOption::Sync, MountFlags::SYNCHRONOUS),
    clears("async", MountOption::Async, MountFlags::SYNCHRONOUS),
    sets("dirsync", MountOption::DirSync, MountFlags::DIRSYNC),
];

/// Options of one mount. Of two that contradict each other the later one counts.
#[derive(Clone, Default)]
pub struct KernelOptions(Vec<&'static Known>);

impl KernelOptions {
    /// Adds an option. Returns whether there is one of this name.
    pub fn add(&mut self, name: &str) -> bool {
        let Some(added) = KNOWN.iter().find(|known| known.name == name) else { return false };
        self.0.retain(|earlier| earlier.flag != added.flag);
        self.0.push(added);
        true
    }

    /// Which reads change access times. On a mount for reading only, none does.
    pub fn atime_mode(&self) -> AtimeMode {
        let has = |name: &str| self.0.iter().any(|known| known.name == name);
        if has("noatime") || has("ro") {
            AtimeMode::Never
        } else if has("strictatime") {
            AtimeMode::Strict
        } else {
            AtimeMode::Relative
        }
    }

    pub(super) fn for_mount(&self) -> impl Iterator<Item = MountOption> + '_ {
        self.0.iter().map(|known| known.option.clone())
    }

    /// Gives a mount these options in place of those that it has.
    pub fn remount(&self, place: &Place) -> Result<(), MountError> {
        let flags = self.0.iter().filter(|known| known.sets).map(|known| known.flag).collect();
        mount_remount(place.path(), flags, "").map_err(|error| MountError::Refused {
            point: place.path().display().to_string(),
            what: error.to_string(),
        })
    }
}

impl fmt::Display for KernelOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.0.iter().map(|known| known.name).collect();
        f.write_str(&names.join(","))
    }
}

impl fmt::Debug for KernelOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromText for KernelOptions {
    const FORM: &'static str = "options of mount(8), like ro,noexec";

    fn from_text(text: &str) -> Result<Self, String> {
        let mut options = Self::default();
        match text.split(',').find(|name| !options.add(name)) {
            Some(unknown) => Err(format!("has {unknown:?}, which is no option of the kernel")),
            None => Ok(options),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_later_of_two_options_counts() {
        let read = |text| KernelOptions::from_text(text).map(|options| options.to_string());
        assert_eq!(read("rw,nosuid,async,noexec,ro,suid,sync,ro"), Ok("noexec,suid,sync,ro".to_owned()));
        assert_eq!(read("ro,fast"), Err("has \"fast\", which is no option of the kernel".to_owned()));
    }

    #[test]
    fn access_times_are_relative_unless_something_else_is_wanted() {
        for (text, mode) in [
            ("rw", AtimeMode::Relative),
            ("noatime", AtimeMode::Never),
            ("ro,strictatime", AtimeMode::Never),
            ("noatime,strictatime", AtimeMode::Strict),
            ("strictatime,relatime", AtimeMode::Relative),
            ("strictatime,atime", AtimeMode::Relative),
        ] {
            assert_eq!(
                KernelOptions::from_text(text).map(|options| options.atime_mode()),
                Ok(mode),
                "{text}"
            );
        }
        assert_eq!(KernelOptions::default().atime_mode(), AtimeMode::Relative);
    }
}
