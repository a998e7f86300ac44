//! Buggify points: rare but legal code paths. The seed enables some of them for a whole run, and each enabled
//! point fires at the configured rate. Points have independent random streams.

use super::node::NodeId;
use super::rng::TimedRng;
use super::stats::PointCount;
use mooseng_core::random::Rng;
use std::collections::BTreeMap;

struct Point {
    enabled: bool,
    count: PointCount,
    /// By node.
    rngs: Vec<TimedRng>,
}

pub(crate) struct Points {
    seed: u64,
    /// By the length of the name first, which saves most comparisons of text.
    points: BTreeMap<(usize, &'static str), Point>,
}

impl Points {
    pub(crate) fn new(seed: u64) -> Self {
        Self { seed, points: BTreeMap::new() }
    }

    /// Returns whether the point fires for this node now. `point_ppm` of all points are enabled, and an
    /// enabled point fires on `fire_ppm` of its calls.
    pub(crate) fn fires(
        &mut self,
        point: &'static str,
        node: NodeId,
        now: u64,
        point_ppm: u32,
        fire_ppm: u32,
    ) -> bool {
        let seed = self.seed;
        let state = self.points.entry((point.len(), point)).or_insert_with(|| Point {
            enabled: TimedRng::new(seed, point, 0, u64::MAX).chance(point_ppm),
            count: PointCount::default(),
            rngs: Vec::new(),
        });
        state.count.calls += 1;
        if !state.enabled {
            return false;
        }
        for index in state.rngs.len()..=node.0 as usize {
            state.rngs.push(TimedRng::new(seed, point, index as u64, 0));
        }
        let fires = state.rngs[node.0 as usize].at(now).chance(fire_ppm);
        state.count.fired += u64::from(fires);
        fires
    }

    pub(crate) fn counts(&self) -> BTreeMap<&'static str, PointCount> {
        self.points.iter().map(|((_, name), point)| (*name, point.count)).collect()
    }

    pub(crate) fn reset_counts(&mut self) {
        self.points.values_mut().for_each(|point| point.count = PointCount::default());
    }
}
