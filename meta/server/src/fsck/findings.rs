//! Turns the defects of a state and its damaged slices into findings with paths and remedies. Pure.

use super::{DamagedSlice, PartFault};
use mooseng_core::id::{IdKind, InodeId, PartId, ServerId, SliceId};
use mooseng_meta_state::{State, defects, union};
use std::collections::{BTreeMap, BTreeSet};

/// Max findings listed of each kind. The others are only counted.
const LISTED_MAX: u64 = 1_000;

/// In order of severity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FindingKind {
    /// The metadata contradict themselves.
    Metadata,
    Unreadable,
    /// A file is readable, but parts are missing or damaged.
    Degraded,
    /// Data that only the newest backup refers to have faults.
    Backup,
    /// A part was damaged, and was replaced or deleted during the check.
    Repaired,
    /// A chunk server did not answer.
    Server,
    /// See [`Coverage`].
    Unchecked,
}

/// What the images of several groups allow to check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Coverage {
    Complete,
    /// They show different times, so they may contradict each other.
    EachGroup,
    /// They may also lack files.
    SlotsMoved,
}

impl FindingKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Metadata => "metadata",
            Self::Unreadable => "unreadable",
            Self::Degraded => "degraded",
            Self::Backup => "backup",
            Self::Repaired => "repaired",
            Self::Server => "server",
            Self::Unchecked => "unchecked",
        }
    }

    /// The other kinds are warnings.
    pub fn is_error(self) -> bool {
        self <= Self::Unreadable
    }

    pub fn remedy(self) -> &'static str {
        match self {
            Self::Metadata => {
                "copy the affected files elsewhere, and report this bug; keep your older backups"
            }
            Self::Unreadable => "bring the servers back with their disks, or replace the files from a copy",
            Self::Degraded => {
                "the cluster rebuilds the parts; if this stays, check the disks and `mooseng status`"
            }
            Self::Backup => "take a new backup with `mooseng backup FILE`",
            Self::Repaired => "the damaged parts are no longer in use; check the disks of those servers",
            Self::Server => "start the server, or wait until its parts are rebuilt elsewhere",
            Self::Unchecked => "run `mooseng fsck` again while the cluster is idle",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    pub kind: FindingKind,
    pub inode: Option<InodeId>,
    /// One name of the inode. `None` if the root does not lead to it.
    pub path: Option<Vec<u8>>,
    pub text: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Findings {
    /// Sorted by kind and path.
    pub listed: Vec<Finding>,
    /// All findings, listed or not.
    pub counts: BTreeMap<FindingKind, u64>,
}

impl Findings {
    pub fn new(
        states: &[State],
        damaged: &[DamagedSlice],
        repaired: &[(PartId, ServerId)],
        coverage: Coverage,
    ) -> Self {
        let mut findings = Self::default();
        for defect in states.iter().flat_map(defects) {
            findings.add(FindingKind::Metadata, defect.inode, defect.text);
        }
        findings.add_links_between_groups(states, coverage);
        // A silent server would otherwise be reported for each of its files.
        let is_own_fault = |(_, fault): &(u8, PartFault)| !matches!(fault, PartFault::Unreachable(_));
        let notable =
            damaged.iter().filter(|slice| !slice.is_readable() || slice.faults.iter().any(is_own_fault));
        let (held, in_files): (Vec<_>, Vec<_>) = notable.partition(|slice| slice.is_held);
        findings.add_files(states, &in_files);
        if !held.is_empty() {
            let unreadable = held.iter().filter(|slice| !slice.is_readable()).count();
            let text = format!(
                "slices with faults that only a backup needs: {}; unreadable: {unreadable}",
                held.len()
            );
            findings.add(FindingKind::Backup, None, text);
        }
        findings.add_repaired(states, repaired);
        findings.add_servers(damaged);
        findings.add_paths(states);
        findings.listed.sort_by(|one, other| (one.kind, &one.path).cmp(&(other.kind, &other.path)));
        findings
    }

    fn add(&mut self, kind: FindingKind, inode: Option<InodeId>, text: String) {
        let count = self.counts.entry(kind).or_default();
        *count += 1;
        if *count <= LISTED_MAX {
            self.listed.push(Finding { kind, inode, path: None, text });
        }
    }

    fn add_links_between_groups(&mut self, states: &[State], coverage: Coverage) {
        let unchecked = match coverage {
            Coverage::EachGroup => "links between groups, because the metadata changed during the check",
            Coverage::SlotsMoved => {
                "links between groups and some files, because slots moved during the check"
            }
            Coverage::Complete => {
                // A defect within a group would show here again.
                if self.counts.is_empty()
                    && let Err(text) = union(&Vec::from_iter(states))
                {
                    self.add(FindingKind::Metadata, None, text);
                }
                return;
            }
        };
        self.add(FindingKind::Unchecked, None, unchecked.to_owned());
    }

    /// Adds one finding per file, for its unreadable ranges or else for its degraded ones.
    fn add_files(&mut self, states: &[State], damaged: &[&DamagedSlice]) {
        let slices: BTreeMap<SliceId, &DamagedSlice> =
            damaged.iter().map(|slice| (slice.info.slice, *slice)).collect();
        // The bytes of each file and kind, with the first offset and its slice.
        let mut files: BTreeMap<(InodeId, FindingKind), (u64, u64, &DamagedSlice)> = BTreeMap::new();
        for (inode, extent) in states.iter().flat_map(State::extents) {
            let Some(&slice) = slices.get(&extent.slice) else { continue };
            let kind = if slice.is_readable() { FindingKind::Degraded } else { FindingKind::Unreadable };
            files.entry((inode, kind)).or_insert((0, extent.offset, slice)).0 += u64::from(extent.length);
        }
        let mut previous = None;
        for ((inode, kind), (bytes, offset, slice)) in files {
            if previous.replace(inode) == Some(inode) {
                continue;
            }
            let faults: Vec<_> =
                slice.faults.iter().map(|(index, fault)| format!("part {index} {fault}")).collect();
            let what = if kind.is_error() { "cannot be read" } else { "lack redundancy" };
            self.add(
                kind,
                Some(inode),
                format!("{bytes} bytes {what}; at offset {offset}, {}", faults.join(", ")),
            );
        }
    }

    /// Adds one finding per part, with one of its files.
    fn add_repaired(&mut self, states: &[State], repaired: &[(PartId, ServerId)]) {
        let slices: BTreeSet<SliceId> = repaired.iter().map(|(part, _)| part.slice).collect();
        let extents =
            states.iter().flat_map(State::extents).filter(|(_, extent)| slices.contains(&extent.slice));
        let files: BTreeMap<SliceId, InodeId> =
            extents.map(|(inode, extent)| (extent.slice, inode)).collect();
        for (part, server) in repaired {
            let text = format!("part {} of {} was damaged on server {}", part.index, part.slice, server.0);
            self.add(FindingKind::Repaired, files.get(&part.slice).copied(), text);
        }
    }

    fn add_servers(&mut self, damaged: &[DamagedSlice]) {
        let mut servers: BTreeMap<ServerId, u64> = BTreeMap::new();
        for (_, fault) in damaged.iter().flat_map(|slice| &slice.faults) {
            if let PartFault::Unreachable(server) = fault {
                *servers.entry(*server).or_default() += 1;
            }
        }
        for (server, parts) in servers {
            let text = format!("chunk server {} does not answer; parts not checked: {parts}", server.0);
            self.add(FindingKind::Server, None, text);
        }
    }

    /// The state has no index from inodes to names, so this reads all entries once.
    fn add_paths(&mut self, states: &[State]) {
        let wanted: BTreeSet<InodeId> = self.listed.iter().filter_map(|finding| finding.inode).collect();
        if wanted.is_empty() {
            return;
        }
        let names = states
            .iter()
            .flat_map(State::names)
            .filter(|(.., inode)| inode.kind() == IdKind::Directory || wanted.contains(inode));
        let names = names.map(|(directory, name, inode)| (inode, (directory, name))).collect();
        for finding in &mut self.listed {
            finding.path = finding.inode.and_then(|inode| path(&names, inode));
        }
    }
}

fn path(names: &BTreeMap<InodeId, (InodeId, &[u8])>, mut inode: InodeId) -> Option<Vec<u8>> {
    let mut components = Vec::new();
    while inode != InodeId::ROOT {
        // More components than names mean a cycle.
        let (directory, name) = names.get(&inode).filter(|_| components.len() < names.len())?;
        components.push(*name);
        inode = *directory;
    }
    components.reverse();
    Some([&b"/"[..], &components.join(&b'/')].concat())
}
