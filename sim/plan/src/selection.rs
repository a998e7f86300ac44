//! Selects the workloads that a plan's steps and knobs do not imply, and says which of them go together.
//!
//! Hosts, exports, trees, objects, streams, backups, copies, volumes and a recovery are *scripts*: they draw their steps from the seed while they run,
//! and have their own oracles. A plan with scripts has no steps, because their model must know every change.

use crate::{Harm, Milestone, NodeName, NodeRole, Plan, PlannedFault, harm};
use mooseng_core::class::StorageClass;
use mooseng_sim_machine::Fault;
use serde::{Deserialize, Serialize};

/// The certificates of hosts live for seconds, and could expire during a longer outage.
const HOST_OUTAGE_MS_MAX: u64 = 3_000;

/// The section `[workloads]` of a plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Workloads {
    /// One host founds the cluster, and the others join it. The operator then replaces some with the spares.
    pub hosts: bool,
    /// Mounts with exports work beside hostile clients.
    pub exports: bool,
    /// Mounts with write-behind fill and remove trees, beside a rival and a forger.
    pub trees: bool,
    /// An operator sets, lowers and lifts a quota for the user or group of those trees.
    pub owner_quota: bool,
    /// Two S3 servers and a mount write, read and list the same keys.
    pub objects: bool,
    /// A mount changes files while the operator takes backups.
    pub backups: bool,
    /// Mounts in all regions change the same few names in these volumes.
    pub volumes: Volumes,
    /// An operator takes, reads, compares and removes snapshots. It changes no file, so it also goes with steps.
    pub snapshots: bool,
    /// A user clones a tree, restores the clone from the trash, and rolls the tree back.
    pub copies: bool,
    /// An operator defines `class#1` with several stages, defines it anew, and labels disks. Steps of sessions name that
    /// class. Otherwise the root directory has it.
    pub stages: bool,
    /// The chunk servers of the first region serve a bucket with faults, which is usually the last stage.
    pub bucket: bool,
    /// One chunk server also serves the disk of another node: see [`Plan::shared_host`].
    pub shared_host: bool,
    pub encryption: Encryption,
    pub pressure: Pressure,
    pub disaster: Disaster,
    pub fsck: FsckRuns,
    /// All chunk servers stop in the end, and the health report must name every file with data.
    pub health_report: bool,
    pub metaloggers: Metaloggers,
    pub streams: Streams,
}

/// Mounts that read and write large files over the links in `machine.network.links`. The first is on `client-2`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Streams {
    pub mounts: u32,
    /// The streams of each mount. Each has a file of its own.
    pub readers: u32,
    pub writers: u32,
    pub file_kib: u32,
    /// The storage class. Copies have one data part.
    pub data_parts: u8,
    pub parity_parts: u8,
    /// The size of a file that has lost a host, and is repaired beside the streams. With 0, no host is lost.
    pub degraded_kib: u32,
}

impl Streams {
    /// After a stall of this length, the leader still lists a chunk server as alive.
    pub const STALL_MS_MAX: u64 = 1_500;

    pub fn class(self) -> Option<StorageClass> {
        StorageClass::new(self.data_parts, self.parity_parts, false)
    }
}

/// The metaloggers of the first region. They change no file, so they also go with steps.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Metaloggers {
    pub count: u32,
    /// How many faults hit them. These are not among the plan's faults, because they excuse nothing in the cluster.
    pub faults: u32,
    /// The servers retain little for them, and their archives have small files and forget soon.
    pub small_limits: bool,
    pub restore: RestoreSource,
}

/// What the operator restores in the disaster `lost-metadata`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RestoreSource {
    #[default]
    Backup,
    /// A restore point of an archive.
    Point,
    /// All that an archive has.
    Latest,
}

/// When an operator creates the key `default`. From then on, it rotates that key and destroys old versions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Encryption {
    #[default]
    None,
    /// Before the first write, so that no disk may ever hold a plain byte.
    FromStart,
    /// Amid writes and faults.
    Later,
}

/// What threatens the trash in the end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Pressure {
    #[default]
    None,
    /// A user removes more than the memory of the metadata servers holds, and then fills it.
    Memory,
    /// The same with the disks of the chunk servers.
    Disks,
    /// The leader's clock jumps beyond the retention.
    Clock,
}

/// When the operator runs `fsck`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FsckRuns {
    #[default]
    Never,
    AtRest,
    /// Under faults, and at rest.
    Throughout,
}

