//! Medians, and bootstrap intervals of ratios. The same rounds always give the same interval.

use crate::Better;
use mooseng_core::random::mix;
use serde::Serialize;
use utoipa::ToSchema;

/// With fewer rounds, a bootstrap interval is far too narrow.
const ROUNDS_MIN: usize = 10;
const RESAMPLES: usize = 2_000;
/// The resamples on each side of a 99 % interval.
const TAIL: usize = RESAMPLES / 200;
/// Smaller differences also come from the placement of code and data in memory.
const MARGIN: f64 = 0.03;
const WARM_SPREAD_MAX: f64 = 0.05;

/// How many times as good as the baseline a target is. Above 1 is better, for times as well as for rates.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, ToSchema)]
pub struct Ratio {
    pub value: f64,
    /// The ends of the 99 % interval.
    pub low: f64,
    pub high: f64,
    pub difference: Difference,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Difference {
    Better,
    Worse,
    Unclear,
    TooFewRounds,
}

impl Difference {
    pub fn text(self) -> &'static str {
        match self {
            Self::Better => "better",
            Self::Worse => "worse",
            Self::Unclear => "no clear difference",
            Self::TooFewRounds => "too few rounds",
        }
    }

    pub fn is_clear(self) -> bool {
        matches!(self, Self::Better | Self::Worse)
    }
}

impl Ratio {
    /// Compares rounds that alternated. `None` if a value is zero.
    pub(crate) fn paired(baseline: &[f64], other: &[f64], better: Better) -> Option<Self> {
        let pairs = scores(baseline, better)?.into_iter().zip(scores(other, better)?);
        let gains: Vec<f64> = pairs.map(|(baseline, other)| other - baseline).collect();
        Some(Self::new(median(&gains), resampled_medians(&gains, 0), gains.len()))
    }

    /// Compares rounds of different runs.
    pub(crate) fn unpaired(baseline: &[f64], other: &[f64], better: Better) -> Option<Self> {
        let baseline = scores(baseline, better)?;
        let other = scores(other, better)?;
        let pairs = resampled_medians(&baseline, 0).into_iter().zip(resampled_medians(&other, 1));
        let gains = pairs.map(|(baseline, other)| other - baseline).collect();
        Some(Self::new(median(&other) - median(&baseline), gains, baseline.len().min(other.len())))
    }

    fn new(gain: f64, mut resampled: Vec<f64>, rounds: usize) -> Self {
        let low = resampled.select_nth_unstable_by(TAIL, f64::total_cmp).1.exp();
        let high = resampled.select_nth_unstable_by(RESAMPLES - 1 - TAIL, f64::total_cmp).1.exp();
        let difference = if rounds < ROUNDS_MIN {
            Difference::TooFewRounds
        } else if low > 1.0 + MARGIN {
            Difference::Better
        } else if high < 1.0 - MARGIN {
            Difference::Worse
        } else {
            Difference::Unclear
        };
        Self { value: gain.exp(), low, high, difference }
    }
}

/// Logarithms, with the sign that makes more better.
fn scores(values: &[f64], better: Better) -> Option<Vec<f64>> {
    if values.is_empty() || values.contains(&0.0) {
        return None;
    }
    let sign = if better == Better::Higher { 1.0 } else { -1.0 };
    Some(values.iter().map(|value| sign * value.ln()).collect())
}

fn resampled_medians(values: &[f64], seed: u64) -> Vec<f64> {
    let mut counter = seed << 32;
    let mut resample = values.to_vec();
    let draw = |_| {
        resample.fill_with(|| {
            counter += 1;
            values[mix(counter) as usize % values.len()]
        });
        median_in_place(&mut resample)
    };
    (0..RESAMPLES).map(draw).collect()
}

/// Zero if there are no values.
pub(crate) fn median(values: &[f64]) -> f64 {
    if values.is_empty() { 0.0 } else { median_in_place(&mut values.to_vec()) }
}

fn median_in_place(values: &mut [f64]) -> f64 {
    values.sort_unstable_by(f64::total_cmp);
    values[(values.len() - 1) / 2].midpoint(values[values.len() / 2])
}

pub(crate) fn min(values: &[f64]) -> f64 {
    values.iter().copied().reduce(f64::min).unwrap_or(0.0)
}

pub(crate) fn max(values: &[f64]) -> f64 {
    values.iter().copied().reduce(f64::max).unwrap_or(0.0)
}

/// Whether three consecutive rounds have agreed.
pub(crate) fn is_warm(values: &[f64]) -> bool {
    values.windows(3).any(|three| max(three) <= min(three) * (1.0 + WARM_SPREAD_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn difference(other: &[f64], better: Better) -> Option<Difference> {
        Ratio::paired(&[100.0; 10], other, better).map(|ratio| ratio.difference)
    }

    #[test]
    fn a_difference_needs_ten_rounds_beyond_the_margin() {
        assert_eq!(difference(&[104.0; 10], Better::Higher), Some(Difference::Better));
        assert_eq!(difference(&[104.0; 10], Better::Lower), Some(Difference::Worse));
        assert_eq!(difference(&[102.0; 10], Better::Higher), Some(Difference::Unclear));
        assert_eq!(difference(&[200.0; 9], Better::Higher), Some(Difference::TooFewRounds));
        assert_eq!(difference(&[0.0; 10], Better::Lower), None);
    }

    #[test]
    fn the_interval_of_a_large_sample_agrees_with_the_sign_test() {
        let other: Vec<f64> = (1..=100).map(f64::from).collect();
        let ratio = Ratio::paired(&[1.0; 100], &other, Better::Higher).unwrap();
        assert!((ratio.low - 37.0).abs() <= 2.0 && (ratio.high - 64.0).abs() <= 2.0, "{ratio:?}");
    }
}
