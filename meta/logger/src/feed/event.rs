//! One line of the change feed or of the audit log, and its form as JSON.
//!
//! Each line is valid UTF-8 and has no line break of any kind. Paths have the form of [`path_text`].
//! IDs are strings, because many readers round numbers above 2^53.

use mooseng_core::calendar::{parse_utc, utc};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{FileKind, parse_path_text, path_text};
use mooseng_core::time::WallTime;
use serde::{Deserialize, Serialize};
use std::fmt;

/// What a line reports.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EventOp {
    Create,
    Link,
    Remove,
    Rename,
    Write,
    Attributes,
    /// Events are missing below `path`.
    #[default]
    Gap,
    /// The change or the call in `action` failed with `error`.
    Refused,
    /// A session began or ended.
    Session,
    /// An entry of the log changed exports, tokens, snapshots, the trash or settings.
    Admin,
    /// An operator made the call in `action`.
    Call,
    Open,
    /// `count` notes of a server are missing.
    Lost,
}

impl EventOp {
    /// The operations of the change feed. Only the audit log has the others.
    pub const FEED: [Self; 7] =
        [Self::Create, Self::Link, Self::Remove, Self::Rename, Self::Write, Self::Attributes, Self::Gap];

    pub fn is_in_feed(self) -> bool {
        Self::FEED.contains(&self)
    }

    pub fn from_name(name: &str) -> Option<Self> {
        serde_json::from_value(name.into()).ok()
    }
}

/// The name in the JSON form.
impl fmt::Display for EventOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// A line. The JSON form leaves out the fields that have no value.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Event {
    /// Where a consumer continues after this line. The store sets it.
    pub cursor: Option<String>,
    /// For a line from a log: generation, group, index and position. It is the same at every metalogger.
    pub id: String,
    /// The JSON form keeps milliseconds.
    pub time: WallTime,
    /// The missing lines of a `gap` or `lost` may be as old as this.
    pub since: Option<WallTime>,
    pub op: EventOp,
    pub path: Option<Vec<u8>>,
    /// The old path of a rename.
    pub from: Option<Vec<u8>>,
    /// The rename has swapped `from` and `path`. `inode` is now at `path`.
    pub is_exchange: bool,
    pub inode: Option<InodeId>,
    pub kind: Option<FileKind>,
    /// How many names a file has after the change, if that is more than one or if the change is a removal.
    pub links: Option<u32>,
    pub uid: Option<u32>,
    pub principal: Option<String>,
    /// The address from which a noted call came.
    pub peer: Option<String>,
    pub session: Option<u64>,
    /// The other region that made this change in a volume.
    pub region: Option<u8>,
    /// What was done or tried, such as `unlink` or `export revoke`.
    pub action: Option<String>,
    pub error: Option<String>,
    /// For people: the arguments of `action`, or the reason for a gap.
    pub detail: Option<String>,
    pub count: Option<u64>,
}

impl Event {
    pub fn new(id: String, time: WallTime, op: EventOp) -> Self {
        Self { id, time, op, ..Self::default() }
    }

    /// A gap in the whole tree.
    pub(crate) fn gap(id: String, time: WallTime, reason: &str) -> Self {
        Self {
            path: Some(b"/".to_vec()),
            detail: Some(reason.to_owned()),
            ..Self::new(id, time, EventOp::Gap)
        }
    }

    /// Is `path` or `from` at or below `top`? A gap also concerns the paths below its own.
    pub fn is_below(&self, top: &[u8]) -> bool {
        let is_covered =
            self.op == EventOp::Gap && self.path.as_ref().is_none_or(|path| is_at_or_below(top, path));
        is_covered || self.path.iter().chain(&self.from).any(|path| is_at_or_below(path, top))
    }

    /// The JSON object, without a final newline.
    pub fn to_json(&self) -> String {
        let json = serde_json::to_string(&Line::of(self)).expect("a line has only strings and numbers");
        if json.bytes().all(|byte| byte < 0x7f) {
            return json;
        }
        // Some readers end a line at these characters, and terminals obey some.
        let mut escaped = String::with_capacity(json.len());
        for character in json.chars() {
            match character {
                '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' => {
                    escaped.push_str(&format!("\\u{:04x}", u32::from(character)));
                }
                _ => escaped.push(character),
            }
        }
        escaped
    }

    /// The inverse of [`Self::to_json`]. It ignores unknown fields.
    pub fn parse(line: &[u8]) -> Option<Self> {
        serde_json::from_slice::<Line>(line).ok()?.into_event()
    }
}

