//! The restricted caller of one request: the tags that it presents, and the proofs that it gets with the reply.

use mooseng_core::capability::{PartAccess, PartRight, PrincipalId, Tagged, is_restricted};
use mooseng_core::export::Export;
use mooseng_core::extent::{CompactionJob, SliceInfo};
use mooseng_core::history::View;
use mooseng_core::id::{IdKind, InodeId, ServerId};
use mooseng_core::identity::{Principal, Role};
use mooseng_core::namespace::{Answer, Attr, Outcome, Refusal};
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_core::time::Instant;
use mooseng_meta_state::Nonce;
use mooseng_meta_state::exports::AccessKeys;
use mooseng_meta_state::exports::reach::{Reached, Undecided};
use mooseng_meta_state::exports::residence::MoveTime;
use mooseng_net::proto::audit::AuditNote;
use mooseng_net::proto::exports::{Capability, Proofs};
use std::collections::BTreeMap;

/// A mount, a compaction worker or a gateway.
#[derive(Debug)]
pub struct Requester {
    pub id: PrincipalId,
    pub is_worker: bool,
    /// A worker that may use the slices of all volumes, and nothing else.
    pub(super) is_gateway: bool,
    /// The chunk server of a worker.
    pub(super) server: Option<ServerId>,
    pub(super) tags: BTreeMap<Tagged, u64>,
    /// By the raw ID of each new slice.
    pub(super) receipts: BTreeMap<u64, u64>,
    admitted: Mutex<Admitted>,
    verdicts: Mutex<Verdicts>,
    /// What the audit log gets for this request, without its outcome.
    note: Mutex<Option<Box<AuditNote>>>,
}

/// What the server knows of directories in other groups: from its cache, and from climbs for this request.
#[derive(Debug, Default)]
pub struct Verdicts {
    /// A request that waits longer needs new verdicts.
    pub until: Option<Instant>,
    pub remembered: Option<Reached>,
    pub found: Vec<(InodeId, Result<(), Refusal>)>,
    /// Since when each directory has been in the export.
    pub residences: BTreeMap<InodeId, MoveTime>,
    /// No further ones will come, so a batch goes on without them.
    pub is_complete: bool,
}

/// What the gate has found in the state. The reply is completed with it, outside the group's task.
#[derive(Debug, Default)]
pub(super) struct Admitted {
    pub(super) export: Option<Export>,
    pub(super) keys: Option<AccessKeys>,
    /// The request lists a directory that the export may read, but not search.
    pub(super) lists_names_only: bool,
    /// The gate could not decide these, so the reply is void.
    pub(super) undecided: Vec<Undecided>,
    /// The request is a batch. These are its directories that the export does not reach.
    pub(super) out_of_reach: Option<Vec<InodeId>>,
}

impl Requester {
    /// `None` if the principal may do everything.
    pub fn new(principal: &Principal, proofs: Option<&Proofs>) -> Option<Self> {
        is_restricted(principal).then(|| Self {
            id: PrincipalId::of(principal),
            is_worker: matches!(principal.role(), Role::Chunk | Role::Gateway),
            is_gateway: principal.role() == Role::Gateway,
            server: principal.server(),
            tags: proofs.into_iter().flat_map(Proofs::tags).collect(),
            receipts: proofs
                .iter()
                .flat_map(|proofs| &proofs.receipts)
                .map(|tag| (tag.id, tag.mac))
                .collect(),
            admitted: Mutex::default(),
            verdicts: Mutex::default(),
            note: Mutex::default(),
        })
    }

