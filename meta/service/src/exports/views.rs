//! Answers queries in the trash and in snapshots, as far as the caller's export allows. It runs on a copy of the state,
//! outside the group's task.
//!
//! A mount reaches an inode in a view by its tag for that view. It enters the trash at a live directory in its reach,
//! and a snapshot by an ascent.

use super::trash_tag::TrashTag;
use super::{Gate, Requester, operations};
use mooseng_core::capability::Tagged;
use mooseng_core::export::{Export, ExportRule};
use mooseng_core::history::{Snapshot, View};
use mooseng_core::id::{IdKind, InodeId, SessionId};
use mooseng_core::namespace::{Access, Answer, Attr, Caller, FileExtent, Outcome, Query, Refusal};
use mooseng_core::time::WallTime;
use mooseng_core::{plant, probe};
use mooseng_meta_state::exports::reach::Undecided;
use mooseng_meta_state::exports::residence::Residence;
use mooseng_meta_state::{State, trash, views};
use mooseng_net::proto::exports::Proofs;
use std::collections::BTreeSet;

/// Max extents that one waiting reader has copied.
const SEPARATED_MAX: usize = 256;

#[derive(Clone, Debug)]
pub struct ViewQuery {
    pub view: View,
    pub caller: Caller,
    pub query: Query,
    /// The permission that a map needs.
    pub access: Access,
    /// For a listing: also return the attributes of the entries.
    pub attrs_wanted: bool,
    /// Also return the attributes of these inodes.
    pub siblings: Vec<InodeId>,
    /// The catalog's record of the view.
    pub snapshot: Option<Snapshot>,
    /// An ascent has shown that the caller reaches the queried directory.
    pub is_entered: bool,
    /// The gate sets this: the caller sees only the names that were removed later.
    pub removed_since: Option<WallTime>,
}

pub struct ViewAnswer {
    pub outcome: Outcome,
    pub attrs: Vec<Attr>,
    /// The caller may list the directory, but not search it.
    pub names_only: bool,
    /// The inodes for which a mount gets tags.
    shown: Vec<InodeId>,
}

/// What a worker must copy before a mount gets a map.
pub enum Separation {
    Mixed { file: InodeId, offset: u64 },
    FromLaterBytes { file: InodeId, extents: Vec<FileExtent> },
}

impl ViewAnswer {
    fn of(outcome: Outcome) -> Self {
        Self { outcome, attrs: Vec::new(), names_only: false, shown: Vec::new() }
    }

    /// `queried` is the inode of the query.
    pub fn proofs(&self, view: View, queried: InodeId, requester: &Requester) -> Option<Proofs> {
        let slices = if let Ok(Answer::Map { slices, .. }) = &self.outcome { &slices[..] } else { &[] };
        if view != View::Trash {
            return requester.prove_past(self.shown.iter().map(|inode| (view, *inode)), slices);
        }
        let mut proofs = requester.prove_slices(slices)?;
        let key = requester.admitted().keys?.tag_key;
        for &inode in &self.shown {
            proofs
                .add_tag(Tagged::Past(view, inode), TrashTag::new(&key, requester.id, inode).issue(queried));
        }
        Some(proofs)
    }
}

impl ViewQuery {
    /// Without a gate, the caller has an operator's credential.
    pub fn answer(mut self, state: &State, gate: Option<&Gate<'_>>) -> Result<ViewAnswer, Separation> {
        if let Some(gate) = gate {
            let refusal = gate.admit_view(&mut self).err();
            let note = refusal.and_then(|_| gate.note_of_query(SessionId(0), &self.caller, &self.query));
            gate.requester.set_note(note);
            if let Some(refusal) = refusal {
                return Ok(ViewAnswer::of(Err(refusal)));
            }
        }
        let gate = gate.filter(|gate| !gate.export.is_some_and(Export::shows_everything));
        let inode = self.query.inode();
        if gate.is_none() && self.reads_later_change(state) {
            return Ok(ViewAnswer::of(Err(Refusal::AccessDenied)));
        }
        let mut answer = ViewAnswer::of(self.run(state, &self.query));
        answer.shown.extend(self.is_entered.then_some(inode));
        let is_withheld = |file| gate.is_some_and(|gate| gate.withholds(self.view, file, inode));
        match (&self.query, &mut answer.outcome) {
            (
                Query::Lookup { .. },
                Ok(Answer::Attr(Attr { inode, .. }) | Answer::Elsewhere { inode, .. }),
            ) => {
                if is_withheld(*inode) {
                    return Ok(ViewAnswer::of(Err(Refusal::NotFound)));
                }
                answer.shown.push(*inode);
            }
            (_, Ok(Answer::Entries { entries, .. })) => {
                answer.names_only =
                    self.run(state, &Query::Access { inode, access: Access::EXECUTE }).is_err();
                if !answer.names_only {
                    let listed =
                        entries.iter().map(|entry| entry.inode).filter(|inode| *inode != InodeId::UNUSED);
                    answer.shown.extend(listed.clone());
                    if self.attrs_wanted {
                        answer.attrs = self.attrs(state, listed.filter(|inode| !is_withheld(*inode)));
                    }
                }
            }
            (_, Ok(Answer::Parent(parent))) => {
                let top = self.snapshot.as_ref().map(|snapshot| snapshot.root);
                if gate.is_some_and(|gate| [gate.root(), top].contains(&Some(inode))) {
                    *parent = inode;
                }
            }
            (Query::Map { offset, .. }, Ok(map)) => {
                gate.map_or(Ok(()), |gate| gate.limit_map(&self, *offset, map))?
            }
            _ => {}
        }
        answer.attrs.extend(self.attrs(state, self.siblings.iter().copied()));
        Ok(answer)
    }

