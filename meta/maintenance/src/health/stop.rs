//! Looks for slices that could not be read if some chunk servers stopped. Pure.

use super::{HealthView, TrashScan};
use crate::batch::{Batch, suspects};
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::namespace::SliceInfo;
use mooseng_core::plant;
use mooseng_meta_state::State;
use mooseng_net::proto::admin::DataTolerance;
use mooseng_net::proto::drain::CheckStopRequest;
use std::collections::BTreeSet;

pub struct StopCheck {
    state: State,
    view: HealthView,
    stopping: BTreeSet<ServerId>,
    /// Those, and the servers that count as stopped already.
    down: BTreeSet<ServerId>,
    /// All complete slices survive, so only the suspects need a visit.
    is_covered: bool,
    of_backups: bool,
    from: Option<SliceId>,
    /// `None` if the trash counts like other files. It advances only once a slice would become unreadable.
    trash: Option<TrashScan>,
}

impl StopCheck {
    /// `complete` comes from the [`super::ToleranceTracker`].
    pub fn new(
        state: State,
        view: HealthView,
        request: &CheckStopRequest,
        complete: Option<DataTolerance>,
    ) -> Self {
        let stopping = request.servers.iter().copied().map(ServerId).collect();
        let down = request.servers.iter().chain(&request.absent).copied().map(ServerId).collect();
        let least = complete.and_then(|complete| complete.least);
        let is_covered = least.is_some_and(|least| view.domains.covers(least.into(), &down));
        let is_covered = plant!("stop-check-skips-complete-slices", is_covered, true);
        let of_backups = request.of_backups;
        // The tolerance is that of files.
        let is_covered = is_covered && !of_backups;
        let trash = (!request.with_trash).then(TrashScan::default);
        Self { state, view, stopping, down, is_covered, of_backups, from: None, trash }
    }

    /// Visits up to `slices_max` slices. At the first that would become unreadable, or at the end, returns their classes.
    pub fn advance(&mut self, slices_max: usize) -> Option<BTreeSet<u32>> {
        let is_suspect = |server| {
            if self.is_covered { !self.view.is_alive(server) } else { self.stopping.contains(&server) }
        };
        let ids = suspects(&self.state, &self.view.registry, self.from, is_suspect);
        let Batch { mut slices, next } = Batch::new(&self.state, ids, slices_max);
        slices.retain(|info| self.becomes_unreadable(info));
        if !slices.is_empty()
            && let Some(mut trash) = self.trash.take()
        {
            let has_finished = trash.advance(&self.state, |info| self.becomes_unreadable(info), slices_max);
            slices.retain(|info| !trash.has_found(info.slice));
            self.trash = Some(trash);
            if !has_finished && !slices.is_empty() {
                return None;
            }
        }
        let classes = BTreeSet::from_iter(slices.iter().map(|info| info.class.to_raw()));
        self.from = next;
        (next.is_none() || !classes.is_empty()).then_some(classes)
    }

    fn becomes_unreadable(&self, info: &SliceInfo) -> bool {
        let needed = usize::from(info.class.data());
        let usable = || self.view.usable(info);
        usable().filter(|server| !self.down.contains(server)).count() < needed
            && usable().count() >= needed
            && usable().any(|server| self.stopping.contains(&server))
            && self.state.data.is_held(info.slice) == self.of_backups
    }
}
