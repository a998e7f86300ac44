//! Validation of single fields of incoming messages.

use bytes::Bytes;
use mooseng_core::history::View;
use mooseng_core::id::{GroupId, InodeId, SLOTS, SessionId, Slot};
use mooseng_core::namespace::Refusal;

pub const NONCE_BYTES: usize = 16;

/// An invalid field in a message. `field` is its path in the .proto files.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{field}: {why}")]
pub struct Malformed {
    pub field: &'static str,
    pub why: String,
}

impl Malformed {
    pub fn new(field: &'static str, why: impl Into<String>) -> Self {
        Self { field, why: why.into() }
    }
}

/// Fails if a required field is missing.
pub fn required<T>(field: &'static str, value: Option<T>) -> Result<T, Malformed> {
    value.ok_or_else(|| Malformed::new(field, "missing"))
}

/// Decodes a nonce. The caller picks it at random, to distinguish a retry from a new request.
pub fn nonce(field: &'static str, bytes: &[u8]) -> Result<[u8; NONCE_BYTES], Malformed> {
    let wrong = || Malformed::new(field, format!("a nonce has {NONCE_BYTES} bytes, not {}", bytes.len()));
    bytes.try_into().map_err(|_| wrong())
}

pub fn session(field: &'static str, raw: u64) -> Result<SessionId, Malformed> {
    if !(1..=mooseng_core::codec::COUNT_MAX).contains(&raw) {
        return Err(Malformed::new(field, format!("{raw} is not a valid session id")));
    }
    Ok(SessionId(raw))
}

pub fn slot(field: &'static str, raw: u32) -> Result<Slot, Malformed> {
    let slot = u16::try_from(raw).ok().filter(|slot| *slot != SLOTS).and_then(Slot::new);
    slot.ok_or_else(|| Malformed::new(field, format!("{raw} is not the number of a slot")))
}

/// The group that a request names. Clients that know only one group send 0.
pub fn group(raw: u64) -> GroupId {
    if raw == 0 { GroupId::ROOT } else { GroupId(raw) }
}

/// The inverse of [`group`]. The root group takes no byte.
pub fn put_group(group: GroupId) -> u64 {
    if group == GroupId::ROOT { 0 } else { group.0 }
}

/// Validates a counter that starts at 1.
pub fn count(field: &'static str, raw: u64) -> Result<u64, Malformed> {
    if raw == 0 { Err(Malformed::new(field, "must be at least 1")) } else { Ok(raw) }
}

pub fn inode(field: &'static str, raw: u64) -> Result<InodeId, Malformed> {
    InodeId::from_raw(raw)
        .ok_or_else(|| Malformed::new(field, format!("{raw:#x} is not a valid inode number")))
}

pub fn view(field: &'static str, raw: u64) -> Result<View, Malformed> {
    View::from_raw(raw).ok_or_else(|| Malformed::new(field, format!("{raw} is not the number of a view")))
}

pub fn sessions(field: &'static str, raw: Vec<u64>) -> Result<Vec<SessionId>, Malformed> {
    raw.into_iter().map(|raw| session(field, raw)).collect()
}

pub fn inodes(field: &'static str, raw: Vec<u64>) -> Result<Vec<InodeId>, Malformed> {
    raw.into_iter().map(|raw| inode(field, raw)).collect()
}

/// Checks a name or a target with its constructor. An overlong name is malformed here: clients return
/// ENAMETOOLONG without contacting a server.
pub(super) fn checked<T>(
    field: &'static str,
    what: &str,
    bytes: Bytes,
    new: fn(Bytes) -> Result<T, Refusal>,
) -> Result<T, Malformed> {
    let length = bytes.len();
    new(bytes).map_err(|refusal| Malformed::new(field, format!("a {what} of {length} bytes: {refusal}")))
}

pub(super) fn mode(field: &'static str, raw: u32) -> Result<u16, Malformed> {
    match u16::try_from(raw) {
        Ok(mode) if mode <= 0o7777 => Ok(mode),
        _ => Err(Malformed::new(field, format!("{raw:#o} exceeds the 12 mode bits"))),
    }
}

pub(super) fn unknown<T>(field: &'static str, raw: i32) -> Result<T, Malformed> {
    Err(Malformed::new(field, format!("unknown value {raw}")))
}
