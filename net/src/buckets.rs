//! What callers know about a bucket, and how they choose one of its chunk servers. Pure.

use crate::proto::buckets::{BucketAccess, BucketServerHealth, BucketState};
use mooseng_core::env::Address;
use mooseng_core::fields;
use mooseng_core::id::ServerId;
use mooseng_core::label::Label;
use mooseng_core::random::mix;
use std::collections::BTreeMap;

/// Max buckets of one chunk server.
pub const BUCKETS_MAX: usize = 16;
/// Max damaged objects in one report.
pub const DAMAGED_OBJECTS_MAX: usize = 16;
/// Max length of a URL or an error in a report.
pub const TEXT_BYTES_MAX: usize = 300;

/// The buckets that at least one chunk server can reach.
pub type ListedBuckets = BTreeMap<ServerId, ListedBucket>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedBucket {
    pub label: Label,
    pub servers: BTreeMap<ServerId, Address>,
}

fields!(struct ListedBucket { label, servers });

/// The bucket that takes the slices of a pool. While a label passes to another bucket, two may have it, and neither does.
pub fn bucket_of(buckets: &ListedBuckets, pool: Option<Label>) -> Option<ServerId> {
    let mut labelled = buckets.iter().filter(|(_, listed)| Some(listed.label) == pool);
    let (bucket, _) = labelled.next()?;
    labelled.next().is_none().then_some(*bucket)
}

impl ListedBucket {
    /// The server with the least `penalty`. Among equals, `hash` decides.
    pub fn choose<T: Ord>(&self, hash: u64, penalty: impl Fn(ServerId) -> T) -> Option<(ServerId, Address)> {
        let best =
            self.servers.iter().min_by_key(|(server, _)| (penalty(**server), mix(hash ^ mix(server.0))));
        best.map(|(server, address)| (*server, address.clone()))
    }
}

impl BucketState {
    /// Whether callers should use a server in this state.
    pub fn is_usable(self) -> bool {
        matches!(self, Self::Serving | Self::Failing)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Unspecified => "connecting",
            Self::Serving => "serving",
            Self::Failing => "failing",
            Self::Unreachable => "unreachable",
            Self::Denied => "denied",
            Self::Unidentified => "unidentified",
        }
    }
}

impl BucketAccess {
    pub fn describe(&self) -> String {
        match self.state() {
            BucketState::Unspecified => "the first request is under way".to_owned(),
            BucketState::Serving => "it answers".to_owned(),
            BucketState::Failing => self.error.clone(),
            BucketState::Unreachable => format!("it is unreachable ({})", self.error),
            BucketState::Denied => format!("it refuses the secret ({})", self.error),
            BucketState::Unidentified => "its object `identity` is missing, or is another one".to_owned(),
        }
    }
}

impl BucketServerHealth {
    pub fn state(&self) -> BucketState {
        self.access.as_ref().map_or(BucketState::Unspecified, BucketAccess::state)
    }
}
