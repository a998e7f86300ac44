//! The command line. Each subcommand reads its settings, runs and prints its result. An error is one line on
//! standard error. [`failure`] has the exit codes.

#![warn(clippy::print_stdout, reason = "panics on a closed pipe: use `output::print_line`")]
#![allow(clippy::disallowed_methods, reason = "the CLI uses real files, processes and environment variables")]

mod actions;
mod archive;
mod audit;
mod backup;
mod bench;
mod ca;
mod cache;
mod capacity;
mod chunk;
mod client;
mod cluster;
mod console;
mod copy;
mod credential;
mod data_directory;
mod events;
mod failure;
mod fsck;
mod gateway;
mod help;
mod host;
mod import;
mod manual;
mod master_keys;
mod members_file;
mod meta;
mod metalogger;
mod mount;
mod new_store;
mod ns;
mod output;
mod process;
mod profile;
mod redeem;
mod reload;
mod report;
mod restart;
mod restore;
mod top;
mod trace;
mod tree;
mod up;
mod version;
mod wan;
mod watch;

use crate::settings::{RoleSettings, Section, SettingsError};
use clap::ArgMatches;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use failure::CliError;
use mooseng_admin::action::{DryRun, usage_line};
use mooseng_admin::error::{AdminError, EXIT_ERROR, EXIT_UNKNOWN, ErrorCode, ErrorReply};
use mooseng_fs::renewal;
use mooseng_machine::stderr;
use mount::{fstab, umount};
use std::ffi::OsString;
use tree::command;

/// Every section that the configuration file may have.
const SECTIONS: [&Section; 10] = [
    &host::SECTION,
    &meta::SECTION,
    &chunk::SECTION,
    &mount::SECTION,
    &client::SECTION,
    &up::SECTION,
    &console::SECTION,
    &gateway::SECTION,
    &metalogger::SECTION,
    &watch::SECTION,
];

/// Runs a command line. The first argument is the program name. Returns the exit code.
pub fn run(arguments: impl Iterator<Item = OsString>) -> u8 {
    process::tighten_umask();
    let arguments: Vec<OsString> = arguments.collect();
    if umount::is_helper_call(&arguments) {
        return umount::run(&arguments[1..]);
    }
    if fstab::is_helper_call(&arguments) {
        return fstab::run(arguments);
    }
    let is_check = failure::is_check(&arguments);
    let first_word = arguments.get(1).and_then(|word| word.to_str()).unwrap_or_default();
    let is_mount = first_word == "mount";
    let has_json_flag = arguments.iter().any(|word| word == "--json");
    let exit = |code| if is_check && code != 0 { EXIT_UNKNOWN } else { code };
    let matches = match tree::command_for(first_word).try_get_matches_from(arguments) {
        Ok(matches) => matches,
        Err(error) => return exit(report_usage(&error, has_json_flag)),
    };
    let result = tree::run(&matches);
    mooseng_machine::flush_log();
    match result {
        Ok(()) => 0,
        Err(CliError::Reported { exit_code }) => exit_code,
        Err(CliError::Admin(AdminError::BrokenPipe)) => exit(1),
        Err(CliError::Admin(AdminError::DryRun(effect))) if tree::wants_json(&matches) => {
            output::print_object(&DryRun { effect }).map_or(1, |()| 0)
        }
        Err(CliError::Admin(AdminError::DryRun(effect))) => {
            output::print_line(output::escaped(&effect)).map_or(1, |()| 0)
        }
        Err(failure) => {
            if tree::wants_json(&matches) {
                let _ = output::print_object(&ErrorReply::of(failure.code(), &failure));
            }
            stderr::log_error(&failure);
            match failure {
                CliError::Found(_) => EXIT_ERROR,
                // As for mount(8), no outcome is unknown.
                _ if is_mount && failure.code() == ErrorCode::NoAnswer => 1,
                _ => exit(failure.code().exit_code()),
            }
        }
    }
}

/// Prints a usage error as one line, or help text unchanged. Returns the exit code.
fn report_usage(error: &clap::Error, wants_json: bool) -> u8 {
    use ErrorKind::{DisplayHelp, DisplayHelpOnMissingArgumentOrSubcommand, DisplayVersion};
    match error.kind() {
        DisplayHelp | DisplayVersion => {
            let _ = error.print();
            0
        }
        DisplayHelpOnMissingArgumentOrSubcommand => {
            let _ = error.print();
            2
        }
        _ => {
            let line = value_error(error).unwrap_or_else(|| one_line(&error.to_string()));
            if wants_json {
                let _ = output::print_object(&ErrorReply::of(ErrorCode::Usage, &line));
            }
            stderr::log(line);
            2
        }
    }
}

/// Returns the value parser's error if it already quotes the value, so that the value is not quoted twice.
fn value_error(error: &clap::Error) -> Option<String> {
    let (Some(ContextValue::String(value)), Some(ContextValue::String(name))) =
        (error.get(ContextKind::InvalidValue), error.get(ContextKind::InvalidArg))
    else {
        return None;
    };
    let why = std::error::Error::source(error)?.to_string();
    let name = name.trim_matches(|letter: char| !letter.is_alphanumeric()).to_lowercase();
    why.starts_with(&format!("`{value}`")).then(|| format!("{name}: {why}"))
}

/// Resolves a section's settings from flags, environment, configuration file and defaults.
fn settings(section: &'static Section, matches: &ArgMatches) -> Result<RoleSettings, SettingsError> {
    RoleSettings::resolve(section, &SECTIONS, matches, |name| std::env::var(name).ok())
}

#[cfg(test)]
#[path = "cli/tests/mentions.rs"]
mod mentions;
#[cfg(test)]
#[path = "cli/tests/pinned.rs"]
mod pinned;
#[cfg(test)]
mod status {
    mod tests;
}

fn one_line(message: &str) -> String {
    format!("{}; see --help", usage_line(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_errors_are_one_line() {
        for (arguments, expected) in [
            (&["mooseng", "fly"][..], "unrecognized subcommand 'fly'; see --help"),
            (&["mooseng", "status", "--fast"], "unexpected argument '--fast' found; see --help"),
            (
                &["mooseng", "debug", "ns", "mkdir"],
                "the following required arguments were not provided: <PATH>; see --help",
            ),
            (
                &["mooseng", "debug", "ns", "ls", "a"],
                "invalid value 'a' for '<PATH>': the path must start with `/`, or lie below a mount point of MooseNG; see --help",
            ),
        ] {
            let error = command().try_get_matches_from(arguments).unwrap_err();
            assert_eq!(value_error(&error), None);
            assert_eq!(one_line(&error.to_string()), expected);
        }
        let error =
            command().try_get_matches_from(["mooseng", "class", "set", "/", "copies=two"]).unwrap_err();
        let line = value_error(&error).unwrap();
        assert!(line.starts_with("class: `copies=two` is not a storage class: write "), "{line}");
    }

    #[test]
    fn one_flag_names_the_metadata_servers_everywhere() {
        for line in
            ["server chunk", "server gateway", "server console", "mount point", "status", "debug ns ls /"]
        {
            let line = format!("mooseng {line} --metadata a:1");
            let matches = command().try_get_matches_from(line.split(' ')).expect(&line);
            let (_, leaf) =
                std::iter::successors(matches.subcommand(), |(_, inner)| inner.subcommand()).last().unwrap();
            assert_eq!(leaf.get_one::<String>("metadata").unwrap(), "a:1");
        }
    }

    #[test]
    fn command_definitions_are_valid() {
        command().debug_assert();
    }
}
