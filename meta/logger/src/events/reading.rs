//! Reads the lines after a cursor. Whatever is missing there, for any reason, is a gap.

use super::cursor::Cursor;
use super::files::{EventFile, LineReader};
use super::store::EventStore;
use bytes::Bytes;
use mooseng_core::env::DiskError;

/// What follows a cursor.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Next {
    /// Consecutive lines, each with the cursor after it. None at the end of the feed.
    Lines(Vec<(Cursor, Bytes)>),
    Gap {
        resume: Cursor,
        reason: &'static str,
    },
}

impl EventStore {
    pub(super) fn oldest(&self) -> Cursor {
        let synced = self.synced.lock();
        Cursor { offset: synced.files.front().map_or(0, |file| file.start), ..synced.head.cursor }
    }

    /// Stops after the line that reaches `bytes_max`, or at the end of a file.
    pub(super) async fn read(&self, after: Cursor, bytes_max: u64) -> Result<Next, DiskError> {
        let (head, file) = {
            let synced = self.synced.lock();
            (synced.head.cursor, synced.files.iter().find(|file| after.offset < file.end()).cloned())
        };
        let gap = |offset, reason| Next::Gap { resume: Cursor { offset, ..head }, reason };
        if after == head {
            return Ok(Next::Lines(Vec::new()));
        }
        let Some(file) = file.filter(|_| after.feed == head.feed) else {
            return Ok(gap(head.offset, "the cursor is new, or from another metalogger"));
        };
        if after.offset < file.start {
            return Ok(gap(file.start, "the events have expired"));
        }
        match self.read_file(&file, after, bytes_max).await {
            Err(DiskError::NotFound { .. }) => Ok(gap(file.end(), "the events have expired")),
            result => result,
        }
    }

    async fn read_file(&self, file: &EventFile, after: Cursor, bytes_max: u64) -> Result<Next, DiskError> {
        let mut reader = LineReader::open(&self.env, file, after.offset - file.start).await?;
        let mut lines = Vec::new();
        let mut cursor = after;
        let mut damaged_end = None;
        while cursor.offset - after.offset < bytes_max {
            let Some(line) = reader.next().await? else {
                if lines.is_empty() {
                    damaged_end = Some(Cursor { offset: file.end(), ..after });
                }
                break;
            };
            cursor.offset += line.len() as u64;
            let is_in_place = Cursor::of_line(&line) == Some(cursor) && line.ends_with(b"}\n");
            match (is_in_place, damaged_end) {
                (true, None) => lines.push((cursor, line)),
                (false, _) if lines.is_empty() => damaged_end = Some(cursor),
                _ => break,
            }
        }
        let reason = "the cursor does not fit the event file";
        Ok(damaged_end.map_or(Next::Lines(lines), |resume| Next::Gap { resume, reason }))
    }
}
