//! Selects the lines of a search from a piece of an event file. Pure.

use super::inbox::hashed_name;
use crate::feed::event::{Event, EventOp};
use mooseng_core::time::WallTime;
use mooseng_net::proto::audit::SearchAuditRequest;
use std::ops::Range;

const LINES_MAX: usize = 1_000;

#[derive(Clone)]
pub(super) struct Search {
    request: SearchAuditRequest,
    operations: Vec<EventOp>,
    hashed_principal: Option<String>,
}

/// The bytes that one step has read.
pub(super) struct Piece<'a> {
    pub(super) bytes: &'a [u8],
    /// The file goes on beyond them, in the direction of the search. So the last line may be partial.
    pub(super) is_cut: bool,
    /// The time of a line that reports damage.
    pub(super) time: WallTime,
}

impl Search {
    /// The error is one line.
    pub(super) fn new(request: SearchAuditRequest) -> Result<Self, String> {
        if request.path.first().is_some_and(|first| *first != b'/') {
            return Err("path: must start with `/`".to_owned());
        }
        let parse = |name: &String| {
            EventOp::from_name(name).ok_or_else(|| {
                format!("op: {name:?} is unknown; use create, link, remove, rename, write, attributes, refused, session, admin, call or open")
            })
        };
        let operations = request.operations.iter().map(parse).collect::<Result<_, _>>()?;
        Ok(Self { operations, hashed_principal: hashed_name(&request.principal), request })
    }

    fn matches(&self, event: &Event) -> bool {
        let SearchAuditRequest { path, uid, principal, since, until, .. } = &self.request;
        let start = event.since.map_or(event.time, |start| start.min(event.time));
        let is_in_period = event.time.0 >= *since && (*until == 0 || start.0 < *until);
        let is_below = path.is_empty() || event.op == EventOp::Lost || event.is_below(path);
        let rest = event.principal.as_ref().and_then(|whole| whole.strip_prefix(principal.as_str()));
        let is_wanted = (uid.is_none() || event.uid == *uid)
            && (principal.is_empty()
                || self.hashed_principal.is_some() && event.principal == self.hashed_principal
                || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '.'])))
            && (self.operations.is_empty() || self.operations.contains(&event.op));
        is_in_period && is_below && (is_wanted || matches!(event.op, EventOp::Gap | EventOp::Lost))
    }

    /// Returns the matching lines, and how many bytes it has consumed: from the end, if the newest come first.
    pub(super) fn scan(&self, piece: Piece<'_>) -> (Vec<String>, usize) {
        let mut lines = Vec::from_iter(piece.bytes.split_inclusive(|byte| *byte == b'\n'));
        if self.request.newest_first {
            lines.reverse();
        }
        if piece.is_cut && lines.len() > 1 {
            lines.pop();
        }
        let wanted = self.request.lines_max as usize;
        let lines_max = if wanted == 0 { LINES_MAX } else { wanted.min(LINES_MAX) };
        let mut found = Vec::new();
        let mut consumed = 0;
        for line in lines {
            consumed += line.len();
            match Event::parse(line) {
                Some(event) if self.matches(&event) => found.push(event.to_json()),
                None if !String::from_utf8_lossy(line).contains(r#","op":"round","#) => {
                    found.push(gap(piece.time, "a line is damaged; run `mooseng security audit verify`"));
                }
                _ => {}
            }
            if found.len() == lines_max {
                break;
            }
        }
        (found, consumed)
    }
}

/// The next piece of `file`, for a search that has come to `position`. `None` if it has passed the file.
pub(super) fn next_piece(
    file: Range<u64>,
    position: u64,
    is_backward: bool,
    bytes: u64,
) -> Option<Range<u64>> {
    let piece = if is_backward {
        let end = position.min(file.end);
        end.saturating_sub(bytes).max(file.start)..end
    } else {
        let start = position.max(file.start);
        start..start.saturating_add(bytes).min(file.end)
    };
    (!piece.is_empty()).then_some(piece)
}

/// A line for events that the search cannot read.
pub(super) fn gap(time: WallTime, reason: &str) -> String {
    Event::gap(String::new(), time, reason).to_json()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(number: i64, op: EventOp, principal: &str) -> String {
        let event = Event::new(number.to_string(), WallTime(number * 1_000_000), op);
        Event { principal: Some(principal.to_owned()), path: Some(b"/in/a".to_vec()), ..event }.to_json()
            + "\n"
    }

    fn search(file: &str, request: SearchAuditRequest, piece_bytes: u64) -> Vec<String> {
        let is_backward = request.newest_first;
        let search = Search::new(request).unwrap();
        let length = file.len() as u64;
        let mut position = if is_backward { length } else { 0 };
        let mut ids = Vec::new();
        while let Some(range) = next_piece(0..length, position, is_backward, piece_bytes) {
            let bytes = &file.as_bytes()[range.start as usize..range.end as usize];
            let is_cut = if is_backward { range.start > 0 } else { range.end < length };
            let (lines, consumed) = search.scan(Piece { bytes, is_cut, time: WallTime(0) });
            ids.extend(lines.iter().map(|line| Event::parse(line.as_bytes()).unwrap().id));
            position = if is_backward { range.end - consumed as u64 } else { range.start + consumed as u64 };
        }
        ids
    }

    #[test]
    fn each_line_comes_once_wherever_a_piece_ends() {
        let file: String = (1..=9).map(|number| line(number, EventOp::Create, "mount/a.1")).collect();
        for piece_bytes in 110..400 {
            let request = SearchAuditRequest { lines_max: 2, ..SearchAuditRequest::default() };
            assert_eq!(search(&file, request.clone(), piece_bytes).concat(), "123456789");
            let request = SearchAuditRequest { newest_first: true, ..request };
            assert_eq!(search(&file, request, piece_bytes).concat(), "987654321");
        }
    }

    #[test]
    fn a_period_within_a_gap_shows_it() {
        let gap = Event::new("gap".into(), WallTime(9_000_000), EventOp::Gap);
        let file = Event { since: Some(WallTime(3_000_000)), ..gap }.to_json() + "\n";
        for (until, found) in [(3_000_000, 0), (4_000_000, 1)] {
            let request = SearchAuditRequest { since: 1, until, ..SearchAuditRequest::default() };
            assert_eq!(search(&file, request, 1_000).len(), found);
        }
    }

    #[test]
    fn a_filter_hides_no_loss_and_no_damage() {
        let file = [
            line(1, EventOp::Remove, "mount/lap.1"),
            line(2, EventOp::Remove, "mount/lap.1"),
            line(3, EventOp::Remove, "mount/laptop.1"),
            line(4, EventOp::Lost, ""),
            "torn\n".to_owned(),
            line(5, EventOp::Remove, "mount/lap.1"),
        ];
        let request = SearchAuditRequest {
            principal: "mount/lap".to_owned(),
            since: 2_000_000,
            until: 5_000_000,
            ..SearchAuditRequest::default()
        };
        assert_eq!(search(&file.concat(), request, 1_000), ["2", "4", ""]);
    }
}
