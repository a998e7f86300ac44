//! Contract for closing connections.

use super::flow::{BlockedSend, fill, filler};
use super::{
    Env, MILLISECOND, QUIESCE_TIME, accept_from, accept_one, assert_received, dial_one, expected, listen_at,
    receive, send_head, sent,
};
use crate::env::{Address, FrameSender, NetError, sleep};

/// A send on a closed connection must fail within this many attempts.
const SENDS_MAX: usize = 1_000;

async fn assert_send_fails(env: &Env, sender: &mut Box<dyn FrameSender>) {
    for _ in 0..SENDS_MAX {
        match sender.send(sent(4)).await {
            Ok(()) => sleep(env, MILLISECOND).await,
            Err(error) => {
                assert!(matches!(error, NetError::Closed { .. }), "{error}");
                return;
            }
        }
    }
    panic!("a closed connection accepted {SENDS_MAX} frames")
}

pub mod a_dropped_sender_ends_one_direction {
    use super::*;

    pub async fn listen(env: Env, address: Address) {
        let (mut sender, mut receiver) = accept_one(&env, &address).await;
        assert_received(receiver.recv().await, &expected(6), "the last frame");
        assert_eq!(receiver.recv().await, Ok(None), "end of stream");
        sleep(&env, QUIESCE_TIME).await;
        for index in 0..20 {
            assert_eq!(sender.send(sent(index)).await, Ok(()), "the other direction stays open");
        }
    }

    pub async fn dial(env: Env, address: Address) {
        let (mut sender, mut receiver) = dial_one(&env, &address).await;
        assert_eq!(sender.send(sent(6)).await, Ok(()));
        drop(sender);
        for index in 0..20 {
            assert_received(receiver.recv().await, &expected(index), &format!("reply {index}"));
        }
        assert_eq!(receiver.recv().await, Ok(None));
    }
}

pub mod send_fails_on_a_closed_connection {
    use super::*;

    pub async fn listen(env: Env, address: Address) {
        let (mut sender, mut receiver) = accept_one(&env, &address).await;
        assert_received(receiver.recv().await, &expected(3), "the only frame");
        assert_eq!(receiver.recv().await, Ok(None));
        assert_send_fails(&env, &mut sender).await;
        let again = sender.send(sent(0)).await;
        assert!(matches!(again, Err(NetError::Closed { .. })), "stays closed: {again:?}");
    }

    pub async fn dial(env: Env, address: Address) {
        let (mut sender, receiver) = dial_one(&env, &address).await;
        assert_eq!(sender.send(sent(3)).await, Ok(()));
        drop((sender, receiver));
    }
}

/// The peer receives a prefix of the accepted frames, then an error. A partial frame must look like neither a
/// frame nor a clean close.
pub mod dropping_a_send_closes_the_connection {
    use super::*;

    pub async fn listen(env: Env, address: Address) {
        let mut listener = listen_at(&env, &address).await;
        let (_sender, mut receiver) = accept_from(&mut listener).await;
        let (mut signal, mut wait) = accept_from(&mut listener).await;
        assert_eq!(wait.recv().await.map(|found| found.is_some()), Ok(true), "the send was dropped");
        let mut count = 0;
        let end = loop {
            match receiver.recv().await {
                Ok(Some(found)) => assert_received(Ok(Some(found)), &filler(count), "a filler"),
                other => break other,
            }
            count += 1;
        };
        assert!(matches!(end, Err(NetError::Closed { .. })), "after {count} frames: {end:?}");
        send_head(&mut signal, count.to_string()).await;
    }

    pub async fn dial(env: Env, address: Address) {
        let (mut sender, receiver) = dial_one(&env, &address).await;
        let (mut signal, mut wait) = dial_one(&env, &address).await;
        let accepted = fill(&env, &mut sender, BlockedSend::Cancel).await;
        let after = sender.send(sent(0)).await;
        assert!(matches!(after, Err(NetError::Closed { .. })), "no frame follows half a frame: {after:?}");
        send_head(&mut signal, "").await;
        let reply = receive(&mut wait).await;
        let count = std::str::from_utf8(&reply.head).ok().and_then(|count| count.parse::<u64>().ok());
        let count = count.expect("the peer sends a count");
        assert!(count <= accepted, "{count} frames arrived, {accepted} were accepted");
        drop((sender, receiver));
    }
}
