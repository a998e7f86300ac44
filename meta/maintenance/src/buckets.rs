//! The buckets, as a leader knows them from heartbeats. Pure, and not replicated.
//!
//! A bucket supplies its own redundancy and is never lost. So repair and the counts of slices take it for alive, and an
//! outage shows only in [`BucketRegistry::health`].

mod listing;

pub use listing::{ListingSchedule, Position, split_listing};

use mooseng_core::env::Address;
use mooseng_core::id::ServerId;
use mooseng_core::label::Label;
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use mooseng_net::buckets::{
    BUCKETS_MAX, DAMAGED_OBJECTS_MAX, ListedBucket, ListedBuckets, TEXT_BYTES_MAX, bucket_of,
};
use mooseng_net::proto::buckets::{BucketAccess, BucketHealth, BucketReport, BucketServerHealth};
use std::collections::BTreeMap;

/// One chunk server's last report about one bucket.
#[derive(Clone, Debug)]
struct Heard {
    bucket: ServerId,
    label: Label,
    url: String,
    access: BucketAccess,
    address: Address,
    /// When the server counts as silent.
    expires: Instant,
}

#[derive(Clone, Debug, Default)]
pub struct BucketRegistry {
    /// In the root group, by chunk server.
    heard: BTreeMap<ServerId, Vec<Heard>>,
    /// In the other groups.
    pub adopted: ListedBuckets,
}

impl BucketRegistry {
    /// Replaces the reports of a chunk server. Returns those that are valid and that an operator has asked for, with
    /// the numbers of their buckets.
    pub fn record<'a>(
        &mut self,
        root: &State,
        server: ServerId,
        address: &str,
        reports: &'a [BucketReport],
        expires: Instant,
    ) -> Vec<(ServerId, &'a BucketReport)> {
        self.heard.remove(&server);
        let mut valid = Vec::new();
        for report in reports.iter().take(BUCKETS_MAX) {
            let (Ok(label), Some(access)) = (report.label.parse(), report.access.clone()) else { continue };
            let bucket = ServerId::of_bucket(&report.token);
            if !root.disks.may_serve_bucket(server, label, bucket) {
                continue;
            }
            let is_line = |text: &str| text.len() <= TEXT_BYTES_MAX && !text.contains(char::is_control);
            if is_line(&report.url) && is_line(&access.error) && report.damaged.len() <= DAMAGED_OBJECTS_MAX {
                let url = report.url.clone();
                let heard = Heard { bucket, label, url, access, address: Address::new(address), expires };
                self.heard.entry(server).or_default().push(heard);
                valid.push((bucket, report));
            }
        }
        valid
    }

    fn all(&self) -> impl Iterator<Item = (ServerId, &Heard)> {
        self.heard.iter().flat_map(|(server, all)| all.iter().map(|heard| (*server, heard)))
    }

    pub fn listed(&self, now: Instant) -> ListedBuckets {
        let mut listed = self.adopted.clone();
        for (server, heard) in
            self.all().filter(|(_, heard)| now < heard.expires && heard.access.state().is_usable())
        {
            let new = ListedBucket { label: heard.label, servers: BTreeMap::new() };
            listed.entry(heard.bucket).or_insert(new).servers.insert(server, heard.address.clone());
        }
        listed
    }

    /// Can rewrites reach a bucket with this label?
    pub fn is_served(&self, label: Option<Label>, now: Instant) -> bool {
        bucket_of(&self.listed(now), label).is_some()
    }

    /// A chunk server that can reach the bucket. Repeated calls try all of them.
    pub fn server_of(&self, bucket: ServerId, now: Instant) -> Option<(ServerId, Address)> {
        self.listed(now).get(&bucket)?.choose(now.as_nanos(), |_| ())
    }

    /// The buckets that were reported, and those with slices of this group. `damaged` is left at 0.
    pub fn health(&self, state: &State, now: Instant) -> Vec<BucketHealth> {
        let new = |bucket: ServerId| BucketHealth {
            bucket: bucket.0,
            objects: state.data.parts_digest(bucket).parts,
            bytes: state.data.part_bytes(bucket),
            ..BucketHealth::default()
        };
        let used = state.data.servers_with_parts().filter(|server| server.is_bucket());
        let mut all = BTreeMap::from_iter(used.map(|bucket| (bucket, new(bucket))));
        for (server, heard) in self.all() {
            let health = all.entry(heard.bucket).or_insert_with(|| new(heard.bucket));
            if health.servers.is_empty() {
                health.label = heard.label.to_string();
                health.url.clone_from(&heard.url);
            }
            // An operator may have removed it since its last heartbeat.
            if now < heard.expires && state.disks.may_serve_bucket(server, heard.label, heard.bucket) {
                let access = Some(heard.access.clone());
                health.servers.push(BucketServerHealth {
                    server: server.0,
                    address: heard.address.to_string(),
                    access,
                });
            }
        }
        all.into_values().collect()
    }
}

/// Adds another group's counts to the root group's report.
pub(crate) fn add_health(total: &mut Vec<BucketHealth>, share: &[BucketHealth]) {
    for share in share {
        let Some(sum) = total.iter_mut().find(|sum| sum.bucket == share.bucket) else {
            total.push(share.clone());
            continue;
        };
        sum.objects = sum.objects.saturating_add(share.objects);
        sum.bytes = sum.bytes.saturating_add(share.bytes);
        sum.damaged = sum.damaged.saturating_add(share.damaged);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_meta_state::StateConfig;
    use mooseng_meta_state::command::{ClassCommand, CommandKind};
    use mooseng_meta_state::fixtures::{apply_next, at_second};
    use mooseng_net::proto::buckets::BucketState;

    #[test]
    fn only_the_named_servers_serve_a_label_and_only_with_its_bucket() {
        let mut root = State::new(StateConfig::default());
        let label = "cloud".parse().unwrap();
        let order = ClassCommand::AddBucket {
            label,
            bucket: ServerId::of_bucket("real"),
            servers: [ServerId(1)].into(),
        };
        apply_next(&mut root, CommandKind::Classes(order));
        for (server, token, counts) in
            [(1, "real", true), (1, "own", false), (2, "own", false), (2, "real", false)]
        {
            let access = Some(BucketAccess { state: BucketState::Serving.into(), ..Default::default() });
            let reports =
                [BucketReport { token: token.into(), label: "cloud".into(), access, ..Default::default() }];
            let mut registry = BucketRegistry::default();
            let accepted = registry.record(&root, ServerId(server), "a:1", &reports, at_second(3));
            assert_eq!(accepted.len(), usize::from(counts), "{server} with {token}");
            assert_eq!(registry.is_served(Some(label), at_second(1)), counts);
            let mut later = root.clone();
            let removal = ClassCommand::RemoveBucket { label, servers: [ServerId(server)].into() };
            apply_next(&mut later, CommandKind::Classes(removal));
            assert!(registry.health(&later, at_second(1)).iter().all(|bucket| bucket.servers.is_empty()));
        }
    }
}
