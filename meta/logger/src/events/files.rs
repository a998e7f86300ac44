//! The names of event files, and a reader of their lines.

use bytes::Bytes;
use mooseng_core::calendar::{parse_utc, utc};
use mooseng_core::env::{DiskError, Env, File, OpenMode, open_if_exists};
use mooseng_core::time::WallTime;
use std::sync::Arc;

pub(super) const DIRECTORY: &str = "events";
pub(super) const HOUR_NANOS: i64 = 3_600_000_000_000;
const READ_BYTES: usize = 128 << 10;
/// Only damage makes a longer line. A reader returns it in pieces.
const LINE_BYTES_MAX: usize = 16 << 20;

/// A file of whole rounds, such as `events/0000000e0302-2027-03-01T14.jsonl`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EventFile {
    pub name: String,
    /// The offset of its first byte in the feed.
    pub start: u64,
    pub length: u64,
    /// The start of the hour in which its rounds were appended.
    pub hour: WallTime,
}

impl EventFile {
    pub(super) fn new(start: u64, time: WallTime) -> Self {
        let hour = WallTime(time.0.max(0) / HOUR_NANOS * HOUR_NANOS);
        let name = format!("{start:012x}-{}.jsonl", utc(hour).trim_end_matches(":00:00.000Z"));
        Self { name, start, length: 0, hour }
    }

    fn of_name(name: &str) -> Option<Self> {
        let (start, hour) =
            name.strip_suffix(".jsonl")?.split_once('-').filter(|(start, _)| start.len() == 12)?;
        let file = Self::new(u64::from_str_radix(start, 16).ok()?, parse_utc(&format!("{hour}:00:00.000Z"))?);
        (file.name == name).then_some(file)
    }

    pub fn path(&self) -> String {
        format!("{DIRECTORY}/{}", self.name)
    }

    pub fn end(&self) -> u64 {
        self.start + self.length
    }
}

/// The event files on the disk, oldest first. The last may end with an unfinished round.
pub async fn list_files(env: &Env) -> Result<Vec<EventFile>, DiskError> {
    let mut files = Vec::new();
    for name in env.disk().list(DIRECTORY).await? {
        let Some(file) = EventFile::of_name(&name) else { continue };
        let Some(handle) = open_if_exists(env, &file.path()).await? else { continue };
        files.push(EventFile { length: handle.length().await?, ..file });
    }
    Ok(files)
}

/// Reads the lines of one file, up to its known length.
pub struct LineReader {
    handle: Arc<dyn File>,
    buffer: Bytes,
    /// Where `buffer` ends in the file.
    offset: u64,
    length: u64,
}

impl LineReader {
    /// `offset` counts from the start of the file.
    pub async fn open(env: &Env, file: &EventFile, offset: u64) -> Result<Self, DiskError> {
        let handle = env.disk().open(&file.path(), OpenMode::Existing).await?;
        Ok(Self { handle, buffer: Bytes::new(), offset, length: file.length })
    }

    /// The next line with its newline. Only a damaged or unfinished line has none.
    pub async fn next(&mut self) -> Result<Option<Bytes>, DiskError> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                return Ok(Some(self.buffer.split_to(end + 1)));
            }
            let wanted =
                self.length.saturating_sub(self.offset).min(READ_BYTES.max(self.buffer.len()) as u64);
            let more = if wanted == 0 || self.buffer.len() >= LINE_BYTES_MAX {
                Bytes::new()
            } else {
                self.handle.read_at(self.offset, wanted as usize).await?
            };
            if more.is_empty() {
                return Ok(Some(std::mem::take(&mut self.buffer)).filter(|rest| !rest.is_empty()));
            }
            self.offset += more.len() as u64;
            self.buffer = [&self.buffer[..], &more[..]].concat().into();
        }
    }
}
