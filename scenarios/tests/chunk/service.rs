//! Tests put, read, delete and inventory.

use crate::fixture::{Fixture, LEAF, bytes, config, part};
use mooseng_chunk::{ChunkServerConfig, run};
use mooseng_core::env::{Body, sleep};
use mooseng_core::id::{ClusterId, ServerId};
use mooseng_net::proto::chunk::*;
use mooseng_net::rpc::{CallError, Code};
use mooseng_sim_machine::Fault;
use std::time::Duration;

#[test]
fn a_read_returns_the_stored_data() {
    let mut fixture = Fixture::new(1, 1);
    fixture.run(|caller| async move {
        for (number, length) in [0, 1, 4_096, 10_000, 70_000].into_iter().enumerate() {
            let part = part(number as u64 + 1, 2);
            let data = bytes(part, length);
            assert_eq!(caller.put(1, part, data.clone()).await.unwrap(), PartOutcome::Done);
            assert_eq!(caller.put(1, part, data.clone()).await.unwrap(), PartOutcome::Done, "retry");
            assert_eq!(caller.read(1, part, 0, length).await.unwrap(), Ok(data.clone()));
            if length > LEAF {
                let end = length.min(3 * LEAF);
                let read = caller.read(1, part, LEAF, LEAF + 1).await.unwrap();
                assert_eq!(read, Ok(data.slice(LEAF..end)), "whole leaves");
            }
            let other = bytes(crate::fixture::part(99, 0), length.max(1));
            assert_eq!(caller.put(1, part, other).await.unwrap(), PartOutcome::Conflict);
        }
        let status = caller.status(1).await;
        assert_eq!((status.cluster, status.server, status.parts, status.bytes), (7, 1, 5, 84_097));
    });
}

#[test]
fn many_ranges_come_in_one_reply() {
    let mut fixture = Fixture::new(1, 1);
    fixture.run(|caller| async move {
        let (stored, absent) = (part(1, 0), part(2, 0));
        let data = bytes(stored, 10_000);
        caller.put(1, stored, data.clone()).await.unwrap();
        let range = |offset, length| ReadPartRequest {
            server: 0,
            slice: stored.slice.raw(),
            index: 0,
            offset,
            length,
            capability: 0,
        };
        let missing = ReadPartRequest { slice: absent.slice.raw(), ..range(0, 1) };
        let ranges = vec![range(8_192, 4_096), missing, range(u32::MAX - 4_095, 9_000), range(0, 1)];
        let client = caller.client(1);
        let (reply, body) = client.read_many(&ReadManyRequest { ranges }, caller.deadline()).await.unwrap();
        assert_eq!((reply.lengths, reply.sums.len()), (vec![1_808, 0, 0, 4_096], 8));
        assert_eq!(body, [&data[8_192..], &data[..4_096]].concat());
        for ranges in [vec![range(0, 1); 65], vec![range(0, 65_537)], vec![range(1, 1)]] {
            let refused = client.read_many(&ReadManyRequest { ranges }, caller.deadline()).await;
            assert!(matches!(refused, Err(CallError::Status(status)) if status.code == Code::Invalid));
        }
    });
}

#[test]
fn runs_may_come_in_any_order_and_are_sealed_when_all_are_there() {
    let mut fixture = Fixture::new(2, 1);
    fixture.run(|caller| async move {
        for length in [12_000, 50_000] {
            let part = part(length as u64, 0);
            let data = bytes(part, length);
            let run = |at: usize| (at, data.slice(at..length.min(at + 2 * LEAF)));
            let (last, rest) = run(length / (2 * LEAF) * 2 * LEAF);
            let early = caller.put_run(1, part, last, rest.clone(), Some(length)).await.unwrap();
            assert_eq!(early.outcome(), PartOutcome::Incomplete);
            for at in (0..last).step_by(2 * LEAF).rev() {
                let (at, piece) = run(at);
                let reply = caller.put_run(1, part, at, piece.clone(), None).await.unwrap();
                assert_eq!(reply.outcome(), PartOutcome::Done);
                let again = caller.put_run(1, part, at, piece, None).await.unwrap();
                assert_eq!(again.outcome(), PartOutcome::Done);
            }
            assert_eq!(caller.read(1, part, 0, length).await.unwrap(), Err(PartOutcome::Absent));
            let sealed = caller.put_run(1, part, last, rest, Some(length)).await.unwrap();
            assert_eq!((sealed.outcome(), sealed.root.len()), (PartOutcome::Done, 8));
            assert_eq!(caller.read(1, part, 0, length).await.unwrap(), Ok(data));
        }
    });
}

/// If two servers swap their addresses, the leader must not take the parts of one for those of the other.
#[test]
fn only_the_named_server_lists_its_parts() {
    Fixture::new(3, 1).run(|caller| async move {
        let list = async |server| {
            let request = InventoryRequest { server, ..InventoryRequest::default() };
            caller.client(1).inventory(&request, caller.deadline()).await
        };
        assert!(list(1).await.is_ok());
        assert!(matches!(list(2).await, Err(CallError::Status(status)) if status.code == Code::NotHere));
    });
}

