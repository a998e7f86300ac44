//! The bucket of the first region: its faults, and the oracle `bucket`. The operator of stages sends slices there, and
//! the other workloads check their bytes.
//!
//! G8: each slice in the bucket has its object, and in the end no other object is left.

use super::{Selected, Workload};
use crate::servers::CLUSTER;
use crate::{CONVERGE_STEP, ClusterRun};
use futures::FutureExt;
use mooseng_chunk::{BucketConfig, BucketIdentity, BucketList};
use mooseng_core::env::Env;
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::random::{self, Rng};
use mooseng_meta_state::{SliceState, State};
use mooseng_sim_machine::bucket::{Outage, SimBucket};
use mooseng_sim_machine::lock;
use mooseng_sim_model::contents::MARKER;
use mooseng_sim_oracle::tiers::{BUCKET, SEALED};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub(crate) const LABEL: &str = "cloud";
/// Max time until a listing has found the last late put.
const COLLECT_MAX: Duration = Duration::from_secs(40);

#[derive(Clone)]
pub(crate) struct RunBucket {
    store: Arc<SimBucket>,
    identity: BucketIdentity,
}

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    run.chunk_servers.bucket.clone().map(|bucket| Box::new(bucket) as _)
}

impl RunBucket {
    pub(crate) fn new(seed: u64) -> Self {
        let store = Arc::new(SimBucket::new(seed));
        let label = LABEL.parse().expect("a valid label");
        let drawn = BucketIdentity::draw(CLUSTER, label, &mut random::stream(seed, "bucket identity", 0, 0));
        let claimed = drawn.claim(&*store.objects).now_or_never().expect("memory answers at once");
        Self { store, identity: claimed.expect("the bucket is empty") }
    }

    pub(crate) fn number(&self) -> ServerId {
        self.identity.number()
    }

    /// The buckets of one process.
    pub(crate) fn list(&self, env: &Env) -> BucketList {
        let list = BucketList::default();
        let url = "s3://simulated".to_owned();
        list.set(vec![BucketConfig {
            identity: self.identity.clone(),
            url,
            bucket: self.store.connect(env),
        }]);
        list
    }

    /// The slices that have an object.
    pub(crate) fn slices(&self) -> BTreeSet<SliceId> {
        let slice = |name: &String| {
            let (_, digits) = name.strip_prefix("parts/")?.split_once('/')?;
            SliceId::from_raw(u64::from_str_radix(digits, 16).ok()?)
        };
        lock(&self.store.objects.0).keys().filter_map(slice).collect()
    }

    fn check_objects(&self, run: &ClusterRun<'_>) {
        for (name, (bytes, _)) in lock(&self.store.objects.0).iter() {
            if bytes.windows(MARKER.len()).any(|window| window == MARKER) {
                run.record.fail(SEALED.0, SEALED.1, format!("the bucket has contents of a file in {name}"));
            }
        }
        let stored = self.slices();
        let missing = lock(&run.record.states).values().find_map(|state| {
            let mut expected = state.data.slices_on(self.number(), None);
            expected.find(|slice| state.layout.owns_slot(slice.slot()) && !stored.contains(slice))
        });
        if let Some(slice) = missing
            && run.record.has_one_history()
        {
            run.record.fail(BUCKET.0, BUCKET.1, format!("{slice:?} is in the bucket, but has no object"));
        }
    }

    fn find_needless(&self, run: &ClusterRun<'_>) -> Option<SliceId> {
        let states = lock(&run.record.states);
        let needs = |state: &State, slice| {
            matches!(state.slice_state(slice), SliceState::Live | SliceState::Pending(_))
        };
        self.slices().into_iter().find(|slice| !states.values().any(|state| needs(state, *slice)))
    }
}

impl Workload for RunBucket {
    /// Single failures are normal for an object store, so they outlast the faults.
    fn start(&mut self, run: &mut ClusterRun<'_>) {
        let rng = &mut random::stream(run.plan.seed, "bucket faults", 0, 0);
        self.store.set_failures(*rng.pick(&[30_000, 150_000, 150_000]));
        let now = run.sim.now();
        let span_ms = run.faults_end.since(now).as_millis() as u64;
        for _ in 0..run.plan.faults.len().min(rng.below(3) as usize) {
            let start = now + Duration::from_millis(rng.between(0, span_ms));
            let end = run.faults_end.min(start + Duration::from_millis(rng.between(200, 6_000)));
            let outage = *rng.pick(&[Outage::Refused, Outage::Hung, Outage::Denied, Outage::Empty]);
            self.store.add_outage(start..end, outage);
        }
    }

    fn heal(&mut self, run: &mut ClusterRun<'_>) {
        self.check_objects(run);
    }

    fn check(&mut self, run: &mut ClusterRun<'_>) {
        self.check_objects(run);
        self.store.set_failures(0);
        self.store.finish_puts(None);
        if !run.record.has_one_history() {
            return;
        }
        run.wait_until(COLLECT_MAX, CONVERGE_STEP, |run| self.find_needless(run).is_none());
        if let Some(slice) = self.find_needless(run) {
            run.record.fail(
                BUCKET.0,
                BUCKET.1,
                format!("the object of {slice:?} stays, but the slice is gone"),
            );
        }
        self.check_objects(run);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::ClusterId;

    #[test]
    fn a_prefix_belongs_to_one_cluster_and_one_label() {
        let RunBucket { store, identity } = RunBucket::new(1);
        let claim = |cluster, label: &str| {
            let drawn = BucketIdentity { cluster, label: label.parse().unwrap(), token: "new".to_owned() };
            drawn.claim(&*store.objects).now_or_never().unwrap()
        };
        assert_eq!(claim(CLUSTER, LABEL), Ok(identity));
        assert!(claim(ClusterId(CLUSTER.0 + 1), LABEL).unwrap_err().contains("another cluster"));
        assert!(claim(CLUSTER, "other").unwrap_err().contains("has the label cloud"));
        assert_eq!(Vec::from_iter(lock(&store.objects.0).keys().cloned()), ["identity"]);
        *lock(&store.objects.0) = [("parts/1".to_owned(), Default::default())].into();
        assert!(claim(CLUSTER, LABEL).unwrap_err().contains("has parts"));
    }
}
