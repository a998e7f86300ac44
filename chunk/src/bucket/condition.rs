//! How a chunk server fares with a bucket, by the results of its requests. Pure.

use mooseng_core::env::BucketError;
use mooseng_core::id::SliceId;
use mooseng_core::time::Instant;
use mooseng_net::buckets::{DAMAGED_OBJECTS_MAX, TEXT_BYTES_MAX};
use mooseng_net::proto::buckets::{BucketAccess, BucketState};
use std::collections::BTreeMap;
use std::time::Duration;

/// The pause between two checks of the identity, while no request fails. Providers charge for each.
const CHECK_PAUSE: Duration = Duration::from_secs(10);
/// An object store fails a request now and then. So many failures in a row are a fault.
const FAILURES_MIN: u32 = 3;
/// A fault is forgotten if no request of its kind has followed for this long.
const FAULT_KEPT: Duration = Duration::from_secs(3_600);
/// Damage is reported for longer than an election takes.
const DAMAGE_KEPT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Request {
    /// A read of the identity. It counts as absent if it is another one.
    Check,
    Put,
    Delete,
    List,
    Read,
}

/// The failures of one kind of request since its last success.
struct Failures {
    count: u32,
    last: BucketError,
    at: Instant,
}

#[derive(Default)]
pub(super) struct Condition {
    /// When a check last succeeded.
    checked: Option<Instant>,
    failures: BTreeMap<Request, Failures>,
    damaged: BTreeMap<SliceId, Instant>,
    requests: u64,
    errors: u64,
    /// A lifecycle rule deletes or archives the objects.
    pub(super) expires: bool,
}

impl Condition {
    pub(super) fn on_result(&mut self, request: Request, error: Option<&BucketError>, now: Instant) {
        self.requests += 1;
        let earlier = self.failures.remove(&request).map_or(0, |failures| failures.count);
        match (request, error) {
            (Request::Check, None) => {
                self.checked = Some(now);
                // An outage has ended, which explains the other failures.
                if earlier > 0 {
                    self.failures.clear();
                }
            }
            (_, None | Some(BucketError::Exists)) | (Request::Read, Some(BucketError::Absent)) => {}
            (_, Some(error)) => {
                self.errors += 1;
                let failures = Failures { count: earlier.saturating_add(1), last: error.clone(), at: now };
                self.failures.insert(request, failures);
            }
        }
    }

    pub(super) fn needs_check(&self, now: Instant) -> bool {
        self.checked.is_none_or(|checked| {
            now.since(checked) >= CHECK_PAUSE || self.failures.values().any(|failures| failures.at >= checked)
        })
    }

    pub(super) fn access(&self, now: Instant) -> BucketAccess {
        let lasts =
            |failures: &Failures| failures.count >= FAILURES_MIN && now.since(failures.at) < FAULT_KEPT;
        let fault = self.failures.iter().find(|(_, failures)| lasts(failures));
        let (state, mut error) = match fault.map(|(request, failures)| (*request, &failures.last)) {
            None if self.checked.is_none() => (BucketState::Unspecified, String::new()),
            None => (BucketState::Serving, String::new()),
            Some((Request::Check, BucketError::Absent)) => (BucketState::Unidentified, String::new()),
            Some((Request::Check, BucketError::Denied(why))) => (BucketState::Denied, why.clone()),
            Some((Request::Check, error)) => (BucketState::Unreachable, error.to_string()),
            Some((Request::Put, error)) => (BucketState::Failing, format!("puts fail: {error}")),
            Some((Request::Delete, error)) => (BucketState::Failing, format!("deletions fail: {error}")),
            Some((Request::List, error)) => (BucketState::Failing, format!("listings fail: {error}")),
            Some((Request::Read, error)) => (BucketState::Failing, format!("reads fail: {error}")),
        };
        error.retain(|character| !character.is_control());
        error.truncate(error.floor_char_boundary(TEXT_BYTES_MAX));
        BucketAccess {
            state: state.into(),
            error,
            requests: self.requests,
            errors: self.errors,
            expires: self.expires,
        }
    }

    pub(super) fn on_verified(&mut self, slice: SliceId, is_intact: bool, now: Instant) {
        self.damaged.remove(&slice);
        if !is_intact && self.damaged.len() < DAMAGED_OBJECTS_MAX {
            self.damaged.insert(slice, now);
        }
    }

    /// The objects to report as damaged.
    pub(super) fn damaged(&mut self, now: Instant) -> Vec<u64> {
        self.damaged.retain(|_, found| now.since(*found) < DAMAGE_KEPT);
        self.damaged.keys().map(|slice| slice.raw()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_failures_are_a_fault() {
        let mut condition = Condition::default();
        let mut after = |times, request, error: Option<BucketError>| {
            (0..times).for_each(|_| condition.on_result(request, error.as_ref(), Instant::ZERO));
            condition.access(Instant::ZERO).state()
        };
        let denied = || Some(BucketError::Denied("no".into()));
        assert_eq!(after(2, Request::Check, denied()), BucketState::Unspecified);
        assert_eq!(after(1, Request::Check, None), BucketState::Serving);
        assert_eq!(after(9, Request::Read, Some(BucketError::Absent)), BucketState::Serving);
        assert_eq!(after(2, Request::Put, denied()), BucketState::Serving);
        assert_eq!(after(1, Request::Put, denied()), BucketState::Failing);
        assert_eq!(after(1, Request::Check, None), BucketState::Failing, "a secret that may only read");
        assert_eq!(after(3, Request::Check, denied()), BucketState::Denied);
        assert_eq!(after(1, Request::Check, Some(BucketError::Absent)), BucketState::Unidentified);
        assert_eq!(after(1, Request::Check, None), BucketState::Serving);
    }
}
