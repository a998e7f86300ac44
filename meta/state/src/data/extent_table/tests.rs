//! The packed table against a plain map, and its memory.

use super::*;
use mooseng_core::extent::EXTENT_BYTES;
use mooseng_core::id::{IdKind, Slot};
use mooseng_core::random::{Rng, stream};
use std::collections::BTreeMap;

fn file(number: u64) -> InodeId {
    InodeId::new(0, IdKind::File, Slot::new(number as u16 % 2 * 4_000).unwrap(), number + 1).unwrap()
}

#[test]
fn it_behaves_as_a_plain_map_and_clones_stay_unchanged() {
    for seed in 0..24 {
        let mut rng = stream(seed, "extent table", 0, 0);
        let (unit, ends) = (*rng.pick(&[1, 4_096, (1 << 51) - 1]), *rng.pick(&[10, 200, 4_000]));
        let (mut table, mut model) = (ExtentTable::default(), BTreeMap::new());
        for removals_permille in [100, 100, 100, 500, 900, 900, 1_000, 1_000] {
            let (clone, cloned) = (table.clone(), model.clone());
            for _ in 0..1_500 {
                let key = ExtentKey { inode: file(rng.below(3)), end: rng.below(ends) * unit };
                let next = model.range(key..).next().map(|(key, extent)| (*key, *extent));
                assert_eq!(table.iter_from(&key).next(), next);
                if rng.below(1_000) < removals_permille {
                    let key = next.map_or(key, |(key, _)| key);
                    assert_eq!(table.remove(&key), model.remove(&key));
                    continue;
                }
                let odd = if rng.below(50) == 0 { rng.word() as u32 } else { 0 };
                let slice = SliceId::from_raw(1 + rng.below(300) + u64::from(odd)).unwrap();
                let extent =
                    ExtentRecord { slice, slice_offset: rng.below(9) as u32 * 512, length: 4_096 | odd };
                assert_eq!(table.insert(key, extent), model.insert(key, extent));
            }
            assert_eq!((table.check(), clone.check()), (Ok(()), Ok(())));
            assert!(table.iter().eq(model.clone()) && clone.iter().eq(cloned));
            for _ in 0..20 {
                let (inode, ends) = (file(rng.below(3)), rng.below(ends) * unit..=rng.below(ends) * unit);
                let inside = model.iter().filter(|(key, _)| key.inode == inode && ends.contains(&key.end));
                let length: u64 = inside.map(|(_, extent)| u64::from(extent.length)).sum();
                assert_eq!(table.length_between(inode, *ends.start(), *ends.end()), length);
            }
        }
    }
}

#[test]
fn a_random_page_takes_few_bytes() {
    for file_bytes in [256u64 << 20, 1 << 40] {
        let (mut rng, mut table) = (stream(1, "pages", 0, 0), ExtentTable::default());
        for write in 0..300_000 {
            let key = ExtentKey { inode: file(0), end: (1 + rng.below(file_bytes / 4_096)) * 4_096 };
            let slice = SliceId::from_raw(1 + write / 1_024).unwrap();
            table.insert(
                key,
                ExtentRecord { slice, slice_offset: write as u32 % 1_024 * 4_096, length: 4_096 },
            );
        }
        let bytes = table.footprint() as f64 / table.len() as f64;
        println!("a file of {file_bytes} bytes: {bytes:.1} bytes per extent");
        assert!(bytes <= EXTENT_BYTES as f64, "{bytes} bytes per extent");
    }
}
