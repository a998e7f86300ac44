//! Chooses the bucket for a new slice, and the chunk server for each call to a bucket. Pure.

use mooseng_core::env::Address;
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::label::Label;
use mooseng_core::time::Instant;
use mooseng_net::buckets::{ListedBuckets, bucket_of};
use std::collections::BTreeMap;
use std::time::Duration;

/// A call to a bucket gets so many times as long as one to flash.
pub(super) const TIMEOUT_FACTOR: u32 = 10;
/// How long a server is tried last after a call has failed.
const SUSPECT_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct BucketTable {
    listed: ListedBuckets,
    /// With the last servers of the buckets that are not listed now. A new leader lists none.
    known: ListedBuckets,
    /// When a call last failed, by bucket and server.
    failures: BTreeMap<(ServerId, ServerId), Instant>,
}

impl BucketTable {
    pub(super) fn update(&mut self, listed: ListedBuckets) {
        self.known.extend(listed.clone());
        self.listed = listed;
    }

    pub(super) fn bucket_for(&self, pool: Option<Label>) -> Option<ServerId> {
        bucket_of(&self.listed, pool)
    }

    /// If all servers have failed, they take turns.
    pub(super) fn server_for(
        &self,
        bucket: ServerId,
        slice: SliceId,
        now: Instant,
    ) -> Option<(ServerId, Address)> {
        let failure =
            |server| self.failures.get(&(bucket, server)).filter(|at| now.since(**at) < SUSPECT_TIME);
        self.known.get(&bucket)?.choose(slice.raw(), failure)
    }

    pub(super) fn has_server(&self, server: ServerId, address: &Address) -> bool {
        self.known.values().any(|bucket| bucket.servers.get(&server) == Some(address))
    }

    pub(super) fn failed(&mut self, bucket: ServerId, server: ServerId, now: Instant) {
        self.failures.insert((bucket, server), now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_net::buckets::ListedBucket;

    #[test]
    fn calls_avoid_a_failed_server_and_survive_an_election() {
        let bucket = ServerId::of_bucket("token");
        let label = "cloud".parse().unwrap();
        let servers =
            [1, 2].map(|number| (ServerId(number), Address::new(format!("chunk-{number}:1")))).into();
        let mut table = BucketTable::default();
        table.update([(bucket, ListedBucket { label, servers })].into());
        let slice = SliceId::from_raw(7).unwrap();
        assert_eq!([label, Label::HDD].map(|pool| table.bucket_for(Some(pool))), [Some(bucket), None]);
        table.update(ListedBuckets::new());
        assert_eq!(table.bucket_for(Some(label)), None);
        let [first, second, third] = [1, 2, 3].map(Instant::from_nanos).map(|now| {
            let (server, _) = table.server_for(bucket, slice, now).unwrap();
            table.failed(bucket, server, now);
            server
        });
        assert!(first != second && first == third);
    }
}
