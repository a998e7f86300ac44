//! Admits one call at a time for each claim or path, as CSI asks.

use mooseng_core::sync::Mutex;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use tonic::Status;

const CALLS_MAX: usize = 256;

#[derive(Clone, Default)]
pub(crate) struct Busy(Arc<Mutex<BTreeSet<String>>>);

/// Ends the call when dropped.
pub(crate) struct Turn {
    busy: Busy,
    key: String,
}

impl Busy {
    /// A key also excludes those above and below it: `a` excludes `a/b`, but `a/b` and `a/c` run together.
    pub(crate) fn begin(&self, key: &str) -> Result<Turn, Status> {
        let mut keys = self.0.lock();
        if keys.len() >= CALLS_MAX {
            return Err(Status::unavailable("too many calls are waiting for the cluster; try again"));
        }
        if keys.iter().any(|held| Path::new(held).starts_with(key) || Path::new(key).starts_with(held)) {
            return Err(Status::aborted(format!("{key}: an earlier call is still running; try again")));
        }
        keys.insert(key.to_owned());
        Ok(Turn { busy: self.clone(), key: key.to_owned() })
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.busy.0.lock().remove(&self.key);
    }
}
