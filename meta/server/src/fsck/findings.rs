//! Turns the defects of a state and its damaged slices into findings with paths and remedies. Pure.

use super::{DamagedSlice, PartFault};
use mooseng_core::history::VIEWS_NAME;
use mooseng_core::id::{IdKind, InodeId, PartId, SLOTS, ServerId, SliceId};
use mooseng_core::namespace::FileExtent;
use mooseng_meta_state::{Defect, SlotSet, State};
use std::collections::{BTreeMap, BTreeSet};

/// Max findings listed of each kind. The others are only counted.
const LISTED_MAX: u64 = 1_000;

/// In order of severity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FindingKind {
    /// The metadata contradict themselves.
    Metadata,
    Unreadable,
    /// A metadata server could not start again.
    Restart,
    /// A file is readable, but parts are missing or damaged.
    Degraded,
    /// Data that only a backup refers to have faults.
    Backup,
    /// A part was damaged, and was replaced or deleted during the check.
    Repaired,
    /// A server did not answer.
    Server,
}

impl FindingKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Metadata => "metadata",
            Self::Unreadable => "unreadable",
            Self::Restart => "restart",
            Self::Degraded => "degraded",
            Self::Backup => "backup",
            Self::Repaired => "repaired",
            Self::Server => "server",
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
            Self::Unreadable => "bring the disks or the bucket back, or replace the files from a copy",
            Self::Restart => "do not restart these servers until `mooseng status` no longer warns of them",
            Self::Degraded => {
                "the cluster rebuilds the parts; if this stays, check the disks and `mooseng status`"
            }
            Self::Backup => "take a new backup with `mooseng backup create FILE`, and release the older ones",
            Self::Repaired => "the damaged data are no longer in use; check the disks of those servers",
            Self::Server => {
                "`mooseng status` says how to bring it back; the parts of a lost disk are rebuilt elsewhere"
            }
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

impl Finding {
    /// The file, if it is unreadable and has no name outside the trash.
    pub(crate) fn removed_file(&self) -> Option<InodeId> {
        let is_in_view =
            |path: &Vec<u8>| path.split(|byte| *byte == b'/').any(|name| name == VIEWS_NAME.as_bytes());
        let is_removed = self.kind == FindingKind::Unreadable && self.path.as_ref().is_none_or(is_in_view);
        if is_removed { self.inode } else { None }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Findings {
    /// Sorted by kind and path.
    pub listed: Vec<Finding>,
    /// All findings, listed or not.
    pub counts: BTreeMap<FindingKind, u64>,
}

impl Findings {
    pub(super) fn add_defects(&mut self, defects: Vec<Defect>) {
        defects.into_iter().for_each(|defect| self.add(FindingKind::Metadata, defect.inode, defect.text));
    }

    pub(super) fn add(&mut self, kind: FindingKind, inode: Option<InodeId>, text: String) {
        let count = self.counts.entry(kind).or_default();
        *count += 1;
        if *count <= LISTED_MAX {
            self.listed.push(Finding { kind, inode, path: None, text });
        }
    }

    /// Adds one finding per file, for its unreadable ranges or else for its degraded ones.
    fn add_files(
        &mut self,
        state: &State,
        extents: impl Iterator<Item = (InodeId, FileExtent)>,
        slices: &BTreeMap<SliceId, &DamagedSlice>,
    ) {
        // The bytes of each file and kind, with the first offset and its slice.
        let mut files: BTreeMap<(InodeId, FindingKind), (u64, u64, &DamagedSlice)> = BTreeMap::new();
        for (inode, extent) in extents {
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
            let original = state.undo.original_of(inode);
            let place = if state.is_hidden(inode) { " in the trash" } else { "" };
            let place = if original == inode { place } else { " in a snapshot" };
            let text = format!("{bytes} bytes{place} {what}; at offset {offset}, {}", faults.join(", "));
            self.add(kind, Some(original), text);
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
            let holder =
                if server.is_bucket() { "a bucket".to_owned() } else { format!("chunk server {}", server.0) };
            let text = format!("{holder} does not answer; parts not checked: {parts}");
            self.add(FindingKind::Server, None, text);
        }
    }
}

/// Finds the files of damaged slices, and the paths of all findings, in one group after another.
pub(super) struct FileSearch<'a> {
    findings: Findings,
    /// The slices whose files are reported.
    damaged: BTreeMap<SliceId, &'a DamagedSlice>,
    repaired: &'a [(PartId, ServerId, SliceId)],
    /// One file of each damaged or repaired slice, once it is found.
    files: BTreeMap<SliceId, Option<InodeId>>,
    visited: SlotSet,
    /// The slots of volumes that the visited groups know of.
    volumes: SlotSet,
    names: Names,
}

/// One name of each inode, with its directory.
type Names = BTreeMap<InodeId, (InodeId, Box<[u8]>)>;

impl<'a> FileSearch<'a> {
    pub(super) fn new(
        mut findings: Findings,
        damaged: &'a [DamagedSlice],
        repaired: &'a [(PartId, ServerId, SliceId)],
    ) -> Self {
        findings.add_servers(damaged);
        // A silent server would otherwise be reported for each of its files.
        let is_own_fault = |(_, fault): &(u8, PartFault)| !matches!(fault, PartFault::Unreachable(_));
        let notable =
            damaged.iter().filter(|slice| !slice.is_readable() || slice.faults.iter().any(is_own_fault));
        let (held, in_files): (Vec<_>, Vec<_>) = notable.partition(|slice| slice.is_held);
        if !held.is_empty() {
            let unreadable = held.iter().filter(|slice| !slice.is_readable()).count();
            let text = format!(
                "slices with faults that only a backup needs: {}; unreadable: {unreadable}",
                held.len()
            );
            findings.add(FindingKind::Backup, None, text);
        }
        let damaged = BTreeMap::from_iter(in_files.into_iter().map(|slice| (slice.first_id, slice)));
        let slices = damaged.keys().copied().chain(repaired.iter().map(|(_, _, slice)| *slice));
        let files = slices.map(|slice| (slice, None)).collect();
        Self {
            findings,
            damaged,
            repaired,
            files,
            visited: SlotSet::new(),
            volumes: SlotSet::new(),
            names: Names::new(),
        }
    }

