//! Serves `.mooseng` and mounted snapshots. Only reads arrive here: a change fails in
//! [`InodeNumbers::inode`].
//!
//! Views have no leases. The kernel keeps their attributes for [`TTL`], and each open and listing asks the leader.

mod attributes;
mod files;
mod names;
mod nodes;

pub(crate) use names::Listing;

use crate::adapter::Work;
use crate::adapter::{Adapter, MountRef};
use crate::convert;
use crate::numbers::InodeNumbers;
use crate::privilege::Checked;
use fuser::{Errno, FileAttr, INodeNo, Request};
use futures::FutureExt;
use mooseng_client::mount::{FsError, ViewFile};
use mooseng_core::history::View;
use mooseng_core::namespace::{Attr, Caller, FileKind, Refusal};
use mooseng_core::sync::{Mutex, MutexGuard};
use nodes::{Known, Node, Nodes, Role};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub(crate) const TRASH: &str = "trash";
pub(crate) const SNAPSHOTS: &str = "snapshots";
const TTL: Duration = Duration::from_secs(1);

pub(crate) struct Views(Mutex<Tables>);

struct Tables {
    nodes: Nodes,
    files: BTreeMap<u64, Arc<ViewFile>>,
    last_handle: u64,
}

impl Views {
    pub(crate) fn new(numbers: Arc<InodeNumbers>) -> Self {
        Self(Mutex::new(Tables { nodes: Nodes::new(numbers), files: BTreeMap::new(), last_handle: 0 }))
    }

    pub(crate) fn entries(&self) -> usize {
        let tables = self.lock();
        tables.nodes.len() + tables.files.len()
    }

    pub(crate) fn forget(&self, number: INodeNo, lookups: u64) {
        self.lock().nodes.forget(number, lookups);
    }

    fn lock(&self) -> MutexGuard<'_, Tables> {
        self.0.lock()
    }
}

impl Adapter {
    pub(crate) fn is_view(&self, number: INodeNo) -> bool {
        self.mount.numbers().is_view(number)
    }

    fn view_node(&self, number: INodeNo) -> Result<Known, FsError> {
        let known = self.kernel.views.lock().nodes.get(number);
        Ok(known
            .filter(|known| known.node.in_fallback == self.mount.has_fallen_back())
            .ok_or(Refusal::Stale)?)
    }

    /// Like [`Self::serve`]. The capability to read all files also holds in snapshots, for backup programs.
    fn serve_view<T: Send + 'static, F: Work<T>>(
        &self,
        request: &Request,
        number: INodeNo,
        work: impl Fn(MountRef, Caller, Known) -> F + Send + Sync + 'static,
        respond: impl FnOnce(Result<T, Errno>) + Send + 'static,
    ) {
        let known = self.view_node(number);
        let checked = match known {
            Ok(Known { node: Node { role: Role::Inode(View::Snapshot(_)), .. }, attr, .. }) => {
                Checked::Past { owner: attr.map_or(Caller::ROOT.uid, |attr| attr.uid) }
            }
            _ => Checked::Nothing,
        };
        let work = move |mount, caller, known| work(mount, caller, known).boxed();
        self.serve_checked(request, checked, known, work, respond);
    }
}

/// To the kernel and to programs, an inode without links is gone. One link says that a directory does not count them.
fn shown(number: INodeNo, node: Node, attr: &Attr) -> FileAttr {
    let is_counted = attr.kind != FileKind::Directory || matches!(node.role, Role::Inode(View::Snapshot(_)));
    FileAttr { nlink: if is_counted { attr.links.max(1) } else { 1 }, ..convert::attributes(number, attr) }
}

fn unexpected_answer() -> FsError {
    FsError::Io { what: "the leader has answered another kind of query".to_owned() }
}
