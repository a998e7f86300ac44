//! The table of regions and volumes, and what a region's root group keeps beside it.

use crate::{MemberStatus, Mode, Position, VolumeError, VolumeKey};
use mooseng_core::env::Address;
use mooseng_core::fields;
use mooseng_core::id::{RegionId, VolumeId};
use mooseng_core::identity::Certificate;
use mooseng_core::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};

/// How to reach a region, and how to recognise its gateways.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Contact {
    pub gateways: Vec<Address>,
    pub authorities: Vec<Certificate>,
    pub revoked_gateways: BTreeSet<String>,
}

fields!(struct Contact { gateways, authorities, revoked_gateways });

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegionEntry {
    pub name: String,
    pub contact: Contact,
    /// Each region decides this for itself. Another one's table counts only for an entry that is new here.
    pub is_removed: bool,
}

fields!(struct RegionEntry { name, contact, is_removed });

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VolumeEntry {
    pub nonce: u64,
    pub path: String,
    pub mode: Mode,
    pub regions: BTreeSet<RegionId>,
}

fields!(struct VolumeEntry { nonce, path, mode, regions });

/// Only the home of its epoch edits it. The highest position wins. The ring is in the order of the regions' numbers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FederationTable {
    pub position: Position,
    pub regions: BTreeMap<RegionId, RegionEntry>,
    pub volumes: BTreeMap<VolumeId, VolumeEntry>,
}

fields!(struct FederationTable { position, regions, volumes });

impl FederationTable {
    /// The numbers that two homes have given to different joiners. An invitation could reach the wrong one.
    pub fn ambiguous_regions(&self, other: &Self) -> impl Iterator<Item = RegionId> {
        self.regions.iter().filter_map(|(region, entry)| {
            (!entry.is_removed && other.regions.get(region)?.name != entry.name).then_some(*region)
        })
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TableEdit {
    AddRegion {
        name: String,
        contact: Contact,
    },
    /// Replaces the entry with this nonce, or takes a free number.
    PutVolume(VolumeEntry),
    RemoveVolume(VolumeKey),
}

fields!(enum TableEdit {
    1 => AddRegion { name, contact },
    3 => PutVolume(inner),
    4 => RemoveVolume(inner),
});

/// What this region itself has decided or heard about another one. It overrides the table.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KnownRegion {
    pub contact: Contact,
    pub is_removed: bool,
    pub bytes_per_second_max: Option<u64>,
    /// The CAs of this region that the other one trusts.
    pub trusts: Vec<Certificate>,
}

fields!(struct KnownRegion { contact, is_removed, bytes_per_second_max, trusts });

/// `local` is for this cluster, and `public` for other regions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GatewayEntry {
    pub name: String,
    pub local: Address,
    pub public: Address,
}

fields!(struct GatewayEntry { name, local, public });

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegionToken {
    pub expires: WallTime,
    pub used_by: Option<Certificate>,
}

fields!(struct RegionToken { expires, used_by });

/// The record of the root group. It has no table before `region init` or `region join`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Federation {
    pub region: RegionId,
    pub table: Option<FederationTable>,
    pub known: BTreeMap<RegionId, KnownRegion>,
    pub gateways: BTreeMap<String, GatewayEntry>,
    /// The volumes that this region's operator has created or joined.
    pub accepted: BTreeSet<VolumeKey>,
    /// By the Blake3 hash of their secret.
    pub tokens: BTreeMap<[u8; 32], RegionToken>,
}

fields!(struct Federation { region, table, known, gateways, accepted, tokens });

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FederationCommand {
    Init {
        name: String,
        contact: Contact,
    },
    CreateToken {
        hash: [u8; 32],
        expires: WallTime,
    },
    UseToken {
        hash: [u8; 32],
        authority: Certificate,
    },
    Joined {
        region: RegionId,
        table: FederationTable,
    },
    Edit(TableEdit),
    Adopt(FederationTable),
    /// Makes this region the home of the table.
    TakeOver,
    Announce {
        region: RegionId,
        contact: Contact,
        trusts: Vec<Certificate>,
    },
    Distrust(RegionId),
    SetRate {
        region: RegionId,
        bytes_per_second_max: Option<u64>,
    },
    Accept {
        volume: VolumeKey,
        is_accepted: bool,
    },
    AddGateway(GatewayEntry),
    /// Its next report adds it again.
    ForgetGateway(String),
}

fields!(enum FederationCommand {
    1 => Init { name, contact },
    2 => CreateToken { hash, expires },
    3 => UseToken { hash, authority },
    4 => Joined { region, table },
    5 => Edit(inner),
    6 => Adopt(inner),
    7 => TakeOver,
    8 => Announce { region, contact, trusts },
    9 => Distrust(inner),
    10 => SetRate { region, bytes_per_second_max },
    11 => Accept { volume, is_accepted },
    12 => AddGateway(inner),
    13 => ForgetGateway(inner),
});

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FederationRequest {
    Get,
    Command(FederationCommand),
    /// A gateway shows that it lives.
    Report(GatewayReport),
    /// Like `Get`, but fails if the operator of this name is revoked.
    CheckOperator {
        name: String,
        /// For the audit log: the order that the operator begins, if it changes something.
        order: Option<String>,
    },
    /// Like `Get`, but fails if this region has a snapshot or a schedule in the volume.
    CheckNoSnapshot(VolumeId),
}

fields!(enum FederationRequest {
    1 => Get,
    2 => Command(inner),
    3 => Report(inner),
    4 => CheckOperator { name, order },
    5 => CheckNoSnapshot(inner),
});

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FederationReply {
    Failed(VolumeError),
    /// `contact` is this region's own.
    Current {
        federation: Box<Federation>,
        contact: Contact,
        live_gateways: Vec<GatewayEntry>,
    },
    /// For a joiner.
    Admitted {
        region: RegionId,
        table: FederationTable,
    },
}

fields!(enum FederationReply {
    1 => Failed(inner),
    2 => Current { federation, contact, live_gateways },
    3 => Admitted { region, table },
});

/// `silent_ms` counts from the last heartbeat, or from the gateway's start.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LinkReport {
    pub region: RegionId,
    pub silent_ms: u64,
    pub round_trip_us: u64,
    pub clock_offset_ms: i64,
    pub bytes_sent: u64,
    pub bytes_received: u64,
}

fields!(struct LinkReport { region, silent_ms, round_trip_us, clock_offset_ms, bytes_sent, bytes_received });

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GatewayReport {
    pub gateway: GatewayEntry,
    pub links: Vec<LinkReport>,
    pub volumes: Vec<MemberStatus>,
    /// Why the resyncs of these volumes do not advance.
    pub obstacles: BTreeMap<VolumeKey, String>,
    /// Why the merges of these volumes keep failing.
    pub merge_failures: BTreeMap<VolumeKey, String>,
    /// The members that the gateway reaches only through another one.
    pub detours: BTreeSet<(VolumeKey, RegionId)>,
}

fields!(struct GatewayReport { gateway, links, volumes, obstacles, merge_failures, detours });

/// Has the last report of each live gateway.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegionReport {
    pub region: RegionId,
    pub table: Option<FederationTable>,
    pub gateways: Vec<GatewayReport>,
}

fields!(struct RegionReport { region, table, gateways });
