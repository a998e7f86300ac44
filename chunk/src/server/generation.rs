//! The newest generation of the metadata group that this server has followed. A leader of an older generation belongs
//! to a group that was replaced by a restore. It must not delete parts.

use mooseng_core::env::Env;
use mooseng_core::event::Event;
use mooseng_storage::generation;
use std::sync::atomic::{AtomicU64, Ordering};

pub(super) struct Generation {
    current: AtomicU64,
    /// The generation on disk.
    stored: AtomicU64,
}

impl Generation {
    /// An unreadable file does not stop the server, because its next leader reports the generation again.
    pub(super) async fn load(env: &Env) -> Self {
        let stored = generation::read(env).await.unwrap_or_else(|_| {
            env.note(Event::Note("generation: unreadable; taking it from the next leader".to_owned()));
            0
        });
        Self { current: stored.into(), stored: stored.into() }
    }

    pub(super) fn get(&self) -> u64 {
        self.current.load(Ordering::Relaxed)
    }

    /// Follows a leader's generation, and returns whether it is new. If the disk is full, the next call stores it.
    pub(super) async fn follow(&self, env: &Env, reported: u64) -> bool {
        let is_new = self.current.fetch_max(reported, Ordering::Relaxed) < reported;
        if is_new {
            env.note(Event::Note(format!("the metadata were restored; following generation {reported}")));
        }
        let current = self.get();
        if self.stored.load(Ordering::Relaxed) < current && generation::write(env, current).await.is_ok() {
            self.stored.store(current, Ordering::Relaxed);
        }
        is_new
    }
}
