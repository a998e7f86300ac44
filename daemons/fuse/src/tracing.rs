//! Measures the kernel's requests.

use super::adapter::Adapter;
use fuser::INodeNo;
use mooseng_core::telemetry::{Counter, Entered, Family, Span};
use mooseng_machine::RECORDER;

impl Adapter {
    /// Begins the span of a request. [`Self::serve`] takes it over; otherwise it ends with the guard.
    pub(super) fn trace(&self, operation: &'static str, inode: INodeNo) -> Entered {
        Span::begin(&self.env, Family::Request, operation, self.mount.inode(inode).ok()).enter()
    }

    pub(super) fn count_written(&self, data: &[u8]) {
        RECORDER.count(Counter::MountWritten, data.len() as u64);
    }
}

pub(super) fn count_read(data: &[u8]) {
    RECORDER.count(Counter::MountRead, data.len() as u64);
}
