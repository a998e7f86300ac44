//! Stores the list of revoked principals for the metadata servers. A restore takes them back to an older list, and the
//! first heartbeats then bring this one.

use mooseng_core::env::Env;
use mooseng_core::event::Event;
use mooseng_net::proto::cluster::{ChunkHeartbeatReply, Revocations};
use mooseng_net::rpc::REVOKED_EXPORTS_MAX;
use mooseng_storage::SmallFile;
use prost::Message;
use std::collections::BTreeSet;

pub(super) struct StoredRevocations {
    list: Option<Revocations>,
    is_dirty: bool,
}

impl StoredRevocations {
    /// An unreadable file does not stop the server, because every chunk server has a copy.
    pub(super) async fn load(env: &Env) -> Self {
        let read = SmallFile::REVOCATIONS.read(env, |body| Revocations::decode(body).ok()).await;
        let list = read.inspect_err(|error| env.note(Event::Note(error.to_string()))).ok().flatten();
        Self { list, is_dirty: false }
    }

    /// The list that a heartbeat to a leader of this generation must carry.
    pub(super) fn earlier_than(&self, generation: u64) -> Option<Revocations> {
        self.list.as_ref().filter(|list| list.generation < generation).cloned()
    }

    /// Takes the reply to a heartbeat for `generation`. A later generation has not seen the stored list yet, and must
    /// not replace it. If the disk is full, the next call stores the list.
    pub(super) async fn update(&mut self, env: &Env, generation: u64, reply: &ChunkHeartbeatReply) {
        if reply.generation == generation {
            self.replace_principals(reply);
            self.add_exports(reply);
        }
        if self.is_dirty
            && let Some(list) = &self.list
        {
            self.is_dirty = SmallFile::REVOCATIONS.write(env, &list.encode_to_vec()).await.is_err();
        }
    }

    fn replace_principals(&mut self, reply: &ChunkHeartbeatReply) {
        // A cluster that keeps its CA elsewhere sends no tag.
        if reply.revoked_tag.is_empty() && self.earlier_than(reply.generation).is_none() {
            return;
        }
        let new = Revocations {
            generation: reply.generation,
            principals: reply.revoked.clone(),
            tag: reply.revoked_tag.clone(),
            exports: self.list.as_ref().map(|old| old.exports.clone()).unwrap_or_default(),
        };
        // Within a generation, a shorter list is an older one.
        let age = |list: &Revocations| (list.generation, list.principals.len());
        if self.list.as_ref().is_none_or(|old| *old != new && age(old) <= age(&new)) {
            *self = Self { list: Some(new), is_dirty: true };
        }
    }

    /// The leader forgets a revoked export after two key epochs, so the list grows here.
    fn add_exports(&mut self, reply: &ChunkHeartbeatReply) {
        if reply.revoked_exports.is_empty() {
            return;
        }
        let empty = || Revocations { generation: reply.generation, ..Revocations::default() };
        let exports = &mut self.list.get_or_insert_with(empty).exports;
        let known = BTreeSet::from_iter(exports.iter().map(|export| export.principal));
        let before = exports.len();
        let reported = reply.revoked_exports.iter().take(REVOKED_EXPORTS_MAX);
        exports.extend(reported.filter(|export| !known.contains(&export.principal)));
        self.is_dirty |= exports.len() > before;
        exports.drain(..exports.len().saturating_sub(REVOKED_EXPORTS_MAX));
    }
}
