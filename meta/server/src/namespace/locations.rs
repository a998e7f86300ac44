//! Completes a map with the slices that its file has borrowed from other groups.
//!
//! Only the lender knows where the parts are. No server caches its answers, so a client that misses a part gets the
//! new location with its next map, as for any other slice.

use crate::Result;
use crate::groups::{Leader, Leaders, Proto, Question, question, stay};
use crate::keys::DataKeys;
use futures::future::try_join_all;
use mooseng_core::env::timeout;
use mooseng_core::id::{GroupId, InodeId, SliceId};
use mooseng_core::namespace::{Answer, FileExtent, SliceInfo};
use mooseng_core::probe;
use mooseng_net::convert;
use mooseng_net::proto::namespace as wire;
use mooseng_net::rpc::Status;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Max wait for a lender without which the map is only shorter. A client gives up an attempt after 300 ms.
const OPTIONAL_WAIT: Duration = Duration::from_millis(150);

#[derive(Default)]
struct LenderQuestion {
    slices: Vec<SliceId>,
    is_required: bool,
}

fn has(slices: &[SliceInfo], slice: SliceId) -> bool {
    slices.binary_search_by_key(&slice, |info| info.slice).is_ok()
}

/// Ends a map before the first extent whose slice is missing. Returns the new end, if there is such an extent.
fn shorten(extents: &mut Vec<FileExtent>, slices: &mut Vec<SliceInfo>) -> Option<u64> {
    let count = extents.iter().position(|extent| !has(slices, extent.slice))?;
    let end = extents[count].offset;
    extents.truncate(count);
    let used: BTreeSet<SliceId> = extents.iter().map(|extent| extent.slice).collect();
    slices.retain(|info| used.contains(&info.slice));
    Some(end)
}

pub(crate) struct Locations {
    pub(crate) leaders: Arc<Leaders>,
    pub(crate) keys: DataKeys,
}

impl Locations {
    /// Completes the map of a range that begins at `offset`. Only its first byte must be located, because clients
    /// ask for more than they read, and query the rest of a short map again.
    pub(crate) async fn complete_map(&self, offset: u64, answer: &mut Answer) -> Result<()> {
        let Answer::Map { extents, slices, end, .. } = answer else { return Ok(()) };
        let required = usize::from(extents.first().is_some_and(|first| first.offset <= offset));
        self.locate(extents, required, slices).await?;
        *end = shorten(extents, slices).unwrap_or(*end);
        self.keys.open_slices(slices)
    }

    /// Adds the missing slices of at least the first `required` extents. After an error, the caller must begin with
    /// a new map.
    pub(crate) async fn locate(
        &self,
        extents: &[FileExtent],
        required: usize,
        slices: &mut Vec<SliceInfo>,
    ) -> Result<()> {
        let mut questions: BTreeMap<GroupId, LenderQuestion> = BTreeMap::new();
        let mut missing = BTreeSet::new();
        for (at, extent) in extents.iter().enumerate() {
            if !has(slices, extent.slice) && missing.insert(extent.slice) {
                let lender = self.owner_of(extent.slice.slot());
                let question = questions.entry(lender).or_default();
                question.slices.push(extent.slice);
                question.is_required |= at < required;
            }
        }
        if questions.is_empty() {
            return Ok(());
        }
        probe!("a map has a slice of another group");
        let calls =
            Vec::from_iter(questions.into_iter().map(|(lender, asked)| self.ask_lender(lender, asked)));
        for Proto(info) in try_join_all(calls).await?.into_iter().flatten() {
            slices.push(convert::slice_info("located", info)?);
        }
        slices.sort_unstable_by_key(|info| info.slice);
        if extents.iter().take(required).any(|extent| !has(slices, extent.slice)) {
            return Err(Status::overloaded("a shared slice has just been freed, or its slot has moved"));
        }
        Ok(())
    }

    /// Describes those of the slices that their presumed group has.
    async fn ask_lender(&self, lender: GroupId, question: LenderQuestion) -> Result<Located> {
        let call = self.ask(lender, Locate { slices: question.slices });
        if question.is_required {
            return call.await.map_err(stay);
        }
        Ok(timeout(&self.env, OPTIONAL_WAIT, call).await.ok().and_then(Result::ok).unwrap_or_default())
    }

    /// Fails if the key of the data at this offset is destroyed. Their reader must not wait for a worker to copy them.
    pub(crate) async fn refuse_erased(&self, group: GroupId, file: InodeId, offset: u64) -> Result<()> {
        let keyring = self.keyring();
        if !keyring.keys.has_destroyed() {
            return Ok(());
        }
        let (_, state) = self.replicas.serving(group)?.copy().await?;
        let extents = Vec::from_iter(state.extents_in(file, offset, offset.saturating_add(1)));
        let mut slices =
            Vec::from_iter(extents.iter().filter_map(|extent| state.data.resolve_slice(extent.slice)));
        self.locate(&extents, extents.len(), &mut slices).await?;
        let mut versions = slices.iter().filter_map(|info| info.format.key);
        match versions.find(|version| keyring.keys.is_destroyed(*version)) {
            Some(version) => Err(Status::invalid(format!("the data are erased with key version {version}"))),
            None => Ok(()),
        }
    }
}

type Located = Vec<Proto<wire::SliceInfo>>;

question!(62 => Locate { slices: Vec<SliceId> } -> Located);

/// Those of the slices that are live in this group, under their first IDs. They count as read.
impl Question for Locate {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        let slices = self.slices.iter().map(|slice| leader.state.data.first_id(*slice));
        leader.leaders.note_reads(leader.group, slices.clone());
        let live = slices.filter_map(|slice| leader.state.data.resolve_slice(slice));
        Ok(live.map(|info| Proto(convert::put_slice_info(&info))).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_meta_state::fixtures::{overwrite, with_file};

    #[test]
    fn a_map_ends_before_its_first_missing_slice() {
        let (mut state, file) = with_file();
        let [first, missing, last] = [0, 200, 400].map(|offset| {
            let slice = overwrite(&mut state, file);
            (FileExtent { offset, length: 100, slice, slice_offset: 0 }, state.data.slice(slice).unwrap())
        });
        let mut extents = vec![first.0, missing.0, last.0];
        let mut slices = vec![first.1.clone(), last.1];
        assert_eq!(shorten(&mut extents, &mut slices), Some(200));
        assert_eq!(shorten(&mut extents, &mut slices), None);
        assert_eq!((extents, slices), (vec![first.0], vec![first.1]));
    }
}
