//! Named cursors. One small file has them all, with a line `NAME CURSOR TIME` for each.

use super::cursor::Cursor;
use super::reading::Next;
use super::store::EventStore;
use crate::clock::replace_file;
use mooseng_core::calendar::parse_utc;
use mooseng_core::env::{DiskError, Env, open_if_exists};
use mooseng_core::time::WallTime;
use mooseng_net::proto::feed::NamedCursor;
use mooseng_net::rpc::Status;
use serde_json::Value;
use std::collections::BTreeMap;

const PATH: &str = "cursors";
const NAMES_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 64;
const FILE_BYTES_MAX: usize = NAMES_MAX * 128;

/// Says what is wrong with the name of a cursor.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if is_plain && (1..=NAME_BYTES_MAX).contains(&name.len()) {
        return Ok(());
    }
    Err(format!("is not a name; use up to {NAME_BYTES_MAX} letters, digits, `-`, `_` and `.`"))
}

/// Each cursor, and when it last moved.
#[derive(Clone, Default)]
pub(super) struct Names(BTreeMap<String, (Cursor, WallTime)>);

impl Names {
    /// Leaves out damaged lines. Their consumers begin again with a gap.
    pub(super) async fn load(env: &Env) -> Result<Self, DiskError> {
        let Some(file) = open_if_exists(env, PATH).await? else { return Ok(Self::default()) };
        let bytes = file.read_at(0, FILE_BYTES_MAX).await?;
        let parse = |line: &str| {
            let (name, rest) = line.split_once(' ')?;
            let (cursor, time) = rest.split_once(' ')?;
            check_name(name).ok()?;
            Some((name.to_owned(), (cursor.parse().ok()?, WallTime(time.parse().ok()?))))
        };
        Ok(Self(String::from_utf8_lossy(&bytes).lines().filter_map(parse).collect()))
    }

    async fn save(&self, env: &Env) -> Result<(), DiskError> {
        let lines = self.0.iter().map(|(name, (cursor, time))| format!("{name} {cursor} {}\n", time.0));
        let text: String = lines.collect();
        replace_file(env, PATH, text.into()).await
    }
}

impl EventStore {
    /// `None` forgets the name.
    pub(super) async fn set_cursor(&self, name: String, cursor: Option<Cursor>) -> Result<(), Status> {
        let mut names = self.names.lock().await;
        if names.0.get(&name).map(|(saved, _)| *saved) == cursor {
            return Ok(());
        }
        let mut changed = names.clone();
        match cursor {
            Some(cursor) => changed.0.insert(name, (cursor, self.env.clock().wall())),
            None => changed.0.remove(&name),
        };
        if changed.0.len() > NAMES_MAX {
            let remedy = "end one with `mooseng file watch --name NAME --forget`";
            return Err(Status::invalid(format!("name: there are {NAMES_MAX} already; {remedy}")));
        }
        while let Err(error) = changed.save(&self.env).await {
            if !matches!(error, DiskError::NoSpace { .. }) || self.give_way().await != Ok(true) {
                return Err(Status::unavailable(error.to_string()));
            }
        }
        *names = changed;
        Ok(())
    }

    pub async fn named_cursors(&self) -> Vec<NamedCursor> {
        let Names(names) = self.names.lock().await.clone();
        let mut cursors = Vec::new();
        for (name, (cursor, moved)) in names {
            let now = self.env.clock().wall();
            let behind_since = match self.read(cursor, 1).await {
                Ok(Next::Lines(lines)) => lines.first().and_then(|(_, line)| time_of(line)).unwrap_or(now),
                Ok(Next::Gap { .. }) | Err(_) => moved,
            };
            let lag_ms = (now.0.saturating_sub(behind_since.0) / 1_000_000).max(0) as u64;
            cursors.push(NamedCursor { name, cursor: cursor.to_string(), lag_ms });
        }
        cursors
    }
}

fn time_of(line: &[u8]) -> Option<WallTime> {
    parse_utc(serde_json::from_slice::<Value>(line).ok()?["time"].as_str()?)
}
