//! What gateways and operators ask of the leader that owns a volume.

use crate::{
    Ballot, Batch, ByteRange, Conflict, Control, Epoch, Keep, LocalLimits, MemberId, MemberStatus, NewMember,
    Peer, Phase, Position, Progress, RequestId, Vector, Version, VolumeError,
};
use bytes::Bytes;
use mooseng_core::class::FileClass;
use mooseng_core::fields;
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::{InodeId, RegionId};
use mooseng_core::namespace::{Caller, FileExtent, SliceInfo};
use std::collections::{BTreeMap, BTreeSet};

/// Bytes that a member can supply.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Source {
    /// The payload of a write.
    Written(Version),
    /// What a write has replaced, at the offsets of its file.
    Replaced(Version),
    File {
        file: InodeId,
        version: Version,
    },
    /// The payload of a commit that this region forwards.
    Forwarded(RequestId),
    /// What a file held before the running resync.
    Previous(InodeId),
}

fields!(enum Source {
    1 => Written(inner),
    2 => Replaced(inner),
    3 => File { file, version },
    4 => Forwarded(inner),
    5 => Previous(inner),
});

/// Sorted extents at the offsets of a [`Source`], and their slices.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Stored {
    pub slices: Vec<SliceInfo>,
    pub extents: Vec<FileExtent>,
}

fields!(struct Stored { slices, extents });

/// All or a part of the payload of a write, which has `length` bytes. Without extents, it is deferred: the member
/// merges the write, and fetches the bytes later.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Payload {
    pub version: Version,
    pub length: u64,
    pub stored: Stored,
}

fields!(struct Payload { version, length, stored });

/// A range without holes whose slice is remote or lost.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Missing {
    pub source: Source,
    pub range: ByteRange,
    pub class: FileClass,
    pub has_previous: bool,
}

fields!(struct Missing { source, range, class, has_previous });

/// The ends of a region's sessions count in rounds. The sender has merged all ends before `round`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Forwarded {
    pub request: RequestId,
    pub low_water: u64,
    pub round: u64,
    pub call: ForwardedCall,
}

fields!(struct Forwarded { request, low_water, round, call });

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ForwardedCall {
    /// `op` is a protobuf message. Of a commit's extents, only the offsets and lengths count. `known` is the
    /// sender's last change at the time of the call.
    Op {
        op: Bytes,
        caller: Caller,
        payload_bytes: u64,
        known: Position,
        pages: Pages,
    },
    EndSession,
    Discard(InodeId),
}

fields!(enum ForwardedCall {
    1 => Op { op, caller, payload_bytes, known, pages },
    2 => EndSession,
    3 => Discard(inner),
});

/// Whether a commit writes mapped pages back. Those also have bytes that their program has not changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pages {
    None,
    /// They lack no write up to this version.
    Current(Version),
    /// They lack a write of another client.
    Outdated,
}

fields!(enum Pages {
    1 => None,
    2 => Current(version),
    3 => Outdated,
});

/// A step of a member that concerns no file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MemberCommand {
    /// Makes a change. For a takeover, see `TakeOver`.
    Control(Control),
    Acknowledge(BTreeMap<MemberId, Vector>),
    Vote(Ballot),
    /// The home of this epoch was heard.
    Follow(Epoch),
    /// Becomes the home, or ends `Restored`. The same change removes these members.
    TakeOver {
        epoch: Epoch,
        removed: BTreeSet<MemberId>,
    },
    SetLimits(LocalLimits),
    SetPhase(Phase),
    /// Begins a resync, unless the member has left this phase or position. Its newer copy may be needed.
    Resync {
        phase: Phase,
        position: Position,
    },
    /// Makes a `Control::Add`. Fails if that would remove a member other than `replaces`.
    Enter {
        member: MemberId,
        peer: Peer,
        replaces: Option<MemberId>,
    },
    /// Chooses the ID under which all gateways enter in this resync, unless the choice is no longer `replaces`.
    ChooseId {
        member: MemberId,
        replaces: Option<MemberId>,
    },
}

fields!(enum MemberCommand {
    1 => Control(inner),
    2 => Acknowledge(inner),
    3 => Vote(inner),
    4 => Follow(inner),
    5 => TakeOver { epoch, removed },
    6 => SetLimits(inner),
    7 => SetPhase(inner),
    8 => Resync { phase, position },
    9 => Enter { member, peer, replaces },
    10 => ChooseId { member, replaces },
});

/// One log entry. Each may be repeated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VolumeCommand {
    Create(Box<NewMember>),
    Member(MemberCommand),
    /// Holds a part of a payload that is too large for one `Merge`.
    Hold(Payload),
    Merge {
        batch: Batch,
        payloads: Vec<Payload>,
    },
    Execute {
        epoch: Epoch,
        forwarded: Box<Forwarded>,
        /// `None` if the home has no space for the request. It then records that refusal as the reply.
        stored: Option<Stored>,
    },
    DropLocks(RegionId),
    /// Renames or removes the inode if the conflict is still listed like this, and clears the record.
    Resolve {
        conflict: Box<Conflict>,
        keep: Keep,
    },
    /// Pieces count from 0. The member takes the id `member`.
    Load {
        image: u64,
        member: MemberId,
        number: u64,
        piece: Bytes,
        is_last: bool,
    },
    /// Replaces remote or lost bytes.
    Fill {
        source: Source,
        stored: Stored,
    },
    /// Makes files of a cache remote. Only the leader proposes it.
    Evict(Vec<InodeId>),
    /// Does a limited amount of queued work. Only the leader proposes it.
    Continue,
    /// Lets a resync end without remote bytes that no member has.
    MarkLost {
        source: Source,
        range: ByteRange,
    },
    /// The caller has found the bytes equal. Does nothing if either file has changed since.
    RemoveDuplicate(Duplicate),
    /// Gives up an unfinished resync. A member that takes no part is then `Restored`, with its last whole copy.
    Revert,
    /// The disks are full. The running resync frees the data of removed files, and ends before it has its history.
    Prune,
    /// Raises the volume's snapshot number, so this entry is the instant of a snapshot. Only the leader proposes it.
    Snapshot(SnapshotNumber),
}

