//! Cuts the power at every disk operation, and checks that acknowledged operations are durable.

use super::workload::{Expected, config, formatted, run_round, spinning_config};
use crate::StoreConfig;
use crate::testing::{Faults, MachineEnd};
use mooseng_core::random::{Rng, stream};

const SEEDS: u64 = 100;

/// Tries every crash point of a small workload, with several resulting disk states for each.
#[test]
fn a_crash_anywhere_loses_nothing_acknowledged() {
    crash_anywhere(config());
}

#[test]
fn a_crash_anywhere_loses_nothing_on_a_spinning_disk() {
    crash_anywhere(spinning_config());
}

fn crash_anywhere(config: StoreConfig) {
    let baseline = formatted(1, &config);
    assert_eq!(
        run_round(&baseline, &Expected::default(), &config, 1, 20, Faults::default()),
        MachineEnd::Done(())
    );
    let (operations, _) = baseline.operations();
    assert!(operations > 100, "the workload does {operations} disk operations");
    for crash_at in 0..operations {
        for seed in 0..3 {
            let expected = Expected::default();
            let machine = formatted(1, &config);
            let faults = Faults { crash_at: Some(crash_at), ..Faults::default() };
            assert_eq!(run_round(&machine, &expected, &config, 1, 20, faults), MachineEnd::Crashed);
            let machine = machine.copy(seed);
            machine.lose_power();
            assert_eq!(
                run_round(&machine, &expected, &config, 2, 0, Faults::default()),
                MachineEnd::Done(())
            );
        }
    }
}

/// Random sequences of power cuts, restarts and failed syncs, with varied settings.
#[test]
fn repeated_crashes_lose_nothing_acknowledged() {
    let mut halts = 0;
    for seed in 0..SEEDS {
        let mut rng = stream(seed, "crashes", 0, 0);
        let mut config = config();
        config.sector_bytes = *rng.pick(&[512, 4_096]);
        config.segment_bytes = *rng.pick(&[16_384, 32_768, 65_536]);
        config.batch_bytes_max = *rng.pick(&[1, 5_000, 20_000]);
        config.needed_percent_max = *rng.pick(&[20, 50, 90]);
        let expected = Expected::default();
        let machine = formatted(seed, &config);
        for round in 0..6 {
            // In odd seeds, the kind of the disk changes.
            let StoreConfig { writes_zeros, punch_above_bytes, caches_tables, .. } =
                if seed % 2 == 1 && round != 3 { spinning_config() } else { StoreConfig::default() };
            config = StoreConfig { writes_zeros, punch_above_bytes, caches_tables, ..config };
            let faults = Faults {
                crash_at: (rng.below(5) > 0).then(|| rng.below(300)),
                fail_sync_at: (rng.below(4) == 0).then(|| rng.below(40)),
                buggify: *rng.pick(&[0, 100_000]),
            };
            let steps = rng.between(1, 30);
            let end = run_round(&machine, &expected, &config, rng.word(), steps, faults);
            halts += u64::from(matches!(end, MachineEnd::Halted(_)));
            if rng.below(4) > 0 {
                machine.lose_power();
            }
        }
        assert_eq!(
            run_round(&machine, &expected, &config, 1, 0, Faults::default()),
            MachineEnd::Done(()),
            "seed {seed}"
        );
    }
    assert!(halts > SEEDS / 8, "{halts} failed syncs");
}
