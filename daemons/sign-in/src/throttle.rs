//! Limits the guesses at an account's password. Accounts share a fixed table, so a flood of names evicts no count.

use crate::user::Failure;
use mooseng_core::random::Rng;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_machine::RealEnv;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::time::Duration;

const SLOTS: u16 = u16::MAX;
/// A slot admits guesses until their costs add up to this time. The debt falls as time passes.
const DEBT_MAX: Duration = Duration::from_secs(600);
/// The cost of a guess for its account at its address: 10 at once, and then one a minute.
const COST_AT_ADDRESS: Duration = Duration::from_secs(60);
/// The cost for the account at all addresses. It is lower, so that one address cannot lock a user out.
const COST_ANYWHERE: Duration = Duration::from_secs(6);

pub(crate) struct Throttle {
    env: RealEnv,
    /// Keeps a stranger from finding a name that shares the slot of another.
    secret: u64,
    /// For each slot, the time at which it has no debt.
    slots: Mutex<Vec<Instant>>,
}

impl Throttle {
    pub(crate) fn new(env: RealEnv) -> Self {
        let secret = env.rng("throttle", 0).word();
        Self { env, secret, slots: Mutex::new(vec![Instant::ZERO; SLOTS.into()]) }
    }

    /// Runs `check` unless the account has had too many refusals. It counts beforehand, so parallel guesses gain nothing.
    pub(crate) async fn attempt<T>(
        &self,
        account: &str,
        address: IpAddr,
        check: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let costs =
            [(self.slot(account, Some(address)), COST_AT_ADDRESS), (self.slot(account, None), COST_ANYWHERE)];
        if !self.charge(costs) {
            return Err(Failure::Refused(format!("{account} has had too many wrong passwords")));
        }
        let result = check.await;
        if !matches!(result, Err(Failure::Refused(_))) {
            let mut slots = self.slots.lock();
            for (slot, cost) in costs {
                slots[slot] = slots[slot] - cost;
            }
        }
        result
    }

    /// Adds all costs, or none if one is too much.
    fn charge(&self, costs: [(usize, Duration); 2]) -> bool {
        let now = self.env.clock().now();
        let mut slots = self.slots.lock();
        let fits = costs.iter().all(|&(slot, cost)| slots[slot].since(now) + cost <= DEBT_MAX);
        if fits {
            for (slot, cost) in costs {
                slots[slot] = slots[slot].max(now) + cost;
            }
        }
        fits
    }

    fn slot(&self, account: &str, address: Option<IpAddr>) -> usize {
        let mut hasher = DefaultHasher::new();
        (self.secret, account, address).hash(&mut hasher);
        (hasher.finish() % u64::from(SLOTS)) as usize
    }
}
