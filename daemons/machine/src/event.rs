//! Events as typed values. A log line, its JSON form and the report to the consoles all come from one of these.

use crate::LogLevel;
use crate::calendar::utc;
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, ReplicaId};
use mooseng_core::time::WallTime;
use mooseng_net::proto::telemetry::{EventLevel, ReportedEvent};
use serde_json::json;
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};

/// Keeps a report of many events within one frame.
const REPORTED_BYTES_MAX: usize = 1_024;

static IS_JSON: AtomicBool = AtomicBool::new(false);

/// The form of all lines on standard error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogFormat {
    Text,
    Json,
}

impl LogFormat {
    pub fn set(self) {
        IS_JSON.store(self == Self::Json, Ordering::Relaxed);
    }

    pub(crate) fn current() -> Self {
        if IS_JSON.load(Ordering::Relaxed) { Self::Json } else { Self::Text }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogEvent {
    pub level: LogLevel,
    /// Programs match on it, so it never changes.
    pub kind: &'static str,
    pub fields: Vec<(&'static str, u64)>,
    pub message: String,
}

impl LogEvent {
    pub fn new(level: LogLevel, kind: &'static str, message: impl Display) -> Self {
        Self { level, kind, fields: Vec::new(), message: message.to_string() }
    }

    pub fn with(mut self, field: &'static str, value: u64) -> Self {
        self.fields.push((field, value));
        self
    }

    /// A line that is no state change. It stays in this process's log, so it may name a path.
    pub(crate) fn message(level: LogLevel, line: impl Display) -> Self {
        Self::new(level, "message", line)
    }

    pub(crate) fn of(event: &Event, level: LogLevel, message: &str) -> Self {
        let new = |kind| Self::new(level, kind, message);
        let of = |kind, group: GroupId, replica: ReplicaId| {
            new(kind).with("group", group.0).with("replica", replica.0)
        };
        match *event {
            Event::Recovered { group, replica, term, .. } => {
                of("recovered", group, replica).with("term", term)
            }
            Event::Cleared { group, replica, end, .. } => of("may_vote", group, replica).with("index", end),
            Event::Elected { group, replica, term } => of("elected", group, replica).with("term", term),
            Event::SteppedDown { group, replica, term } => {
                of("stepped_down", group, replica).with("term", term)
            }
            Event::Voted { group, replica, term, .. } => of("voted", group, replica).with("term", term),
            Event::HandingOver { group, replica, term, .. } => {
                of("handing_over", group, replica).with("term", term)
            }
            Event::Applied { group, replica, index, .. } => {
                of("applied", group, replica).with("index", index)
            }
            Event::SnapshotTaken { group, replica, index, .. } => {
                of("snapshot_taken", group, replica).with("index", index)
            }
            Event::SnapshotInstalled { group, replica, index, .. } => {
                of("snapshot_installed", group, replica).with("index", index)
            }
            Event::SnapshotFetchFailed { group, replica, .. } => of("snapshot_fetch_failed", group, replica),
            Event::Members { group, replica, .. } => of("members", group, replica),
            Event::Fenced { group, replica, .. } => of("fenced", group, replica),
            Event::SessionEnded { session, .. } => new("session_ended").with("session", session.0),
            Event::MapsFull { session, .. } => new("maps_full").with("session", session.0),
            Event::WriteBackFailed { file, .. } => new("write_back_failed").with("inode", file.raw()),
            Event::DiskSpace { group, replica, short, free_bytes, .. } => {
                of(if short { "disk_full" } else { "disk_has_space" }, group, replica)
                    .with("free_bytes", free_bytes)
            }
            Event::DiskStalled { is_stalled } => new(if is_stalled { "disk_stalled" } else { "disk_back" }),
            _ => new("note"),
        }
    }

    pub(crate) fn line(&self, time: WallTime, format: LogFormat) -> String {
        if format == LogFormat::Text {
            return format!("{} {}", utc(time), self.message);
        }
        let mut object = json!({ "time": utc(time), "level": self.level.to_string(), "kind": self.kind, "message": self.message });
        for (field, value) in &self.fields {
            object[*field] = (*value).into();
        }
        object.to_string()
    }

    /// `None` at the level `debug`.
    pub(crate) fn reported(&self, time: WallTime) -> Option<ReportedEvent> {
        let level = match self.level {
            LogLevel::Error => EventLevel::Error,
            LogLevel::Warning => EventLevel::Warning,
            LogLevel::Info => EventLevel::Info,
            LogLevel::Debug => return None,
        };
        let fields = self.fields.iter().map(|(field, value)| ((*field).to_owned(), *value)).collect();
        let message = self.message[..self.message.floor_char_boundary(REPORTED_BYTES_MAX)].to_owned();
        Some(ReportedEvent { time: time.0, level: level.into(), kind: self.kind.to_owned(), fields, message })
    }
}
