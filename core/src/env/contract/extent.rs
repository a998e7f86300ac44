//! Contract for extents: file ranges that are sent without being read into memory.

use super::{
    Body, Env, Frame, OpenMode, SIZES, assert_received, assert_same, create_file, expected, pattern, sent,
};
use crate::env::{Address, Extent, FRAME_BODY_BYTES_MAX, NetError, Received};
use bytes::Bytes;
use std::sync::Arc;

pub async fn an_extent_lies_within_its_file(env: Env) {
    let file = create_file(&env, "file", pattern(1, 1_000)).await;
    for (offset, len) in [(0, 1_000), (0, 0), (1_000, 0), (999, 1), (300, 400)] {
        assert!(file.extent(offset, len).await.is_ok(), "{len} bytes from {offset} are in range");
    }
    for (offset, len) in
        [(0, 1_001), (1_000, 1), (1_001, 0), (999, 2), (u64::MAX, 1), (1, u64::MAX), (1 << 63, 9)]
    {
        assert!(file.extent(offset, len).await.is_err(), "{len} bytes from {offset} are out of range");
    }
}

pub async fn an_extent_reports_its_length(env: Env) {
    let file = create_file(&env, "file", pattern(1, 1_000)).await;
    let some = file.extent(10, 20).await.expect("in range");
    assert_eq!((some.len(), some.is_empty()), (20, false));
    assert_eq!(Body::Extent(some.clone()).len(), 20);
    let none = file.extent(10, 0).await.expect("in range");
    assert_eq!((none.len(), none.is_empty()), (0, true));
}

fn extent_frame(head: &'static str, extent: Arc<dyn Extent>) -> Frame {
    Frame { head: Bytes::from_static(head.as_bytes()), body: Body::Extent(extent) }
}

fn received(head: &'static str, body: Bytes) -> Received {
    Received { head: Bytes::from_static(head.as_bytes()), body }
}

/// Offsets and lengths around page and sector boundaries.
const RANGES: [(u64, u64); 8] =
    [(0, 100_000), (0, 0), (1, 1), (4_095, 2), (511, 4_098), (65_536, 34_464), (99_999, 1), (100_000, 0)];

pub mod an_extent_arrives_as_it_was_written {
    use super::*;

    pub async fn listen(env: Env, address: Address) {
        let (_sender, mut receiver) = super::super::accept_one(&env, &address).await;
        let whole = pattern(1, 100_000);
        for (offset, len) in RANGES {
            let wanted = whole.slice(offset as usize..(offset + len) as usize);
            let what = format!("{len} bytes from {offset}");
            assert_received(receiver.recv().await, &received("range", wanted), &what);
        }
        assert_eq!(receiver.recv().await, Ok(None));
    }

    pub async fn dial(env: Env, address: Address) {
        let file = create_file(&env, "file", pattern(1, 100_000)).await;
        let (mut sender, _receiver) = super::super::dial_one(&env, &address).await;
        for (offset, len) in RANGES {
            let extent = file.extent(offset, len).await.expect("in range");
            assert_eq!(sender.send(extent_frame("range", extent)).await, Ok(()));
        }
        assert_same(&file.read_at(0, 100_000).await.expect("reads"), &pattern(1, 100_000), "the file");
    }
}

/// Sends an extent twice after its file was removed and closed.
pub mod an_extent_survives_file_removal {
    use super::*;

    pub async fn listen(env: Env, address: Address) {
        let (_sender, mut receiver) = super::super::accept_one(&env, &address).await;
        for _ in 0..2 {
            let wanted = received("pinned", pattern(1, 200_000).slice(7..150_007));
            assert_received(receiver.recv().await, &wanted, "the pinned extent");
        }
        assert_eq!(receiver.recv().await, Ok(None));
    }

    pub async fn dial(env: Env, address: Address) {
        let file = create_file(&env, "file", pattern(1, 200_000)).await;
        let extent = file.extent(7, 150_000).await.expect("in range");
        env.disk().remove("file").await.expect("removes");
        drop(file);
        for key in 2..6 {
            create_file(&env, &format!("file{key}"), pattern(key, 200_000)).await;
        }
        create_file(&env, "file", pattern(9, 200_000)).await;
        let (mut sender, _receiver) = super::super::dial_one(&env, &address).await;
        for _ in 0..2 {
            assert_eq!(sender.send(extent_frame("pinned", extent.clone())).await, Ok(()));
        }
    }
}

pub mod extents_and_bytes_share_a_connection {
    use super::*;

    pub async fn listen(env: Env, address: Address) {
        let (_sender, mut receiver) = super::super::accept_one(&env, &address).await;
        for index in 0..2 * SIZES.len() {
            assert_received(receiver.recv().await, &expected(index), &format!("frame {index}"));
            let wanted = received("between", pattern(7, 70_000).slice(index..30_000));
            assert_received(receiver.recv().await, &wanted, &format!("extent {index}"));
        }
        assert_eq!(receiver.recv().await, Ok(None));
    }

    pub async fn dial(env: Env, address: Address) {
        create_file(&env, "file", pattern(7, 70_000)).await;
        let file = env.disk().open("file", OpenMode::Existing).await.expect("the file exists");
        let (mut sender, _receiver) = super::super::dial_one(&env, &address).await;
        for index in 0..2 * SIZES.len() {
            assert_eq!(sender.send(sent(index)).await, Ok(()));
            let extent = file.extent(index as u64, 30_000 - index as u64).await.expect("in range");
            assert_eq!(sender.send(extent_frame("between", extent)).await, Ok(()));
        }
    }
}

pub mod the_largest_extent_arrives {
    use super::*;

    pub async fn listen(env: Env, address: Address) {
        let (_sender, mut receiver) = super::super::accept_one(&env, &address).await;
        let wanted = received("largest", pattern(1, FRAME_BODY_BYTES_MAX));
        assert_received(receiver.recv().await, &wanted, "the largest extent");
        assert_eq!(receiver.recv().await, Ok(None));
    }

    pub async fn dial(env: Env, address: Address) {
        let file = create_file(&env, "file", pattern(1, FRAME_BODY_BYTES_MAX)).await;
        file.write_at(FRAME_BODY_BYTES_MAX as u64, Bytes::from_static(b"!")).await.expect("writes");
        let (mut sender, _receiver) = super::super::dial_one(&env, &address).await;
        let larger = file.extent(0, FRAME_BODY_BYTES_MAX as u64 + 1).await.expect("in range");
        let refused = sender.send(extent_frame("larger", larger)).await;
        assert!(matches!(refused, Err(NetError::TooLarge { .. })), "{refused:?}");
        let largest = file.extent(0, FRAME_BODY_BYTES_MAX as u64).await.expect("in range");
        assert_eq!(sender.send(extent_frame("largest", largest)).await, Ok(()));
    }
}
