//! The last replies of expired sessions. A client that was cut off learns from them which of its changes were
//! applied, and repeats the others under a new session. Pure.
//!
//! Each replica fills this table as it applies the log. Snapshots omit it, so a replica may not know a
//! session. The replies that it does know are final, because an expired session changes nothing.

use mooseng_core::capability::PrincipalId;
use mooseng_core::id::{SessionId, Slot, VolumeId};
use mooseng_core::namespace::RequestFate;
use mooseng_core::{limit, plant};
use mooseng_meta_state::exports::owner_of;
use mooseng_meta_state::{AnswerKey, CachedReply, State};
use mooseng_net::convert::volume_of_sequence;
use std::collections::{BTreeMap, VecDeque};

/// Max remembered sessions and replies together: about 8 MiB.
const RECORDS_MAX: usize = 65_536;

struct ExpiredSession {
    id: SessionId,
    owner: PrincipalId,
    /// Replies below this sequence number were dropped before the session expired.
    low_water: u64,
    answers: Vec<(u64, CachedReply)>,
    /// Like `low_water`, for each volume.
    volume_low_waters: BTreeMap<Slot, u64>,
    /// The requests that may take effect in another region.
    uncertain: Vec<u64>,
}

impl ExpiredSession {
    fn low_water(&self, sequence: u64) -> u64 {
        let of_volume = |volume: VolumeId| self.volume_low_waters.get(&volume.slot()).copied().unwrap_or(0);
        volume_of_sequence(sequence).map_or(self.low_water, of_volume)
    }
}

#[derive(Default)]
pub struct ExpiredSessions {
    /// The oldest first.
    sessions: VecDeque<ExpiredSession>,
    records: usize,
}

impl ExpiredSessions {
    /// Remembers a session that the next log entry expires.
    pub fn remember(&mut self, state: &State, id: SessionId) {
        let Some(session) = state.sessions.records().get(&id) else { return };
        let answers = state.sessions.answers().iter_from(&AnswerKey { session: id, sequence: 0 });
        let own = answers.take_while(|(key, _)| key.session == id);
        let answers: Vec<_> = own.map(|(key, answer)| (key.sequence, answer.clone())).collect();
        self.records += 1 + answers.len();
        let mut uncertain = state.outbox_of(id);
        uncertain.extend(state.sessions.windows_of(id).flat_map(|(_, window)| &window.lost));
        self.sessions.push_back(ExpiredSession {
            id,
            owner: owner_of(&session.nonce),
            low_water: session.low_water,
            answers,
            volume_low_waters: state
                .sessions
                .windows_of(id)
                .map(|(slot, window)| (slot, window.low_water))
                .collect(),
            uncertain,
        });
        while self.records > limit!(RECORDS_MAX, 1)
            && let Some(oldest) = self.sessions.pop_front()
        {
            self.records -= 1 + oldest.answers.len();
        }
    }

    /// `asker`: the principal that must have opened the session, unless an operator asks.
    pub fn fate(&self, id: SessionId, sequence: u64, asker: Option<PrincipalId>) -> RequestFate {
        let session = self.sessions.iter().rfind(|session| session.id == id);
        let is_own = |session: &&ExpiredSession| asker.is_none_or(|asker| asker == session.owner);
        let session = session.filter(is_own);
        let Some(session) = session.filter(|session| {
            let low_water = session.low_water(sequence);
            plant!("fate-at-low-water-unknown", sequence >= low_water, sequence > low_water)
        }) else {
            return RequestFate::Unknown;
        };
        let answer = session.answers.iter().find(|(number, _)| *number == sequence);
        match answer {
            Some((_, CachedReply { index, result })) => {
                RequestFate::Applied { outcome: result.outcome(), index: *index }
            }
            None if session.uncertain.contains(&sequence) => RequestFate::Unknown,
            None => RequestFate::NeverApplied,
        }
    }
}
