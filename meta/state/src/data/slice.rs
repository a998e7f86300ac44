//! Slice records. A slice is in at most one of these tables:
//!
//! ```text
//!   granted         committed        unreferenced           parts deleted
//!      ──► pending ────────────► live ─────────────► garbage ───────────► forgotten
//!             └─────────────────────────────────────────────────────────────▲
//!               released, or the session ended
//! ```
//!
//! An inline slice is a live one without parts: its bytes are in the state ([`super::inline`]). It is forgotten as soon
//! as nothing refers to it.
//!
//! A slice whose id was allocated and that is in no table is forgotten permanently. Nothing can refer to it
//! again, so its parts may be deleted wherever they are found. Nothing is known about an id that is not
//! allocated yet.

use crate::fields;
use mooseng_core::class::{SLICE_BYTES_MAX, SliceFormat, StorageClass};
use mooseng_core::cross_checksum::{ContentId, DIGEST_BYTES, SliceDigest};
use mooseng_core::id::{ServerId, SessionId, SliceId, Slot};
use mooseng_core::namespace::SliceInfo;
use mooseng_core::time::WallTime;
use mooseng_meta_store::field::Field;
use mooseng_meta_store::keyed_records;
use mooseng_meta_store::record::{Reader, Sink, StateRecord};
use std::time::Duration;

/// Marks the slice that stands for the bytes of a volume in other regions. No commit may have it.
pub(crate) const REMOTE_DIGEST: SliceDigest = SliceDigest([0xfe; DIGEST_BYTES]);

/// The servers of a slice's parts, in part order. Server 0, which does not exist, marks a part without a
/// server. Empty for an inline slice.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartServers(Box<[ServerId]>);

impl PartServers {
    pub(crate) fn new(parts: &[Option<ServerId>]) -> Self {
        Self(parts.iter().map(|server| server.unwrap_or(ServerId(0))).collect())
    }

    pub fn iter(&self) -> impl Iterator<Item = Option<ServerId>> + '_ {
        self.0.iter().map(|server| (*server != ServerId(0)).then_some(*server))
    }

    pub fn get(&self, index: u8) -> Option<Option<ServerId>> {
        self.0.get(usize::from(index)).map(|server| (*server != ServerId(0)).then_some(*server))
    }

    pub fn holds(&self, server: ServerId) -> bool {
        self.0.contains(&server)
    }

    pub(crate) fn set(&mut self, index: u8, server: Option<ServerId>) {
        if let Some(entry) = self.0.get_mut(usize::from(index)) {
            *entry = server.unwrap_or(ServerId(0));
        }
    }
}

impl Field for PartServers {
    fn write<S: Sink>(&self, sink: &mut S) {
        sink.u8(self.0.len() as u8);
        self.0.iter().for_each(|server| server.write(sink));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        let count = reader.u8("parts of a slice")?;
        (0..count).map(|_| ServerId::read(reader)).collect::<Result<_, _>>().map(Self)
    }
}

/// The second from which the age of a slice counts, since 1970.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct SliceTime(pub u32);

fields!(closed struct SliceTime { 0 });

impl SliceTime {
    /// Rounds up, so that no slice is due early.
    pub fn of(time: WallTime) -> Self {
        let seconds = u64::try_from(time.0).unwrap_or(0).div_ceil(1_000_000_000);
        Self(u32::try_from(seconds).unwrap_or(u32::MAX))
    }

    pub fn age(self, now: WallTime) -> Duration {
        Duration::from_nanos(u64::try_from(now.0).unwrap_or(0))
            .saturating_sub(Duration::from_secs(self.0.into()))
    }
}

/// A slice that extents refer to. Its key is the ID of its parts, to which [`Data::stored_id`](crate::State::stored_id)
/// leads from an extent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Live {
    /// How many extents of its slot refer to it, and how many loans.
    pub extents: u32,
    /// How many of its bytes extents refer to, for compaction. Derived, so neither hashed nor in an image.
    /// Once it reaches `u32::MAX` it stays there, which means unknown.
    pub referred: u32,
    /// The stored bytes, and their redundancy.
    pub length: u32,
    pub class: StorageClass,
    pub plain_length: u32,
    pub time: SliceTime,
    pub(crate) raw_format: u64,
    pub(crate) digest: Option<SliceDigest>,
    pub servers: PartServers,
}

const _: () = assert!(size_of::<Option<(SliceId, Live)>>() == 80);

