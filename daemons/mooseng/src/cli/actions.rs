//! Runs an action as a command. Only here, a path may lie in a mount, and a token may come from a file.

use super::client::{self, run_client};
use super::failure::{CliError, Result};
use super::ns::mounted::{self, read_path};
use super::output::{print_json, print_line};
use super::redeem::read_token;
use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Arg, ArgAction, ArgMatches, Command};
use mooseng_admin::action::Entry;
use mooseng_admin::actions::slot::{SlotArgument, parse_slots_with};
use mooseng_admin::context::Surface;
use mooseng_admin::holders::find_inode;
use mooseng_admin::path::{NsPath, PathOr};
use mooseng_admin::value::TokenText;
use mooseng_machine::stderr;
use std::any::TypeId;
use std::path::Path;

/// A session would recall the holder that the user looks for.
const WITHOUT_SESSION: &str = "file holders";

pub(super) fn command(action: &Entry) -> Command {
    client::flags((action.command)().arg(json_flag()))
}

pub(super) fn json_flag() -> Arg {
    flag("json", "Print JSON")
}

/// An option without a value.
pub(super) fn flag(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

/// Replaces the parsers that must not look at this computer when the console runs them.
pub(super) fn with_local_parser(argument: Arg) -> Arg {
    let parsed = argument.get_value_parser().type_id();
    if parsed == TypeId::of::<NsPath>() {
        argument.value_parser(OsStringValueParser::new().try_map(|text| read_path(Path::new(&text))))
    } else if parsed == TypeId::of::<PathOr<u16>>() {
        argument.value_parser(|text: &str| PathOr::parse(text, read_path))
    } else if parsed == TypeId::of::<SlotArgument>() {
        argument.value_parser(|text: &str| parse_slots_with(text, read_path))
    } else if parsed == TypeId::of::<TokenText>() {
        argument.value_parser(|text: &str| read_token(text).map(TokenText).map_err(|error| error.to_string()))
    } else {
        argument
    }
}

pub(super) fn run(action: &Entry, matches: &ArgMatches) -> Result<()> {
    let surface = if matches.get_flag("json") { Surface::Json } else { Surface::Text };
    let read = if action.name == WITHOUT_SESSION { client::read_unchecked } else { client::read_settings };
    run_client(read(matches)?, async |mut admin| {
        admin.surface = surface;
        if action.name == WITHOUT_SESSION {
            for path in mounted::paths(matches) {
                mounted::check(path, async |path| {
                    Ok(find_inode(admin.leader().route(), path.to_bytes()).await?)
                })
                .await?;
            }
        }
        let outcome = (action.run)(&admin, matches).await?;
        match surface {
            Surface::Json if !outcome.is_printed => print_json(&outcome.reply)?,
            _ => outcome.lines.iter().try_for_each(print_line)?,
        }
        outcome.problem.iter().for_each(stderr::log_error);
        match outcome.exit_code {
            0 => Ok(()),
            exit_code => Err(CliError::Reported { exit_code }),
        }
    })
}
