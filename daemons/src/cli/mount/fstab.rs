//! The mount(8) helper, used for /etc/fstab entries and `mount -t`. mount(8) runs
//! `mooseng SOURCE MOUNTPOINT -o OPTIONS`, possibly under the name `mount.fuse.mooseng`.

use super::super::failure::CliError;
use super::{SECTION, background};
use crate::fuse::{KernelOptions, MountPoint};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// Options for mount(8) itself, and those that are always in force.
const IGNORED: [&str; 12] = [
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
    "allow_other",
    "default_permissions",
];
/// Options with a value that appear in the mount table but are not MooseNG settings.
const IGNORED_WITH_VALUE: [&str; 6] = ["user", "comment", "user_id", "group_id", "fsname", "subtype"];

/// Whether mount(8) invoked this process. No subcommand has a `-o` flag.
pub(in super::super) fn is_helper_call(arguments: &[OsString]) -> bool {
    let name = arguments.first().and_then(|program| Path::new(program).file_name());
    let by_name = name.is_some_and(|name| name.as_encoded_bytes().starts_with(b"mount."));
    by_name || arguments.get(3).is_some_and(|argument| argument == "-o")
}

pub(in super::super) fn command() -> Command {
    let flag = |(name, letter)| Arg::new(name).short(letter).action(ArgAction::Count);
    Command::new("mount.fuse.mooseng")
        .about("Mount the file system (mount(8) helper)")
        .arg(Arg::new("source").value_name("HOST:PORT,…").required(true))
        .arg(Arg::new("point").value_name("MOUNTPOINT").required(true).value_parser(value_parser!(PathBuf)))
        .arg(Arg::new("options").short('o').value_name("OPTION,…").action(ArgAction::Append))
        .arg(Arg::new("type").short('t').value_name("TYPE"))
        .arg(Arg::new("namespace").short('N').value_name("NAMESPACE"))
        .args([("fake", 'f'), ("no-mtab", 'n'), ("sloppy", 's'), ("verbose", 'v')].map(flag))
}

pub(in super::super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let source: &String = matches.get_one("source").expect("a required argument");
    let point: &PathBuf = matches.get_one("point").expect("a required argument");
    let options = matches.get_many::<String>("options").into_iter().flatten();
    let options = FstabOptions::read(options.flat_map(|options| options.split(',')))?;
    if options.remount {
        return Ok(options.kernel.remount(&MountPoint::mounted(point)?)?);
    }
    // `-f` is a dry run.
    if matches.get_count("fake") > 0 {
        return Ok(());
    }
    let place = MountPoint::prepare(point)?;
    let arguments = ["mount".to_owned(), format!("--meta={source}")].into_iter().chain(options.flags);
    let kernel = options.kernel.to_string();
    let kernel = (!kernel.is_empty()).then(|| format!("--options={kernel}"));
    let arguments = arguments.chain(kernel).map(OsString::from);
    background::start(arguments.chain([place.path().into()]), &place)
}

#[derive(Default)]
struct FstabOptions {
    remount: bool,
    kernel: KernelOptions,
    /// The remaining options, as flags of `mooseng mount`.
    flags: Vec<String>,
}

impl FstabOptions {
    fn read<'a>(options: impl Iterator<Item = &'a str>) -> Result<Self, CliError> {
        let mut read = Self::default();
        for option in options.filter(|option| !option.is_empty()) {
            let (name, ignored) = match option.split_once('=') {
                Some((name, _)) => (name, IGNORED_WITH_VALUE.contains(&name)),
                None => (option, IGNORED.contains(&option)),
            };
            if ignored || option.starts_with("x-") || read.kernel.add(option) {
                continue;
            }
            match option {
                "remount" => read.remount = true,
                _ if SECTION.keys.iter().any(|key| key.name == name) => {
                    read.flags.push(format!("--{option}"))
                }
                _ => return Err(CliError::Option(name.to_owned())),
            }
        }
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_is_recognized_by_its_arguments() {
        let detected = |line: &str| is_helper_call(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
        assert!(detected("mooseng a:1,b:1 /mnt -o rw,soft"));
        assert!(detected("/sbin/mount.fuse.mooseng a:1 /mnt"));
        assert!(!detected("mooseng mount /mnt"));
        assert!(!detected("mooseng ns ls -l /"));
    }

    #[test]
    fn options_are_split_into_kernel_options_and_flags() {
        let options =
            "rw,relatime,_netdev,x-systemd.automount,noexec,soft,timeo=5s,user_id=0,strictatime,,ro";
        let read = FstabOptions::read(options.split(',')).unwrap();
        assert!(!read.remount);
        assert_eq!(read.kernel.to_string(), "noexec,strictatime,ro");
        assert_eq!(read.flags, ["--soft", "--timeo=5s"]);
        assert!(FstabOptions::read(["remount", "ro"].into_iter()).unwrap().remount);
        assert!(FstabOptions::read(["fast=1"].into_iter()).is_err());
    }
}
