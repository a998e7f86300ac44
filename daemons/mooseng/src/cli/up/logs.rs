//! Log rotation by copy and truncate. The writer appends, so it needs no signal. A line written during
//! rotation may be lost.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "logs are real files")]

use crate::cli::process::open_log;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

/// The path of the rotated log.
pub(super) fn rotated(log: &Path) -> PathBuf {
    log.with_added_extension("old")
}

/// If the log exceeds `bytes_max`, copies its last `bytes_max` bytes to the rotated log and truncates it.
pub(super) fn rotate(log: &Path, bytes_max: u64) -> io::Result<()> {
    let length = match fs::metadata(log) {
        Ok(found) if found.is_file() => found.len(),
        _ => return Ok(()),
    };
    if length <= bytes_max {
        return Ok(());
    }
    // Truncate even if the copy fails: on a full disk, freeing the space matters most.
    let copied = copy_tail(log, length - bytes_max, bytes_max);
    OpenOptions::new().write(true).open(log)?.set_len(0)?;
    copied
}

/// Lines appended during the copy are not included.
fn copy_tail(log: &Path, from: u64, bytes: u64) -> io::Result<()> {
    let mut source = File::open(log)?;
    source.seek(SeekFrom::Start(from))?;
    let mut target = open_log(&rotated(log))?;
    target.set_len(0)?;
    io::copy(&mut source.take(bytes), &mut target).map(drop)
}

/// Closes a log and its rotated part, if they were copied with a wider mode.
pub(super) fn protect(log: &Path) {
    crate::credentials::protect(log);
    crate::credentials::protect(&rotated(log));
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn rotation_truncates_the_log_and_keeps_its_tail() {
        let directory = crate::testing::TempDir::fresh();
        let log = directory.path().join("log");
        let mut writer = OpenOptions::new().create(true).append(true).open(&log).unwrap();
        let read = |path: &Path| fs::read_to_string(path).unwrap();
        for (line, now, before) in
            [("first", "first", ""), ("second", "", "stsecond"), ("third", "third", "stsecond")]
        {
            write!(writer, "{line}").unwrap();
            rotate(&log, 8).unwrap();
            let rotated = if before.is_empty() { String::new() } else { read(&rotated(&log)) };
            assert_eq!((read(&log).as_str(), rotated.as_str()), (now, before), "{line}");
        }

        fs::remove_file(&log).unwrap();
        rotate(&log, 8).unwrap();
    }
}