/// A slice whose parts are being deleted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Garbage {
    pub(crate) class: StorageClass,
    pub servers: PartServers,
}

/// A slice that was granted to a session and is not committed yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Pending {
    pub(crate) session: SessionId,
}

/// The next slice counter of a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SliceCounter(pub(crate) u64);

fields!(struct Garbage { class, servers } where |slice| slice.servers.0.len() == usize::from(slice.class.parts()));
fields!(struct Pending { session });
fields!(struct SliceCounter { 0 } where |next| (1..=1 << 44).contains(&next.0));
keyed_records! {
    12 => Pending: SliceId,
    13 => Garbage: SliceId,
    14 => SliceCounter: u16 where |slot, _| Slot::new(*slot).is_some(),
}

impl Live {
    pub fn format(&self) -> SliceFormat {
        SliceFormat::from_raw(self.raw_format).expect("a record has a valid format")
    }

    pub fn is_inline(&self) -> bool {
        self.servers.0.is_empty()
    }

    /// Are its bytes only in other regions? It then takes no space, and needs no repair.
    pub fn is_remote(&self) -> bool {
        self.digest == Some(REMOTE_DIGEST)
    }

    pub(crate) fn inline_bytes(&self) -> u32 {
        if self.is_inline() { self.length } else { 0 }
    }

    /// Its plain bytes on chunk servers, counted once however many parts it has.
    pub(crate) fn stored(&self) -> u32 {
        if self.is_inline() || self.is_remote() { 0 } else { self.plain_length }
    }

    /// The size of each part, without padding.
    pub(crate) fn part_bytes(&self) -> u64 {
        self.length.div_ceil(self.class.data().into()).into()
    }

    /// Stored bytes that no extent refers to. Saturates, because extents may overlap within the slice.
    ///
    /// Those in a bucket do not count: compaction leaves most of them, so they must not slow down writers.
    pub(crate) fn dead(&self) -> u32 {
        if self.format().in_bucket { 0 } else { self.stored().saturating_sub(self.referred) }
    }

    /// Adjusts the count of referenced bytes.
    pub(super) fn adjust_referred(&mut self, gained: u32, lost: u32) {
        if self.referred != u32::MAX {
            self.referred = self.referred.saturating_add(gained).saturating_sub(lost);
        }
    }

    /// Describes it without its key and its inline bytes.
    pub fn info(&self, slice: SliceId) -> SliceInfo {
        let parts = self.servers.iter().collect();
        let stored = SliceInfo::stored(slice, self.class, self.length, parts);
        SliceInfo { digest: self.digest, plain_length: self.plain_length, format: self.format(), ..stored }
    }

    pub fn content_id(&self) -> ContentId {
        ContentId::new(self.digest, self.class, self.length)
    }
}

impl StateRecord for Live {
    type Key = SliceId;
    const TABLE: u8 = 11;

    fn put_derived(&self, sink: &mut Vec<u8>) {
        sink.u32(self.referred);
    }

    fn take_derived(&mut self, reader: &mut Reader<'_>) -> Result<(), &'static str> {
        self.referred = reader.u32("referred")?;
        Ok(())
    }

    fn put<S: Sink>(&self, key: &SliceId, sink: &mut S) {
        sink.u64(key.raw());
        sink.u32(self.extents);
        sink.u32(self.length);
        sink.u32(self.plain_length);
        self.time.write(sink);
        sink.u64(self.raw_format);
        self.class.write(sink);
        self.servers.write(sink);
        self.digest.write(sink);
        sink.end();
    }

    fn take(reader: &mut Reader<'_>) -> Result<(SliceId, Self), &'static str> {
        let slice = SliceId::read(reader)?;
        let extents = reader.u32("extents of a slice")?;
        let length = reader.u32("length of a slice")?;
        let plain_length = reader.u32("length of a slice")?;
        let time = SliceTime::read(reader)?;
        let raw_format = SliceFormat::read(reader)?.to_raw();
        if extents == 0 || length.max(plain_length) > SLICE_BYTES_MAX {
            return Err("extents or length of a slice");
        }
        let class = StorageClass::read(reader)?;
        let servers = PartServers::read(reader)?;
        if ![0, usize::from(class.parts())].contains(&servers.0.len()) {
            return Err("parts of a slice");
        }
        let digest = Field::read(reader)?;
        reader.end()?;
        Ok((
            slice,
            Self { extents, referred: 0, length, class, plain_length, time, raw_format, digest, servers },
        ))
    }
}
