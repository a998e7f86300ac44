//! Verifies the namespace: with a concurrent reader while the clients work, and in full afterwards.

use crate::work::{Client, attr};
use mooseng_core::env::sleep;
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{Answer, Query};
use mooseng_core::random::Rng;
use std::collections::BTreeMap;
use std::time::Duration;

/// Entries per listing page. Small, so that listings span several pages.
const PAGE: u32 = 7;

impl Client {
    /// Reads the shared directory until `is_done`. A query must see every entry that was acknowledged to any
    /// client before it started.
    pub(crate) async fn watch(&self, is_done: impl Fn() -> bool) {
        let mut rng = self.env.rng("watch", 0);
        let shared = self.shared_directory().await;
        while !is_done() {
            let acknowledged = self.acknowledged_in(shared);
            if rng.chance(200_000) {
                let listed = self.list(shared).await;
                for (name, inode) in &acknowledged {
                    assert_eq!(listed.get(name), Some(inode), "{name} was acknowledged before it was listed");
                }
            } else if !acknowledged.is_empty() {
                let names: Vec<String> = acknowledged.into_keys().collect();
                let picked: &String = rng.pick(&names);
                self.check(shared, picked).await;
            }
            sleep(&self.env, Duration::from_millis(rng.between(1, 20))).await;
        }
    }

    fn acknowledged_in(&self, directory: InodeId) -> BTreeMap<String, InodeId> {
        self.model.with(directory, |entries| {
            entries.iter().filter_map(|(name, inode)| inode.map(|inode| (name.clone(), inode))).collect()
        })
    }

    /// Lists a directory and checks for duplicates.
    async fn list(&self, directory: InodeId) -> BTreeMap<String, InodeId> {
        let (mut all, mut cookie) = (BTreeMap::new(), 0);
        loop {
            let outcome = self.query(Query::ReadDir { directory, cookie, limit: PAGE }).await;
            let Ok(Answer::Entries { entries, end }) = outcome else { panic!("no listing: {outcome:?}") };
            cookie = entries.last().map_or(cookie, |entry| entry.cookie);
            for entry in entries.owned() {
                let name = String::from_utf8(entry.name.as_bytes().to_vec()).expect("names are UTF-8");
                assert_eq!(all.insert(name.clone(), entry.inode), None, "{name} is listed twice");
            }
            if end {
                return all;
            }
        }
    }

    /// Checks that each directory has all acknowledged entries once and no unrequested ones, and that link
    /// counts match.
    pub(crate) async fn check_everything(&self) {
        let mut links: BTreeMap<InodeId, u32> = BTreeMap::new();
        for (directory, expected) in self.model.all() {
            let mut listed = self.list(directory).await;
            listed.values().for_each(|inode| *links.entry(*inode).or_default() += 1);
            for (name, inode) in &expected {
                let found = listed.remove(name);
                assert!(
                    inode.is_none() || found == *inode,
                    "{name}: {inode:?} was acknowledged, found {found:?}"
                );
            }
            assert!(listed.is_empty(), "unexpected entries: {listed:?}");
        }
        for (inode, names) in links.into_iter().filter(|(inode, _)| inode.kind() == IdKind::File) {
            let found = attr(self.query(Query::GetAttr { inode }).await).map(|attr| attr.links);
            assert_eq!(found, Ok(names), "link count of {inode:?}");
        }
    }
}
