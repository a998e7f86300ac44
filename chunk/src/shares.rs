//! Divides the limits of a process among its disks. Pure.

use mooseng_core::id::ServerId;
use mooseng_net::rpc::Capacity;
use std::collections::BTreeMap;

/// Up to this many disks get the whole memory for uploads each. None gets less than this fraction of it.
const UPLOAD_SHARES: usize = 8;

/// The upload memory of one of so many disks.
pub(crate) fn upload_share(bytes_max: usize, disks: usize) -> usize {
    bytes_max.saturating_mul(UPLOAD_SHARES) / disks.clamp(UPLOAD_SHARES, UPLOAD_SHARES * UPLOAD_SHARES)
}

#[derive(Clone, Copy, Default)]
struct CallLoad {
    calls: usize,
    bytes: usize,
}

/// The calls in flight. A disk may hold as much as it leaves free, so one that hangs takes at most half.
pub(crate) struct CallShares {
    limit: CallLoad,
    total: CallLoad,
    disks: BTreeMap<ServerId, CallLoad>,
}

impl CallShares {
    pub(crate) fn new(capacity: Capacity) -> Self {
        // All calls may come over one connection.
        let calls = capacity.calls_max.min(capacity.connection_calls_max);
        Self {
            limit: CallLoad { calls, bytes: capacity.bytes_max },
            total: CallLoad::default(),
            disks: BTreeMap::new(),
        }
    }

    /// Counts a call, unless its disk has used up its share. An idle disk takes any call.
    pub(crate) fn admit(&mut self, disk: ServerId, bytes: usize) -> bool {
        let own = self.disks.entry(disk).or_default();
        let has_calls = own.calls + self.total.calls + 2 <= self.limit.calls;
        let has_bytes = bytes == 0 || own.bytes + self.total.bytes + 2 * bytes <= self.limit.bytes;
        let is_admitted = own.calls == 0 || (has_calls && has_bytes);
        if is_admitted {
            for load in [own, &mut self.total] {
                load.calls += 1;
                load.bytes += bytes;
            }
        }
        is_admitted
    }

    /// Ends an admitted call.
    pub(crate) fn release(&mut self, disk: ServerId, bytes: usize) {
        for load in [self.disks.entry(disk).or_default(), &mut self.total] {
            load.calls -= 1;
            load.bytes -= bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_net::rpc::ServerConfig;

    #[test]
    fn each_hung_disk_leaves_half_to_the_others() {
        for (bytes, expected) in [(0, [512, 256, 128]), (1 << 20, [128, 64, 32])] {
            let mut shares = CallShares::new(ServerConfig::default().clients);
            let admitted =
                [1, 2, 3].map(|disk| (0..2_000).filter(|_| shares.admit(ServerId(disk), bytes)).count());
            assert_eq!(admitted, expected);
            shares.release(ServerId(3), bytes);
            assert!(shares.admit(ServerId(3), bytes));
        }
    }

    #[test]
    fn many_disks_get_less_upload_memory() {
        assert_eq!([0, 1, 8, 16, 128].map(|disks| upload_share(256, disks)), [256, 256, 256, 128, 32]);
    }
}