/// What the cluster must survive in the end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Disaster {
    #[default]
    None,
    /// All metadata servers are lost, and the operator restores the last backup.
    LostMetadata,
    /// Two of three metadata servers are lost, and the operator recovers all groups on the third.
    LostQuorum,
    /// All hosts are off for months.
    LongOutage,
    /// A thief has the CA, and the operator replaces it.
    StolenCa,
    /// One voter after another dies, and no operator replaces it.
    DeadVoters,
    /// A region loses its metadata. The operator restores its backup, and resyncs its volumes.
    LostRegion,
    /// A region loses the disks of all its chunk servers. The other regions repair its volumes.
    LostChunks,
    /// The disks of some regions fill up while writes are on their way. Users then remove files.
    FullDisks,
    /// All regions have a small metadata budget. Users fill it, and then remove their files.
    FullMemory,
    /// A region leaves its volumes amid writes, and joins them again.
    Departure,
    /// Thieves have credentials of two regions. The operator then removes one of those.
    Intrusion,
    /// One of three voters of a `strong` volume is restored, and reaches only the home that it has helped to depose.
    RestoreBehindCut,
    /// One of three voters of a `strong` volume resyncs, and meanwhile the home falls silent.
    LostResyncSource,
    /// All followers of a `home` volume resync at once, and meanwhile the home is lost.
    LostHomeInResync,
}

impl Disaster {
    fn regions_min(self) -> u32 {
        match self {
            Self::LostRegion | Self::RestoreBehindCut | Self::LostResyncSource => 3,
            Self::FullDisks | Self::FullMemory => 2,
            Self::LostChunks | Self::Departure | Self::Intrusion | Self::LostHomeInResync => 2,
            _ => 1,
        }
    }
}

/// The volumes that all regions share, by their mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Volumes {
    #[default]
    None,
    Convergent,
    Home,
    Strong,
    /// One of each mode.
    All,
}

impl Workloads {
    pub fn has_volumes(self) -> bool {
        self.volumes != Volumes::None
    }

    pub fn has_tiers(self) -> bool {
        self.stages || self.encryption != Encryption::None
    }

    pub fn is_scripted(self) -> bool {
        self.hosts
            || self.exports
            || self.trees
            || self.objects
            || self.streams.mounts > 0
            || self.backups
            || self.copies
            || self.pressure != Pressure::None
            || self.has_volumes()
            || self.disaster != Disaster::None
    }

    /// Do the oracles of all workloads hold under this fault?
    pub fn bear(self, planned: &PlannedFault) -> bool {
        if self.has_volumes() && matches!(planned.fault, Fault::DiskFull { .. }) {
            return true;
        }
        // The writers mount again. With backups, their old sessions would hold up slot moves for too long.
        if let Fault::Kill { node, .. } = &planned.fault
            && (self.trees || self.objects)
            && matches!(node.parse(), Ok(NodeName::Client(3 | 4)))
        {
            return !self.backups;
        }
        (!self.is_scripted() || scripts_bear(planned)) && (!self.hosts || hosts_bear(&planned.fault))
    }
}

fn is_client(node: &str) -> bool {
    matches!(node.parse(), Ok(NodeName::Client(_) | NodeName::Regional { role: NodeRole::Client, .. }))
}

/// Scripts keep their state on the clients' machines, expect their writes to succeed, and destroy disks themselves.
fn scripts_bear(planned: &PlannedFault) -> bool {
    let is_at_probe = matches!(planned.when.after, Some((Milestone::Probe, _)));
    match &planned.fault {
        Fault::Crash { node, .. } | Fault::Kill { node, .. } => {
            !(is_client(node) || is_at_probe && node == "there")
        }
        Fault::DiskFull { .. } | Fault::SwapDisks { .. } | Fault::Version { .. } => false,
        other => harm(other) == Harm::None,
    }
}

/// The operator of hosts must complete its steps under faults, and is the only one who changes clocks.
fn hosts_bear(fault: &Fault) -> bool {
    let outage_ms = match fault {
        Fault::WallStep { .. } | Fault::WallFreeze { .. } => return false,
        Fault::Preempt { .. } | Fault::Reset { .. } | Fault::SlowLink { .. } => return true,
        Fault::Crash { restart_ms, .. } | Fault::Kill { restart_ms, .. } => *restart_ms,
        Fault::DiskStall { for_ms, .. } => Some(*for_ms),
        other => other.lasts_ms(),
    };
    outage_ms.is_some_and(|ms| ms <= HOST_OUTAGE_MS_MAX)
}

impl Plan {
    /// The number of `client-N` nodes. Scripts run on the first. Exports, trees and objects use up to four more, and
    /// streams one for each mount.
    pub fn client_machines(&self) -> usize {
        match self.workloads {
            Workloads { exports: true, .. }
            | Workloads { trees: true, .. }
            | Workloads { objects: true, .. } => 5,
            workloads if workloads.is_scripted() => 1 + workloads.streams.mounts as usize,
            _ => self.clients.len(),
        }
    }

