//! Contract for listening and connecting.

use super::{Env, accept_from, assert_received, dial_one, expected, listen_at, receive, send_head, sent};
use crate::env::{Address, NetError};

async fn assert_unreachable(env: &Env, address: &Address) {
    match env.net().connect(address).await {
        Err(NetError::Unreachable { address: named, what }) => {
            assert_eq!(&named, address, "the error names the address");
            assert!(!what.is_empty(), "the error gives a reason");
        }
        Err(other) => panic!("{address}: {other}"),
        Ok(_) => panic!("connected to {address}, which has no listener"),
    }
}

pub mod port_zero_binds_a_free_port {
    use super::*;

    pub async fn listen(env: Env, address: Address) {
        let (host, _) = address.as_str().rsplit_once(':').expect("an address is host:port");
        let any = Address::new(format!("{host}:0"));
        let (mut one, mut two) = (listen_at(&env, &any).await, listen_at(&env, &any).await);
        assert_ne!(one.address(), two.address(), "each has a port of its own");
        let mut known = listen_at(&env, &address).await;
        assert_eq!(known.address(), address, "an explicit port is unchanged");
        let (mut sender, _receiver) = accept_from(&mut known).await;
        for listener in [&mut one, &mut two] {
            let name = listener.address().as_str().to_owned();
            send_head(&mut sender, name).await;
            let (_sender, mut receiver) = accept_from(listener).await;
            assert_received(receiver.recv().await, &expected(1), "at the port it was given");
        }
    }

    pub async fn dial(env: Env, address: Address) {
        let (_sender, mut receiver) = dial_one(&env, &address).await;
        for _ in 0..2 {
            let received = receive(&mut receiver).await;
            let found = Address::new(std::str::from_utf8(&received.head).expect("an address is text"));
            let (mut sender, _receiver) = dial_one(&env, &found).await;
            assert_eq!(sender.send(sent(1)).await, Ok(()));
        }
    }
}

pub mod an_address_in_use_is_refused {
    use super::*;

    pub async fn listen(env: Env, address: Address) {
        let mut first = listen_at(&env, &address).await;
        match env.net().listen(&address).await.map(|_| ()) {
            Err(NetError::Listen { address: named, what }) => {
                assert_eq!(named, address, "the error names the address");
                assert!(!what.is_empty() && !what.contains('\n'), "expected a one-line reason: {what:?}");
            }
            other => panic!("the address was bound twice: {other:?}"),
        }
        let (_sender, mut receiver) = accept_from(&mut first).await;
        assert_received(receiver.recv().await, &expected(1), "the first listener still works");
    }

    pub async fn dial(env: Env, address: Address) {
        let (mut sender, _receiver) = dial_one(&env, &address).await;
        assert_eq!(sender.send(sent(1)).await, Ok(()));
    }
}

pub mod connect_fails_without_a_listener {
    use super::*;

    pub async fn listen(_env: Env, _address: Address) {}

    pub async fn dial(env: Env, address: Address) {
        assert_unreachable(&env, &address).await;
    }
}

pub mod dropping_a_listener_keeps_its_connections {
    use super::*;

    pub async fn listen(env: Env, address: Address) {
        let mut listener = listen_at(&env, &address).await;
        let (mut sender, mut receiver) = accept_from(&mut listener).await;
        drop(listener);
        send_head(&mut sender, "ready").await;
        receive(&mut receiver).await;
        let mut again = listen_at(&env, &address).await;
        send_head(&mut sender, "ready").await;
        let (_sender, mut fresh) = accept_from(&mut again).await;
        assert_received(fresh.recv().await, &expected(2), "through the second listener");
    }

    pub async fn dial(env: Env, address: Address) {
        let (mut sender, mut receiver) = dial_one(&env, &address).await;
        receive(&mut receiver).await;
        assert_unreachable(&env, &address).await;
        send_head(&mut sender, "ready").await;
        receive(&mut receiver).await;
        let (mut fresh, _receiver) = dial_one(&env, &address).await;
        assert_eq!(fresh.send(sent(2)).await, Ok(()));
    }
}
