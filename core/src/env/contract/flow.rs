//! Contract for back pressure and cancel safety.

use super::{
    Env, MILLISECOND, QUIESCE_TIME, SIZES, accept_from, accept_one, assert_received, dial_one, expected,
    frame, listen_at, pattern, receive, send_head, sent,
};
use crate::env::{Address, FrameSender, Received, sleep, timeout};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::pin::pin;

/// The size of the frames that fill a link.
pub(super) const FILLER_BYTES: usize = 1 << 20;
/// Max filler frames that a link may buffer while the peer does not read.
const FILLERS_MAX: u64 = 128;

pub(super) fn filler(index: u64) -> Received {
    Received { head: Bytes::new(), body: pattern(index, FILLER_BYTES) }
}

/// Sends fillers until a send blocks. Returns how many were accepted.
pub(super) async fn fill(env: &Env, sender: &mut Box<dyn FrameSender>, blocked: BlockedSend<'_>) -> u64 {
    for index in 0..FILLERS_MAX {
        let mut send = pin!(sender.send(frame(Bytes::new(), filler(index).body)));
        match timeout(env, 3 * QUIESCE_TIME, send.as_mut()).await {
            Ok(sent) => assert_eq!(sent, Ok(()), "filler {index}"),
            Err(_) => {
                if let BlockedSend::SignalAndWait(address) = blocked {
                    let _signal = dial_one(env, address).await;
                    assert_eq!(send.await, Ok(()), "the blocked send");
                    return index + 1;
                }
                return index;
            }
        }
    }
    panic!("{FILLERS_MAX} MiB were accepted although the peer does not read")
}

/// What to do with the send that blocks.
pub(super) enum BlockedSend<'a> {
    Cancel,
    /// Opens a second connection to make the peer read, then waits for the send.
    SignalAndWait(&'a Address),
}

pub mod send_blocks_until_the_peer_reads {
    use super::*;

    pub async fn listen(env: Env, address: Address) {
        let mut listener = listen_at(&env, &address).await;
        let (_sender, mut receiver) = accept_from(&mut listener).await;
        let _signal = accept_from(&mut listener).await;
        let mut count = 0;
        while let Some(found) = receiver.recv().await.expect("all of it arrives") {
            assert_received(Ok(Some(found)), &filler(count), &format!("filler {count}"));
            count += 1;
        }
        assert!(count >= 2, "only {count} fillers arrived");
    }

    pub async fn dial(env: Env, address: Address) {
        let (mut sender, _receiver) = dial_one(&env, &address).await;
        let accepted = fill(&env, &mut sender, BlockedSend::SignalAndWait(&address)).await;
        let last = frame(Bytes::new(), filler(accepted).body);
        assert_eq!(sender.send(last).await, Ok(()), "the link is unblocked");
    }
}

pub mod a_dropped_recv_loses_no_frame {
    use super::*;

    const COUNT: usize = 2 * SIZES.len();

    pub async fn listen(env: Env, address: Address) {
        let (_sender, mut receiver) = accept_one(&env, &address).await;
        let (mut count, mut dropped) = (0, 0);
        loop {
            match timeout(&env, MILLISECOND, receiver.recv()).await {
                Err(_) => dropped += 1,
                Ok(Ok(None)) => break,
                Ok(found) => {
                    assert_received(found, &expected(count), &format!("frame {count}"));
                    count += 1;
                }
            }
        }
        assert_eq!(count, COUNT);
        assert!(dropped > 0, "no recv was ever dropped, so the test is vacuous");
    }

    pub async fn dial(env: Env, address: Address) {
        let (mut sender, _receiver) = dial_one(&env, &address).await;
        for index in 0..COUNT {
            assert_eq!(sender.send(sent(index)).await, Ok(()));
            sleep(&env, (index as u32 % 4) * MILLISECOND).await;
        }
    }
}

pub mod a_dropped_accept_loses_no_connection {
    use super::*;

    const CONNECTIONS: usize = 12;

    pub async fn listen(env: Env, address: Address) {
        let mut listener = listen_at(&env, &address).await;
        let (mut conns, mut dropped) = (Vec::new(), 0);
        while conns.len() < CONNECTIONS {
            match timeout(&env, MILLISECOND, listener.accept()).await {
                Err(_) => dropped += 1,
                Ok(accepted) => conns.push(accepted.expect("accept").conn),
            }
        }
        let mut callers = BTreeSet::new();
        for conn in conns {
            let (_sender, mut receiver) = conn.split();
            assert!(callers.insert(receive(&mut receiver).await.head), "duplicate caller");
        }
        assert!(dropped > 0, "no accept was ever dropped, so the test is vacuous");
    }

    pub async fn dial(env: Env, address: Address) {
        let mut conns = Vec::new();
        for index in 0..CONNECTIONS {
            let (mut sender, receiver) = dial_one(&env, &address).await;
            send_head(&mut sender, index.to_string()).await;
            conns.push((sender, receiver));
            sleep(&env, (index as u32 % 4) * MILLISECOND).await;
        }
        for (_, receiver) in &mut conns {
            assert_eq!(receiver.recv().await, Ok(None), "the peer closes cleanly");
        }
    }
}
