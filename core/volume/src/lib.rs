//! The types that regions exchange about their volumes, with their encoding. This crate has no rules.

mod change;
mod federation;
mod member;
mod peer;
mod request;
mod tree;
mod vector;

pub use change::{
    Attribute, BATCH_BYTES_MAX, BATCH_CHANGES_MAX, ByteRange, Change, Control, Effect, FileWrite, Node,
    Origin, Place, RequestId, Tag, Version,
};
pub use federation::{
    Contact, Federation, FederationCommand, FederationReply, FederationRequest, FederationTable,
    GatewayEntry, GatewayReport, KnownRegion, LinkReport, RegionEntry, RegionReport, RegionToken, TableEdit,
    VolumeEntry,
};
pub use member::{
    Ballot, Batch, Lag, LocalLimits, MEMBERS_MAX, MemberStatus, Mode, NewMember, Peer, Phase, Progress,
    Settings, TreeSize, VolumeError, VolumeKey, malformed, require,
};
pub use peer::{Heartbeat, Joiner, Order, OrderReply, PeerCall, PeerReply, PeerRequest};
pub use request::{
    Duplicate, Forwarded, ForwardedCall, InodeDigest, ListedConflict, MemberCommand, Missing, Overdraft,
    Pages, Payload, Source, Stored, VolumeCommand, VolumeQuery, VolumeReply, VolumeRequest, Work,
};
pub use tree::{Conflict, ConflictKind, Keep, Records, RecordsMut, TreeEdit, VolumeStore};
pub use vector::{ChangeId, Epoch, MemberId, Position, Vector};
