//! Messages on standard error. Write errors are ignored, because the reader may have exited, as in
//! `mooseng up 2>&1 | head`.

use std::fmt::Display;
use std::io::Write;

pub fn log(line: impl Display) {
    let _ = writeln!(std::io::stderr().lock(), "mooseng: {line}");
}
