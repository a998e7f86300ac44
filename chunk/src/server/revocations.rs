//! Stores the list of revoked principals for the metadata servers. A restore takes them back to an older list, and the
//! first heartbeats then bring this one.

use mooseng_core::env::Env;
use mooseng_core::event::Event;
use mooseng_net::proto::cluster::{ChunkHeartbeatReply, Revocations};
use mooseng_storage::SmallFile;
use prost::Message;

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
        if reply.generation == generation && !reply.revoked_tag.is_empty() {
            let new =
                Revocations { generation, principals: reply.revoked.clone(), tag: reply.revoked_tag.clone() };
            // Within a generation, a shorter list is an older one.
            let age = |list: &Revocations| (list.generation, list.principals.len());
            if self.list.as_ref().is_none_or(|old| *old != new && age(old) <= age(&new)) {
                *self = Self { list: Some(new), is_dirty: true };
            }
        }
        if self.is_dirty
            && let Some(list) = &self.list
        {
            self.is_dirty = SmallFile::REVOCATIONS.write(env, &list.encode_to_vec()).await.is_err();
        }
    }
}
