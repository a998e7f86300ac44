//! The newest generation of the metadata group that this server has followed. A leader of an older generation belongs
//! to a group that was replaced by a restore. It must not delete parts.

use mooseng_core::env::Env;
use mooseng_core::event::Event;
use mooseng_storage::generation;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub(super) struct Generation {
    /// That of the whole process.
    current: Arc<AtomicU64>,
    /// The generation on disk.
    stored: AtomicU64,
}

impl Generation {
    /// An unreadable file does not stop the server, because its next leader reports the generation again.
    pub(super) async fn load(env: &Env, current: Arc<AtomicU64>) -> Self {
        let stored = generation::read(env).await.unwrap_or_else(|_| {
            env.note(Event::Note("generation: unreadable; taking it from the next leader".to_owned()));
            0
        });
        current.fetch_max(stored, Ordering::Relaxed);
        Self { current, stored: stored.into() }
    }

    pub(super) fn get(&self) -> u64 {
        self.current.load(Ordering::Relaxed)
    }

    pub(super) fn is_saved(&self) -> bool {
        self.stored.load(Ordering::Relaxed) >= self.get()
    }

    /// If the disk is full, the next call stores the generation.
    pub(super) async fn save(&self, env: &Env) {
        let current = self.get();
        if !self.is_saved() && generation::write(env, current).await.is_ok() {
            self.stored.store(current, Ordering::Relaxed);
        }
    }
}
