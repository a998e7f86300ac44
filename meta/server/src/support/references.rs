//! Follows references backwards, in bounded steps: from a slice to its files, from an inode to its directories, and
//! from a directory to the names. The caller keeps the position.
//!
//! An inode records its directories. A slice records no file, so that search visits the extents of all groups.

use crate::backup::STATE_COST_BYTES;
use crate::groups::{Leader, Proto, Question, question};
use crate::health::RECORDS_MAX;
use crate::namespace::Locate;
use crate::{MetaServer, Result};
use mooseng_core::id::{GroupId, InodeId, SliceId};
use mooseng_meta_state::{SliceState, State};
use mooseng_net::convert;
use mooseng_net::proto::admin::find_references_request::Step;
use mooseng_net::proto::admin::{
    FindReferencesReply, FindReferencesRequest, InodeName, InodeParents, NameSearch, SliceSearch,
};
use mooseng_net::rpc::Status;
use std::collections::BTreeSet;

/// Max names in one reply.
const NAMES_MAX: usize = 1_000;

/// The group that takes the step.
fn group_of(state: &State, step: &Step) -> Result<GroupId> {
    let inode = match step {
        Step::Files(search) => return Ok(GroupId(search.group).max(GroupId::ROOT)),
        Step::Parents(list) => convert::inode("inodes", list.inodes.first().copied().unwrap_or(0))?,
        Step::Names(search) => convert::inode("directory", search.directory)?,
    };
    Ok(state.layout.owner_of(inode))
}

fn continue_with(step: Step) -> Option<FindReferencesRequest> {
    Some(FindReferencesRequest { step: Some(step) })
}

impl MetaServer {
    /// Logs name a rewritten slice by the ID of its parts. Only its own group knows the one that extents have.
    async fn first_id(&self, root: &State, slice: SliceId) -> Result<u64> {
        let group = root.layout.slot_table().owner(slice.slot());
        if group == GroupId::ROOT {
            return Ok(root.data.first_id(slice).raw());
        }
        let located = self.ask(group, Locate { slices: vec![slice] }).await?;
        Ok(located.first().map_or(slice.raw(), |info| info.0.slice))
    }

    pub(crate) async fn find_references(
        &self,
        request: FindReferencesRequest,
    ) -> Result<FindReferencesReply> {
        let mut step = convert::required("step", request.step)?;
        let root = Leader::confirmed(&self.leaders, GroupId::ROOT).await?;
        if let Step::Files(SliceSearch { slice, group: 0, inode: 0, .. }) = &mut step {
            *slice = self.first_id(&root.state, convert::slice("slice", *slice)?).await?;
        }
        let request = FindReferencesRequest { step: Some(step.clone()) };
        let group = group_of(&root.state, &step)?;
        let next_group = root.state.layout.ready_groups().filter(|other| *other > group).min();
        let Proto(mut reply) = root.ask(group, FindReferences { request: Proto(request) }).await?;
        if let (Step::Files(search), None, Some(GroupId(group))) = (step, &reply.next, next_group) {
            reply.next = continue_with(Step::Files(SliceSearch { group, inode: 0, offset: 0, ..search }));
        }
        Ok(reply)
    }
}

question!(101 => FindReferences { request: Proto<FindReferencesRequest> } -> Proto<FindReferencesReply>);

/// Takes one step of a search.
impl Question for FindReferences {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        let step = convert::required("step", self.request.0.step)?;
        let Leader { leaders, state, .. } = leader;
        leaders.env.compute(STATE_COST_BYTES, move || take_step(&state, step, RECORDS_MAX)).await.map(Proto)
    }
}

fn take_step(state: &State, step: Step, records_max: usize) -> Result<FindReferencesReply> {
    if group_of(state, &step)? != state.layout.group() {
        return Err(Status::unavailable("a slot is moving between groups; try again"));
    }
    match step {
        Step::Files(search) => find_files(state, search, records_max),
        Step::Parents(list) => Ok(find_parents(state, convert::inodes("inodes", list.inodes)?, records_max)),
        Step::Names(search) => find_names(state, search, records_max),
    }
}

