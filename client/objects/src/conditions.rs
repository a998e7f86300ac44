//! The conditions and ranges of requests. Pure.

use crate::{Error, ObjectInfo, Result};
use mooseng_core::time::WallTime;
use std::ops::Range;

/// The condition of a write or a removal.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Condition {
    #[default]
    None,
    /// `If-None-Match: *`.
    Absent,
    /// The value of `If-Match`: `*` or a list of ETags.
    Matches(String),
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReadConditions {
    pub if_match: Option<String>,
    pub if_none_match: Option<String>,
    pub if_modified_since: Option<WallTime>,
    pub if_unmodified_since: Option<WallTime>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ByteRange {
    /// It includes `last`.
    From {
        first: u64,
        last: Option<u64>,
    },
    Suffix {
        length: u64,
    },
}

impl ReadConditions {
    /// As in HTTP, a condition on the ETag overrides its counterpart on the time, and times are whole seconds.
    pub fn check(&self, info: &ObjectInfo) -> Result<()> {
        let seconds = |time: WallTime| time.0.div_euclid(1_000_000_000);
        let is_newer = |time: WallTime| seconds(info.modified) > seconds(time);
        let is_expected = match &self.if_match {
            Some(header) => info.etag.is_in(header),
            None => !self.if_unmodified_since.is_some_and(is_newer),
        };
        if !is_expected {
            return Err(Error::PreconditionFailed);
        }
        let is_modified = match &self.if_none_match {
            Some(header) => !info.etag.is_in(header),
            None => self.if_modified_since.is_none_or(is_newer),
        };
        if is_modified { Ok(()) } else { Err(Error::NotModified) }
    }
}

impl ByteRange {
    /// The bytes that it selects of an object. There is at least one.
    pub fn resolve(self, size: u64) -> Result<Range<u64>> {
        let range = match self {
            Self::From { first, last } => first..last.map_or(size, |last| last.saturating_add(1).min(size)),
            Self::Suffix { length } => size.saturating_sub(length)..size,
        };
        if range.is_empty() { Err(Error::InvalidRange) } else { Ok(range) }
    }
}
