//! Output of subcommands. If the reader closes the pipe, as in `mooseng debug ns ls / | head -1`, the subcommand
//! exits silently.

pub(super) use mooseng_admin::words::*;
pub(super) use mooseng_core::namespace::path_text;

use super::failure::Result;
use mooseng_admin::action::{Done, to_json};
use mooseng_admin::context::{Surface, write_output};
use serde::Serialize;
use std::fmt::Display;
use std::sync::OnceLock;

static SURFACE: OnceLock<Surface> = OnceLock::new();

/// From now on, [`print_line`] prints each line as the `message` of an object.
pub(super) fn wrap_lines_in_json() {
    let _ = SURFACE.set(Surface::Json);
}

pub(super) fn surface() -> Surface {
    SURFACE.get().copied().unwrap_or(Surface::Text)
}

pub(super) fn print_line(line: impl Display) -> Result<()> {
    let mut line = line.to_string();
    if surface() == Surface::Json {
        line = to_json(&Done { message: line }).to_string();
    }
    print_bytes((line + "\n").as_bytes())
}

/// Prints an object on one line.
pub(super) fn print_object(value: &impl Serialize) -> Result<()> {
    print_bytes(format!("{}\n", to_json(value)).as_bytes())
}

pub(super) fn print_bytes(bytes: &[u8]) -> Result<()> {
    Ok(write_output(bytes)?)
}

pub(super) fn print_json(value: &impl Serialize) -> Result<()> {
    print_bytes(format!("{:#}\n", to_json(value)).as_bytes())
}

/// Prints a line and ignores errors. For processes that must keep running if the pipe closes.
pub(super) fn announce(line: impl Display) {
    let _ = print_line(line);
}