    /// Without a tag, it is unknown which removed link the caller has used. So a change after any of them counts.
    fn reads_later_change(&self, state: &State) -> bool {
        let file = self.query.inode();
        self.view == View::Trash
            && matches!(self.query, Query::Map { .. } | Query::GetXattr { .. } | Query::ListXattr { .. })
            && !self.caller.is_root()
            && state.attr(file).is_some_and(|attr| attr.uid != self.caller.uid)
            && state.is_changed_since_any_removal(file)
    }

    fn run(&self, state: &State, query: &Query) -> Outcome {
        match &self.snapshot {
            Some(snapshot) if snapshot.root.volume() != query.inode().volume() => {
                return views::query_beyond(snapshot, query);
            }
            None if self.view != View::Trash => return Err(Refusal::Stale),
            _ => {}
        }
        match query {
            Query::GetLock { .. } | Query::Usage { .. } | Query::Space { .. } => {
                return Err(Refusal::Unsupported);
            }
            Query::Access { access, .. } if access.contains(Access::WRITE) => return Err(Refusal::ReadOnly),
            // No open has checked it.
            Query::Map { inode, .. } => {
                let access = plant!("view-map-needs-no-permission", self.access, Access::default());
                views::may(state, self.view, &self.caller, *inode, access)?
            }
            _ => {}
        }
        match self.removed_since {
            Some(since) => trash::query_since(state, &self.caller, query, since),
            None => views::query(state, self.view, &self.caller, query),
        }
    }

    /// The attributes of those inodes that this group has in the view.
    fn attrs(&self, state: &State, inodes: impl Iterator<Item = InodeId>) -> Vec<Attr> {
        let attr = |inode| match self.run(state, &Query::GetAttr { inode }) {
            Ok(Answer::Attr(attr)) => Some(attr),
            _ => None,
        };
        inodes.filter(|inode| state.layout.owns(*inode)).filter_map(attr).collect()
    }
}

