//! Reads and changes the namespace in a short session of the user.
//!
//! Names are bytes, and JSON carries text. So a byte that is not printable UTF-8 is written as `\xNN`, and so is a
//! backslash. No two paths have the same text.

use crate::error::{ConsoleError, Result};
use mooseng_client::{Session, SessionConfig};
use mooseng_core::env::Address;
use mooseng_core::history::Retention;
use mooseng_core::id::InodeId;
pub(crate) use mooseng_core::namespace::path_text;
use mooseng_core::namespace::{Answer, Attr, DirEntry, Name, Op, Query, Quota, Totals, parse_path_text};
use mooseng_machine::RealEnv;
use mooseng_net::proto::metadata::ClientInfo;
use std::time::Duration;

pub(crate) const PAGE_ENTRIES: u32 = 500;

pub(crate) fn path_bytes(text: &str) -> Result<Vec<u8>> {
    parse_path_text(text).filter(|_| text.starts_with('/')).ok_or_else(|| {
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
