//! Logs events to standard error. Logging never blocks: if the reader stalls, lines are dropped and their
//! count is logged.

use crate::{BootClock, LogEvent, LogFormat, RECORDER};
use mooseng_core::env::Clock;
use mooseng_core::event::Event;
use mooseng_core::id::InodeId;
use mooseng_core::sync::Mutex;
use mooseng_core::telemetry::Counter;
use mooseng_net::proto::telemetry::ReportedEvent;
use std::fmt::{self, Display};
use std::io::Write;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

const LINES_MAX: usize = 1_024;
const EVENTS_MAX: usize = 256;
const FLUSH_MAX: Duration = Duration::from_secs(2);

/// All logs of a process share these, as they share standard error.
static COUNTS: LazyLock<Arc<LineCounts>> = LazyLock::new(Arc::default);

/// How much is logged. Each level includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogLevel {
    Error,
    Warning,
    Info,
    Debug,
}

impl Display for LogLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

impl FromStr for LogLevel {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut levels = [Self::Error, Self::Warning, Self::Info, Self::Debug].into_iter();
        levels.find(|level| level.to_string() == text).ok_or("is not a log level".to_owned())
    }
}

pub(super) struct Log {
    level: AtomicU8,
    lines: SyncSender<String>,
    counts: Arc<LineCounts>,
    pub(super) files: FileNames,
    events: Mutex<Vec<ReportedEvent>>,
}

type FindPath = Box<dyn Fn(InodeId) -> Option<PathBuf> + Send + Sync>;

/// Names files in log lines. Only a mount knows paths.
#[derive(Default)]
pub(super) struct FileNames(pub(super) OnceLock<FindPath>);

impl FileNames {
    /// A line about a file. It always has the inode number, because another mount may have changed the path.
    pub(super) fn line(&self, file: InodeId, what: impl Display) -> String {
        let number = file.raw();
        match self.0.get().and_then(|find| find(file)) {
            Some(path) => format!("{}: {what} (inode {number})", path.to_string_lossy().escape_debug()),
            None => format!("inode {number}: {what}; `mooseng file find {number}` names the file"),
        }
    }
}

#[derive(Default)]
struct LineCounts {
    queued: AtomicUsize,
    lost: AtomicU64,
}

impl Log {
    pub(super) fn start() -> Self {
        let (lines, source) = sync_channel(LINES_MAX);
        std::thread::spawn(move || write_out(&source, &COUNTS));
        let level = AtomicU8::new(LogLevel::Info as u8);
        Self { level, lines, counts: COUNTS.clone(), files: FileNames::default(), events: Mutex::default() }
    }

    pub(super) fn set_level(&self, level: LogLevel) {
        self.level.store(level as u8, Ordering::Relaxed);
    }

    fn includes(&self, level: LogLevel) -> bool {
        level as u8 <= self.level.load(Ordering::Relaxed)
    }

    pub(super) fn write(&self, event: &Event) {
        let level = level_of(event);
        if level == LogLevel::Debug && !self.includes(level) {
            return;
        }
        // Readers see the events in the console, and must learn no file name.
        let Some(without_path) = format_event(event, &FileNames::default()) else { return };
        let typed = LogEvent::of(event, level, &without_path);
        self.keep(&typed);
        self.print(&LogEvent { message: format_event(event, &self.files).unwrap_or(without_path), ..typed });
    }

    pub(super) fn write_event(&self, event: &LogEvent) {
        self.keep(event);
        self.print(event);
    }

    pub(super) fn write_line(&self, level: LogLevel, line: impl Display) {
        if self.includes(level) {
            self.print(&LogEvent::message(level, line));
        }
    }

    /// Queues an event for the consoles. A full queue drops the oldest of its least severe ones.
    fn keep(&self, event: &LogEvent) {
        let Some(event) = event.reported(BootClock.wall()) else { return };
        let mut events = self.events.lock();
        events.push(event);
        if events.len() > EVENTS_MAX {
            let least = (0..events.len()).rev().max_by_key(|at| events[*at].level);
            events.remove(least.unwrap_or(0));
            RECORDER.count(Counter::DroppedEvents, 1);
        }
    }

    pub(super) fn take_events(&self) -> Vec<ReportedEvent> {
        std::mem::take(&mut self.events.lock())
    }

