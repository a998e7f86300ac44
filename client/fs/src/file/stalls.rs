//! Reports write-backs that make no progress, in the log and in `status`. A full link alone is no stall.

use super::OpenFileSet;
use super::shared::MountContext;
use mooseng_core::env::timeout_if_idle;
use mooseng_core::event::Event;
use mooseng_core::id::InodeId;
use mooseng_core::probe;
use std::pin::Pin;
use std::time::Duration;

const STALL_AFTER: Duration = Duration::from_secs(10);

/// Counts a stalled write-back until it is dropped.
struct Stall<'a>(&'a MountContext);

impl Drop for Stall<'_> {
    fn drop(&mut self) {
        let mut stalls = self.0.stalls.lock();
        *stalls -= 1;
        if *stalls == 0 {
            self.0.service.set_stalled(false);
            self.0.env.note(Event::Note("no write-back is stalled any more".to_owned()));
        }
    }
}

impl MountContext {
    pub(super) async fn watch_write_back<T>(
        &self,
        file: InodeId,
        mut work: Pin<&mut impl Future<Output = T>>,
    ) -> T {
        let is_moving =
            || self.store.stored_at().is_some_and(|at| self.env.clock().now() < at + STALL_AFTER / 2);
        if let Ok(done) = timeout_if_idle(&self.env, STALL_AFTER, is_moving, work.as_mut()).await {
            return done;
        }
        let _stall = self.begin_stall(file);
        work.await
    }

    fn begin_stall(&self, file: InodeId) -> Stall<'_> {
        probe!("a write-back stalls");
        let mut stalls = self.stalls.lock();
        *stalls += 1;
        if *stalls == 1 {
            self.service.set_stalled(true);
            self.env.note(Event::Note(format!(
                "the write-back of {file} has made no progress for {} s; `mooseng debug profile` shows what it waits for",
                STALL_AFTER.as_secs()
            )));
        }
        Stall(self)
    }
}

impl OpenFileSet {
    /// Runs a write-back of this file, and reports it while it stalls.
    pub(crate) async fn watch_write_back<T>(
        &self,
        file: InodeId,
        work: Pin<&mut impl Future<Output = T>>,
    ) -> T {
        self.mount.watch_write_back(file, work).await
    }
}
