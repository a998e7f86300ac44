//! Attempts of one call at one server after another, and the meaning of their failures.

use super::link::Target;
use super::{SessionShared, TimedReply};
use crate::error::ClientError;
use mooseng_core::env::{Address, sleep};
use mooseng_core::id::GroupId;
use mooseng_core::slot_table::Ownership;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use mooseng_net::proto::metadata::MetadataClient;
use mooseng_net::rpc::route::Miss;
use mooseng_net::rpc::{CallError, Code, REMOVED};
use std::time::Duration;

/// Min time per attempt when the remaining time is split among the servers.
const ATTEMPT_MIN: Duration = Duration::from_millis(50);

/// The first and the longest wait for a new owner to serve its slot.
const ARRIVAL_WAIT_MIN: Duration = Duration::from_millis(1);
const ARRIVAL_WAIT_MAX: Duration = Duration::from_millis(100);
/// The pause before a pending change is repeated. During a resync, the leader does not hold it.
const PENDING_WAIT: Duration = Duration::from_millis(20);

/// How often the timeout of an attempt doubles while a volume refuses the call. A read in `strong` starts again with each
/// attempt, so one of them must outlast the round trip to another region.
const DOUBLINGS_MAX: u32 = 3;
/// Timeout for one server before the next is tried.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(300);

/// The retry state of one call, which tries one server after another.
pub(super) struct RetryState<'a> {
    shared: &'a SessionShared,
    target: Target,
    /// Where the last attempt went.
    pub(super) owner: Ownership,
    /// The pause that the last failed attempt calls for.
    wait: Duration,
    /// The leader has refused the last attempt because of overload or lack of space.
    pub(super) is_refused: bool,
    arrival_wait: Duration,
    end: Instant,
    pub(super) attempts: u32,
    /// Some attempt may have been executed. Only a redirection by the slot's former owner clears this.
    pub(super) maybe_executed: bool,
    /// The call is made although the session has ended.
    pub(super) outlives_session: bool,
    /// The leader has refused an attempt because of overload or lack of space.
    was_refused: bool,
    /// See [`DOUBLINGS_MAX`].
    doublings: u32,
    last: String,
}

impl<'a> RetryState<'a> {
    pub(super) fn new(shared: &'a SessionShared, target: Target, end: Instant) -> Self {
        let owner = shared.owner_at(target);
        shared.with_link(owner.group, |link, _| link.budget.tried());
        let last = "no attempt was made".to_owned();
        Self {
            shared,
            target,
            owner,
            wait: Duration::ZERO,
            is_refused: false,
            arrival_wait: ARRIVAL_WAIT_MIN,
            end,
            attempts: 0,
            maybe_executed: false,
            outlives_session: false,
            was_refused: false,
            doublings: 0,
            last,
        }
    }

    /// Makes attempts, and backs off between them, until one has a reply or fails for good.
    pub(super) async fn run<T, F>(
        &mut self,
        mut call: impl FnMut(MetadataClient, Instant, Ownership) -> F,
    ) -> Result<TimedReply<T>, ClientError>
    where
        F: Future<Output = Result<T, CallError>> + Send,
    {
        loop {
            self.follow_owner();
            if let Some(reply) = self.send(&mut call).await? {
                return Ok(reply);
            }
            self.back_off().await;
        }
    }

    /// Directs the next attempts to the target's current owner.
    pub(super) fn follow_owner(&mut self) {
        self.owner = self.shared.owner_at(self.target);
    }

    /// The leader has held a change for as long as it may. The change goes on in other regions.
    pub(super) fn on_pending(&mut self) {
        self.maybe_executed = true;
        self.wait = PENDING_WAIT;
        self.last = "the volume waits for other regions; see `mooseng status`".to_owned();
    }

    /// Waits if the last attempt has failed, but not beyond the deadline.
    pub(super) async fn back_off(&mut self) {
        let wait = std::mem::take(&mut self.wait);
        if !wait.is_zero() {
            let env = &self.shared.env;
            sleep(env, wait.min(self.end.since(env.clock().now()))).await;
        }
    }