    /// Is there anything to find, in a slot that has not been visited?
    pub(super) fn is_needed(&self) -> bool {
        let has_subject = !self.files.is_empty() || self.findings.counts.contains_key(&FindingKind::Metadata);
        has_subject && self.visited.len() < usize::from(SLOTS) + self.volumes.len()
    }

    pub(super) fn visit(&mut self, state: &State) {
        let extents = || state.extents().filter(|(inode, _)| !self.visited.contains(&inode.slot()));
        self.findings.add_files(state, extents(), &self.damaged);
        for (inode, extent) in extents() {
            self.files.entry(extent.slice).and_modify(|file| *file = Some(state.undo.original_of(inode)));
        }
        self.visited.extend(state.owned_slots());
        self.volumes.extend(super::volume_slots(state));
        let listed = self.findings.listed.iter().map(|finding| finding.inode);
        let wanted: BTreeSet<InodeId> = listed.chain(self.files.values().copied()).flatten().collect();
        for (directory, name, inode) in state.namespace.names() {
            // A later group may have a finding for an inode whose name is here.
            if inode.kind() == IdKind::Directory || wanted.contains(&inode) || !state.layout.owns(inode) {
                self.names.insert(inode, (directory, name.into()));
            }
        }
        for (directory, removed) in state.trash.removed_names() {
            let inode = removed.entry.inode();
            if inode.kind() == IdKind::Directory || wanted.contains(&inode) || !state.layout.owns(inode) {
                let is_live = state.attr(directory).is_some();
                let view = if is_live { format!("{VIEWS_NAME}/trash/") } else { String::new() };
                let name = [view.as_bytes(), removed.entry.name()].concat();
                self.names.entry(inode).or_insert((directory, name.into()));
            }
        }
    }

    pub(super) fn finish(self) -> Findings {
        let mut findings = self.findings;
        for (part, server, slice) in self.repaired {
            let text = format!("part {part} was damaged on {server}");
            findings.add(FindingKind::Repaired, self.files.get(slice).copied().flatten(), text);
        }
        for finding in &mut findings.listed {
            finding.path = finding.inode.and_then(|inode| path(&self.names, inode));
        }
        findings.listed.sort_by(|one, other| (one.kind, &one.path).cmp(&(other.kind, &other.path)));
        findings
    }
}

fn path(names: &Names, mut inode: InodeId) -> Option<Vec<u8>> {
    let mut components = Vec::new();
    while inode != InodeId::ROOT {
        // More components than names mean a cycle.
        let (directory, name) = names.get(&inode).filter(|_| components.len() < names.len())?;
        components.push(&**name);
        inode = *directory;
    }
    components.reverse();
    Some([&b"/"[..], &components.join(&b'/')].concat())
}
