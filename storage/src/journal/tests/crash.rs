//! Power loss at any disk operation must not lose acknowledged records.

use super::workload::{Expected, Round, config, formatted, reopen, run_round};
use crate::journal::Tail;
use crate::testing::{Faults, MachineEnd};
use mooseng_core::random::{Rng, stream};
use mooseng_core::sync::Mutex;

const SEEDS: u64 = 120;

fn round(seed: u64) -> Round {
    Round { seed, streams: 2, calls: 6, resolve_tail: false, release: true }
}

/// Tries every crash point of a small workload, each with several resulting disk states.
#[test]
fn a_crash_anywhere_loses_nothing_acknowledged() {
    let config = config();
    let whole = formatted(1, &config);
    run_round(&whole, &Mutex::default(), &config, round(1), Faults::default());
    let (operations, _) = whole.operations();
    assert!(operations > 40, "the workload does {operations} disk operations");
    for crash_at in 0..operations {
        for seed in 0..6 {
            let expected = Mutex::new(Expected::default());
            let machine = formatted(1, &config);
            let faults = Faults { crash_at: Some(crash_at), ..Faults::default() };
            assert_eq!(run_round(&machine, &expected, &config, round(1), faults), MachineEnd::Crashed);
            let machine = machine.copy(seed);
            machine.lose_power();
            let recovered = reopen(&machine, &config);
            expected.lock().check(&recovered);
            assert_eq!(recovered.tail, Tail::Clean, "crash at {crash_at}, seed {seed}");
        }
    }
}

#[test]
#[should_panic(expected = "Ambiguous")]
fn these_crashes_tear_writes() {
    mooseng_core::plant::activate(Some("torn-write-is-uncertain"));
    a_crash_anywhere_loses_nothing_acknowledged();
}

/// Random sequences of power losses, restarts and failed syncs, under varied limits, with and without
/// resolving the tail in between.
#[test]
fn repeated_crashes_lose_nothing_acknowledged() {
    let mut halts = 0;
    for seed in 0..SEEDS {
        let mut rng = stream(seed, "crashes", 0, 0);
        let mut config = config();
        config.sector_bytes = *rng.pick(&[512, 4_096]);
        config.segment_bytes = *rng.pick(&[8_192, 16_384, 65_536]);
        config.batch_bytes_max = *rng.pick(&[1, 1_000, 10_000]);
        let expected = Mutex::new(Expected::default());
        let machine = formatted(seed, &config);
        for _ in 0..6 {
            let round = Round {
                seed: rng.word(),
                streams: rng.between(1, 5),
                calls: rng.between(1, 30),
                resolve_tail: rng.below(2) == 0,
                release: rng.below(2) == 0,
            };
            let faults = Faults {
                crash_at: (rng.below(5) > 0).then(|| rng.below(150)),
                fail_sync_at: (rng.below(4) == 0).then(|| rng.below(30)),
                buggify: *rng.pick(&[0, 100_000]),
            };
            let end = run_round(&machine, &expected, &config, round, faults);
            if let MachineEnd::Done(Tail::Damaged { at, proven, why }) = end {
                panic!("seed {seed}: crash reported as damage: {at} {proven} {why}")
            }
            halts += u64::from(matches!(end, MachineEnd::Halted(_)));
            if rng.below(4) > 0 {
                machine.lose_power();
            }
        }
        let recovered = reopen(&machine, &config);
        expected.lock().check(&recovered);
    }
    assert!(halts > SEEDS / 4, "{halts} failed syncs");
}
