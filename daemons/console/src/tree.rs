//! Reads and changes the namespace in a short session of the user.
//!
//! Names are bytes, and JSON carries text. So a byte that is not printable UTF-8 is written as `\xNN`, and so is a
//! backslash. No two paths have the same text.

use crate::error::{ConsoleError, Result};
use mooseng_client::{Session, SessionConfig};
use mooseng_core::env::Address;
use mooseng_core::history::Retention;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Attr, DirEntry, Name, Op, Query, Quota, Totals};
use mooseng_machine::RealEnv;
use mooseng_net::hosts::from_hex;
use mooseng_net::proto::metadata::ClientInfo;
use std::time::Duration;

pub(crate) const PAGE_ENTRIES: u32 = 500;

pub(crate) fn path_text(bytes: &[u8]) -> String {
    let escape = |bytes: &[u8]| String::from_iter(bytes.iter().map(|byte| format!("\\x{byte:02x}")));
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            let changes_direction = matches!(letter, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
            if letter.is_control() || letter == '\\' || changes_direction {
                text += &escape(letter.to_string().as_bytes());
            } else {
                text.push(letter);
            }
        }
        text += &escape(chunk.invalid());
    }
    text
}

pub(crate) fn path_bytes(text: &str) -> Result<Vec<u8>> {
    let parse = || {
        let mut pieces = text.split('\\');
        let mut bytes = pieces.next().filter(|first| first.starts_with('/'))?.as_bytes().to_vec();
        for piece in pieces {
            let (digits, rest) = piece.strip_prefix('x')?.split_at_checked(2)?;
            bytes.extend(from_hex::<1>(digits)?.into_iter().chain(rest.bytes()));
        }
        Some(bytes)
    };
    parse().ok_or_else(|| {
        ConsoleError::Invalid("path: begin it with `/`, and write a backslash as \\x5c".to_owned())
    })
}

pub(crate) fn path_names(text: &str) -> Result<Vec<Name>> {
    Ok(mooseng_fs::path::names(&path_bytes(text)?)?)
}

pub(crate) fn unexpected() -> ConsoleError {
    ConsoleError::Unavailable("unexpected reply from the metadata service".to_owned())
}

pub(crate) struct Tree {
    pub(crate) session: Session,
}

impl Tree {
    pub(crate) async fn open(
        env: &RealEnv,
        servers: Vec<Address>,
        timeout: Duration,
    ) -> Result<Self, ConsoleError> {
        let build = env!("CARGO_PKG_VERSION").to_owned();
        let client = Some(ClientInfo { program: "console".to_owned(), build, ..ClientInfo::default() });
        let config = SessionConfig { operation_timeout: timeout, client, ..SessionConfig::new(servers) };
        Ok(Self { session: Session::open(env, config).await? })
    }

    /// If closing fails, the session expires.
    pub(crate) async fn close(self) {
        let _ = self.session.close().await;
    }

    pub(crate) async fn query(&self, query: Query) -> Result<Answer> {
        Ok(self.session.query(&query).await?.outcome?)
    }

    pub(crate) async fn attr(&self, query: Query) -> Result<Attr> {
        let Answer::Attr(attr) = self.query(query).await? else { return Err(unexpected()) };
        Ok(attr)
    }

    pub(crate) async fn find(&self, path: &str) -> Result<Attr> {
        Ok(mooseng_fs::path::find(&self.session, &path_names(path)?).await??)
    }

    pub(crate) async fn change(&self, path: &str, op: impl FnOnce(InodeId) -> Op) -> Result<InodeId> {
        let inode = self.find(path).await?.inode;
        self.session.mutate(&op(inode)).await?.outcome?;
        Ok(inode)
    }

    pub(crate) async fn usage(&self, directory: InodeId) -> Result<(Totals, Option<Quota>, Retention)> {
        let Answer::Usage { totals, quota, retention } = self.query(Query::Usage { directory }).await? else {
            return Err(unexpected());
        };
        Ok((totals, quota, retention))
    }

    /// Also returns the cookie of the next page.
    pub(crate) async fn page(&self, directory: InodeId, cookie: u64) -> Result<(Vec<DirEntry>, Option<u64>)> {
        let query = Query::ReadDir { directory, cookie, limit: PAGE_ENTRIES };
        let Answer::Entries { entries, end } = self.query(query).await? else { return Err(unexpected()) };
        let next = if end { None } else { entries.last().map(|last| last.cookie) };
        Ok((entries, next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_path_becomes_printable_text_and_back() {
        let path = [b"/a\n\xff\\x41/", "é\u{202e}".as_bytes()].concat();
        assert_eq!(path_text(&path), r"/a\x0a\xff\x5cx41/é\xe2\x80\xae");
        assert_eq!(path_bytes(&path_text(&path)).unwrap(), path);
        assert!(["", "a", r"/\", r"/\x4", r"/\x4é", r"/\y41"].iter().all(|text| path_bytes(text).is_err()));
    }
}
