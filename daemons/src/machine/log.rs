//! Logs events to standard error. Logging never blocks: if the reader stalls, lines are dropped and their
//! count is logged.

use super::BootClock;
use crate::calendar::utc;
use mooseng_core::env::Clock;
use mooseng_core::event::Event;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

const LINES_MAX: usize = 1_024;

pub(super) struct Log {
    lines: SyncSender<String>,
    lost: Arc<AtomicU64>,
}

impl Log {
    pub(super) fn start() -> Self {
        let (lines, source) = sync_channel(LINES_MAX);
        let lost = Arc::new(AtomicU64::new(0));
        let shared = lost.clone();
        std::thread::spawn(move || write_out(&source, &shared));
        Self { lines, lost }
    }

    pub(super) fn write(&self, event: &Event) {
        let Some(line) = format_event(event) else {
            return;
        };
        if self.lines.try_send(format!("{} {line}", utc(BootClock.wall()))).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn write_out(source: &Receiver<String>, lost: &AtomicU64) {
    let mut target = std::io::stderr();
    while let Ok(line) = source.recv() {
        let lost = lost.swap(0, Ordering::Relaxed);
        if lost > 0 {
            let _ = writeln!(target, "dropped {lost} log lines: standard error is read too slowly");
        }
        // There is nowhere to report a failed write to standard error.
        let _ = writeln!(target, "{line}");
    }
}

/// Formats an event; `None` for events too frequent to log.
fn format_event(event: &Event) -> Option<String> {
    Some(match event {
        Event::Applied { .. }
        | Event::LeaseRead { .. }
        | Event::MapsFull { .. }
        | Event::Acknowledged { .. }
        | Event::Committed { .. }
        | Event::SessionEnded { .. } => return None,
        Event::Voted { group, replica, term, candidate } => {
            format!("{group}/{replica} voted for {candidate} in term {term}")
        }
        Event::Recovered { group, replica, term, last, applied, waits, .. } => {
            let waits = if *waits { ", non-voting until the group confirms its log" } else { "" };
            format!("{group}/{replica} recovered: term {term}, last index {last}, applied {applied}{waits}")
        }
        Event::Cleared { group, replica, end, vouched: true } => {
            format!("{group}/{replica} can vote again: its log is complete up to index {end}")
        }
        Event::Cleared { group, replica, end, vouched: false } => format!(
            "{group}/{replica} can vote again: its log is complete up to index {end}, but no majority could confirm \
             whether its journal tail was a torn write (never acknowledged) or corruption (entries lost)"
        ),
        Event::Elected { group, replica, term } => format!("{group}/{replica} became leader in term {term}"),
        Event::SteppedDown { group, replica, term } => {
            format!("{group}/{replica} stepped down in term {term}")
        }
        Event::HandingOver { group, replica, term, target } => {
            format!("{group}/{replica} is transferring leadership to {target} in term {term}")
        }
        Event::SnapshotTaken { group, replica, index, .. } => {
            format!("{group}/{replica} took a snapshot at index {index}")
        }
        Event::SnapshotInstalled { group, replica, index, .. } => {
            format!("{group}/{replica} installed a snapshot at index {index}")
        }
        Event::Members { group, replica, voters, learners } => {
            format!("{group}/{replica} membership: voters {voters:?}, learners {learners:?}")
        }
        Event::Fenced { group, replica, reason } => format!("{group}/{replica} is fenced: {reason}"),
        Event::WriteBackFailed { file, why, .. } => {
            format!("{file:?}: write-back failed: {why}")
        }
        Event::DiskSpace { group, replica, short: true, free_bytes, reserved_bytes } => format!(
            "{group}/{replica}: disk nearly full: {free_bytes} bytes free, {reserved_bytes} reserved for \
             the journal and a snapshot; changes that add metadata are refused until space is freed"
        ),
        Event::DiskSpace { group, replica, short: false, free_bytes, .. } => {
            format!("{group}/{replica}: disk has space again: {free_bytes} bytes free")
        }
        Event::Note(line) => line.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::{GroupId, ReplicaId};

    #[test]
    fn formats_events_and_skips_frequent_ones() {
        let (group, replica) = (GroupId(0), ReplicaId(3));
        let elected = Event::Elected { group, replica, term: 7 };
        assert_eq!(format_event(&elected).as_deref(), Some("g0/r3 became leader in term 7"));
        let lease = Event::LeaseRead { group, replica, term: 7, applied: 1 };
        assert_eq!(format_event(&lease), None);
    }
}
