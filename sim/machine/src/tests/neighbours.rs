//! Blocks that read as their neighbours are valid except for their position, and the storage layer rejects them.

use super::{A, a, alone, control, run_on};
use crate::Fault;
use bytes::Bytes;
use mooseng_core::checksum::leaves;
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::{GroupId, PartId, SliceId};
use mooseng_core::plant::with_bug;
use mooseng_storage::{SnapshotReader, SnapshotWriter, Store, StoreConfig, snapshot};
use std::time::Duration;

const BLOCK_BYTES: usize = 64 << 10;

fn misplace_all(env: &Env) {
    let fault =
        Fault::NeighbourReads { node: a(), prefix: String::new(), blocks: u32::MAX, for_ms: Some(1_000) };
    control(env).apply(&fault).unwrap();
}

#[test]
fn a_part_does_not_pass_for_its_neighbour() {
    let read_second = |length: usize| {
        run_on(&mut alone(1), A, |env| async move {
            let config =
                StoreConfig { segment_bytes: 128 << 10, small_bytes_max: 8_192, ..StoreConfig::default() };
            Store::format(&env, "store", &config).await.unwrap();
            let (store, _) = Store::open(&env, "store", config).await.unwrap();
            let part = |number: u8| PartId { slice: SliceId::from_raw(number.into()).unwrap(), index: 0 };
            for number in [1, 2] {
                let data = vec![number; length];
                store
                    .put(part(number), ContentId::TRUSTED, leaves(part(number), 0, &data), data.into())
                    .await
                    .unwrap();
            }
            misplace_all(&env);
            store.read_whole(part(2)).await.ok().map(|(data, _)| data[0])
        })
    };
    for length in [5_000, 9_000] {
        assert_eq!(read_second(length), None);
        assert_eq!(with_bug("leaf-checksum-ignores-location", || read_second(length)), Some(1));
    }
}

/// A leader reads single blocks when it sends a snapshot, without the root hash.
#[test]
fn a_snapshot_block_does_not_pass_for_its_neighbour() {
    let second = run_on(&mut alone(1), A, |env| async move {
        snapshot::open_directory(&env, "group").await.unwrap();
        let mut writer = SnapshotWriter::create(&env, "group", GroupId(1), 7, 1, Bytes::new()).await.unwrap();
        for number in [1, 2] {
            writer.write(vec![number; BLOCK_BYTES].into()).await.unwrap();
        }
        writer.finish().await.unwrap();
        let (reader, _) = SnapshotReader::open(&env, "group", 7).await.unwrap();
        misplace_all(&env);
        let during = reader.read_at(BLOCK_BYTES as u64, 1).await.ok().map(|bytes| bytes[0]);
        sleep(&env, Duration::from_secs(2)).await;
        assert_eq!(reader.read_at(BLOCK_BYTES as u64, 1).await.unwrap()[0], 2, "the fault is over");
        during
    });
    assert_eq!(second, None);
}
