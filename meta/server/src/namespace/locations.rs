//! Completes a map with the slices that its file has borrowed from other groups.
//!
//! Only the lender knows where the parts are. No server caches its answers, so a client that misses a part gets the
//! new location with its next map, as for any other slice.

use crate::MetaServer;
use futures::future::try_join_all;
use mooseng_core::id::{GroupId, SliceId};
use mooseng_core::namespace::{FileExtent, SliceInfo};
use mooseng_core::probe;
use mooseng_meta_state::State;
use mooseng_net::convert;
use mooseng_net::proto::groups::SliceQuestion;
use mooseng_net::proto::groups::ask_leader_request::Question;
use mooseng_net::proto::namespace as wire;
use mooseng_net::rpc::Status;
use std::collections::{BTreeMap, BTreeSet};

/// Those of the slices that are live in this group.
pub(crate) fn describe_slices(state: &State, question: &SliceQuestion) -> Vec<wire::SliceInfo> {
    let slices = question.slices.iter().filter_map(|raw| state.slice(SliceId::from_raw(*raw)?));
    slices.map(|info| convert::put_slice_info(&info)).collect()
}

impl MetaServer {
    /// Adds the slices of these extents that are missing. After an error, the caller must begin with a new map.
    pub(crate) async fn locate(
        &self,
        extents: &[FileExtent],
        slices: &mut Vec<SliceInfo>,
    ) -> Result<(), Status> {
        let is_missing = |slice: &SliceId| slices.binary_search_by_key(slice, |info| info.slice).is_err();
        let missing: BTreeSet<SliceId> =
            extents.iter().map(|extent| extent.slice).filter(is_missing).collect();
        if missing.is_empty() {
            return Ok(());
        }
        probe!("a map has a slice of another group");
        let found = Box::pin(self.ask_lenders(&missing)).await?;
        if found.len() < missing.len() {
            return Err(Status::overloaded("a shared slice has just been freed, or its slot has moved"));
        }
        slices.extend(found);
        slices.sort_unstable_by_key(|info| info.slice);
        Ok(())
    }

    /// Describes those of the slices that their presumed groups have.
    pub(crate) async fn ask_lenders(&self, slices: &BTreeSet<SliceId>) -> Result<Vec<SliceInfo>, Status> {
        let mut questions: BTreeMap<GroupId, SliceQuestion> = BTreeMap::new();
        for slice in slices {
            let lender = self.known_groups.slots().table.owner(slice.slot());
            questions.entry(lender).or_default().slices.push(slice.raw());
        }
        let mut calls = Vec::new();
        for (lender, question) in questions {
            calls.push(self.ask_group(lender, Question::Locate(question)));
        }
        // The client must stay with this leader.
        let replies = try_join_all(calls).await.map_err(|status| Status::overloaded(&status.message))?;
        let found = replies.into_iter().flat_map(|reply| reply.located);
        found.map(|info| Ok(convert::slice_info("located", info)?)).collect()
    }
}
