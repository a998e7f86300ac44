//! Grants delegations, and refills their ids, credit and budget. A refill never lowers anything, because the mount may
//! have spent it already.

use super::{BatchTerms, Delegation, Tenure};
use crate::apply::ApplyContext;
use crate::exports::reach::may_use;
use crate::{Delegations, Scalars, State, StateConfig, volumes};
use mooseng_core::delegation::{BUDGET_MAX, BatchLimits, Budget, DELEGATIONS_MAX, IdRange, RANGE_IDS_MAX};
use mooseng_core::id::{IdKind, InodeId, SessionId};
use mooseng_core::namespace::{Access, InodeFlags};
use mooseng_volume::Mode;

/// The length of a delegation's first range. Only used ids earn more, because a restore assumes a bounded rate.
const FIRST_RANGE_IDS: u32 = 64;

impl Delegations {
    /// Delegates a directory, without ids or credit yet.
    pub(super) fn delegate(
        &mut self,
        config: &StateConfig,
        scalars: &Scalars,
        ctx: &ApplyContext<'_>,
        directory: InodeId,
        terms: &BatchTerms,
    ) {
        if self.tenure(ctx.session) == 0 {
            let BatchTerms { bytes_max, inline_copies, .. } = *terms;
            let limits = BatchLimits { bytes_max, links_max: config.links_max, inline_copies };
            let tenure = Tenure { index: scalars.applied, time: ctx.time, limits, ..Tenure::default() };
            self.tenures.insert(ctx.session, tenure);
        }
        self.add(directory, ctx.session);
    }

    pub(super) fn refill_budget(&mut self, session: SessionId, offered: Budget) {
        let left = self.budget_of(session);
        let metadata_bytes = left.metadata_bytes.max(offered.metadata_bytes.min(BUDGET_MAX.metadata_bytes));
        let inline_bytes = left.inline_bytes.max(offered.inline_bytes.min(BUDGET_MAX.inline_bytes));
        self.set_budget(session, Budget { metadata_bytes, inline_bytes });
    }
}

impl State {
    /// The directory and its files, if it has no holder and the state allows this one. Each entry that it visits counts
    /// against `entries_left`.
    pub fn delegable(
        &self,
        session: SessionId,
        directory: InodeId,
        is_forced: bool,
        entries_left: &mut usize,
    ) -> Option<Vec<InodeId>> {
        let record = self.namespace.inodes().get(&directory)?;
        let may_write = !record.flags().contains(InodeFlags::IMMUTABLE)
            && self.session_rule(session).is_none_or(|rule| {
                rule.writable && may_use(self, &rule, directory, Access::WRITE.and(Access::EXECUTE)).is_ok()
            });
        let volume_allows = directory.volume().is_none_or(|volume| {
            !volumes::is_unplaced(directory, record)
                && !self.has_queued_steps(volume)
                && self
                    .delegating_member(volume)
                    .is_some_and(|member| is_forced || member.mode != Mode::Strong)
        });
        let is_free = self.delegations.holder(directory).is_none();
        if self.may_hold_more(session) && is_free && may_write && volume_allows {
            self.coverable(session, directory, entries_left)
        } else {
            None
        }
    }

    pub(super) fn may_hold_more(&self, session: SessionId) -> bool {
        self.sessions.caches(session)
            && (self.delegations.tenure_record(session).count as usize) < DELEGATIONS_MAX
            && self.moves.pending(&self.layout).is_none()
    }

    /// The region in the ids of a directory's new inodes. `None` if its volume grants no more.
    pub(super) fn region_of_ids(&self, ctx: &ApplyContext<'_>, directory: InodeId) -> Option<u8> {
        match directory.volume() {
            None => Some(ctx.region),
            Some(volume) => Some(self.delegating_member(volume)?.region.get()),
        }
    }

    /// The directory and its files, if they meet the invariant of covered inodes.
    pub(super) fn coverable(
        &self,
        session: SessionId,
        directory: InodeId,
        entries_left: &mut usize,
    ) -> Option<Vec<InodeId>> {
        self.namespace.directory(directory).ok()?;
        let mut inodes = vec![directory];
        for (_, entry) in self.namespace.entries_after(directory, 0) {
            *entries_left = entries_left.checked_sub(1)?;
            let file = entry.inode();
            if file.kind() == IdKind::File {
                if !self.namespace.inodes().contains(&file)
                    || self.quotas.names_of(&self.namespace, file).any(|(at, _)| at != directory)
                {
                    return None;
                }
                inodes.push(file);
            }
        }
        let is_shared = |inode: &InodeId| {
            self.transactions.has_intent_on(*inode)
                || self.locks.table().of_file(*inode).any(|(owner, _)| owner != session)
        };
        (!inodes.iter().any(is_shared)).then_some(inodes)
    }

    /// Refills a directory if the session holds it.
    pub(super) fn refill_directory(
        &mut self,
        ctx: &ApplyContext<'_>,
        directory: InodeId,
        terms: &BatchTerms,
    ) {
        let own =
            self.delegations.records.get(&directory).filter(|delegation| delegation.session == ctx.session);
        let Some(mut delegation) = own.cloned() else { return };
        let Some(region) = self.region_of_ids(ctx, directory) else { return };
        if let Some(count) = delegation.earned_ids()
            && let Some(range) = self.reserve_file_ids(region, directory, count)
        {
            delegation.ids.push(range);
            delegation.range_ids = count;
        }
        self.refill_credit(directory, &mut delegation.credit, &terms.restrictions, ctx.time);
        self.delegations.set(directory, delegation);
    }
}

impl Delegation {
    /// The length of the next range, once half of the last one is used.
    fn earned_ids(&self) -> Option<u32> {
        let is_due = self.ids.len() <= 1 && self.ids.iter().all(|range| range.count <= self.range_ids / 2);
        is_due.then(|| self.range_ids.saturating_mul(2).clamp(FIRST_RANGE_IDS, RANGE_IDS_MAX))
    }

    pub(super) fn last_ids(&self) -> impl Iterator<Item = InodeId> {
        self.ids.iter().filter_map(|range| range.last())
    }

    pub(super) fn take_id(&mut self) -> Option<InodeId> {
        let range = *self.ids.first()?;
        match range.ids().nth(1) {
            Some(first) => self.ids[0] = IdRange { first, count: range.count - 1 },
            None => _ = self.ids.remove(0),
        }
        Some(range.first)
    }
}
