//! Output of subcommands. If the reader closes the pipe, as in `mooseng debug ns ls / | head -1`, the subcommand
//! exits silently.

pub(super) use mooseng_admin::words::*;
pub(super) use mooseng_core::namespace::path_text;

use super::failure::CliError;
use mooseng_admin::action::to_json;
use mooseng_admin::context::write_output;
use serde::Serialize;
use std::fmt::Display;

pub(super) fn print_line(line: impl Display) -> Result<(), CliError> {
    print_bytes(format!("{line}\n").as_bytes())
}

pub(super) fn print_bytes(bytes: &[u8]) -> Result<(), CliError> {
    Ok(write_output(bytes)?)
}

pub(super) fn print_json(value: &impl Serialize) -> Result<(), CliError> {
    print_line(format_args!("{:#}", to_json(value)))
}

/// Prints a line and ignores errors. For processes that must keep running if the pipe closes.
pub(super) fn announce(line: impl Display) {
    let _ = print_line(line);
}
