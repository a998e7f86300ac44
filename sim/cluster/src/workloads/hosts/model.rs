//! What joiners and servers may observe. The model knows only the tokens that the operator has created.
//!
//! | oracle | checks |
//! |---|---|
//! | `tokens` | a token admits only as many joiners as it has uses, only while it lives, and only what it grants |
//! | `numbers` | each joiner keeps its numbers, and no other gets them |
//! | `certificates` | certificates carry the true time, and are renewed and stored in time |
//! | `outage` | an outage of the whole cluster locks no host out, and revives no expired certificate for long |
//! | `rotation` | a rotation waits for each member, and makes the old CA, master key and tokens useless |
//! | `standbys` | in every group, a standby replaces a dead voter: in time, not early, and not during maintenance |
//! | `brokers` | a broker gets only what the operator has allowed it, and only for hours |
//! | `departures` | a host is removed only after all its parts have moved or are rebuilt |
//! | `removed` | a removed host is refused everywhere |
//! | `voters` | voters are odd in number, reachable, admitted, spread over racks, and replaced by their successors |

use super::host::CERTIFICATES;
use crate::ClusterRun;
use crate::record::RunRecord;
use mooseng_core::event::Event;
use mooseng_core::id::ServerId;
use mooseng_core::identity::{Claims, Principal, Validity};
use mooseng_core::time::{Instant, WallTime};
use mooseng_meta_raft::handle::GroupView;
use mooseng_meta_server::CertificateConfig;
use mooseng_meta_state::State;
use mooseng_net::hosts::{Enrolment, Token};
use mooseng_sim_oracle::Promise;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Bounds the error of a clock that has not jumped.
pub(super) const CLOCK_ERROR_MAX: Duration = Duration::from_secs(3);
/// The host part of an address that leads nowhere.
pub(super) const NOWHERE: &str = "nowhere";

type Nonce = [u8; 16];

struct TokenModel {
    uses: usize,
    /// It has expired on every clock by then.
    expired: Instant,
    grants_metadata: bool,
    joiners: BTreeSet<Nonce>,
}

pub(super) struct Model {
    record: Arc<RunRecord>,
    /// The lifetimes with which metadata servers start.
    pub(super) certificates: CertificateConfig,
    pub(super) wall_ns: i64,
    tokens: BTreeMap<[u8; 32], TokenModel>,
    /// The joiner that has received each server number.
    numbers: BTreeMap<ServerId, Nonce>,
}

impl Model {
    pub(super) fn new(run: &ClusterRun<'_>) -> Self {
        Self {
            record: run.record.clone(),
            certificates: CERTIFICATES,
            wall_ns: run.plan.machine.clock.wall_ns,
            tokens: BTreeMap::new(),
            numbers: BTreeMap::new(),
        }
    }

    pub(super) fn ensure(&self, holds: bool, oracle: &'static str, what: impl FnOnce() -> String) {
        let promise = Promise(match oracle {
            "voters" | "standbys" => 6,
            "progress" | "departures" => 9,
            _ => 12,
        });
        if !holds {
            self.record.fail(oracle, promise, what());
        }
    }

    pub(super) fn true_wall(&self, at: Instant) -> WallTime {
        WallTime(self.wall_ns + at.as_nanos() as i64)
    }

    pub(super) fn created(
        &mut self,
        token: &Token,
        (uses, lifetime): (u32, Duration),
        grants_metadata: bool,
        at: Instant,
    ) {
        let (uses, expired) = (uses as usize, at + lifetime + CLOCK_ERROR_MAX);
        self.tokens.insert(
            token.secret.hash(),
            TokenModel { uses, expired, grants_metadata, joiners: BTreeSet::new() },
        );
    }

    /// A call that began at `began` has succeeded.
    pub(super) fn enrolled(&mut self, token: &Token, nonce: Nonce, enrolment: &Enrolment, began: Instant) {
        self.record.count_checked();
        let defect = match self.tokens.get_mut(&token.secret.hash()) {
            None => Some("that was never created"),
            Some(token) => {
                token.joiners.insert(nonce);
                let exceeds_grant = enrolment.metadata.is_some() && !token.grants_metadata;
                (began > token.expired)
                    .then_some("that had expired")
                    .or((token.joiners.len() > token.uses).then_some("that was used up"))
                    .or(exceeds_grant.then_some("for chunk servers only, and got the master key"))
            }
        };
        self.ensure(defect.is_none(), "tokens", || format!("a joiner used a token {}", defect.unwrap_or("")));
        if enrolment.host != ServerId(0) {
            self.numbered(enrolment.host, nonce);
            let hosts =
                self.numbers.iter().filter(|(number, owner)| number.0 < 100 && **owner == nonce).count();
            self.ensure(hosts == 1, "numbers", || format!("a joiner has become {hosts} hosts"));
        }
    }

    pub(super) fn numbered(&mut self, number: ServerId, nonce: Nonce) {
        let owner = *self.numbers.entry(number).or_insert(nonce);
        self.ensure(owner == nonce, "numbers", || format!("two joiners have received {number}"));
    }

    pub(super) fn renewed(&mut self, claims: &Claims, at: Instant) {
        let now = self.true_wall(at);
        let left = Validity { not_before: now, ..claims.validity }.lifetime();
        let is_timely =
            claims.validity.contains(now) && left <= self.certificates.client_lifetime + CLOCK_ERROR_MAX;
        self.ensure(is_timely, "certificates", || {
            format!("a new certificate is not valid now, or for too long: {claims:?}")
        });
    }

    pub(super) fn observe(&self, event: &Event) {
        if let Event::Members { voters, .. } = event {
            let is_odd = voters.is_empty() || voters.len() % 2 == 1;
            self.ensure(is_odd, "voters", || format!("the voters are {voters:?}"));
        }
    }

    pub(super) fn check_leader(&mut self, view: &GroupView, state: &State) {
        for (_, member) in view.answer.members.iter() {
            let is_refused = member.votes() && state.hosts.is_revoked(&Principal::meta(member.server));
            let is_sound = !is_refused && !member.address.as_str().starts_with(NOWHERE);
            self.ensure(is_sound, "voters", || {
                format!("{member:?} is unreachable, or votes although it is refused")
            });
        }
    }
}
