//! Exactly-once execution: sessions, and the cached replies for their retries.
//!
//! ```text
//!   ... 4 5 6 | 7 8 9 10 11 12 | 13 14 ...        low_water 7, session_window 6
//!    gone     |  executed      |  too many in flight
//!             |  once, in any  |
//!             |  order, and    |
//!             |  cached        |
//! ```
//!
//! This module has no clock: session expiry is a separate command.

pub(crate) mod records;
mod volume_windows;

pub use volume_windows::VolumeWindow;

use crate::command::{Effect, Reply};
use crate::subject::subject;
use crate::{AnswerKey, CachedOutcome, CachedReply, CachingSession, Nonce, SessionRecord, State, StateTable};
use mooseng_core::id::{SessionId, SliceId};
use mooseng_core::namespace::{Outcome, Refusal};
use mooseng_core::{plant, probe};
use mooseng_meta_store::tree::Tree;
use mooseng_net::convert::{FailureDomain, volume_of_sequence};

subject! {
    /// The sessions, with their cached replies.
    pub struct Sessions {
        tables {
            records: StateTable<SessionRecord> => pub records,
            answers: StateTable<CachedReply> => pub answers,
            /// The sessions whose clients cache replies under leases.
            caching: StateTable<CachingSession> => pub(crate) caching_table,
            volume_windows: StateTable<crate::sessions::VolumeWindow> => pub(crate) volume_windows,
        }
        indexes {
            /// Sessions by their nonce.
            nonces: Tree<Nonce, SessionId> => pub(crate) nonces,
        }
    }
}

/// Identifies a request across retries.
pub(crate) struct SessionRequest {
    pub(crate) session: SessionId,
    pub(crate) sequence: u64,
    pub(crate) low_water: u64,
}

/// Opens a session. The same nonce returns the same session while that session exists.
pub(crate) fn open(state: &mut State, nonce: Nonce, caches: bool, effects: &mut Vec<Effect>) -> Reply {
    if let Some(session) = state.sessions.nonces.get(&nonce) {
        probe!("session opened again under its nonce");
        return Reply::Session { session: *session };
    }
    if state.sessions.records.len() as u64 >= state.config.sessions_max {
        probe!("no more sessions");
        return Reply::TooManySessions;
    }
    let session = SessionId(state.scalars.next_session);
    add(state, (session, nonce, caches), effects);
    Reply::Session { session }
}

/// Copies a session of the root group into another group. A session that has ended there never returns: the map
/// that lists it is older than the one by which it ended.
pub(crate) fn register(
    state: &mut State,
    (session, nonce, caches): (SessionId, Nonce, bool),
    map_index: u64,
    effects: &mut Vec<Effect>,
) -> Reply {
    if state.sessions.contains(session) {
        return Reply::Done;
    }
    let is_outdated = map_index < state.layout.map_index();
    if is_outdated || state.sessions.nonces.contains(&nonce) {
        return Reply::Refused(Refusal::Conflict);
    }
    if state.sessions.records.len() as u64 >= state.config.sessions_max {
        return Reply::TooManySessions;
    }
    add(state, (session, nonce, caches), effects);
    Reply::Done
}

fn add(state: &mut State, (session, nonce, caches): (SessionId, Nonce, bool), effects: &mut Vec<Effect>) {
    state.scalars.next_session = state.scalars.next_session.max(session.0 + 1);
    let before = state.sessions.records.insert(session, SessionRecord { nonce, low_water: 1 });
    assert!(before.is_none(), "{session:?} was allocated twice");
    state.sessions.nonces.insert(nonce, session);
    if caches {
        state.sessions.caching.insert(session, CachingSession);
    }
    effects.push(Effect::SessionOpened(session));
}

/// Removes a session with its cached replies, pending slices, locks and delegations. `None` if it does not exist.
pub(crate) fn end(state: &mut State, session: SessionId) -> Option<Effect> {
    state.end_tenure(session);
    let record = state.sessions.records.remove(&session)?;
    let nonce = state.sessions.nonces.remove(&record.nonce);
    assert_eq!(nonce, Some(session), "every session is indexed by its nonce");
    state.sessions.caching.remove(&session);
    drop_replies(state, session, 0, None);
    state.sessions.remove_windows(session);
    state.locks.release(session);
    state.end_in_volumes(session);
    plant!("pending-slices-never-collected", forget_pending(state, session), ());
    Some(Effect::SessionEnded(session))
}

