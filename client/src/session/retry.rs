//! Attempts of one call at one server after another, and the meaning of their failures.

use super::link::Target;
use super::{SessionShared, TimedReply};
use crate::error::{ClientError, is_unsupported};
use mooseng_core::env::{Address, Clock, Env, sleep};
use mooseng_core::id::GroupId;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use mooseng_net::proto::metadata::MetadataClient;
use mooseng_net::rpc::route::Miss;
use mooseng_net::rpc::{CallError, Code, REMOVED, Status};
use std::time::Duration;

/// Min time per attempt when the remaining time is split among the servers.
const ATTEMPT_MIN: Duration = Duration::from_millis(50);

/// The retry state of one call, which tries one server after another.
pub(super) struct RetryState<'a, E: Env> {
    shared: &'a SessionShared<E>,
    target: Target,
    end: Instant,
    pub(super) attempts: u32,
    /// Some attempt may have been executed. Later attempts never clear this.
    pub(super) maybe_executed: bool,
    /// The call is made although the session has ended.
    pub(super) outlives_session: bool,
    /// The leader has refused an attempt because of overload or lack of space.
    was_refused: bool,
    last: String,
}

impl<'a, E: Env> RetryState<'a, E> {
    pub(super) fn new(shared: &'a SessionShared<E>, target: Target, end: Instant) -> Self {
        shared.with_link(shared.group_at(target), |link, _| link.budget.tried());
        let last = "no attempt was made".to_owned();
        Self {
            shared,
            target,
            end,
            attempts: 0,
            maybe_executed: false,
            outlives_session: false,
            was_refused: false,
            last,
        }
    }

    /// Makes one attempt. On a retryable failure, backs off and returns `None`.
    pub(super) async fn attempt<T, F>(
        &mut self,
        call: impl FnOnce(MetadataClient<E>, Instant, GroupId) -> F,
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
        let group = shared.group_at(self.target);
        let (server, client) =
            if self.outlives_session { shared.connect(group) } else { shared.client(group)? };
        // Leave enough time to try every server.
        let share =
            self.end.since(now) / shared.with_link(group, |link, _| link.route.members().len()) as u32;
        let max = shared.config.attempt_timeout;
        let limit = plant!("attempt-leaves-others-no-time", max.min(share.max(ATTEMPT_MIN)), max);
        let deadline = self.end.min(now + limit);
        let wait = match shared.classify(call(client, deadline, group).await) {
            Attempt::Answered(reply) => {
                shared.with_link(group, |link, _| link.route.hit());
                shared.config.silence.on_reply();
                return Ok(Some(TimedReply { reply, group, at: now, attempts: self.attempts }));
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
        // A change must not block the window beyond its deadline.
        let wait = wait.min(self.end.since(shared.env.clock().now()));
        if !wait.is_zero() {
            sleep(&shared.env, wait).await;
        }
        Ok(None)
    }

    /// How long to wait before the next attempt.
    ///
    /// A call that is refused repeatedly leaves the last retry tokens to other calls. Otherwise one commit that waits
    /// for space would delay every retry in its group.
    fn pause(&mut self, group: GroupId, server: &Address, miss: Miss) -> Duration {
        let is_refused_again = miss == Miss::Overloaded && std::mem::replace(&mut self.was_refused, true);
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
    /// Not executed, for lack of space.
    NoSpace(String),
    Fatal(ClientError),
}

impl<E: Env> SessionShared<E> {
    /// Classifies a result, and learns from it if it says where a slot is.
    pub(super) fn classify<T>(&self, result: Result<T, CallError>) -> Attempt<T> {
        let Err(CallError::Status(status @ Status { code: Code::WrongGroup, owner: Some(hint), .. })) =
            &result
        else {
            return classify(result);
        };
        let miss = match self.learn(|map| map.follow((**hint).clone())) {
            // The server is right, so its group's route stays. The next attempt goes to the new owner.
            Ok(true) => Miss::Overloaded,
            // The server's map may be outdated.
            Ok(false) => Miss::NotLeader(None),
            Err(error) => return Attempt::Fatal(error),
        };
        Attempt::Missed { miss, why: status.to_string(), maybe_executed: false }
    }
}

fn classify<T>(result: Result<T, CallError>) -> Attempt<T> {
    let error = match result {
        Ok(reply) => return Attempt::Answered(reply),
        Err(error) => error,
    };
    let why = error.to_string();
    if let CallError::Status(status) = &error {
        match status.code {
            Code::UnknownSession => return Attempt::Fatal(ClientError::SessionLost),
            // A leader never returns this while an earlier attempt may still be applied.
            Code::StoreFirst => return Attempt::Fatal(ClientError::StoreFirst),
            Code::NoSpace => return Attempt::NoSpace(why),
            Code::Denied => return Attempt::Fatal(ClientError::Denied { what: status.message.clone() }),
            _ if is_unsupported(status) => return Attempt::Fatal(ClientError::Unsupported { what: why }),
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
