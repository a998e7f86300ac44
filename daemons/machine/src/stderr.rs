//! Messages on standard error. Write errors are ignored, because the reader may have exited, as in
//! `mooseng up |& head`.

use crate::{BootClock, LogEvent, LogFormat, LogLevel};
use mooseng_core::env::Clock;
use std::fmt::Display;
use std::io::Write;

pub fn log(line: impl Display) {
    write(LogLevel::Info, line);
}

/// Reports why the process ends, or that data are lost.
pub fn log_error(line: impl Display) {
    write(LogLevel::Error, line);
}

fn write(level: LogLevel, line: impl Display) {
    let line = match LogFormat::current() {
        LogFormat::Text => format!("mooseng: {line}"),
        LogFormat::Json => LogEvent::message(level, line).line(BootClock.wall(), LogFormat::Json),
    };
    let _ = writeln!(std::io::stderr().lock(), "{line}");
}