/// Compares whole names: `/in` is not above `/inbox`.
pub fn is_at_or_below(path: &[u8], top: &[u8]) -> bool {
    let top = top.strip_suffix(b"/").unwrap_or(top);
    path.strip_prefix(top).is_some_and(|rest| rest.first().is_none_or(|byte| *byte == b'/'))
}

const KINDS: [(FileKind, &str); 7] = [
    (FileKind::Regular, "file"),
    (FileKind::Directory, "directory"),
    (FileKind::Symlink, "symlink"),
    (FileKind::Fifo, "fifo"),
    (FileKind::Socket, "socket"),
    (FileKind::CharDevice, "character-device"),
    (FileKind::BlockDevice, "block-device"),
];

#[derive(Serialize, Deserialize)]
struct Line {
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
    id: String,
    time: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    since: Option<String>,
    op: EventOp,
    #[serde(skip_serializing_if = "Option::is_none")]
    path: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    exchange: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    inode: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kind: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    links: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    uid: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    principal: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    peer: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    session: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    region: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    action: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<u64>,
}

impl Line {
    fn of(event: &Event) -> Self {
        Self {
            cursor: event.cursor.clone(),
            id: event.id.clone(),
            time: utc(event.time),
            since: event.since.map(utc),
            op: event.op,
            path: event.path.as_deref().map(path_text),
            from: event.from.as_deref().map(path_text),
            exchange: event.is_exchange.then_some(true),
            inode: event.inode.map(|inode| inode.raw().to_string()),
            kind: KINDS.iter().find(|(kind, _)| Some(*kind) == event.kind).map(|(_, name)| (*name).into()),
            links: event.links,
            uid: event.uid,
            principal: event.principal.clone(),
            peer: event.peer.clone(),
            session: event.session.map(|session| session.to_string()),
            region: event.region,
            action: event.action.clone(),
            error: event.error.clone(),
            detail: event.detail.clone(),
            count: event.count,
        }
    }

    fn into_event(self) -> Option<Event> {
        let bytes = |text: Option<String>| text.map_or(Some(None), |text| parse_path_text(&text).map(Some));
        Some(Event {
            cursor: self.cursor,
            id: self.id,
            time: parse_utc(&self.time)?,
            since: self.since.as_deref().and_then(parse_utc),
            op: self.op,
            path: bytes(self.path)?,
            from: bytes(self.from)?,
            is_exchange: self.exchange == Some(true),
            inode: self.inode.and_then(|raw| InodeId::from_raw(raw.parse().ok()?)),
            kind: KINDS.iter().find(|(_, name)| Some(*name) == self.kind.as_deref()).map(|(kind, _)| *kind),
            links: self.links,
            uid: self.uid,
            principal: self.principal,
            peer: self.peer,
            session: self.session.and_then(|session| session.parse().ok()),
            region: self.region,
            action: self.action,
            error: self.error,
            detail: self.detail,
            count: self.count,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_stays_in_its_line_and_comes_back() {
        let singles = (1..=255).map(|byte| vec![b'/', byte]);
        let texts = ["/\"}\n{\"op\":\"remove\"}", "/a\u{2028}b\u{85}", "/\u{fffd}"].map(Vec::from);
        for path in singles.chain(texts) {
            let event = Event {
                from: Some([&path[..], b"\\"].concat()),
                path: Some(path),
                inode: Some(InodeId::ROOT),
                kind: Some(FileKind::Fifo),
                session: Some(u64::MAX),
                ..Event::new("0.1.2.3".into(), WallTime(7_000_000), EventOp::Rename)
            };
            let json = event.to_json();
            assert!(!json.chars().any(|one| one.is_control() || one == '\u{2028}'), "{json}");
            assert_eq!(Event::parse(json.as_bytes()), Some(event));
        }
    }

    #[test]
    fn a_filter_compares_whole_names() {
        let at = |op, path: &str| Event { op, path: Some(path.into()), ..Event::default() };
        assert!(at(EventOp::Create, "/in/a").is_below(b"/in/"));
        assert!(at(EventOp::Create, "/in").is_below(b"/"));
        assert!(!at(EventOp::Create, "/inbox").is_below(b"/in"));
        assert!(!at(EventOp::Create, "/in").is_below(b"/in/a"));
        assert!(at(EventOp::Gap, "/in").is_below(b"/in/a"));
        assert!(!at(EventOp::Gap, "/out").is_below(b"/in"));
    }
}