impl Gate<'_> {
    /// Can only an ascent admit this query?
    pub fn needs_ascent(&self, asked: &ViewQuery) -> bool {
        let inode = asked.query.inode();
        asked.snapshot.is_some()
            && inode.kind() == IdKind::Directory
            && self.reach_past(asked.view, inode) == Err(Refusal::Stale)
    }

    fn rule_for_views(&self) -> Result<ExportRule, Refusal> {
        let rule = self.export.map(|export| export.rule);
        rule.filter(|rule| plant!("views-need-no-option", rule.history, true)).ok_or(Refusal::NotPermitted)
    }

    fn admit_view(&self, asked: &mut ViewQuery) -> Result<(), Refusal> {
        let rule = self.rule_for_views()?;
        rule.permit(operations::of_query(&asked.query))?;
        asked.caller = rule.squash_caller(&asked.caller);
        asked.siblings.retain(|inode| self.reach_past(asked.view, *inode).is_ok());
        // The query goes on without a sibling.
        self.requester.take_undecided();
        let inode = asked.query.inode();
        if !asked.is_entered {
            self.reach_past(asked.view, inode)?;
        }
        let shows_names = matches!(asked.query, Query::Lookup { .. } | Query::ReadDir { .. });
        if asked.view == View::Trash && shows_names && !self.export.is_some_and(Export::shows_everything) {
            asked.removed_since = Some(self.inside_since(inode)?);
        }
        Ok(())
    }

    /// Since when a live or removed directory has been in the export. The end of time, if it is not there.
    fn inside_since(&self, directory: InodeId) -> Result<WallTime, Refusal> {
        if let Some(since) = self.requester.verdicts().residences.get(&directory) {
            return Ok(since.time);
        }
        let residence = Residence::of(directory).advance(self.state, self.export.ok_or(Refusal::Stale)?);
        if residence.at.is_some() {
            return self.requester.leave_undecided(Undecided::Residence(directory));
        }
        self.requester.verdicts().residences.insert(directory, residence.since);
        Ok(residence.since.time)
    }

    /// May a mount name this inode in the trash or in a snapshot?
    pub(super) fn reach_past(&self, view: View, inode: InodeId) -> Result<(), Refusal> {
        self.rule_for_views()?;
        if self.export.is_some_and(Export::shows_everything) {
            return Ok(());
        }
        if view != View::Trash {
            return self.has_tag(Tagged::Past(view, inode));
        }
        // The trash of a live directory grows, also after that has left the export.
        if inode.kind() == IdKind::Directory && self.state.attr(inode).is_some() {
            return self.reach(inode);
        }
        // Only the inode's group can check this. So a copy into another group is refused, and the mount copies bytes.
        let tag = self.requester.tags.get(&Tagged::Past(view, inode)).ok_or(Refusal::Stale)?;
        let key = self.state.exports.keys().ok_or(Refusal::Stale)?.tag_key;
        let directory =
            TrashTag::new(&key, self.requester.id, inode).directory(*tag).ok_or(Refusal::Stale)?;
        // The inode may have entered that trash again, after the directory has left the export.
        let removed = self.state.trash.removal_time(inode, directory).ok_or(Refusal::Stale)?;
        let is_shown = !self.withholds(view, inode, directory) && removed > self.inside_since(directory)?;
        if is_shown { Ok(()) } else { Err(Refusal::Stale) }
    }

    /// A removed name must not show what was written later through another link.
    fn withholds(&self, view: View, inode: InodeId, directory: InodeId) -> bool {
        view == View::Trash
            && plant!(
                "trash-shows-later-writes",
                self.state.is_changed_since_removal(inode, directory),
                false
            )
    }

    /// Ends a map before the first slice that has bytes which the export may not read.
    fn limit_map(&self, asked: &ViewQuery, offset: u64, map: &mut Answer) -> Result<(), Separation> {
        let Answer::Map { extents, slices, end, .. } = map else { return Ok(()) };
        let Some(first) = extents.first().map(|extent| extent.offset) else { return Ok(()) };
        let inode = asked.query.inode();
        let holder = |offset| match asked.view {
            View::Snapshot(number) => self.state.undo.file_at(number, inode, offset),
            View::Live | View::Trash => inode,
        };
        let mixed = extents.iter().find(|extent| self.state.is_mixed_for(inode, extent.slice));
        let mut limit = mixed.map_or(u64::MAX, |mixed| mixed.offset);
        if limit == offset {
            return Err(Separation::Mixed { file: holder(offset), offset });
        }
        if let View::Snapshot(number) = asked.view
            && plant!("snapshot-shows-later-bytes", !self.reads_live(asked), false)
        {
            let unknown = views::SharedExtents { extents: Vec::new(), end: first };
            let shared = self.state.extents_with_later_bytes(number, inode, first).unwrap_or(unknown);
            limit = limit.min(shared.extents.first().map_or(shared.end, |extent| extent.offset));
            if limit == offset {
                probe!("a slice of a snapshot may have later bytes");
                let file = holder(offset);
                let first_extents = shared.extents.into_iter().take(SEPARATED_MAX);
                let held = first_extents.filter(|extent| holder(extent.offset) == file);
                return Err(Separation::FromLaterBytes { file, extents: held.collect() });
            }
            // A shorter map needs no verdict of another group.
            self.requester.take_undecided();
        }
        if extents.iter().any(|extent| extent.end() > limit) {
            *end = limit;
            *extents = extents.iter().filter_map(|extent| extent.clipped(offset, limit)).collect();
            let used = BTreeSet::from_iter(extents.iter().map(|extent| extent.slice));
            slices.retain(|info| used.contains(&info.slice));
        }
        Ok(())
    }

    /// May the caller read the file as it is now? Then no earlier contents are a secret.
    fn reads_live(&self, asked: &ViewQuery) -> bool {
        let inode = asked.query.inode();
        let is_open =
            |parent| self.reach(parent).and_then(|()| self.may_use(parent, Access::EXECUTE)).is_ok();
        views::may(self.state, View::Live, &asked.caller, inode, asked.access).is_ok()
            && self.state.covering_directory(inode).is_some_and(is_open)
    }
}
