//! The runner's output. If a reader such as `head` closes the pipe, the runner exits silently instead of
//! panicking.

use std::fmt::Arguments;
use std::io::{Write, stderr, stdout};

/// The status that a shell reports for a process killed by SIGPIPE.
const SIGPIPE_STATUS: i32 = 128 + 13;

/// Writes results to stdout. Exits if the write fails.
pub fn write_stdout(text: Arguments<'_>) {
    if stdout().lock().write_fmt(text).is_err() {
        std::process::exit(SIGPIPE_STATUS);
    }
}

/// Writes progress to stderr. Ignores write errors.
pub fn write_stderr(text: Arguments<'_>) {
    let mut stderr = stderr().lock();
    let _ = stderr.write_fmt(text).and_then(|()| stderr.flush());
}

/// Prints a line to stdout.
#[macro_export]
macro_rules! outln {
    ($($text:tt)*) => { $crate::output::write_stdout(format_args!("{}\n", format_args!($($text)*))) };
}

/// Prints a line to stderr.
#[macro_export]
macro_rules! errln {
    ($($text:tt)*) => { $crate::output::write_stderr(format_args!("{}\n", format_args!($($text)*))) };
}