    pub(super) fn check_regions(&self) -> Result<(), String> {
        let Workloads { hosts, exports, backups, disaster, .. } = self.workloads;
        let problem = match self.topology.regions {
            0 | 6.. => "must be 1 to 5",
            regions if regions < disaster.regions_min() => "this disaster needs more: add some",
            regions if self.workloads.has_volumes() != (regions > 1) => {
                "several go with workloads.volumes: set both or neither"
            }
            1 => return Ok(()),
            _ if hosts || exports || backups || self.topology.spares > 0 => {
                "several go with no spares and no other script: remove those"
            }
            _ if self.topology.chunk_servers < 2 => "each needs 2 chunk servers: set topology.chunk_servers",
            _ if !(1..=3).contains(&self.topology.gateways) => {
                "each needs 1 to 3 gateways: set topology.gateways"
            }
            regions if regions <= self.topology.minimal_regions => "must exceed topology.minimal_regions",
            _ => return Ok(()),
        };
        Err(format!("topology.regions: {problem}"))
    }

    fn check_history(&self) -> Result<(), String> {
        let Workloads { snapshots, copies, pressure, .. } = self.workloads;
        let has_script = copies || pressure != Pressure::None;
        let problem = if snapshots && self.workloads.has_volumes() {
            "volumes take their own snapshots: remove `snapshots`"
        } else if has_script && !snapshots {
            "`copies` and `pressure` need `snapshots`: set it"
        } else if has_script && (self.knobs.trash_age_seconds > 0 || self.topology.chunk_servers < 3) {
            "`copies` and `pressure` need 3 chunk servers and a `trash_age_seconds` of 0: set those"
        } else {
            return Ok(());
        };
        Err(format!("workloads: {problem}"))
    }

    fn check_streams(&self) -> Result<(), String> {
        let Workloads { streams, shared_host, .. } = self.workloads;
        let disks = self.topology.chunk_servers.saturating_sub(u32::from(streams.degraded_kib > 0));
        let problem = match streams.class() {
            _ if streams.mounts == 0 => return Ok(()),
            _ if self.workloads != Workloads { streams, shared_host, ..Workloads::default() } => {
                "go with no other workload: remove those"
            }
            _ if self.topology.groups > 1 => "need a single group: set topology.groups",
            None => "need a storage class: set `data_parts` and `parity_parts`",
            Some(class) if disks < u32::from(class.parts()).max(2) => {
                "need a live chunk server for each part, and at least 2: set topology.chunk_servers"
            }
            Some(_) => return Ok(()),
        };
        Err(format!("workloads.streams: {problem}"))
    }

    pub(super) fn check_workloads(&self) -> Result<(), String> {
        self.check_streams()?;
        self.check_history()?;
        self.check_tiers()?;
        self.check_metaloggers()?;
        if !self.workloads.is_scripted() {
            return Ok(());
        }
        if let Some(number) = self.faults.iter().position(|planned| !self.workloads.bear(planned)) {
            return Err(format!("faults.{number}: the workloads cannot bear this fault: remove it"));
        }
        let Workloads { hosts, exports, backups, disaster, fsck, health_report, .. } = self.workloads;
        let topology = self.topology;
        let has_steps = !self.clients.is_empty()
            || self.knobs.upgrade != Default::default()
            || self.knobs.data.store_again_pause_ms > 0;
        let problem = match disaster {
            _ if has_steps => "scripts do not go with steps, an upgrade or repeated uploads: remove either",
            _ if self.workloads.trees && (hosts || exports || topology.regions > 1) => {
                "`trees` goes with no other script than `backups`: remove those"
            }
            _ if self.workloads.objects
                && (self.workloads.trees || hosts || exports || topology.regions > 1) =>
            {
                "`objects` goes with no `trees`, `hosts`, `exports` or regions: remove those"
            }
            _ if health_report || fsck != FsckRuns::Never => {
                "`fsck` and `health_report` need steps: remove them"
            }
            _ if !topology.mounts || (topology.servers < 3 && topology.regions == 1) => {
                "scripts need mounts and 3 servers: set the topology"
            }
            _ if hosts && topology.chunk_servers != topology.servers + topology.spares => {
                "`hosts` needs a chunk server for each server and spare: set topology.chunk_servers"
            }
            Disaster::LongOutage | Disaster::StolenCa | Disaster::DeadVoters if !hosts => {
                "this disaster needs `hosts`: set it"
            }
            Disaster::LostMetadata if !backups => "this disaster needs `backups`: set it",
            Disaster::LostMetadata | Disaster::LostQuorum if topology.spares != 3 => {
                "this disaster needs 3 spares: set topology.spares"
            }
            Disaster::LostQuorum if hosts || exports || backups || topology.servers > 3 => {
                "this disaster needs 3 servers and no other script: choose another"
            }
            _ => return Ok(()),
        };
        Err(format!("workloads: {problem}"))
    }
}
