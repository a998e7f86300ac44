//! Stores the list of revoked principals for the metadata servers. A restore takes them back to an older list, and the
//! first heartbeats then bring this one.

use mooseng_core::env::Env;
use mooseng_core::event::Event;
use mooseng_core::sync::Mutex;
use mooseng_net::proto::cluster::{ChunkHeartbeatReply, ChunkHeartbeatRequest, Revocations};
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

    /// Takes the reply to a heartbeat. A later generation that has not seen the stored list must not replace it.
    pub(super) fn update(&mut self, request: &ChunkHeartbeatRequest, reply: &ChunkHeartbeatReply) {
        let earlier = self.earlier_than(request.generation);
        if reply.generation == request.generation
            && (earlier.is_none() || earlier == request.earlier_revocations)
        {
            self.replace_principals(reply);
            self.add_exports(reply);
        }
    }

    pub(super) fn is_saved(&self) -> bool {
        !self.is_dirty
    }

    /// If the disk is full, the next call stores the list.
    pub(super) async fn save(env: &Env, stored: &Mutex<Self>) {
        let Some(bytes) = stored.lock().take_unsaved() else { return };
        if SmallFile::REVOCATIONS.write(env, &bytes).await.is_err() {
            stored.lock().is_dirty = true;
        }
    }

    fn take_unsaved(&mut self) -> Option<Vec<u8>> {
        if std::mem::take(&mut self.is_dirty) { self.list.as_ref().map(Message::encode_to_vec) } else { None }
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