#[test]
fn invalid_puts_store_nothing() {
    let mut fixture = Fixture::new(3, 1);
    fixture.run(|caller| async move {
        let part = part(1, 0);
        let request = PutPartRequest {
            server: 1,
            slice: part.slice.raw(),
            sums: vec![1, 2, 3, 4].into(),
            seal: true,
            length: 3,
            ..PutPartRequest::default()
        };
        let put = |request: PutPartRequest| {
            let caller = caller.clone();
            async move { caller.client(1).put(&request, Body::Bytes("abc".into()), caller.deadline()).await }
        };
        assert_eq!(put(request.clone()).await.unwrap().outcome(), PartOutcome::Mismatch);
        let code = |reply: Result<PutPartReply, CallError>| match reply {
            Err(CallError::Status(status)) => status.code,
            other => panic!("{other:?}"),
        };
        assert_eq!(code(put(PutPartRequest { server: 2, ..request.clone() }).await), Code::NotHere);
        assert_eq!(code(put(PutPartRequest { offset: 1, ..request.clone() }).await), Code::Invalid);
        assert_eq!(code(put(PutPartRequest { slice: 0, ..request.clone() }).await), Code::Invalid);
        assert_eq!(code(put(PutPartRequest { index: 64, ..request.clone() }).await), Code::Invalid);
        assert_eq!(code(put(PutPartRequest { index: 256, ..request }).await), Code::Invalid);
        assert!(caller.inventory(1).await.is_empty());
    });
}

#[test]
fn a_late_delete_does_not_remove_a_newer_incarnation() {
    let mut fixture = Fixture::new(4, 1);
    fixture.run(|caller| async move {
        for length in [500, 40_000] {
            let part = part(length, 0);
            let data = bytes(part, length as usize);
            let first = caller.put_run(1, part, 0, data.clone(), Some(data.len())).await.unwrap().incarnation;
            assert_eq!(caller.delete(1, &[(part, first)]).await, [PartOutcome::Done]);
            assert_eq!(caller.delete(1, &[(part, first)]).await, [PartOutcome::Absent]);
            assert_eq!(caller.put(1, part, data.clone()).await.unwrap(), PartOutcome::Done);
            assert_eq!(caller.delete(1, &[(part, first)]).await, [PartOutcome::Conflict]);
            assert_eq!(caller.read(1, part, 0, data.len()).await.unwrap(), Ok(data));
        }
        let all: Vec<_> = caller.inventory(1).await.iter().map(|entry| entry.length).collect();
        assert_eq!(all, [500, 40_000]);
    });
}

#[test]
fn idle_uploads_expire() {
    let mut fixture = Fixture::new(5, 1);
    fixture.run(|caller| async move {
        for (number, length) in [(1, 2 * LEAF), (2, 20 * LEAF)] {
            let part = part(number, 0);
            caller.put_run(1, part, 0, bytes(part, length), None).await.unwrap();
        }
        assert_eq!(caller.status(1).await.uploads, 2);
        sleep(&caller.env, Duration::from_secs(60)).await;
        assert_eq!(caller.status(1).await.uploads, 0);
        let data = bytes(part(2, 0), 21 * LEAF);
        let late = caller.put_run(1, part(2, 0), 20 * LEAF, data.slice(20 * LEAF..), Some(data.len())).await;
        assert_eq!(late.unwrap().outcome(), PartOutcome::Incomplete);
    });
}

#[test]
fn another_clusters_or_servers_disk_is_refused() {
    for (server, cluster, line) in [
        (
            1,
            8,
            "identity: the data directory belongs to cluster-7, another cluster; point the server at its own",
        ),
        (
            2,
            7,
            "identity: the data directory belongs to server 1, not to server 2; point each server at its own",
        ),
    ] {
        let mut fixture = Fixture::new(6, 1);
        fixture.run(|caller| async move { assert!(caller.inventory(1).await.is_empty()) });
        let node = fixture.sim.node("chunk-1").unwrap();
        fixture.apply(Fault::Kill { node: "chunk-1".into(), restart_ms: None });
        fixture.sim.boot_idle(node);
        let env = fixture.sim.env(node);
        let config =
            ChunkServerConfig { cluster: Some(ClusterId(cluster)), server: ServerId(server), ..config(1) };
        let refused = fixture.sim.run(node, Duration::from_secs(5), run(env, config)).unwrap();
        assert_eq!(refused.unwrap_err().to_string(), line);
    }
}

/// How many unfinished uploads of one leaf a writer gets, of 100.
fn unsealed_leaves() -> usize {
    let small = |server| ChunkServerConfig { unsealed_bytes_max: 18 * LEAF as u64, ..config(server) };
    Fixture::with_config(1, 1, small).run(|caller| async move {
        let mut admitted = 0;
        for part in (1..=100).map(|number| part(number, 0)) {
            admitted += usize::from(caller.put_run(1, part, 0, bytes(part, LEAF), None).await.is_ok());
        }
        admitted
    })
}

#[test]
fn a_writer_gets_only_its_share_of_unfinished_uploads() {
    assert_eq!(unsealed_leaves(), 16);
    assert_eq!(mooseng_core::plant::with_bug("unsealed-data-stay", unsealed_leaves), 100);
}
