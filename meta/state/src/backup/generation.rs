//! Generations: prepares older states to start new groups, after a restore or the loss of a majority. Pure.
//!
//! The lost history has issued IDs that the state does not know. Parts with those IDs are still on the chunk servers,
//! and old clients still use them. So all counters jump ahead. The jump follows the wall clock, because the operator
//! may try several backups, and no attempt must repeat the IDs of another.
//!
//! The skipped slice IDs count as forgotten, so their parts are deleted once the operator has confirmed the generation.

use crate::{Backups, State, fields, hosts};
use mooseng_core::codec::COUNT_MAX;
use mooseng_core::id::{ReplicaId, SessionId};
use mooseng_core::plant;
use mooseng_core::time::{Stamp, WallTime};
use mooseng_meta_store::keyed_records;

/// 2024-01-01 in milliseconds since 1970.
const EPOCH_MS: u64 = 1_704_067_200_000;
/// Between two restores, no counter may advance faster than this on average. The 44 bits of an ID last for 69 years.
const IDS_PER_MS: u64 = 8;
/// The end of the inode and slice counters.
const COUNTER_END: u64 = 1 << 44;
/// A session number that is this far beyond the counter is from a later generation.
pub const SESSIONS_AHEAD_MIN: u64 = 1 << 16;

pub const GROUPS_REPLACED: &str =
    "a restore has replaced the groups of this server; empty its data directory";

/// The only record of its table. A cluster that was never restored has none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Generation {
    /// When the group started, in milliseconds since 1970.
    number: u64,
    first_session: u64,
    /// The next slice counter of a slot that has no record of it.
    first_slice: u64,
    /// The operator has decided to keep this generation.
    is_confirmed: bool,
}

fields!(struct Generation { number, first_session, first_slice, is_confirmed }
    where |record| record.number.max(record.first_session).max(record.first_slice) <= COUNT_MAX);
keyed_records! { 92 => Generation: (), }

/// The generation that issued a session, compared to the state's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionOrigin {
    Earlier,
    Current,
    Later,
}

impl Backups {
    /// 0 unless the cluster was restored or recovered. Each new group has a higher one.
    pub fn generation(&self) -> u64 {
        self.generation.get(&()).map_or(0, |generation| generation.number)
    }

    /// False from a restore or recovery until the operator confirms it. Until then, another backup may need any part.
    pub fn may_delete_parts(&self) -> bool {
        let is_confirmed = self.generation.get(&()).is_none_or(|generation| generation.is_confirmed);
        plant!("restore-deletes-at-once", is_confirmed, true)
    }

    pub(super) fn confirm_generation(&mut self) {
        self.generation.change(&(), |generation| generation.is_confirmed = true);
    }

    /// Did an earlier generation issue this replica ID?
    pub fn is_replaced(&self, replica: ReplicaId) -> bool {
        replica.0 < self.generation().saturating_sub(EPOCH_MS).saturating_mul(IDS_PER_MS)
    }

    /// The first slice counter of this generation.
    pub(crate) fn first_slice(&self) -> u64 {
        self.generation.get(&()).map_or(1, |generation| generation.first_slice)
    }

    /// Gives an added group its generation. It logs the confirmation itself, because only some founders may know of it.
    pub(crate) fn inherit_generation(&mut self, root: &Self) {
        if let Some(generation) = root.generation.get(&()) {
            self.generation.insert((), Generation { is_confirmed: false, ..*generation });
        }
    }
}

impl State {
    pub fn session_origin(&self, session: SessionId) -> SessionOrigin {
        if self.backups.generation.get(&()).is_some_and(|generation| session.0 < generation.first_session) {
            plant!("mount-outlives-restore", SessionOrigin::Earlier, SessionOrigin::Current)
        } else if session.0 >= self.scalars.next_session + SESSIONS_AHEAD_MIN {
            SessionOrigin::Later
        } else {
            SessionOrigin::Current
        }
    }
}

/// Starts a new generation at the time `now`. Moves all counters and the log index beyond those of the lost history.
///
/// States with the same scalars and generation get the same new ones.
pub(super) fn advance(state: &mut State, now: WallTime) -> Result<(), String> {
    let number = u64::try_from(now.0 / 1_000_000).unwrap_or(0);
    let clock_ms = number.saturating_sub(EPOCH_MS);
    if number <= state.backups.generation().max(EPOCH_MS) || clock_ms * IDS_PER_MS >= COUNTER_END {
        return Err("clock: this host's time is wrong, or before the cluster's last restore; set it".into());
    }
    let elapsed_ms = number.saturating_sub(state.stamp().millis().max(EPOCH_MS));
    let moved = |next: u64| {
        let by_clock = (clock_ms * IDS_PER_MS).max(next + elapsed_ms * IDS_PER_MS);
        plant!("restore-jumps-by-a-constant", by_clock, next + (1 << 32))
    };
    for (slot, next) in state.namespace.counters().clone().iter() {
        state.namespace.set_counter(*slot, moved(next.0).min(COUNTER_END));
    }
    state.data.advance_counters(|next| moved(next).min(COUNTER_END));
    state.config.first_counter = moved(state.config.first_counter).min(COUNTER_END);
    hosts::after_new_group(state, clock_ms / 1_000);
    // A server that repeats its request to join must not get its old replica ID.
    state.layout.forget_replicas();
    let scalars = &mut state.scalars;
    for counter in [&mut scalars.applied, &mut scalars.next_session, &mut scalars.next_replica] {
        *counter = moved(*counter);
    }
    scalars.stamp = scalars.stamp.max(Stamp::new(number, 0));
    let first_session = scalars.next_session;
    let generation = Generation { number, first_session, first_slice: moved(1), is_confirmed: false };
    state.backups.generation.insert((), generation);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{CommandKind, Reply};
    use crate::fixtures::{apply_next, create};
    use crate::image::{image, restore};
    use crate::{StateConfig, check};
    use mooseng_core::id::InodeId;

    fn at_day(day: i64) -> WallTime {
        WallTime((EPOCH_MS as i64 + day * 86_400_000) * 1_000_000)
    }

    fn open_session(state: &mut State) -> SessionId {
        match apply_next(state, CommandKind::OpenSession { nonce: [1; 16], caches: false }) {
            Reply::Session { session } => session,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn sessions_of_other_generations_are_recognized() {
        let mut old = State::new(StateConfig::default());
        let session = open_session(&mut old);
        create(&mut old, InodeId::ROOT, "file");
        let mut new = old.clone();
        crate::sessions::end(&mut new, session);
        advance(&mut new, at_day(900)).unwrap();
        let mut new = restore(image(&new)).unwrap();
        assert_eq!(check(&new), Ok(()));
        let later = open_session(&mut new);
        let origins = |state: &State| [session, later].map(|session| state.session_origin(session));
        assert_eq!(origins(&old), [SessionOrigin::Current, SessionOrigin::Later]);
        assert_eq!(origins(&new), [SessionOrigin::Earlier, SessionOrigin::Current]);
    }

    #[test]
    fn a_wrong_clock_is_refused_and_changes_nothing() {
        let mut state = State::new(StateConfig::default());
        advance(&mut state, at_day(900)).unwrap();
        let hash = state.hash();
        for time in [WallTime(-1), at_day(-1), at_day(899), at_day(900), at_day(70 * 366)] {
            assert!(advance(&mut state, time).is_err_and(|line| line.starts_with("clock:")), "{time:?}");
        }
        assert_eq!(state.hash(), hash);
    }
}
