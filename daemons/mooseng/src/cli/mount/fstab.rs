//! The mount(8) helper, used for /etc/fstab entries and `mount -t mooseng`. It translates its arguments into those
//! of `mooseng mount`, and has the exit codes of mount(8).
//!
//! mount(8) runs it as `mount.mooseng` or `mount.fuse.mooseng`. Without the latter, mount.fuse3(8) runs
//! the program with `SOURCE MOUNTPOINT -o OPTIONS`.

mod manual;
mod options;

pub(in super::super) use manual::manual_sections;
#[cfg(test)]
pub(in super::super) use manual::option_meanings;

use super::super::failure::{CliError, Result};
use super::super::output::announce;
use super::super::{one_line, report_usage, tree};
use super::background;
use super::request::MountRequest;
use super::source::{self, MountSource};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use mooseng_fuse::MountPoint;
use mooseng_machine::stderr;
use options::FstabOptions;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

const EXIT_USAGE: u8 = 1;
const EXIT_SYSTEM: u8 = 2;
const EXIT_MOUNT_FAILED: u8 = 32;

/// Whether mount(8) invoked this process.
pub(in crate::cli) fn is_helper_call(arguments: &[OsString]) -> bool {
    let name = arguments.first().and_then(|program| Path::new(program).file_name());
    let by_name = name.is_some_and(|name| name.as_encoded_bytes().starts_with(b"mount."));
    let has_subcommand = || arguments[1].to_str().is_some_and(tree::is_first_word);
    by_name || arguments.get(3).is_some_and(|argument| argument == "-o") && !has_subcommand()
}

pub(in crate::cli) fn command() -> Command {
    let flag = |(name, letter, help)| Arg::new(name).short(letter).action(ArgAction::SetTrue).help(help);
    let required = |name, value_name, help| Arg::new(name).value_name(value_name).required(true).help(help);
    let valued = |name, letter, value_name| Arg::new(name).short(letter).value_name(value_name);
    let flags = [
        ("sloppy", 's', "Ignore unknown options"),
        ("fake", 'f', "Check the source and the options, but do not mount"),
        ("no-mtab", 'n', "No effect: /etc/mtab is never written"),
        ("verbose", 'v', "Print what was mounted"),
    ];
    Command::new("mount.mooseng")
        .about("Mount a MooseNG file system, for mount(8) and /etc/fstab")
        .override_usage("mount.mooseng SOURCE MOUNTPOINT [-sfnv] [-o OPTION,…] [-t TYPE]")
        .args_override_self(true)
        .arg(required("source", "SOURCE", source::HELP).value_parser(value_parser!(MountSource)))
        .arg(
            required("point", "MOUNTPOINT", "The directory to mount on").value_parser(value_parser!(PathBuf)),
        )
        .args(flags.map(flag))
        .arg(valued("options", 'o', "OPTION,…").action(ArgAction::Append).help("Mount options"))
        .arg(valued("type", 't', "TYPE").help("No effect"))
        .arg(valued("namespace", 'N', "NAMESPACE").hide(true))
}

/// Returns the exit code.
pub(in crate::cli) fn run(arguments: Vec<OsString>) -> u8 {
    let matches = match command().try_get_matches_from(arguments) {
        Ok(matches) => matches,
        Err(error) => {
            report_usage(&error, false);
            return if error.use_stderr() { EXIT_USAGE } else { 0 };
        }
    };
    let Err(failure) = mount(&matches) else { return 0 };
    if !matches!(failure, CliError::Reported { .. }) {
        stderr::log(&failure);
    }
    match failure {
        CliError::Settings(_) | CliError::Usage(_) => EXIT_USAGE,
        CliError::Spawn(_) => EXIT_SYSTEM,
        _ => EXIT_MOUNT_FAILED,
    }
}

fn mount(matches: &ArgMatches) -> Result<()> {
    if matches.contains_id("namespace") {
        return Err(CliError::Usage("-N: not supported; run mount with nsenter --mount".to_owned()));
    }
    let source: &MountSource = matches.get_one("source").expect("a required argument");
    let point: &PathBuf = matches.get_one("point").expect("a required argument");
    let options = matches.get_many::<String>("options").into_iter().flatten();
    let options = options.flat_map(|options| options.split(','));
    // mount(8) passes `nosuid` and `nodev`, but omits their opposites, which are its defaults.
    let defaults = ["suid", "dev"].into_iter().filter(|_| rustix::process::geteuid().is_root());
    let options = FstabOptions::read(defaults.chain(options), matches.get_flag("sloppy"))?;
    let arguments = options.flags().chain([source.text.clone()]).map(OsString::from);
    let arguments: Vec<_> = arguments.chain([point.into()]).collect();
    // A remount uses no settings, so a damaged file cannot prevent it.
    if !options.remount {
        let parsed = super::command().no_binary_name(true).try_get_matches_from(&arguments);
        MountRequest::read(&parsed.map_err(|error| CliError::Usage(one_line(&error.to_string())))?)?;
    }
    let outcome = if matches.get_flag("fake") {
        "would be mounted"
    } else if options.remount {
        options.kernel.remount(&MountPoint::mounted(point)?)?;
        "is remounted"
    } else {
        background::start(arguments)?;
        "is mounted"
    };
    if matches.get_flag("verbose") {
        announce(format_args!("{} {outcome} at {}", source.text, point.display()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_is_recognized_by_its_arguments() {
        let detected = |line: &str| is_helper_call(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
        assert!(detected("mooseng a:1,b:1 /mnt -o rw,soft"));
        assert!(detected("/sbin/mount.fuse.mooseng a:1 /mnt"));
        assert!(detected("/sbin/mount.mooseng mooseng:/ /mnt -v"));
        assert!(!detected("mooseng mount /mnt"));
        assert!(!detected("mooseng mount /mnt -o ro"));
        assert!(!detected("mooseng debug ns ls -l /"));
        command().debug_assert();
    }
}
