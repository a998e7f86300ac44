//! What other regions and operators ask of a gateway.

use crate::{
    Ballot, Batch, ByteRange, Contact, Control, Epoch, FederationTable, Forwarded, MemberId, Position,
    Progress, Settings, Source, TableEdit, Version, VolumeError, VolumeKey, VolumeReply,
};
use bytes::Bytes;
use mooseng_core::env::Address;
use mooseng_core::fields;
use mooseng_core::id::{InodeId, RegionId, VolumeId};
use mooseng_core::identity::{Certificate, Fingerprint};
use mooseng_core::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Joiner {
    pub secret: [u8; 32],
    pub name: String,
    pub contact: Contact,
}

fields!(struct Joiner { secret, name, contact });

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Heartbeat {
    pub time: WallTime,
    /// The lowest format level among the sender's groups that share a volume with the receiver.
    pub level: u8,
    pub table: Position,
    /// Changes when the answer to `Describe` does.
    pub description_hash: u64,
    /// The members that the sender vouches for.
    pub alive: BTreeSet<VolumeId>,
    pub changed: Vec<Progress>,
}

fields!(struct Heartbeat { time, level, table, description_hash, alive, changed });

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerRequest {
    Describe,
    Edit(TableEdit),
    Volume {
        volume: VolumeKey,
        call: Box<PeerCall>,
    },
    /// The caller's gateways, which may all have new addresses.
    Addresses(Vec<Address>),
    /// Asks a member to pass a call on to a region that the caller does not reach.
    Relay {
        volume: VolumeKey,
        target: RegionId,
        call: Box<PeerCall>,
    },
    /// A call that the caller passes on.
    Relayed {
        volume: VolumeKey,
        origin: RegionId,
        call: Box<PeerCall>,
    },
}

fields!(enum PeerRequest {
    1 => Describe,
    2 => Edit(inner),
    3 => Volume { volume, call },
    4 => Addresses(inner),
    5 => Relay { volume, target, call },
    6 => Relayed { volume, origin, call },
});

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerCall {
    Status,
    /// Pulls with the same `stream` continue behind each other, in the order of `number`.
    Pull {
        puller: Box<Progress>,
        stream: u64,
        number: u64,
    },
    /// `known` is the Blake3 hash of the bytes that the caller has.
    Read {
        source: Source,
        range: ByteRange,
        known: Option<[u8; 32]>,
    },
    /// Adds the caller in place of `replaces`, its region's member in the source's status.
    Enter {
        member: MemberId,
        is_cache: bool,
        replaces: Option<MemberId>,
    },
    Image {
        image: u64,
        number: u64,
    },
    /// The home reads a payload that is too large to come along.
    Forward {
        epoch: Epoch,
        forwarded: Box<Forwarded>,
        payload: Option<Bytes>,
    },
    Vote(Ballot),
    /// Asks the home to make this change.
    Control(Control),
    Digests {
        after: Option<InodeId>,
    },
    /// Stops the member's writes before its planned removal.
    Leave,
    /// Takes the place of a heartbeat on a detour. The gateway replies without its leader.
    Progress,
}

fields!(enum PeerCall {
    1 => Status,
    2 => Pull { puller, stream, number },
    3 => Read { source, range, known },
    4 => Enter { member, is_cache, replaces },
    5 => Image { image, number },
    6 => Forward { epoch, forwarded, payload },
    7 => Vote(inner),
    8 => Control(inner),
    9 => Digests { after },
    10 => Leave,
    11 => Progress,
});

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerReply {
    Volume(VolumeReply),
    Description {
        table: FederationTable,
        contact: Contact,
        trusts: Vec<Certificate>,
    },
    Changes {
        batch: Batch,
        sender: Box<Progress>,
        payloads: BTreeMap<Version, Bytes>,
    },
    Data(Bytes),
    /// The bytes have the known hash.
    Same,
}

fields!(enum PeerReply {
    1 => Volume(inner),
    2 => Description { table, contact, trusts },
    3 => Changes { batch, sender, payloads },
    4 => Data(inner),
    5 => Same,
});

/// An operator's command that needs other regions. Each may be repeated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Order {
    Join { name: String, secret: [u8; 32], authority: Fingerprint, gateways: Vec<Address> },
    Trust { region: RegionId, authority: Fingerprint },
    Edit(TableEdit),
    Configure { volume: VolumeId, settings: Settings },
    RemoveMember { volume: VolumeId, region: RegionId, is_forced: bool },
    Sync(VolumeId),
    Verify { volume: VolumeId, with_data: bool },
    Promote { volume: VolumeId, is_forced: bool },
    Resync { volume: VolumeId, source: Option<RegionId> },
    Stay(VolumeId),
}

fields!(enum Order {
    1 => Join { name, secret, authority, gateways },
    2 => Trust { region, authority },
    3 => Edit(inner),
    4 => Configure { volume, settings },
    5 => RemoveMember { volume, region, is_forced },
    6 => Sync(inner),
    7 => Verify { volume, with_data },
    8 => Promote { volume, is_forced },
    9 => Resync { volume, source },
    10 => Stay(inner),
});

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OrderReply {
    Failed(VolumeError),
    Done,
    /// It still runs, and waits for this. The same order asks again.
    Waiting(String),
    Table(FederationTable),
    Differences(Vec<(RegionId, InodeId)>),
}

fields!(enum OrderReply {
    1 => Failed(inner),
    2 => Done,
    3 => Waiting(inner),
    4 => Table(inner),
    5 => Differences(inner),
});
