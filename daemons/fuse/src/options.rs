//! mount(8) options. The kernel enforces all but the atime options, which the mount process implements.

use crate::{MountError, MountPoint};
use fuser::MountOption;
use mooseng_client::mount::AtimeMode;
use rustix::mount::{MountFlags, mount_remount};
use std::fmt;
use std::str::FromStr;

struct OptionSpec {
    name: &'static str,
    option: MountOption,
    /// Options with the same flag conflict.
    flag: MountFlags,
    sets: bool,
}

const fn sets(name: &'static str, option: MountOption, flag: MountFlags) -> OptionSpec {
    OptionSpec { name, option, flag, sets: true }
}

const fn clears(name: &'static str, option: MountOption, flag: MountFlags) -> OptionSpec {
    OptionSpec { name, option, flag, sets: false }
}

static OPTIONS: [OptionSpec; 15] = [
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

/// The options of one mount. If two conflict, the later one wins.
#[derive(Clone, Default)]
pub struct KernelOptions(Vec<&'static OptionSpec>);

impl KernelOptions {
    /// Adds an option. Returns false if the name is unknown.
    pub fn add(&mut self, name: &str) -> bool {
        let Some(added) = OPTIONS.iter().find(|spec| spec.name == name) else { return false };
        self.0.retain(|earlier| earlier.flag != added.flag);
        self.0.push(added);
        true
    }

    /// The names of all options.
    pub fn names() -> impl Iterator<Item = &'static str> {
        OPTIONS.iter().map(|spec| spec.name)
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.iter().any(|spec| spec.name == name)
    }

    /// Which reads update access times, unless the mount [keeps them](Self::keeps_access_times).
    pub fn atime_mode(&self) -> AtimeMode {
        if self.has("strictatime") { AtimeMode::Strict } else { AtimeMode::Relative }
    }

    /// Whether reads leave access times unchanged. A remount can change this.
    pub(super) fn keeps_access_times(&self) -> bool {
        self.has("noatime") || self.has("ro")
    }

    pub(super) fn for_mount(&self) -> impl Iterator<Item = MountOption> + '_ {
        self.0.iter().map(|spec| spec.option.clone())
    }

    /// The flags of a new mount. As in fuser, `nosuid` and `nodev` are the default.
    pub(super) fn flags(&self) -> MountFlags {
        let mut flags = MountFlags::NOSUID | MountFlags::NODEV;
        self.0.iter().for_each(|spec| flags.set(spec.flag, spec.sets));
        flags
    }

    /// Replaces the options of an existing mount.
    pub fn remount(&self, mount_point: &MountPoint) -> Result<(), MountError> {
        let mut flags: MountFlags = self.0.iter().filter(|spec| spec.sets).map(|spec| spec.flag).collect();
        // Without any atime flag, the kernel keeps `noatime`.
        flags.set(MountFlags::RELATIME, self.0.iter().any(|spec| spec.option == MountOption::Atime));
        let point = mount_point.path().display().to_string();
        mount_remount(mount_point.path(), flags, "").map_err(|error| match error {
            rustix::io::Errno::BUSY => MountError::Point {
                what: "has files that are open for writing".to_owned(),
                remedy: format!("close them; `fuser -vm {point}` lists the processes"),
                point,
            },
            _ => MountError::Refused { point, what: error.to_string() },
        })
    }
}

impl fmt::Display for KernelOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.0.iter().map(|spec| spec.name).collect();
        f.write_str(&names.join(","))
    }
}

impl FromStr for KernelOptions {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut options = Self::default();
        match text.split(',').find(|name| !options.add(name)) {
            Some(unknown) => Err(format!("has {unknown:?}, which is not a supported mount option")),
            None => Ok(options),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_later_of_two_conflicting_options_wins() {
        let read = |text| KernelOptions::from_str(text).map(|options| options.to_string());
        assert_eq!(read("rw,nosuid,async,noexec,ro,suid,sync,ro"), Ok("noexec,suid,sync,ro".to_owned()));
        assert_eq!(read("ro,fast"), Err("has \"fast\", which is not a supported mount option".to_owned()));
    }

    #[test]
    fn atime_mode_defaults_to_relatime() {
        for (text, mode) in [
            ("rw", AtimeMode::Relative),
            ("noatime", AtimeMode::Never),
            ("ro,strictatime", AtimeMode::Never),
            ("noatime,strictatime", AtimeMode::Strict),
            ("strictatime,relatime", AtimeMode::Relative),
            ("strictatime,atime", AtimeMode::Relative),
        ] {
            let options = KernelOptions::from_str(text).unwrap();
            let found = if options.keeps_access_times() { AtimeMode::Never } else { options.atime_mode() };
            assert_eq!(found, mode, "{text}");
        }
        assert_eq!(KernelOptions::default().atime_mode(), AtimeMode::Relative);
    }
}
