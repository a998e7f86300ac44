//! Tests that rebuilds leave time for clients.

use crate::fixture::{Caller, Fixture, config, name, part};
use crate::repair::{LENGTH, rebuild, rebuild_request};
use futures::future::select;
use mooseng_chunk::ChunkServerConfig;
use mooseng_core::env::sleep;
use mooseng_net::proto::chunk::{PartOutcome, RebuildPartRequest};
use mooseng_sim_machine::Fault;
use std::num::NonZeroU16;
use std::pin::pin;
use std::time::Duration;

const SOURCE: u64 = 1;
const TARGET: u64 = 2;

/// With windows of one leaf, a rebuild takes far longer than its order travels, and than the rate demands.
fn fixture() -> Fixture {
    let mut fixture = Fixture::with_config(1, 2, |server| ChunkServerConfig {
        rebuild_window_leaves: NonZeroU16::MIN,
        source_timeout: Duration::from_secs(2),
        ..config(server)
    });
    fixture.run(|caller| async move { caller.store(SOURCE, part(1, 0), LENGTH as usize).await });
    fixture
}

fn order(sources: &[u8]) -> RebuildPartRequest {
    rebuild_request("copies=2".parse().unwrap(), TARGET, 1, sources)
}

#[derive(Clone, Copy)]
enum Client {
    Idle,
    Reads(u64),
    Writes(u64),
}

async fn keep_using(caller: Caller, client: Client) {
    for number in 2..1_000 {
        match client {
            Client::Idle => {}
            Client::Reads(server) => _ = caller.read(server, part(1, 0), 0, 1).await.unwrap(),
            Client::Writes(server) => caller.store(server, part(number, 0), 100).await,
        }
        sleep(&caller.env, Duration::from_millis(200)).await;
    }
    panic!("repair starves");
}

/// How long 20 rebuilds in a row take.
fn repair_time(fixture: &mut Fixture, client: Client) -> Duration {
    // Earlier clients no longer count after this.
    fixture.sim.run_for(Duration::from_secs(3));
    fixture.run(|caller| async move {
        let start = caller.env.clock().now();
        let repair = pin!(async {
            for _ in 0..20 {
                assert_eq!(rebuild(&caller, TARGET, order(&[0])).await.outcome(), PartOutcome::Done);
                caller.delete(TARGET, &[(part(1, 1), 0)]).await;
            }
        });
        select(pin!(keep_using(caller.clone(), client)), repair).await;
        caller.env.clock().now().since(start)
    })
}

#[test]
fn rebuilds_take_a_quarter_of_the_time_only_while_there_are_clients() {
    let mut fixture = fixture();
    let alone = repair_time(&mut fixture, Client::Idle);
    let [target, source, idle] = [Client::Writes(TARGET), Client::Reads(SOURCE), Client::Idle]
        .map(|client| repair_time(&mut fixture, client).div_duration_f64(alone));
    // A little less than 4 is expected: the deletions fall into the pauses, and the last pause is not measured.
    assert!(
        (3.0..4.2).contains(&target) && (3.0..4.2).contains(&source) && idle < 1.2,
        "{target}, {source}, {idle}"
    );
}

#[test]
fn a_silent_source_does_not_stall_other_rebuilds() {
    let mut fixture = fixture();
    fixture.apply(Fault::Pause { node: name(SOURCE), for_ms: Some(60_000) });
    let next_starts = fixture.run(|caller| async move {
        caller.env.spawn("client", keep_using(caller.clone(), Client::Reads(TARGET)));
        assert_eq!(rebuild(&caller, TARGET, order(&[0])).await.outcome(), PartOutcome::TooFewSources);
        let next = RebuildPartRequest { wait_ms_max: 2_100, ..order(&[]) };
        rebuild(&caller, TARGET, next).await.outcome() != PartOutcome::Busy
    });
    assert!(next_starts);
}