    fn print(&self, event: &LogEvent) {
        let level = event.level;
        if !self.includes(level) {
            return;
        }
        // Any user can cause debug lines. They must not displace a report of lost data.
        let limit = if level == LogLevel::Debug { LINES_MAX / 2 } else { LINES_MAX };
        let fits = self.counts.queued.fetch_add(1, Ordering::Relaxed) < limit;
        if !fits || self.lines.try_send(event.line(BootClock.wall(), LogFormat::current())).is_err() {
            self.counts.queued.fetch_sub(1, Ordering::Relaxed);
            self.counts.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn write_out(source: &Receiver<String>, counts: &LineCounts) {
    let mut target = std::io::stderr();
    while let Ok(line) = source.recv() {
        let lost = counts.lost.swap(0, Ordering::Relaxed);
        if lost > 0 {
            let why = format!("dropped {lost} log lines: standard error is read too slowly");
            let event = LogEvent::message(LogLevel::Warning, why);
            let _ = writeln!(target, "{}", event.line(BootClock.wall(), LogFormat::current()));
        }
        // There is nowhere to report a failed write to standard error.
        let _ = target.write_all((line + "\n").as_bytes());
        counts.queued.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Waits for the queued lines before the program ends, because the last ones say why. A stalled reader only delays it.
pub fn flush_log() {
    for _ in 0..FLUSH_MAX.as_millis() {
        if COUNTS.queued.load(Ordering::Relaxed) == 0 {
            return;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn level_of(event: &Event) -> LogLevel {
    match event {
        Event::Fenced { reason, .. } if reason == mooseng_core::event::REPLICA_REMOVED => LogLevel::Info,
        Event::Fenced { .. } | Event::WriteBackFailed { .. } => LogLevel::Error,
        Event::Note(_)
        | Event::DiskSpace { .. }
        | Event::DiskStalled { .. }
        | Event::SnapshotFetchFailed { .. }
        | Event::Recovered { waits: true, .. }
        | Event::Cleared { .. } => LogLevel::Warning,
        Event::Applied { .. } | Event::SessionEnded { .. } | Event::MapsFull { .. } => LogLevel::Debug,
        _ => LogLevel::Info,
    }
}

/// Formats an event; `None` for events too frequent to log.
fn format_event(event: &Event, files: &FileNames) -> Option<String> {
    Some(match event {
        Event::LeaseRead { .. } | Event::Acknowledged { .. } | Event::Committed { .. } => return None,
        Event::Applied { group, replica, index, term, .. } => {
            format!("{group}: {replica} applied index {index} of term {term}")
        }
        Event::SessionEnded { group, replica, index, session } => {
            format!("{group}: {replica} ended {session} at index {index}")
        }
        Event::MapsFull { session, sequence, extents } => {
            format!(
                "request {sequence} of {session} is delayed or refused: file maps are full ({extents} extents)"
            )
        }
        Event::Voted { group, replica, term, candidate } => {
            format!("{group}: {replica} voted for {candidate} in term {term}")
        }
        Event::Recovered { group, replica, term, last, applied, waits, .. } => {
            let waits = if *waits { ", non-voting until the group confirms its log" } else { "" };
            format!("{group}: {replica} recovered: term {term}, last index {last}, applied {applied}{waits}")
        }
        Event::Cleared { group, replica, end, vouched: true } => {
            format!("{group}: {replica} can vote again: its log is complete up to index {end}")
        }
        Event::Cleared { group, replica, end, vouched: false } => format!(
            "{group}: {replica} can vote again: its log ends at index {end}, but acknowledged changes may be lost: \
             too few voters have an intact log to confirm that its unreadable journal write held none"
        ),
        Event::Elected { group, replica, term } => format!("{group}: {replica} became leader in term {term}"),
        Event::SteppedDown { group, replica, term } => {
            format!("{group}: {replica} stepped down in term {term}")
        }
        Event::HandingOver { group, replica, term, target } => {
            format!("{group}: {replica} is transferring leadership to {target} in term {term}")
        }
        Event::SnapshotTaken { group, replica, index, .. } => {
            format!("{group}: {replica} took a snapshot at index {index}")
        }
        Event::SnapshotInstalled { group, replica, index, .. } => {
            format!("{group}: {replica} installed a snapshot at index {index}")
        }
        Event::SnapshotFetchFailed { group, replica, index, why } => {
            format!("{group}: {replica} could not fetch the snapshot at index {index}: {why}")
        }
        Event::Members { group, replica, voters, learners } => {
            let [voters, learners] =
                [voters, learners].map(|all| Vec::from_iter(all.iter().map(|one| one.0)));
            format!("{group}: {replica} membership: voters {voters:?}, learners {learners:?}")
        }
        Event::Fenced { group, replica, reason } => format!("{group}: {replica} is fenced: {reason}"),
        Event::WriteBackFailed { file, why, .. } => {
            files.line(*file, format_args!("write-back failed: {why}"))
        }
        Event::DiskSpace { group, replica, short: true, free_bytes, reserved_bytes } => format!(
            "{group}: {replica}: disk nearly full: {free_bytes} bytes free, {reserved_bytes} reserved for \
             the journal and a snapshot; changes that add metadata are refused until space is freed"
        ),
        Event::DiskSpace { group, replica, short: false, free_bytes, .. } => {
            format!("{group}: {replica}: disk has space again: {free_bytes} bytes free")
        }
        Event::DiskStalled { is_stalled: true } => {
            "the disk has not answered for 10 s; this server stays out of service until it does".to_owned()
        }
        Event::DiskStalled { is_stalled: false } => "the disk answers again".to_owned(),
        Event::Info(line) | Event::Note(line) => line.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::{GroupId, ReplicaId};

    /// A log, and the lines that it writes.
    fn log_at(level: LogLevel) -> (Log, Receiver<String>) {
        let (lines, written) = sync_channel(LINES_MAX);
        let level = AtomicU8::new(level as u8);
        let log = Log {
            level,
            lines,
            counts: Arc::default(),
            files: FileNames::default(),
            events: Mutex::default(),
        };
        (log, written)
    }

    #[test]
    fn formats_events_and_skips_frequent_ones() {
        let (group, replica) = (GroupId(0), ReplicaId(3));
        let (elected, files) = (Event::Elected { group, replica, term: 7 }, FileNames::default());
        let line = format_event(&elected, &files);
        assert_eq!(line.as_deref(), Some("group 0: replica 3 became leader in term 7"));
        let lease = Event::LeaseRead { group, replica, term: 7, applied: 1 };
        assert_eq!(format_event(&lease, &files), None);
    }

    #[test]
    fn a_failed_write_back_names_the_path_or_else_the_inode() {
        let find: FindPath = Box::new(|inode| (inode.raw() == 7).then(|| "/db/a\nb".into()));
        let files = FileNames(OnceLock::from(find));
        let line = |raw| {
            let file = InodeId::from_raw(raw).unwrap();
            format_event(&Event::WriteBackFailed { file, loss: None, why: "full".to_owned() }, &files)
                .unwrap()
        };
        assert_eq!(line(7), "/db/a\\nb: write-back failed: full (inode 7)");
        assert!(line(8).starts_with("inode 8: write-back failed: full; "));
    }

    #[test]
    fn a_level_includes_the_more_severe_ones() {
        let (log, written) = log_at(LogLevel::Error);
        let (group, replica) = (GroupId(0), ReplicaId(3));
        let events = [
            Event::Fenced { group, replica, reason: String::new() },
            Event::Note(String::new()),
            Event::Elected { group, replica, term: 7 },
            Event::Applied { group, replica, index: 1, term: 7, hash: 0, request: None, stamp: None },
        ];
        for (name, expected) in [("error", 1), ("warning", 2), ("info", 3), ("debug", 4)] {
            log.set_level(LogLevel::from_str(name).unwrap());
            events.iter().for_each(|event| log.write(event));
            assert_eq!(written.try_iter().count(), expected, "{name}");
        }
    }

    #[test]
    fn a_reported_error_names_no_path_and_outlasts_a_flood() {
        let (log, written) = log_at(LogLevel::Error);
        assert!(log.files.0.set(Box::new(|_| Some("/secret".into()))).is_ok());
        let file = InodeId::from_raw(7).unwrap();
        log.write(&Event::WriteBackFailed { file, loss: None, why: "full".to_owned() });
        (0..2 * EVENTS_MAX).for_each(|_| log.write(&Event::Note(String::new())));
        assert!(written.recv().unwrap().contains("/secret"));
        let events = log.take_events();
        assert_eq!(events.len(), EVENTS_MAX);
        assert_eq!((&events[0].kind[..], events[0].fields["inode"]), ("write_back_failed", 7));
        assert!(!events[0].message.contains("secret"));
    }

    #[test]
    fn debug_lines_do_not_displace_an_error() {
        let (log, written) = log_at(LogLevel::Debug);
        (0..LINES_MAX).for_each(|_| log.write_line(LogLevel::Debug, "no such entry"));
        log.write_line(LogLevel::Error, "data are lost");
        assert!(written.try_iter().last().unwrap().ends_with("data are lost"));
    }
}
