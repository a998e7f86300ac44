//! Dirty data of open files are written back before the mount gives up the right to keep them.

use super::service::Service;
use crate::cache::{Beyond, Dropped};
use crate::file::WeakFiles;
use futures::future::{BoxFuture, FutureExt, join_all};
use mooseng_core::env::Env;
use mooseng_core::id::InodeId;
use mooseng_core::plant;

pub(super) struct WriteBack<E: Env>(pub(super) WeakFiles<E, Service<E>>);

impl<E: Env> Beyond for WriteBack<E> {
    /// A change by this mount itself: it has written back what has to come first.
    fn doubt(&self, _: &[InodeId]) {}

    fn forget(&self, dropped: Dropped) -> BoxFuture<'static, ()> {
        let Some(files) = self.0.upgrade() else { return async {}.boxed() };
        async move {
            match dropped {
                // Not the writes that have not returned: they may wait for the client that waits for this one.
                Dropped::These(inodes) => {
                    let flushes = join_all(inodes.into_iter().map(|inode| files.flush_delegated(inode)));
                    plant!("read-answered-before-flush", drop(flushes.await), ());
                }
                Dropped::Everything => files.flush_all().await,
                // Nothing is granted to others against claims.
                Dropped::AllBut(_) => {}
            }
        }
        .boxed()
    }
}
