//! Events and slow calls, as the console keeps and serves them. Pure. A mount may be hostile, so all sizes are limited.

use mooseng_admin::timestamp::Timestamp;
use mooseng_net::hosts::to_hex;
use mooseng_net::proto::telemetry::{EventLevel, ReportedEvent, SlowCall};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::{IntoParams, ToSchema};

const LABEL_BYTES_MAX: usize = 64;
const MESSAGE_BYTES_MAX: usize = 1_000;
const FIELDS_MAX: usize = 8;
const STAGES_MAX: usize = 24;
const LINKS_MAX: usize = 8;

/// The kind of event that records what a user has done in the console.
pub(crate) const ACTION: &str = "console_action";

fn cut(text: &str, bytes_max: usize) -> String {
    text[..text.floor_char_boundary(bytes_max)].replace(char::is_control, " ")
}

pub(crate) fn label(text: &str) -> String {
    cut(text, LABEL_BYTES_MAX)
}

/// A state change.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Event {
    /// In decimal. It grows with each event that this console stores.
    pub id: String,
    pub time: Timestamp,
    /// The process, such as `chunk/104`, or the user.
    pub source: String,
    /// `error`, `warning` or `info`.
    pub level: String,
    pub kind: String,
    /// In decimal, because some are IDs of 64 bits.
    pub fields: BTreeMap<String, String>,
    pub message: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct EventFilter {
    pub since: Option<Timestamp>,
    pub until: Option<Timestamp>,
    /// Return the first events after this ID, instead of the last of all.
    pub after: Option<i64>,
    /// Return only events before this ID.
    pub before: Option<i64>,
    /// Only warnings and errors.
    pub trouble: Option<bool>,
    /// Such as `console_action`, for what users have done through this console.
    pub kind: Option<String>,
    /// A part of the source or the message.
    pub text: Option<String>,
    /// 100 by default, and at most 255.
    pub limit: Option<u8>,
}

/// A slow call, and what it waited for.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Trace {
    pub id: String,
    pub source: String,
    pub host: String,
    pub operation: String,
    /// In decimal. Many JSON parsers cannot represent 64 bits.
    pub inode: Option<String>,
    pub started: Timestamp,
    pub duration_ns: u64,
    /// It had not ended at the last report.
    pub hanging: bool,
    /// The source served this call for another process.
    pub served: bool,
    pub explanation: String,
    /// The longest ones, in the order of time.
    pub stages: Vec<Stage>,
    /// The IDs of the write-backs and read-aheads that it waited for.
    pub links: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Stage {
    pub stage: String,
    pub peer: String,
    pub method: String,
    pub offset_ns: u64,
    pub duration_ns: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct TraceFilter {
    pub since: Option<Timestamp>,
    pub until: Option<Timestamp>,
    /// A role or a process, such as `chunk` or `chunk/104`; by default `mount`.
    pub source: Option<String>,
    pub operation: Option<String>,
    /// 20 by default, and at most 100.
    pub limit: Option<u8>,
}

/// The sender of a report.
pub(crate) struct Origin<'a> {
    pub(crate) source: &'a str,
    pub(crate) host: &'a str,
    /// The time of the report by the sender's clock, and by that of the console.
    pub(crate) sent_ns: i64,
    pub(crate) received_ms: i64,
}

impl Origin<'_> {
    /// Converts to the console's clock, so that a wrong clock misplaces nothing.
    fn time(&self, time_ns: i64) -> Timestamp {
        Timestamp(self.received_ms - self.sent_ns.saturating_sub(time_ns).max(0) / 1_000_000)
    }

    pub(crate) fn event(&self, event: &ReportedEvent) -> Event {
        let level = match event.level() {
            EventLevel::Error => "error",
            EventLevel::Warning => "warning",
            _ => "info",
        };
        let fields = event.fields.iter().take(FIELDS_MAX).map(|(name, raw)| (label(name), raw.to_string()));
        Event {
            id: String::new(),
            time: self.time(event.time),
            source: self.source.to_owned(),
            level: level.to_owned(),
            kind: if event.kind == ACTION { "other".to_owned() } else { label(&event.kind) },
            fields: fields.collect(),
            message: cut(
                spelled_out(self.source, &event.message).as_deref().unwrap_or(&event.message),
                MESSAGE_BYTES_MAX,
            ),
        }
    }

    pub(crate) fn trace(&self, call: &SlowCall) -> Option<Trace> {
        let id = |bytes: &[u8]| (bytes.len() == 16).then(|| to_hex(bytes));
        let mut stages = Vec::from_iter(&call.stages);
        stages.sort_by_key(|stage| std::cmp::Reverse(stage.duration_ns));
        stages.truncate(STAGES_MAX);
        stages.sort_by_key(|stage| stage.offset_ns);
        let stages = stages.into_iter().map(|stage| Stage {
            stage: label(&stage.stage),
            peer: label(&stage.peer),
            method: label(&stage.method),
            offset_ns: stage.offset_ns,
            duration_ns: stage.duration_ns,
        });
        Some(Trace {
            id: id(&call.trace)?,
            source: self.source.to_owned(),
            host: self.host.to_owned(),
            operation: label(&call.operation),
            inode: (call.inode != 0).then(|| call.inode.to_string()),
            started: self.time(call.start),
            duration_ns: call.duration_ns,
            hanging: call.hanging,
            served: false,
            explanation: cut(&call.explanation(), MESSAGE_BYTES_MAX),
            stages: stages.collect(),
            links: call.links.iter().take(LINKS_MAX).filter_map(|link| id(link)).collect(),
        })
    }
}

/// `chunk` for `chunk/104`.
pub(crate) fn role_of(source: &str) -> &str {
    source.split_once('/').map_or(source, |(role, _)| role)
}

/// Adds the server to a message that starts like `group 2: replica 3`. It is stored so, because a search must find what
/// the pages show.
fn spelled_out(source: &str, message: &str) -> Option<String> {
    // A replica's number need not be that of its server.
    let server = source.strip_prefix("meta/")?;
    let (group, rest) = message.strip_prefix("group ")?.split_once(": replica ")?;
    let group: u64 = group.parse().ok()?;
    let (replica, rest) = rest.split_at(rest.find([' ', ':'])?);
    Some(format!("group {group}: metadata server {server}{rest} (it is replica {replica})"))
}

#[cfg(test)]
mod tests {
    use super::spelled_out;

    #[test]
    fn an_event_of_a_replica_names_its_group_and_server() {
        assert_eq!(
            spelled_out("meta/1", "group 2: replica 3 became leader in term 7").as_deref(),
            Some("group 2: metadata server 1 became leader in term 7 (it is replica 3)")
        );
        assert_eq!(
            spelled_out("meta/4", "group 2: replica 5 voted for replica 3 in term 7").as_deref(),
            Some("group 2: metadata server 4 voted for replica 3 in term 7 (it is replica 5)")
        );
        assert_eq!(spelled_out("meta/1", "gave up on /run again"), None);
        assert_eq!(spelled_out("chunk/104", "group 2: replica 3 became leader in term 7"), None);
    }
}