/// Sets whether a session may hold leases. Returns `None` if it does not exist.
pub(crate) fn set_caching(state: &mut State, session: SessionId, caches: bool) -> Option<Effect> {
    state.sessions.records.get(&session)?;
    if caches {
        state.sessions.caching.insert(session, CachingSession);
        Some(Effect::CachingEnabled(session))
    } else {
        state.sessions.caching.remove(&session);
        Some(Effect::CachingDisabled(session))
    }
}

/// Forgets a session's uncommitted slices: at most `pending_max`.
pub(crate) fn forget_pending(state: &mut State, session: SessionId) {
    let slices: Vec<SliceId> = state.data.pending_slices(session).collect();
    for slice in slices {
        probe!("a session ends with pending slices");
        state.data.take_pending(slice);
    }
}

/// The cached reply to an executed request. A lagging replica may not have it yet, and only a resync takes it back.
pub fn answered(state: &State, session: SessionId, sequence: u64) -> Option<Reply> {
    if state.sessions.is_reply_lost(session, sequence) {
        return Some(Reply::AnswerGone);
    }
    let cached = state.sessions.answers.get(&AnswerKey { session, sequence })?;
    Some(Reply::Outcome { outcome: cached.result.outcome(), index: cached.index })
}

/// Has the client abandoned this request? If so, it can no longer be executed.
pub fn is_abandoned(state: &State, session: SessionId, sequence: u64) -> bool {
    state.sessions.low_water(session, sequence).is_none_or(|low_water| sequence < low_water)
}

/// Executes a request unless it was executed before, and caches the reply.
#[allow(clippy::result_large_err, reason = "a reply is hardly larger than the outcome in its place")]
pub(crate) fn execute_once(
    state: &mut State,
    request: &SessionRequest,
    execute: impl FnOnce(&mut State) -> Outcome,
) -> Reply {
    execute_or_defer(state, request, |state| Ok(execute(state)))
}

/// Like [`execute_once`]. If `execute` fails, the request stays open, and that reply is not cached.
pub(crate) fn execute_or_defer(
    state: &mut State,
    request: &SessionRequest,
    execute: impl FnOnce(&mut State) -> Result<Outcome, Reply>,
) -> Reply {
    let SessionRequest { session, sequence, low_water } = *request;
    let index = state.applied();
    let Some(known) = state.sessions.low_water(session, sequence) else {
        probe!("request of a session that is gone");
        return Reply::UnknownSession;
    };
    let volume = volume_of_sequence(sequence);
    if volume.is_some_and(|volume| !state.may_have_window(session, volume)) {
        return Reply::Outcome { outcome: Err(Refusal::Stale), index };
    }
    // A client whose low water mark is above its own request wants no reply to it.
    let lowest = known.max(low_water);
    if sequence < lowest {
        probe!("request below the low water mark");
        return Reply::AnswerGone;
    }
    if low_water > known {
        if let Some(volume) = volume {
            state.sessions.advance_window(session, volume, low_water);
        } else {
            state.sessions.records.change(&session, |record| record.low_water = low_water);
        }
        let first = volume.map_or(0, |volume| FailureDomain::Volume(volume).range_start());
        plant!("answers-never-forgotten", drop_replies(state, session, first, Some(low_water)), ());
    }
    if let Some(answer) = answered(state, session, sequence) {
        probe!("answer served from the table");
        plant!("retry-applied-twice", return answer, drop(answer));
    }
    if sequence - lowest >= state.config.session_window {
        probe!("session window full");
        return Reply::TooManyInFlight;
    }
    let outcome = match execute(state) {
        Ok(outcome) => outcome,
        Err(reply) => return reply,
    };
    if let Some(shortage) = state.current.shortage.take() {
        return Reply::NeedsAllowance(shortage);
    }
    let result = CachedOutcome::of(&outcome);
    state.sessions.answers.insert(AnswerKey { session, sequence }, CachedReply { index, result });
    Reply::Outcome { outcome, index }
}

/// Drops the cached replies from `first` on, up to a sequence number or to the end.
fn drop_replies(state: &mut State, session: SessionId, first: u64, below: Option<u64>) {
    while let Some(key) = state.sessions.oldest_answer(session, first)
        && below.is_none_or(|below| key.sequence < below)
    {
        state.sessions.answers.remove(&key);
    }
}
