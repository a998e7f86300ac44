//! Turns reads into new times, for slices whose class counts from the last read. Pure.
//!
//! A read keeps a slice in its stage. Only reads in three different hours of a day bring it back to the first one, so a
//! nightly scan moves nothing. A new leader forgets the reads, which only delays that.

use mooseng_core::class::{Classes, Since};
use mooseng_core::id::SliceId;
use mooseng_core::time::WallTime;
use mooseng_meta_state::{SliceTime, State};
use std::collections::BTreeMap;

const HOUR_SECONDS: u32 = 3_600;
/// Max renewals of a slice within the length of a stage. A first stage below four hours also shortens hour and day.
const RENEWALS_MAX: u32 = 4;
/// Max slices in later stages whose reads are remembered.
const REMEMBERED_MAX: usize = 1 << 18;

#[derive(Default)]
pub struct ReadHistory {
    /// For the last two hours in which a slice was read: the second at which each is a day old. The later one is last.
    expiries: BTreeMap<SliceId, [u32; 2]>,
    /// The last hour in which expired reads were dropped.
    pruned: u32,
}

impl ReadHistory {
    /// The new times of those slices that need one.
    pub fn renewals(
        &mut self,
        state: &State,
        classes: &Classes,
        read: impl IntoIterator<Item = SliceId>,
        now: WallTime,
    ) -> Vec<(SliceId, SliceTime)> {
        let SliceTime(now) = SliceTime::of(now);
        if std::mem::replace(&mut self.pruned, now / HOUR_SECONDS) != now / HOUR_SECONDS {
            self.expiries.retain(|_, [_, later]| now < *later);
        }
        read.into_iter()
            .filter_map(|slice| Some((slice, self.renewal(state, classes, slice, now)?)))
            .collect()
    }

    fn renewal(&mut self, state: &State, classes: &Classes, slice: SliceId, now: u32) -> Option<SliceTime> {
        let live = state.data.rewritable(state.data.stored_id(slice))?;
        let definition =
            classes.definition(live.format().class).filter(|class| class.since == Since::Read)?;
        let start_of = |stage: usize| Some(definition.stages.get(stage)?.after.as_secs() as u32);
        let hour = (start_of(1)? / RENEWALS_MAX).clamp(1, HOUR_SECONDS);
        let mut stage = usize::from(live.format().stage);
        if stage > 0 && self.is_third_hour(slice, hour, now) {
            stage = 0;
        }
        let start = start_of(stage)?;
        let step = start_of(stage + 1)?.saturating_sub(start).div_ceil(RENEWALS_MAX);
        let time = now.saturating_sub(start);
        (time >= live.time.0.saturating_add(step)).then_some(SliceTime(time))
    }

    /// Records a read. Have two earlier hours of the last 24 had one, too?
    fn is_third_hour(&mut self, slice: SliceId, hour: u32, now: u32) -> bool {
        if self.expiries.len() >= REMEMBERED_MAX && !self.expiries.contains_key(&slice) {
            return false;
        }
        let expiry = (now - now % hour).saturating_add(24 * hour);
        let known = self.expiries.entry(slice).or_default();
        let [earlier, later] = *known;
        if expiry <= later {
            return false;
        }
        *known = [later, expiry];
        now < earlier
    }
}
