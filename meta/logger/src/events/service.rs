//! The service `Feed`. Consumers pull, so a slow or hung one costs one reply at most.

use super::cursor::{Cursor, NOW, OLDEST};
use super::filter::Filter;
use super::names::check_name;
use super::reading::Next;
use super::round::parse_end;
use super::store::EventStore;
use crate::feed::event::Event;
use bytes::Bytes;
use mooseng_core::env::timeout_at;
use mooseng_core::time::WallTime;
use mooseng_net::proto::feed::{
    Feed, ListCursorsReply, ListCursorsRequest, ReadEventsReply, ReadEventsRequest, SetCursorReply,
    SetCursorRequest,
};
use mooseng_net::rpc::{Call, Status};
use std::time::Duration;

/// The most events in one reply, and in one run of a hook.
pub const EVENTS_MAX: usize = 1_000;
const READ_BYTES_MAX: u64 = 256 << 10;
/// With it, a reply still fits a frame. Only a path of thousands of directories makes a longer line.
const LINE_BYTES_MAX: usize = 512 << 10;
const WAIT_MAX: Duration = Duration::from_secs(10);

impl EventStore {
    fn resolve(&self, cursor: &str) -> Result<Cursor, Status> {
        match cursor {
            "" | NOW => Ok(self.head().cursor),
            OLDEST => Ok(self.oldest()),
            _ => cursor.parse().map_err(|why| invalid("cursor", why)),
        }
    }

    /// The events in the next piece of the feed, and the cursor after that piece.
    pub(super) async fn read_filtered(
        &self,
        after: Cursor,
        filter: &Filter,
    ) -> Result<(Vec<String>, Cursor), Status> {
        let next = self.read(after, READ_BYTES_MAX).await;
        let now = self.env.clock().wall();
        match next.map_err(|error| Status::unavailable(error.to_string()))? {
            Next::Gap { resume, reason } => Ok((vec![gap(resume, now, reason)], resume)),
            Next::Lines(lines) => {
                let bytes = lines.iter().map(|(_, line)| line.len()).sum();
                let filter = filter.clone();
                Ok(self.env.compute(bytes, move || select(lines, after, &filter, now)).await)
            }
        }
    }
}

fn select(
    lines: Vec<(Cursor, Bytes)>,
    after: Cursor,
    filter: &Filter,
    now: WallTime,
) -> (Vec<String>, Cursor) {
    let mut events = Vec::new();
    let mut end = after;
    for (cursor, line) in lines {
        if events.len() == EVENTS_MAX {
            break;
        }
        end = cursor;
        match Event::parse(&line) {
            Some(event) if !filter.passes(&event) => {}
            Some(_) if line.len() > LINE_BYTES_MAX => events.push(gap(cursor, now, "a path is too long")),
            Some(event) => events.push(event.to_json()),
            None if parse_end(&line).is_none() => events.push(gap(cursor, now, "a line is damaged")),
            None => {}
        }
    }
    (events, end)
}

/// A gap that only this consumer has. No log entry caused it, so its ID is empty.
fn gap(resume: Cursor, now: WallTime, reason: &str) -> String {
    Event { cursor: Some(resume.to_string()), ..Event::gap(String::new(), now, reason) }.to_json()
}

fn invalid(field: &str, why: String) -> Status {
    Status::invalid(format!("{field}: {why}"))
}

impl Feed for EventStore {
    async fn read_events(&self, _: Call, request: ReadEventsRequest) -> Result<ReadEventsReply, Status> {
        let mut cursor = self.resolve(&request.cursor)?;
        if request.path.first().is_some_and(|byte| *byte != b'/') {
            return Err(invalid("path", "is relative; begin it with `/`".to_owned()));
        }
        let operations = Filter::parse_operations(request.operations.iter().map(String::as_str))
            .map_err(|why| invalid("operations", why))?;
        let filter = Filter { path: request.path.to_vec(), operations };
        let end = self.env.clock().now() + WAIT_MAX.min(Duration::from_millis(request.wait_ms.into()));
        loop {
            let events;
            (events, cursor) = self.read_filtered(cursor, &filter).await?;
            let has_more = cursor != self.head().cursor;
            if !events.is_empty() || self.env.clock().now() >= end {
                return Ok(ReadEventsReply { events, cursor: cursor.to_string(), has_more });
            }
            let _ = timeout_at(&self.env, end, self.wait_beyond(cursor)).await;
        }
    }

    async fn set_cursor(&self, _: Call, request: SetCursorRequest) -> Result<SetCursorReply, Status> {
        check_name(&request.name).map_err(|why| invalid("name", why))?;
        let cursor = if request.cursor.is_empty() { None } else { Some(self.resolve(&request.cursor)?) };
        self.set_cursor(request.name, cursor).await?;
        Ok(SetCursorReply {})
    }

    async fn list_cursors(&self, _: Call, _: ListCursorsRequest) -> Result<ListCursorsReply, Status> {
        let cursors = self.named_cursors().await;
        Ok(ListCursorsReply { cursors, newest: self.head().cursor.to_string() })
    }
}