    pub(super) fn admitted(&self) -> MutexGuard<'_, Admitted> {
        self.admitted.lock()
    }

    pub fn verdicts(&self) -> MutexGuard<'_, Verdicts> {
        self.verdicts.lock()
    }

    pub(crate) fn expire_verdicts(&self, now: impl FnOnce() -> Instant) {
        let mut verdicts = self.verdicts();
        if verdicts.until.is_some_and(|until| now() >= until) {
            *verdicts = Verdicts::default();
        }
    }

    /// The verdict on the rest of a climb. Without one, the request is refused and marked as undecided.
    pub(super) fn verdict(&self, why: Undecided) -> Result<(), Refusal> {
        if let Undecided::Border { directory, .. } = why {
            let Verdicts { remembered, found, .. } = &*self.verdicts();
            if remembered.as_ref().is_some_and(|known| known.contains(directory)) {
                return Ok(());
            }
            if let Some((_, verdict)) = found.iter().find(|(of, _)| *of == directory) {
                return *verdict;
            }
        }
        self.leave_undecided(why)
    }

    pub(super) fn leave_undecided<T>(&self, why: Undecided) -> Result<T, Refusal> {
        let mut admitted = self.admitted();
        if !admitted.undecided.contains(&why) {
            admitted.undecided.push(why);
        }
        Err(Refusal::Stale)
    }

    pub(crate) fn is_undecided(&self) -> bool {
        !self.admitted().undecided.is_empty()
    }

    pub fn take_undecided(&self) -> Vec<Undecided> {
        std::mem::take(&mut self.admitted().undecided)
    }

    /// Can the request go on without the verdicts that it lacks?
    pub fn may_skip_verdicts(&self) -> bool {
        self.admitted().out_of_reach.is_some()
    }

    pub(crate) fn take_out_of_reach(&self) -> Vec<InodeId> {
        self.admitted().out_of_reach.take().unwrap_or_default()
    }

    pub(super) fn set_note(&self, note: Option<AuditNote>) {
        *self.note.lock() = note.map(Box::new);
    }

    /// The note of the last check by a gate.
    pub fn take_note(&self) -> Option<Box<AuditNote>> {
        self.note.lock().take()
    }

    pub fn export(&self) -> Option<Export> {
        self.admitted().export.clone()
    }

    /// Marks a session's nonce as this principal's: see [`mooseng_meta_state::exports::owner_of`].
    pub fn own_nonce(&self, nonce: Nonce) -> Nonce {
        let nonce = u128::from_be_bytes(nonce);
        (u128::from(self.id.0) << 64 | u128::from((nonce >> 64) as u64 ^ nonce as u64)).to_be_bytes()
    }

    /// The proofs for everything that a reply shows.
    pub fn prove_reply(&self, outcome: &Outcome, attrs: &[Attr]) -> Option<Proofs> {
        let shown = match outcome {
            Ok(Answer::Attr(Attr { inode, .. }) | Answer::Elsewhere { inode, .. }) => vec![*inode],
            Ok(Answer::Entries { .. }) if self.admitted().lists_names_only => Vec::new(),
            Ok(Answer::Entries { entries, .. }) => entries.iter().map(|entry| entry.inode).collect(),
            // The ids must come from the answer. A retry may name any others.
            Ok(Answer::Batch(answer)) => answer.created.iter().flat_map(|range| range.ids()).collect(),
            _ => Vec::new(),
        };
        let slices = if let Ok(Answer::Map { slices, .. }) = outcome { &slices[..] } else { &[] };
        // The attributes of a listing belong to its entries.
        let attrs = if matches!(outcome, Ok(Answer::Entries { .. })) { &[] } else { attrs };
        self.prove(shown.into_iter().chain(attrs.iter().map(|attr| attr.inode)), slices)
    }

    pub fn prove_slices(&self, slices: &[SliceInfo]) -> Option<Proofs> {
        self.prove(std::iter::empty(), slices)
    }

    /// The proofs for inodes in snapshots, and for slices.
    pub fn prove_past(
        &self,
        inodes: impl Iterator<Item = (View, InodeId)>,
        slices: &[SliceInfo],
    ) -> Option<Proofs> {
        let mut proofs = self.prove_slices(slices)?;
        let key = self.admitted().keys?.tag_key;
        for tagged in inodes.map(|(view, inode)| Tagged::Past(view, inode)) {
            proofs.add_tag(tagged, key.tag(self.id, tagged));
        }
        Some(proofs)
    }

    pub fn prove_job(&self, job: &CompactionJob) -> Option<Proofs> {
        self.prove([job.inode].into_iter(), &job.slices)
    }

    /// Issues a capability that the gate has permitted, and the tag with which the slice can be read later.
    pub fn capability(&self, access: PartAccess) -> (u64, Option<Proofs>) {
        let Some(keys) = self.admitted().keys else { return (0, None) };
        let (mut proofs, tagged) = (Proofs::default(), Tagged::Slice(access.slice));
        proofs.add_tag(tagged, keys.tag_key.tag(self.id, tagged));
        (keys.capability(self.id, access), Some(proofs))
    }

    fn prove(&self, inodes: impl Iterator<Item = InodeId>, slices: &[SliceInfo]) -> Option<Proofs> {
        let admitted = self.admitted();
        let (keys, mut proofs) = (admitted.keys?, Proofs::default());
        let has_all = admitted.export.as_ref().is_some_and(Export::shows_everything);
        let files = inodes.filter(|inode| !has_all && inode.kind() == IdKind::File).map(Tagged::File);
        let ids = slices.iter().flat_map(|info| [Some(info.slice), info.stored_as]).flatten();
        for tagged in files.chain(ids.map(Tagged::Slice)) {
            proofs.add_tag(tagged, keys.tag_key.tag(self.id, tagged));
        }
        for info in slices {
            let slice = info.stored_id();
            proofs.reads.extend(info.parts.iter().flatten().map(|&server| {
                let mac = keys.capability(self.id, PartAccess { slice, server, right: PartRight::Read });
                Capability { slice: slice.raw(), server: server.0, mac }
            }));
        }
        Some(proofs)
    }
}