fn find_files(state: &State, search: SliceSearch, records_max: usize) -> Result<FindReferencesReply> {
    let slice = convert::slice("slice", search.slice)?;
    let mut extents =
        state.extents_from(InodeId::from_raw(search.inode).unwrap_or(InodeId::UNUSED), search.offset);
    let users = extents.by_ref().take(records_max).filter(|(_, extent)| extent.slice == slice);
    let mut files = Vec::from_iter(users.map(|(file, _)| state.undo.original_of(file).raw()));
    files.dedup();
    let next = extents.next().and_then(|(inode, extent)| {
        continue_with(Step::Files(SliceSearch { inode: inode.raw(), offset: extent.offset, ..search }))
    });
    let unused = if state.layout.owns_slot(slice.slot()) { why_unused(state, slice) } else { String::new() };
    Ok(FindReferencesReply { files, unused, next, ..FindReferencesReply::default() })
}

fn why_unused(state: &State, slice: SliceId) -> String {
    match state.slice_state(state.data.stored_id(slice)) {
        SliceState::Live | SliceState::Inline => String::new(),
        SliceState::Pending(session) => format!("{session} has not committed it"),
        SliceState::Garbage | SliceState::Forgotten => {
            "its data were removed, overwritten or compacted".to_owned()
        }
        SliceState::Unknown => "this cluster has not allocated it".to_owned(),
    }
}

fn find_parents(state: &State, inodes: Vec<InodeId>, records_max: usize) -> FindReferencesReply {
    let mut reply = FindReferencesReply::default();
    let mut records = 0;
    for inode in inodes.into_iter().filter(|inode| state.layout.owns(*inode)) {
        let directories = match state.namespace.recorded_parent(inode) {
            // The root and a removed directory have no name.
            Some(parent) if parent == inode || state.namespace.is_orphan(inode) => Vec::new(),
            Some(parent) => vec![parent.raw()],
            None => {
                state.quotas.names_of(&state.namespace, inode).map(|(directory, _)| directory.raw()).collect()
            }
        };
        records += 1 + directories.len();
        reply.parents.push(InodeParents {
            inode: inode.raw(),
            exists: state.attr(inode).is_some() || state.undo.has_past(inode),
            directories,
        });
        if records >= records_max {
            break;
        }
    }
    reply
}

fn find_names(state: &State, mut search: NameSearch, records_max: usize) -> Result<FindReferencesReply> {
    let mut reply = FindReferencesReply::default();
    let wanted = BTreeSet::from_iter(search.inodes.iter().copied());
    let entries =
        state.namespace.entries_after(convert::inode("directory", search.directory)?, search.cookie);
    for (visited, (cookie, entry)) in entries.enumerate() {
        if visited == records_max || reply.names.len() == NAMES_MAX {
            reply.next = continue_with(Step::Names(search));
            break;
        }
        search.cookie = cookie;
        let inode = entry.inode().raw();
        if wanted.contains(&inode) {
            reply.names.push(InodeName { inode, name: entry.name().to_vec().into() });
        }
    }
    Ok(reply)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::namespace::FileExtent;
    use mooseng_meta_state::fixtures::{create, overwrite, share, with_file};

    fn replies(state: &State, first: Step, records_max: usize) -> Vec<FindReferencesReply> {
        let take = |step| take_step(state, step, records_max).unwrap();
        std::iter::successors(Some(take(first)), |last| last.next.clone()?.step.map(take)).collect()
    }

    #[test]
    fn a_search_finds_the_same_in_steps_of_any_size() {
        let (mut state, file) = with_file();
        let [other, copy] = ["other", "copy"].map(|name| create(&mut state, InodeId::ROOT, name));
        let [slice, ..] = [file, other, copy].map(|inode| overwrite(&mut state, inode));
        share(&mut state, copy, &FileExtent { offset: 100, length: 1, slice, slice_offset: 0 });
        let inodes = vec![file.raw(), copy.raw()];
        for records_max in 1..=5 {
            let search = SliceSearch { slice: slice.raw(), ..SliceSearch::default() };
            let found = replies(&state, Step::Files(search), records_max);
            assert_eq!(found.len(), 4_usize.div_ceil(records_max));
            assert_eq!(Vec::from_iter(found.into_iter().flat_map(|reply| reply.files)), inodes);
            let search = NameSearch { directory: InodeId::ROOT.raw(), cookie: 0, inodes: inodes.clone() };
            let found = replies(&state, Step::Names(search), records_max);
            assert_eq!(found.len(), 3_usize.div_ceil(records_max));
            let mut names =
                Vec::from_iter(found.into_iter().flat_map(|reply| reply.names).map(|one| one.name));
            names.sort();
            assert_eq!(names, ["copy", "file"]);
        }
    }
}
