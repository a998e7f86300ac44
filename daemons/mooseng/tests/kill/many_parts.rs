//! A chunk store with more large parts than one directory of ext4 takes. It has refused new names at 3.67 million.
//!
//! So many puts would take an hour. Hard links with the names of further parts stand in for most of them.

use super::{TempDir, with_env};
use bytes::Bytes;
use futures::stream::{self, StreamExt};
use mooseng_core::checksum;
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::id::{PartId, SliceId};
use mooseng_storage::{Store, StoreConfig};
use std::fs;
use std::ops::Range;
use std::path::Path;

const LINKED: Range<u64> = 2..3_980_000;
/// They fill the last directory, and need another.
const STORED: Range<u64> = LINKED.end..4_020_000;
const LINKS_PER_FILE: u64 = 50_000;
const PUTS_MAX: usize = 8;
const DIRECTORY: &str = "store";

/// Tiny parts count as large.
fn config() -> StoreConfig {
    StoreConfig { small_bytes_max: 1, ..StoreConfig::default() }
}

fn part(number: u64) -> PartId {
    PartId { slice: SliceId::from_raw(number).expect("a valid id"), index: 0 }
}

/// Opens the store, which must have all earlier parts, and adds these.
fn store(directory: &TempDir, numbers: Range<u64>) {
    with_env(directory, async |env| {
        let (store, opened) = Store::open(&env.handle(), DIRECTORY, config()).await.expect("open the store");
        assert_eq!(opened.parts, numbers.start - 1);
        let put = async |number| {
            let data = Bytes::from_static(b"large");
            let sums = vec![checksum::leaf(part(number), 0, &data)];
            let stored = store.put(part(number), ContentId::TRUSTED, sums, data).await;
            stored.unwrap_or_else(|error| panic!("part {number}: {error}"));
        };
        stream::iter(numbers).for_each_concurrent(PUTS_MAX, put).await;
    });
}

fn link_parts(parts: &Path) {
    let first = fs::read_dir(parts).expect("list the parts").flatten().next().expect("the first part");
    let name = first.file_name().into_string().expect("a name in ASCII");
    let ending = name.strip_prefix(&part(1).to_string()).expect("the name begins with the part");
    let mut file = first.path();
    for number in LINKED {
        let directory = match (number - 1) / u64::from(config().directory_parts_max) {
            0 => parts.to_owned(),
            later => parts.join(later.to_string()),
        };
        let path = directory.join(format!("{}{ending}", part(number)));
        if (number - 1).is_multiple_of(LINKS_PER_FILE) {
            fs::create_dir_all(&directory).expect("make a directory");
            fs::copy(&file, &path).expect("copy a part");
            file = path;
        } else {
            fs::hard_link(&file, path).expect("link a part");
        }
    }
}

#[test]
#[ignore = "`.ci/long many_parts` runs it on a file system of its own"]
fn a_disk_takes_four_million_large_parts() {
    let directory = TempDir::fresh();
    with_env(&directory, async |env| Store::format(&env.handle(), DIRECTORY, &config()).await)
        .expect("format");
    store(&directory, 1..LINKED.start);
    let parts = directory.path().join(DIRECTORY).join("parts");
    link_parts(&parts);
    store(&directory, STORED);
    store(&directory, STORED.end..STORED.end + 1);
    let count = |number: u32| fs::read_dir(parts.join(number.to_string())).expect("list the parts").count();
    assert!(count(7) <= config().directory_parts_max as usize + PUTS_MAX);
    assert!(count(8) > 0);
}
