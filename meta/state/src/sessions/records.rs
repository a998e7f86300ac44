//! The small records: sessions, cached replies, id counters, and allocated replica ids.

use crate::exports::owner_of;
use crate::{Sessions, fields};
use mooseng_core::capability::PrincipalId;
use mooseng_core::delegation::BatchAnswer;
use mooseng_core::id::{ReplicaId, ServerId, SessionId, SliceId, Slot};
use mooseng_core::namespace::{Answer, Attr, Outcome, Refusal};
use mooseng_meta_store::keyed_records;

/// A random value chosen by the caller, by which a retry is recognized.
pub type Nonce = [u8; 16];

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SessionRecord {
    pub nonce: Nonce,
    /// The client no longer needs replies below this sequence number.
    pub low_water: u64,
}

/// Marks a session that caches replies and may hold leases.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct CachingSession;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct AnswerKey {
    pub session: SessionId,
    pub sequence: u64,
}

/// A request's outcome and log index, cached for retries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CachedReply {
    pub index: u64,
    pub result: CachedOutcome,
}

/// The subset of outcomes that an op can have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CachedOutcome {
    Done,
    Attr(Attr),
    Refused(Refusal),
    Slices { first: SliceId, count: u32 },
    Batch(Box<BatchAnswer>),
}

impl CachedOutcome {
    pub(crate) fn of(outcome: &Outcome) -> Self {
        match outcome {
            Ok(Answer::Done) => Self::Done,
            Ok(Answer::Attr(attr)) => Self::Attr(*attr),
            Ok(Answer::Slices { first, count }) => Self::Slices { first: *first, count: *count },
            Ok(Answer::Batch(answer)) => Self::Batch(answer.clone()),
            Ok(
                Answer::Entries { .. }
                | Answer::Map { .. }
                | Answer::Target(_)
                | Answer::Parent(_)
                | Answer::Value(_)
                | Answer::XattrNames(_)
                | Answer::Lock(_)
                | Answer::Elsewhere { .. }
                | Answer::Usage { .. }
                | Answer::Space { .. },
            ) => unreachable!("only queries return these answers"),
            Err(refusal) => Self::Refused(*refusal),
        }
    }

    pub fn outcome(&self) -> Outcome {
        match self {
            Self::Done => Ok(Answer::Done),
            Self::Attr(attr) => Ok(Answer::Attr(*attr)),
            Self::Batch(answer) => Ok(Answer::Batch(answer.clone())),
            Self::Refused(refusal) => Err(*refusal),
            Self::Slices { first, count } => Ok(Answer::Slices { first: *first, count: *count }),
        }
    }
}

/// The next counter of a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Counter(pub u64);

/// The last replica id a server was given.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct AllocatedReplica {
    pub(crate) nonce: Nonce,
    pub(crate) replica: ReplicaId,
}

fields!(struct Counter { 0 } where |next| next.0 <= 1 << 44);
fields!(struct SessionRecord { nonce, low_water });
fields!(
    struct CachingSession {}
);
fields!(closed struct AnswerKey { session, sequence });
fields!(struct CachedReply { index, result });
fields!(enum CachedOutcome {
    1 => Done,
    2 => Attr(attr),
    3 => Refused(refusal),
    4 => Slices { first, count },
    5 => Batch(answer),
});
fields!(struct AllocatedReplica { nonce, replica });
keyed_records! {
    3 => Counter: u16 where |slot, _| Slot::new(*slot).is_some(),
    4 => SessionRecord: SessionId,
    5 => CachedReply: AnswerKey,
    6 => AllocatedReplica: ServerId,
    16 => CachingSession: SessionId,
}

impl Sessions {
    pub fn count(&self) -> usize {
        self.records.len()
    }

    /// All sessions, in order.
    pub fn ids(&self) -> impl Iterator<Item = SessionId> + '_ {
        self.records.iter().map(|(id, _)| *id)
    }

    /// Every session that may hold leases, in order.
    pub fn caching(&self) -> impl Iterator<Item = SessionId> + '_ {
        self.caching.iter().map(|(id, _)| *id)
    }

    pub fn caches(&self, session: SessionId) -> bool {
        self.caching.get(&session).is_some()
    }

    pub fn contains(&self, session: SessionId) -> bool {
        self.records.get(&session).is_some()
    }

    /// The number of cached replies of all sessions.
    pub fn answers_count(&self) -> usize {
        self.answers.len()
    }

    /// The key of a session's oldest cached reply.
    pub(crate) fn oldest_answer(&self, session: SessionId, first: u64) -> Option<AnswerKey> {
        let (key, _) = self.answers.first_from(&AnswerKey { session, sequence: first })?;
        (key.session == session).then_some(*key)
    }

    pub fn of_principal(&self, principal: PrincipalId) -> impl Iterator<Item = SessionId> + '_ {
        let first: Nonce = (u128::from(principal.0) << 64).to_be_bytes();
        let own = self.nonces.iter_from(&first).take_while(move |(nonce, _)| owner_of(nonce) == principal);
        own.map(|(_, session)| *session)
    }

    pub fn owner(&self, session: SessionId) -> Option<PrincipalId> {
        self.records.get(&session).map(|record| owner_of(&record.nonce))
    }

    /// After an image was read. The error names what is invalid.
    pub(crate) fn rebuild_indexes(&mut self) -> Result<(), &'static str> {
        for (id, session) in self.records.iter() {
            if self.nonces.insert(session.nonce, *id).is_some() {
                return Err("session (duplicate nonce)");
            }
        }
        let are_known = self.caching().all(|session| self.contains(session));
        if are_known { Ok(()) } else { Err("caching session (unknown id)") }
    }
}
