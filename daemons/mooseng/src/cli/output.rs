//! Output of subcommands. If the reader closes the pipe, as in `mooseng debug ns ls / | head -1`, the subcommand
//! exits silently.

pub(super) use mooseng_admin::words::*;
pub(super) use mooseng_core::namespace::path_text;

use super::failure::CliError;
use std::fmt::Display;
use std::io::{self, Write};

pub(super) fn print_line(line: impl Display) -> Result<(), CliError> {
    writeln!(io::stdout().lock(), "{line}").map_err(write_error)
}

pub(super) fn print_bytes(bytes: &[u8]) -> Result<(), CliError> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(write_error)
}

fn write_error(error: io::Error) -> CliError {
    match error.kind() {
        io::ErrorKind::BrokenPipe => CliError::BrokenPipe,
        _ => CliError::Other(format!("standard output: {error}")),
    }
}

/// Prints a line and ignores errors. For processes that must keep running if the pipe closes.
pub(super) fn announce(line: impl Display) {
    let _ = print_line(line);
}