fields!(enum VolumeCommand {
    1 => Create(inner),
    2 => Member(inner),
    3 => Hold(inner),
    4 => Merge { batch, payloads },
    5 => Execute { epoch, forwarded, stored },
    6 => DropLocks(inner),
    7 => Resolve { conflict, keep },
    8 => Load { image, member, number, piece, is_last },
    9 => Fill { source, stored },
    10 => Evict(inner),
    11 => Continue,
    12 => MarkLost { source, range },
    13 => RemoveDuplicate(inner),
    14 => Revert,
    15 => Prune,
    16 => Snapshot(inner),
});

/// A question that the state alone answers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VolumeQuery {
    Status,
    /// The changes beyond `after`, which may be ahead of the puller's own vector.
    Changes {
        puller: Box<Progress>,
        after: Vector,
    },
    Map {
        source: Source,
        range: ByteRange,
    },
    Classes(Vec<InodeId>),
    Conflicts {
        after: Option<InodeId>,
    },
    /// One page of the inodes with a name, in the order of their ids.
    Digests {
        after: Option<InodeId>,
    },
    /// Searches one page of the conflicts for files that this region has created.
    Duplicates {
        after: Option<InodeId>,
    },
}

fields!(enum VolumeQuery {
    1 => Status,
    2 => Changes { puller, after },
    3 => Map { source, range },
    4 => Classes(inner),
    5 => Conflicts { after },
    6 => Digests { after },
    7 => Duplicates { after },
});

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VolumeRequest {
    Command(VolumeCommand),
    Query(VolumeQuery),
    /// Waits for up to `wait_ms` while the `Work` has this token.
    Watch {
        token: u64,
        wait_ms: u16,
    },
    /// Reports a peer, from which the leader learns what is safe.
    Heard(Box<Progress>),
    /// Piece 0 opens the image under this random number.
    Image {
        image: u64,
        number: u64,
    },
    /// Asks that the next merges may exceed the limits on metadata.
    Overdraw(Overdraft),
    /// Sets [`Progress::free_bytes`].
    FreeBytes(Option<u64>),
}

fields!(enum VolumeRequest {
    1 => Command(inner),
    2 => Query(inner),
    3 => Watch { token, wait_ms },
    4 => Heard(inner),
    5 => Image { image, number },
    6 => Overdraw(inner),
    7 => FreeBytes(inner),
});

/// What a member gains by catching up. A later variant is a stronger reason.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Overdraft {
    /// The new names need about as much memory as its history frees, or less.
    FreesHistory,
    /// Files were also removed or truncated.
    FreesData,
    /// Fewer names will be left.
    FreesNames,
    /// All further changes of a `strong` volume wait for it, also removals.
    MakesSafe,
}

fields!(enum Overdraft {
    1 => FreesHistory,
    2 => FreesData,
    3 => FreesNames,
    4 => MakesSafe,
});

/// What a gateway has to do for a volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Work {
    pub token: u64,
    pub status: MemberStatus,
    pub forwarded: Vec<Forwarded>,
    pub missing: Vec<Missing>,
}

fields!(struct Work { token, status, forwarded, missing });

/// `hash` covers all that regions share of the inode and its entries, except bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InodeDigest {
    pub inode: InodeId,
    pub hash: u128,
    pub version: Option<Version>,
    pub size: u64,
}

fields!(struct InodeDigest { inode, hash, version, size });

/// A file that has lost its name to `holder`, and differs from that at most in its bytes and times.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Duplicate {
    pub file: InodeId,
    pub version: Version,
    pub holder: InodeId,
    pub holder_version: Version,
    pub size: u64,
}

fields!(struct Duplicate { file, version, holder, holder_version, size });

/// Both paths begin at the volume's root, without a slash.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedConflict {
    pub conflict: Conflict,
    pub path: Bytes,
    pub wanted_path: Bytes,
}

fields!(struct ListedConflict { conflict, path, wanted_path });

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VolumeReply {
    Failed(VolumeError),
    /// Answers `Heard`, and every command that succeeds. A vote that is not granted fails.
    Progress(Box<Progress>),
    Status(Box<MemberStatus>),
    Changes {
        batch: Batch,
        sender: Box<Progress>,
    },
    /// Complete up to `end`. Gaps are holes.
    Map {
        stored: Stored,
        end: u64,
    },
    /// Leaves out unknown inodes.
    Classes(BTreeMap<InodeId, FileClass>),
    /// An empty page is the last one, as for `Digests`.
    Conflicts(Vec<ListedConflict>),
    Digests {
        vector: Vector,
        digests: Vec<InodeDigest>,
    },
    Work(Box<Work>),
    Piece {
        piece: Bytes,
        is_last: bool,
    },
    /// The next page begins behind `last`, if there is one.
    Duplicates {
        found: Vec<Duplicate>,
        last: Option<InodeId>,
    },
}

fields!(enum VolumeReply {
    1 => Failed(inner),
    2 => Progress(inner),
    3 => Status(inner),
    4 => Changes { batch, sender },
    5 => Map { stored, end },
    6 => Classes(inner),
    7 => Conflicts(inner),
    8 => Digests { vector, digests },
    9 => Work(inner),
    10 => Piece { piece, is_last },
    11 => Duplicates { found, last },
});
