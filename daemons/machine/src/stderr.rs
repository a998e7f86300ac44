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

/// From now on, the message of each panic ends with where to report it.
pub fn explain_panics() {
    const ISSUES: &str = concat!(env!("CARGO_PKG_REPOSITORY"), "/issues");
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print_panic(panic);
        log_error(format_args!(
            "this is a bug; report it at {ISSUES}, with the archive of `mooseng debug report`"
        ));
    }));
}

fn write(level: LogLevel, line: impl Display) {
    let line = match LogFormat::current() {
        LogFormat::Text => format!("mooseng: {line}"),
        LogFormat::Json => LogEvent::message(level, line).line(BootClock.wall(), LogFormat::Json),
    };
    let _ = writeln!(std::io::stderr().lock(), "{line}");
}
