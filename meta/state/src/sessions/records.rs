//! The small records: sessions, cached replies, id counters, and allocated replica ids.

use crate::Field;
use crate::data::slice::take_slice;
use crate::namespace::inode::{StoredMode, kind_number, take_id, take_kind};
use crate::store::record::{Reader, Sink, StateRecord};
use mooseng_core::delegation::BatchAnswer;
use mooseng_core::id::{ReplicaId, ServerId, SessionId, SliceId, Slot};
use mooseng_core::namespace::{Answer, Attr, Outcome, Refusal};
use mooseng_core::time::WallTime;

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

fn put_nonce<S: Sink>(nonce: &Nonce, sink: &mut S) {
    let word = u128::from_le_bytes(*nonce);
    sink.u64(word as u64);
    sink.u64((word >> 64) as u64);
}

fn take_nonce(reader: &mut Reader<'_>) -> Result<Nonce, &'static str> {
    reader.u128("nonce").map(u128::to_le_bytes)
}

impl StateRecord for Counter {
    type Key = u16;
    const TABLE: u8 = 3;

    fn put<S: Sink>(&self, key: &u16, sink: &mut S) {
        sink.u16(*key);
        sink.u64(self.0);
    }

    fn take(reader: &mut Reader<'_>) -> Result<(u16, Self), &'static str> {
        let slot = Slot::new(reader.u16("slot")?).ok_or("slot")?;
        let next = reader.u64("counter")?;
        if next > 1 << 44 { Err("counter") } else { Ok((slot.get(), Self(next))) }
    }
}

impl StateRecord for SessionRecord {
    type Key = SessionId;
    const TABLE: u8 = 4;

    fn put<S: Sink>(&self, key: &SessionId, sink: &mut S) {
        sink.u64(key.0);
        put_nonce(&self.nonce, sink);
        sink.u64(self.low_water);
    }

    fn take(reader: &mut Reader<'_>) -> Result<(SessionId, Self), &'static str> {
        let id = SessionId(reader.u64("session")?);
        let nonce = take_nonce(reader)?;
        Ok((id, Self { nonce, low_water: reader.u64("low water mark")? }))
    }
}

impl StateRecord for CachingSession {
    type Key = SessionId;
    const TABLE: u8 = 16;

    fn put<S: Sink>(&self, key: &SessionId, sink: &mut S) {
        sink.u64(key.0);
    }

    fn take(reader: &mut Reader<'_>) -> Result<(SessionId, Self), &'static str> {
        Ok((SessionId(reader.u64("session that caches")?), Self))
    }
}

impl StateRecord for CachedReply {
    type Key = AnswerKey;
    const TABLE: u8 = 5;

    #[inline]
    fn put<S: Sink>(&self, key: &AnswerKey, sink: &mut S) {
        sink.u64(key.session.0);
        sink.u64(key.sequence);
        sink.u64(self.index);
        match &self.result {
            CachedOutcome::Done => sink.u8(1),
            CachedOutcome::Attr(attr) => {
                sink.u8(2);
                put_attr(attr, sink);
            }
            CachedOutcome::Refused(refusal) => {
                sink.u8(3);
                sink.u8(refusal_number(*refusal));
            }
            CachedOutcome::Slices { first, count } => {
                sink.u8(10);
                sink.u64(first.raw());
                sink.u32(*count);
            }
            CachedOutcome::Batch(answer) => {
                sink.u8(11);
                put_batch(answer, sink);
            }
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<(AnswerKey, Self), &'static str> {
        let session = SessionId(reader.u64("session of an answer")?);
        let sequence = reader.u64("sequence")?;
        let index = reader.u64("index of an answer")?;
        let result = match reader.u8("answer")? {
            1 => CachedOutcome::Done,
            2 => CachedOutcome::Attr(take_attr(reader)?),
            3 => CachedOutcome::Refused(refusal_of(reader.u8("refusal")?).ok_or("refusal")?),
            10 => {
                let first = take_slice(reader)?;
                CachedOutcome::Slices { first, count: reader.u32("count of slices")? }
            }
            11 => CachedOutcome::Batch(Box::new(take_batch(reader)?)),
            _ => return Err("answer"),
        };
        Ok((AnswerKey { session, sequence }, Self { index, result }))
    }
}

impl StateRecord for AllocatedReplica {
    type Key = ServerId;
    const TABLE: u8 = 6;

    fn put<S: Sink>(&self, key: &ServerId, sink: &mut S) {
        sink.u64(key.0);
        put_nonce(&self.nonce, sink);
        sink.u64(self.replica.0);
    }

    fn take(reader: &mut Reader<'_>) -> Result<(ServerId, Self), &'static str> {
        let server = ServerId(reader.u64("server")?);
        let nonce = take_nonce(reader)?;
        Ok((server, Self { nonce, replica: ReplicaId(reader.u64("replica")?) }))
    }
}

fn put_batch<S: Sink>(answer: &BatchAnswer, sink: &mut S) {
    sink.u64(answer.tenure);
    sink.u32(answer.applied);
    sink.u8(answer.refusal.map_or(0, refusal_number));
    answer.created.write(sink);
    answer.grants.write(sink);
    answer.spares.write(sink);
    answer.budget.write(sink);
    answer.limits.write(sink);
    answer.near_limit.write(sink);
    answer.time.write(sink);
}

fn take_batch(reader: &mut Reader<'_>) -> Result<BatchAnswer, &'static str> {
    Ok(BatchAnswer {
        tenure: reader.u64("tenure")?,
        applied: reader.u32("applied changes")?,
        refusal: match reader.u8("refusal")? {
            0 => None,
            number => Some(refusal_of(number).ok_or("refusal")?),
        },
        created: Field::read(reader)?,
        grants: Field::read(reader)?,
        spares: Field::read(reader)?,
        budget: Field::read(reader)?,
        limits: Field::read(reader)?,
        near_limit: Field::read(reader)?,
        time: Field::read(reader)?,
    })
}

fn put_attr<S: Sink>(attr: &Attr, sink: &mut S) {
    sink.u64(attr.inode.raw());
    sink.u8(kind_number(attr.kind));
    let Attr { mode, flags, acls, may_have_xattrs, .. } = *attr;
    StoredMode { mode, flags, acls, may_have_xattrs }.put(sink);
    sink.u32(attr.links);
    sink.u32(attr.uid);
    sink.u32(attr.gid);
    sink.u64(attr.size);
    sink.u64(attr.atime.0.cast_unsigned());
    sink.u64(attr.mtime.0.cast_unsigned());
    sink.u64(attr.ctime.0.cast_unsigned());
    sink.u64(attr.version);
    sink.u32(attr.class.to_raw());
    sink.u64(attr.blocks);
    sink.u32(attr.rdev);
    if attr.inode.volume().is_some() {
        sink.u32(attr.replacements);
    }
}

fn take_attr(reader: &mut Reader<'_>) -> Result<Attr, &'static str> {
    let inode = take_id(reader, "inode of an answer")?;
    let kind = take_kind(reader, inode)?;
    let StoredMode { mode, flags, acls, may_have_xattrs } = StoredMode::take(reader)?;
    Ok(Attr {
        inode,
        kind,
        mode,
        flags,
        acls,
        may_have_xattrs,
        links: reader.u32("links")?,
        uid: reader.u32("uid")?,
        gid: reader.u32("gid")?,
        size: reader.u64("size")?,
        atime: WallTime(reader.u64("atime")?.cast_signed()),
        mtime: WallTime(reader.u64("mtime")?.cast_signed()),
        ctime: WallTime(reader.u64("ctime")?.cast_signed()),
        version: reader.u64("version")?,
        class: crate::Field::read(reader)?,
        blocks: reader.u64("blocks")?,
        rdev: reader.u32("rdev")?,
        replacements: if inode.volume().is_some() { reader.u32("replacements")? } else { 0 },
    })
}

/// The encoding of refusals in images. It must never change.
const REFUSALS: [(u8, Refusal); 29] = [
    (1, Refusal::NotFound),
    (2, Refusal::Exists),
    (3, Refusal::NotDirectory),
    (4, Refusal::IsDirectory),
    (5, Refusal::NotEmpty),
    (6, Refusal::Invalid),
    (7, Refusal::NameTooLong),
    (8, Refusal::TooManyLinks),
    (9, Refusal::NotPermitted),
    (10, Refusal::Stale),
    (11, Refusal::NoSpace),
    (30, Refusal::NotPending),
    (31, Refusal::TooManyPending),
    (70, Refusal::ServerRetired),
    (33, Refusal::Conflict),
    (12, Refusal::AccessDenied),
    (13, Refusal::NoAttribute),
    (14, Refusal::TooBig),
    (15, Refusal::Unsupported),
    (16, Refusal::Locked),
    (17, Refusal::TooManyLocks),
    (18, Refusal::Deadlock),
    (19, Refusal::QuotaExceeded),
    (81, Refusal::CrossesClasses),
    (200, Refusal::CrossesVolumes),
    (201, Refusal::VolumeRoot),
    (202, Refusal::ReadOnly),
    (203, Refusal::LocksLost),
    (250, Refusal::OwnerQuotaExceeded),
];

fn refusal_number(refusal: Refusal) -> u8 {
    let number = REFUSALS.iter().find(|(_, other)| *other == refusal).map(|(number, _)| *number);
    assert!(number.is_some(), "{refusal:?} has no number");
    number.unwrap_or(0)
}

fn refusal_of(number: u8) -> Option<Refusal> {
    REFUSALS.iter().find(|(other, _)| *other == number).map(|(_, refusal)| *refusal)
}
