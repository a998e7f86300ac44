//! Measures the kernel's requests.

use super::adapter::Adapter;
use fuser::INodeNo;
use mooseng_core::telemetry::{Entered, Family, Span};

impl Adapter {
    /// Begins the span of a request. [`Self::serve`] takes it over; otherwise it ends with the guard.
    pub(super) fn trace(&self, operation: &'static str, inode: INodeNo) -> Entered {
        Span::begin(&self.env, Family::Request, operation, self.mount.inode(inode).ok()).enter()
    }
}
