//! Keeps the history of a metalogger's clock in a file, so that nothing expires early after a restart either.

use futures::lock::Mutex;
use mooseng_core::age::{ClockHistory, OwnClock};
use mooseng_core::checksum::crc32c;
use mooseng_core::codec::Field;
use mooseng_core::env::{DiskError, Env, OpenMode, remove_if_exists};
use mooseng_core::time::{Instant, WallTime};
use std::time::Duration;

/// A restart delays each expiry by up to this time, besides its own length.
const SAVE_INTERVAL: Duration = Duration::from_secs(600);
const FILE_BYTES_MAX: usize = 4_096;

pub(crate) struct SavedClock {
    env: Env,
    path: &'static str,
    /// With the time of the next save.
    clock: Mutex<(OwnClock, Instant)>,
}

impl SavedClock {
    /// Without an intact file, all records count as new.
    pub(crate) async fn open(env: &Env, path: &'static str) -> Self {
        let read = async {
            let file = env.disk().open(path, OpenMode::Existing).await.ok()?;
            let bytes = file.read_at(0, FILE_BYTES_MAX).await.ok()?;
            let (history, sum) = <(ClockHistory, u32)>::from_bytes(&bytes).ok()?;
            (crc32c(&history.to_bytes()) == sum).then_some(history)
        };
        let clock = OwnClock::after(read.await.unwrap_or_else(ClockHistory::unknown));
        Self { env: env.clone(), path, clock: Mutex::new((clock, env.clock().now() + SAVE_INTERVAL)) }
    }

    /// Reads the clock. `stamp` is that of a new record, if another host has given it.
    pub(crate) async fn read(&self, stamp: Option<WallTime>) -> ClockHistory {
        let (clock, save_at) = &mut *self.clock.lock().await;
        let now = self.env.clock().now();
        if clock.read(&self.env) | stamp.is_some_and(|stamp| clock.history.witness(stamp)) {
            *save_at = now;
        }
        if now >= *save_at {
            let bytes = (clock.history.clone(), crc32c(&clock.history.to_bytes())).to_bytes();
            if replace_file(&self.env, self.path, bytes).await.is_err() {
                // The disk may be full. No file is safer than an outdated one.
                let _ = remove_if_exists(&self.env, self.path).await;
            }
            *save_at = now + SAVE_INTERVAL;
        }
        clock.history.clone()
    }
}

/// Replaces a file at the top of the data directory, atomically and durably.
pub(crate) async fn replace_file(env: &Env, path: &str, bytes: bytes::Bytes) -> Result<(), DiskError> {
    let new_path = format!("{path}.new");
    remove_if_exists(env, &new_path).await?;
    env.disk().open(&new_path, OpenMode::New).await?.write_durably(0, bytes).await?;
    env.disk().rename(&new_path, path).await?;
    env.disk().sync_dir("").await
}
