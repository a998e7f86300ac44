//! Cuts the power during puts and deletes, and checks that acknowledged operations are durable.

use crate::fixture::{Fixture, bytes, name, part};
use mooseng_core::env::sleep;
use mooseng_core::random::{Rng, stream};
use mooseng_net::proto::chunk::PartOutcome;
use mooseng_sim_machine::Fault;
use std::collections::BTreeMap;
use std::time::Duration;

const SEEDS: u64 = 12;

#[derive(Clone, Copy, Default, Debug)]
struct ExpectedPart {
    may_exist: bool,
    must_exist: bool,
}

#[test]
fn acknowledged_operations_survive_power_cuts() {
    let mut acknowledged = 0;
    for seed in 0..SEEDS {
        let mut fixture = Fixture::new(seed, 1);
        let mut rng = stream(seed, "power cuts", 0, 0);
        let mut expected: BTreeMap<u64, ExpectedPart> = BTreeMap::new();
        for round in 0..5_u64 {
            let fault = Fault::Crash { node: name(1), restart_ms: Some(50) };
            let after = Duration::from_millis(rng.between(5, 400));
            let control = fixture.sim.control().clone();
            expected = fixture.run(move |caller| async move {
                check(&caller, &expected).await;
                let mut rng = stream(seed, "work", round, 0);
                let cut = async {
                    sleep(&caller.env, after).await;
                    control.apply(&fault).unwrap();
                };
                let work = async {
                    for turn in 0..25 {
                        let number = round * 100 + turn + 1;
                        let length = *rng.pick(&[10, 3_000, 9_000, 30_000]);
                        let part = part(number, 0);
                        expected.insert(number, ExpectedPart { may_exist: true, must_exist: false });
                        if let Ok(outcome) = caller.put(1, part, bytes(part, length)).await {
                            assert_eq!(outcome, PartOutcome::Done);
                            expected.insert(number, ExpectedPart { may_exist: true, must_exist: true });
                        }
                        if rng.below(3) == 0 {
                            let gone = rng.between(1, number);
                            if let Some(expected) = expected.get_mut(&gone) {
                                expected.must_exist = false;
                                let (client, request) = (caller.client(1), request(gone));
                                expected.may_exist =
                                    client.delete(&request, caller.deadline()).await.is_err();
                            }
                        }
                    }
                };
                futures::future::join(cut, work).await;
                expected
            });
        }
        acknowledged += expected.values().filter(|expected| expected.must_exist).count();
        fixture.run(move |caller| async move { check(&caller, &expected).await });
    }
    assert!(acknowledged > 300, "{acknowledged} parts");
}

fn request(number: u64) -> mooseng_net::proto::chunk::DeletePartsRequest {
    let part = part(number, 0);
    let name = mooseng_net::proto::chunk::PartName { slice: part.slice.raw(), index: 0, incarnation: 0 };
    mooseng_net::proto::chunk::DeletePartsRequest { server: 1, parts: vec![name], ..Default::default() }
}

async fn check(caller: &crate::fixture::Caller, expected: &BTreeMap<u64, ExpectedPart>) {
    for (number, expected) in expected {
        let part = part(*number, 0);
        let read = loop {
            match caller.read(1, part, 0, 1 << 20).await {
                Ok(read) => break read,
                Err(_) => sleep(&caller.env, Duration::from_millis(20)).await,
            }
        };
        match read {
            Ok(data) => {
                assert!(expected.may_exist, "deleted part {number} reappeared");
                assert_eq!(data, bytes(part, data.len()), "part {number} has wrong contents");
            }
            Err(outcome) => {
                assert_eq!(outcome, PartOutcome::Absent, "part {number}");
                assert!(!expected.must_exist, "part {number} was lost");
            }
        }
    }
}