    /// Sends the call to [`Self::owner`]. Returns `None` on a retryable failure.
    pub(super) async fn send<T, F>(
        &mut self,
        call: impl FnOnce(MetadataClient, Instant, Ownership) -> F,
    ) -> Result<Option<TimedReply<T>>, ClientError>
    where
        F: Future<Output = Result<T, CallError>> + Send,
    {
        let shared = self.shared;
        self.attempts += 1;
        let now = shared.env.clock().now();
        if now >= self.end {
            let last = std::mem::take(&mut self.last);
            return Err(match self.maybe_executed {
                true => ClientError::TimedOut { last },
                false => ClientError::NotReached { last },
            });
        }
        self.is_refused = false;
        let group = self.owner.group;
        if shared.slots.is_closed(group) {
            match self.target {
                Target::Group(_) => return Err(ClientError::Refused { what: format!("{group} is removed") }),
                // The group stays until it has answered.
                Target::Slot(_) if self.maybe_executed => {}
                Target::Slot(_) => {
                    self.wait = ARRIVAL_WAIT_MIN;
                    return Ok(None);
                }
            }
        }
        shared.with_link(group, |link, _| link.used_at = now);
        let (server, client) =
            if self.outlives_session { shared.connect(group) } else { shared.client(group)? };
        // Leave enough time to try every server.
        let share =
            self.end.since(now) / shared.with_link(group, |link, _| link.route.members().len()) as u32;
        let max = ATTEMPT_TIMEOUT * (1 << self.doublings);
        let limit = plant!("attempt-leaves-others-no-time", max.min(share.max(ATTEMPT_MIN)), max);
        let deadline = self.end.min(now + limit);
        self.wait = match shared.classify(call(client, deadline, self.owner).await) {
            Attempt::Answered(reply) => {
                shared.with_link(group, |link, _| link.route.hit());
                shared.config.silence.on_reply();
                return Ok(Some(TimedReply { reply, group, at: now, attempts: self.attempts }));
            }
            Attempt::Redirected { epoch } => {
                self.last = format!("{server}: the slot is moving to another group");
                self.follow_redirection(epoch)
            }
            Attempt::Fatal(error) => {
                if error == ClientError::SessionLost {
                    shared.mark_lost(shared.env.clock().now()).await;
                }
                return Err(error);
            }
            Attempt::NoSpace(what) if !self.maybe_executed => return Err(ClientError::NoSpace { what }),
            // An earlier attempt may still be applied; only the log decides.
            Attempt::NoSpace(why) => {
                probe!("no space for the retry of an uncertain change");
                self.last = format!("{server}: {why}");
                self.pause(group, &server, Miss::Overloaded)
            }
            Attempt::Missed { miss, why, maybe_executed } => {
                self.last = format!("{server}: {why}");
                if miss != Miss::Overloaded {
                    shared.config.silence.on_miss(now, &self.last);
                }
                let earlier = plant!("refusal-clears-uncertain-attempt", self.maybe_executed, false);
                self.maybe_executed = earlier || maybe_executed;
                self.pause(group, &server, miss)
            }
        };
        Ok(None)
    }

    /// Returns how long to wait after the group has named the slot's owner in `epoch`.
    fn follow_redirection(&mut self, epoch: u64) -> Duration {
        if epoch > self.owner.epoch {
            self.maybe_executed = false;
            return Duration::ZERO;
        }
        let longer = ARRIVAL_WAIT_MAX.min(self.arrival_wait * 5 / 4);
        std::mem::replace(&mut self.arrival_wait, longer)
    }

    /// How long to wait before the next attempt.
    ///
    /// A call that is refused repeatedly leaves the last retry tokens to other calls. Otherwise one commit that waits
    /// for space would delay every retry in its group.
    fn pause(&mut self, group: GroupId, server: &Address, miss: Miss) -> Duration {
        self.is_refused = miss == Miss::Overloaded;
        let is_in_volume = matches!(self.target, Target::Slot(slot) if slot.volume().is_some());
        self.doublings =
            if self.is_refused && is_in_volume { DOUBLINGS_MAX.min(self.doublings + 1) } else { 0 };
        let is_refused_again = self.is_refused && std::mem::replace(&mut self.was_refused, true);
        self.shared.offer_relay(server, &miss);
        self.shared.reroute(group, |link, rng| {
            if is_refused_again && link.budget.is_low() {
                return link.route.long_wait(rng);
            }
            link.route.pause(server, miss, &mut link.budget, rng)
        })
    }
}

/// The result of one attempt at one server.
pub(super) enum Attempt<T> {
    Answered(T),
    /// A retryable failure.
    Missed {
        miss: Miss,
        why: String,
        maybe_executed: bool,
    },
    /// Not executed: the group knows another owner of the slot, in this ownership epoch.
    Redirected {
        epoch: u64,
    },
    /// Not executed, for lack of space.
    NoSpace(String),
    Fatal(ClientError),
}

impl SessionShared {
    /// Classifies a result, and learns from it if it says where a slot is.
    pub(super) fn classify<T>(&self, result: Result<T, CallError>) -> Attempt<T> {
        let error = match result {
            Ok(reply) => return Attempt::Answered(reply),
            Err(error) => error,
        };
        let why = error.to_string();
        if let CallError::Status(status) = &error {
            match status.code {
                Code::WrongGroup if let Some(hint) = &status.owner => {
                    let learned = self.learn(|map| map.follow((**hint).clone()));
                    return learned
                        .map_or_else(Attempt::Fatal, |()| Attempt::Redirected { epoch: hint.epoch });
                }
                Code::UnknownSession => return Attempt::Fatal(ClientError::SessionLost),
                // A leader never returns this while an earlier attempt may still be applied.
                Code::StoreFirst => return Attempt::Fatal(ClientError::StoreFirst),
                Code::NoSpace => return Attempt::NoSpace(why),
                Code::Denied => return Attempt::Fatal(ClientError::Denied { what: status.message.clone() }),
                Code::Unimplemented => return Attempt::Fatal(ClientError::Unsupported { what: why }),
                _ => {}
            }
        }
        if error.is_removed() && !error.maybe_executed() {
            return Attempt::Fatal(ClientError::Denied { what: REMOVED.to_owned() });
        }
        let maybe_executed = error.maybe_executed();
        let Some(miss) = Miss::of(&error) else { return Attempt::Fatal(ClientError::Refused { what: why }) };
        let miss = if error.is_stale_connection() { Miss::StaleConnection } else { miss };
        Attempt::Missed { miss, why, maybe_executed }
    }
}
