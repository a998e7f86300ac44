//! The order of the rounds of one benchmark: a warm-up, then the targets in turns. It knows no clock and no target.

use crate::benchmarks::Figure;
use crate::error::ensure;
use crate::profile::Sizes;
use crate::run::is_plausible;
use crate::statistics::is_warm;
use crate::{Measurement, Result, Round};

/// One round on one target.
#[derive(Clone, Copy)]
pub(crate) struct Turn {
    pub(crate) target: u32,
    /// Counts from zero, and again after the warm-up.
    pub(crate) round: u32,
    pub(crate) is_warm_up: bool,
}

pub(crate) struct Sample {
    pub(crate) figures: Vec<Figure>,
    /// Without a value.
    pub(crate) resources: Round,
}

/// All targets warm up for equally many rounds, so that they hold equally much when the measurement starts.
pub(crate) fn measure(
    benchmark: &str,
    targets: &[u32],
    sizes: Sizes,
    mut run: impl FnMut(Turn) -> Result<Sample>,
) -> Result<Vec<Measurement>> {
    let mut measurements = Vec::new();
    let mut order = targets.to_vec();
    let mut run_all = |measurements: &mut Vec<Measurement>, round, is_warm_up| -> Result<()> {
        for &target in &order {
            record(measurements, benchmark, target, run(Turn { target, round, is_warm_up })?)?;
        }
        // ABBA: a steady drift, and any advantage of going first, cancel out.
        order.reverse();
        Ok(())
    };
    for round in 0..sizes.warm_ups_max {
        run_all(&mut measurements, round, true)?;
        if measurements.iter().all(|measurement| is_warm(&measurement.values())) {
            break;
        }
    }
    for measurement in &mut measurements {
        measurement.stable = is_warm(&measurement.values());
        measurement.rounds.clear();
    }
    for round in 0..sizes.rounds {
        run_all(&mut measurements, round, false)?;
    }
    if sizes.warm_ups_max == 0 {
        for measurement in &mut measurements {
            measurement.stable = is_warm(&measurement.values());
        }
    }
    let are_complete =
        measurements.iter().all(|measurement| measurement.rounds.len() == sizes.rounds as usize);
    ensure(are_complete, format_args!("{benchmark}: the rounds have different figures"))?;
    Ok(measurements)
}

fn record(measurements: &mut Vec<Measurement>, benchmark: &str, target: u32, sample: Sample) -> Result<()> {
    for Figure { name, unit, better, value } in sample.figures {
        let name = if name.is_empty() { benchmark.to_owned() } else { format!("{benchmark}/{name}") };
        ensure(is_plausible(value), format_args!("{name}: {value} {unit} is not a possible result"))?;
        let round = Round { value, ..sample.resources };
        match measurements
            .iter_mut()
            .find(|measurement| measurement.name == name && measurement.target == target)
        {
            Some(measurement) => measurement.rounds.push(round),
            None => measurements.push(Measurement {
                name,
                unit: unit.to_owned(),
                better,
                target,
                stable: false,
                rounds: vec![round],
            }),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Comparison, Difference, Profile, Run, testing};
    use mooseng_core::random::{Rng, stream};

    fn measure_rates(mut rate: impl FnMut(Turn) -> f64) -> Vec<Measurement> {
        let sample = |turn| {
            Ok(Sample { figures: vec![Figure::higher("ops/s", rate(turn))], resources: Round::default() })
        };
        measure("create", &[0, 1], Profile::Quick.sizes(), sample).unwrap()
    }

    /// This machine starts cold, loses 2 % of its speed in each turn, and has up to 8 % of noise.
    fn on_a_noisy_machine(seed: u64, speeds: [f64; 2]) -> Difference {
        let mut rng = stream(seed, "noise", 0, 0);
        let mut turns = 0;
        let measurements = measure_rates(|turn| {
            turns += 1;
            let machine = if turns < 4 { 0.1 } else { 0.98_f64.powi(turns) };
            speeds[turn.target as usize] * machine * rng.between(920, 1_080) as f64
        });
        Comparison::within(&Run { measurements, ..testing::run(1, 1.0) }).rows[0].ratio(1).unwrap().difference
    }

    #[test]
    fn equal_targets_never_differ_and_a_slower_one_always_does() {
        for seed in 0..20 {
            assert_eq!(on_a_noisy_machine(seed, [1.0, 1.0]), Difference::Unclear, "seed {seed}");
            assert_eq!(on_a_noisy_machine(seed, [1.0, 0.8]), Difference::Worse, "seed {seed}");
        }
    }

    #[test]
    fn targets_alternate_after_three_rounds_agree() {
        let mut order = String::new();
        let measurements = measure_rates(|turn| {
            let letter = ['a', 'b'][turn.target as usize];
            order.push(if turn.is_warm_up { letter } else { letter.to_ascii_uppercase() });
            if order == "ab" { 50.0 } else { 100.0 }
        });
        assert_eq!(order, "abba".repeat(2) + &"ABBA".repeat(5));
        assert!(
            measurements.iter().all(|measurement| measurement.stable && measurement.values() == [100.0; 10])
        );
    }

    #[test]
    fn a_target_whose_rounds_never_agree_is_unstable() {
        let measurements = measure_rates(|turn| f64::from(100 + 6 * turn.target * (turn.round % 2)));
        assert_eq!([measurements[0].stable, measurements[1].stable], [true, false]);
    }
}
