//! A chunk store with more large parts than one directory of ext4 takes. The parts are tiny, and only count as large.

use super::{TempDir, with_env};
use bytes::Bytes;
use futures::stream::{self, StreamExt};
use mooseng_core::checksum;
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::id::{PartId, SliceId, Slot};
use mooseng_storage::{Store, StoreConfig};

/// Ext4 has refused new names at 3.67 million.
const PARTS: u64 = 4_000_000;
const PUTS_MAX: usize = 8;
const DIRECTORY: &str = "store";

#[test]
#[ignore = "`.ci/long many_parts` runs it on a file system of its own"]
fn a_disk_takes_four_million_large_parts() {
    let directory = TempDir::fresh();
    let config = StoreConfig { small_bytes_max: 1, ..StoreConfig::default() };
    with_env(&directory, async |env| {
        Store::format(&env.handle(), DIRECTORY, &config).await.expect("format the store");
        let (store, _) = Store::open(&env.handle(), DIRECTORY, config.clone()).await.expect("open the store");
        let put = async |number| {
            let part =
                PartId { slice: SliceId::new(0, Slot::default(), number).expect("a valid id"), index: 0 };
            let data = Bytes::from_static(b"large");
            let stored =
                store.put(part, ContentId::TRUSTED, vec![checksum::leaf(part, 0, &data)], data).await;
            stored.unwrap_or_else(|error| panic!("part {number}: {error}"));
        };
        stream::iter(1..=PARTS).for_each_concurrent(PUTS_MAX, put).await;
    });
    with_env(&directory, async |env| {
        let (_, opened) = Store::open(&env.handle(), DIRECTORY, config).await.expect("open the store again");
        assert_eq!(opened.parts, PARTS);
        assert!(opened.damage.is_empty());
    });
}
