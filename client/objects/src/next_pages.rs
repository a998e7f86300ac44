//! Reads the next page of a listing while the client handles this one.
//!
//! The page is dropped. Only the mount's cache keeps its attributes, under leases, so a listing is as fresh as without this.

use crate::objects::Shared;
use crate::request::Request;
use crate::scan::{PAGE_ITEMS_MAX, Scan};
use crate::{ListPage, ListRequest, NextPage, Result};
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{self, join_all};
use mooseng_core::env::timeout;
use mooseng_core::probe;
use mooseng_core::sync::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// Max pages that are being read ahead, and the time for each.
const PAGES_MAX: usize = 4;
const READ_MAX: Duration = Duration::from_secs(2);

/// A bucket, and the key after which a page begins.
type Position = (String, String);
/// Resolves when the read of a page ends.
type Ended = future::Shared<oneshot::Receiver<()>>;

/// The pages that are being read ahead.
#[derive(Default)]
pub(crate) struct NextPages(Mutex<BTreeMap<Position, Ended>>);

impl NextPages {
    pub(crate) async fn wait_for_all(&self) {
        let all = Vec::from_iter(self.0.lock().values().cloned());
        join_all(all).await;
    }
}

impl Request {
    pub(crate) async fn list_and_read_ahead(&self, bucket: &str, wanted: &ListRequest) -> Result<ListPage> {
        let position = (bucket.to_owned(), Scan::new(wanted)?.after.last_key);
        let read_ahead = self.shared.next_pages.0.lock().get(&position).cloned();
        if let Some(ended) = read_ahead {
            // Otherwise both would make the same calls.
            let _ = ended.await;
        }
        let page = self.list(bucket, wanted).await?;
        // A short first page often only tests whether a prefix exists.
        let is_paging = wanted.keys_max >= PAGE_ITEMS_MAX || !position.1.is_empty();
        if is_paging && let Some(next) = &page.next {
            self.read_ahead(bucket, wanted, next);
        }
        Ok(page)
    }

    fn read_ahead(&self, bucket: &str, wanted: &ListRequest, next: &NextPage) {
        let position = (bucket.to_owned(), next.marker.clone());
        let (sender, ended) = oneshot::channel();
        {
            let mut pages = self.shared.next_pages.0.lock();
            if pages.len() >= PAGES_MAX || pages.contains_key(&position) {
                return;
            }
            pages.insert(position.clone(), ended.shared());
        }
        probe!("a page of objects is read ahead");
        let wanted = ListRequest { token: Some(next.token.clone()), ..wanted.clone() };
        let request = self.continued();
        self.shared.env.spawn("next page", async move {
            let Shared { env, next_pages, .. } = &*request.shared;
            // The client's own request reports a failure.
            let _ = timeout(env, READ_MAX, request.list(&position.0, &wanted).boxed()).await;
            next_pages.0.lock().remove(&position);
            let _ = sender.send(());
        });
    }
}
