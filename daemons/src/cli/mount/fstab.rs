//! What mount(8) asks for, by a line of /etc/fstab or of a shell: it runs `mooseng SOURCE MOUNTPOINT -o OPTIONS`, or the
//! same by the name `mount.fuse.mooseng`.

use super::super::failure::Failure;
use super::{SECTION, background};
use crate::fuse::{KernelOptions, Place};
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
/// Options whose value the kernel shows for a mount, and that are none of ours.
const IGNORED_WITH_VALUE: [&str; 6] = ["user", "comment", "user_id", "group_id", "fsname", "subtype"];

/// Are these the arguments that mount(8) gives? No verb has `-o`.
pub(in super::super) fn is_asked(arguments: &[OsString]) -> bool {
    let name = arguments.first().and_then(|program| Path::new(program).file_name());
    let by_name = name.is_some_and(|name| name.as_encoded_bytes().starts_with(b"mount."));
    by_name || arguments.get(3).is_some_and(|argument| argument == "-o")
}

pub(in super::super) fn command() -> Command {
    let flag = |(name, letter)| Arg::new(name).short(letter).action(ArgAction::Count);
    Command::new("mount.fuse.mooseng")
        .about("Mount the file system, as mount(8) asks for it")
        .arg(Arg::new("source").value_name("HOST:PORT,…").required(true))
        .arg(Arg::new("point").value_name("MOUNTPOINT").required(true).value_parser(value_parser!(PathBuf)))
        .arg(Arg::new("options").short('o').value_name("OPTION,…").action(ArgAction::Append))
        .arg(Arg::new("type").short('t').value_name("TYPE"))
        .arg(Arg::new("namespace").short('N').value_name("NAMESPACE"))
        .args([("fake", 'f'), ("no-mtab", 'n'), ("sloppy", 's'), ("verbose", 'v')].map(flag))
}

pub(in super::super) fn run(matches: &ArgMatches) -> Result<(), Failure> {
    let source: &String = matches.get_one("source").expect("clap asks for it");
    let point: &PathBuf = matches.get_one("point").expect("clap asks for it");
    let options = matches.get_many::<String>("options").into_iter().flatten();
    let options = Options::read(options.flat_map(|options| options.split(',')))?;
    if options.remount {
        return Ok(options.kernel.remount(&Place::mounted(point)?)?);
    }
    // `-f`: everything but the mount.
    if matches.get_count("fake") > 0 {
        return Ok(());
    }
    let place = Place::prepare(point)?;
    let arguments = ["mount".to_owned(), format!("--meta={source}")].into_iter().chain(options.flags);
    let kernel = options.kernel.to_string();
    let kernel = (!kernel.is_empty()).then(|| format!("--options={kernel}"));
    let arguments = arguments.chain(kernel).map(OsString::from);
    background::start(arguments.chain([place.path().into()]), &place)
}

#[derive(Default)]
struct Options {
    remount: bool,
    kernel: KernelOptions,
    /// What is left: flags of `mooseng mount`.
    flags: Vec<String>,
}

impl Options {
    fn read<'a>(options: impl Iterator<Item = &'a str>) -> Result<Self, Failure> {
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
                _ => return Err(Failure::Option(name.to_owned())),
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
        let asked = |line: &str| is_asked(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
        assert!(asked("mooseng a:1,b:1 /mnt -o rw,soft"));
        assert!(asked("/sbin/mount.fuse.mooseng a:1 /mnt"));
        assert!(!asked("mooseng mount /mnt"));
        assert!(!asked("mooseng ns ls -l /"));
    }

    #[test]
    fn options_go_where_they_belong() {
        let options =
            "rw,relatime,_netdev,x-systemd.automount,noexec,soft,timeo=5s,user_id=0,strictatime,,ro";
        let read = Options::read(options.split(',')).unwrap();
        assert!(!read.remount);
        assert_eq!(read.kernel.to_string(), "noexec,strictatime,ro");
        assert_eq!(read.flags, ["--soft", "--timeo=5s"]);
        assert!(Options::read(["remount", "ro"].into_iter()).unwrap().remount);
        assert!(Options::read(["fast=1"].into_iter()).is_err());
    }
}
