//! Allocates sequence numbers. Each group and each volume has its own window, so it can hold up only its own changes.

use super::SessionShared;
use crate::error::ClientError;
use crate::waiters::Waiters;
use crate::window::Window;
use mooseng_core::env::timeout;
use mooseng_core::id::GroupId;
use mooseng_core::plant;
use mooseng_core::time::Instant;
use mooseng_net::convert::FailureDomain;

pub(super) struct DomainNumbers {
    window: Window,
    /// Changes waiting for a sequence number, in order.
    waiting: Waiters,
}

impl SessionShared {
    fn with_numbers<R>(&self, domain: FailureDomain, work: impl FnOnce(&mut DomainNumbers) -> R) -> R {
        let domain = plant!("groups-share-one-window", domain, FailureDomain::Group(GroupId::ROOT));
        let new =
            || DomainNumbers { window: Window::new(domain, self.config.window), waiting: Waiters::default() };
        work(self.lock().numbers.entry(domain).or_insert_with(new))
    }

    /// Allocates a sequence number, waiting while the window is full.
    ///
    /// Other changes may wait for a batch to return their directory, so they leave a part of the window to the batches.
    pub(super) async fn take_number(
        &self,
        domain: FailureDomain,
        group: GroupId,
        is_batch: bool,
        end: Instant,
    ) -> Result<u64, ClientError> {
        loop {
            let leaves_reserve =
                !is_batch && self.has_sender(group) && plant!("batch-waits-for-held-changes", true, false);
            let taken = self.with_numbers(domain, |numbers| {
                numbers.window.take(group, leaves_reserve).ok_or_else(|| numbers.waiting.add())
            });
            let woken = match taken {
                Ok(sequence) => return Ok(sequence),
                Err(woken) => woken,
            };
            // Check again whether the sender fired or was dropped.
            let left = end.since(self.env.clock().now());
            if timeout(&self.env, left, woken).await.is_err() {
                return Err(ClientError::NotReached { last: "too many changes in flight".to_owned() });
            }
        }
    }

    pub(super) fn release_number(&self, domain: FailureDomain, sequence: u64) {
        let mut woken = self.with_numbers(domain, |numbers| {
            numbers.window.done(sequence);
            std::mem::take(&mut numbers.waiting)
        });
        woken.wake();
    }

    pub(super) fn low_water(&self, domain: FailureDomain) -> u64 {
        self.with_numbers(domain, |numbers| numbers.window.low_water())
    }

    /// Is the group closed, and has this session no change in flight there? It then never needs the group again.
    pub(super) fn has_left(&self, group: GroupId) -> bool {
        // The order matters: a change takes its number first, and then checks that the group is open.
        self.slots.is_closed(group)
            && plant!(
                "group-left-with-a-change-in-flight",
                !self.lock().numbers.values().any(|numbers| numbers.window.waits_for(group)),
                true
            )
    }

    /// The number of closed groups, if this session has left them all. Their removal waits for that.
    pub(super) fn groups_left(&self) -> u64 {
        let closed = &self.slots.map().closed;
        if closed.iter().all(|group| self.has_left(*group)) { closed.len() as u64 } else { 0 }
    }

    /// Do other changes wait for a number in this window?
    pub(super) fn is_short_of_numbers(&self, domain: FailureDomain) -> bool {
        self.with_numbers(domain, |numbers| !numbers.waiting.is_empty())
    }
}
