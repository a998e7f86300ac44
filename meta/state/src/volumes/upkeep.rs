//! What `Continue` does: queued steps, the ends of a resync and of a drop, and the deletion of stable history.

use super::change::{context, removed_by};
use super::clear::{Previous, Purpose};
use super::locks::session_key;
use super::old_copy::OldCopyStep;
use super::queue::Step;
use super::records::{Number, Table};
use super::space::Space;
use super::{Result, View, Volume, is_unplaced};
use crate::State;
use mooseng_core::id::{InodeId, SessionId, VolumeId};
use mooseng_core::time::WallTime;
use mooseng_meta_merge::{can_forget, forget, needs_version};
use mooseng_meta_regions::Member;
use mooseng_volume::{Effect, Mode, Phase, Version};

/// A payload whose change has not followed for this long is freed. A gateway can send it again.
const AWAITED_NANOS_MAX: i64 = 3_600 * 1_000_000_000;
/// After a large removal, followers have this long to merge it before they need a resync.
const EXCESS_NANOS_MAX: u64 = 60 * 1_000_000_000;

impl View<'_> {
    fn has_work(self, member: &Member) -> bool {
        match member.phase {
            _ if self.has_steps() || !self.abandoned_requests().is_empty() => true,
            Phase::Dropped => {
                let id = self.id.root();
                // No `rmdir` can remove a root that has no name.
                !self.state.is_locked(id)
                    && self.inode(id).is_ok_and(|root| !root.is_dropped() || is_unplaced(id, root))
            }
            Phase::Filling => !self.has(Table::Unfilled, self.needed_spaces()),
            Phase::Active | Phase::Leaving => {
                member.can_trim(&self, self.limited_held_bytes(member))
                    || self.excess_since(member) != self.number(Number::ExcessSince)
                    || can_forget(&self, member.horizon)
                    || self.has(Table::Previous, &[])
                    || !self.due_surveys(1).is_empty()
                    || self.expired_payload().is_some()
                    || self.closed_session(member).is_some()
            }
            _ => false,
        }
    }

    /// What [`Number::ExcessSince`] should be now.
    fn excess_since(self, member: &Member) -> u64 {
        if member.mode == Mode::Convergent || self.number(Number::HeldBytes) <= member.limits.held_bytes_max {
            return 0;
        }
        match self.number(Number::ExcessSince) {
            0 => self.state.time().0.max(1) as u64,
            since => since,
        }
    }

    /// The held bytes that count toward the limit.
    fn limited_held_bytes(self, member: &Member) -> u64 {
        let held_bytes = self.number(Number::HeldBytes);
        let age = (self.state.time().0 as u64).saturating_sub(self.excess_since(member));
        if age > EXCESS_NANOS_MAX { held_bytes } else { member.displaced_bytes(held_bytes) }
    }

    /// Looks only at the first one. The others follow it.
    fn expired_payload(self) -> Option<Version> {
        let (version, time) = self.scan::<WallTime>(Table::Awaited, &[], 0).next()?;
        let is_expired = self.state.time().0.saturating_sub(time.0) > AWAITED_NANOS_MAX;
        if is_expired { InodeId::from_raw(version) } else { None }
    }

    fn is_end_known(self, member: &Member, session: SessionId) -> bool {
        member.mode == Mode::Convergent || self.has(Table::Ended, &session_key(member.region, session))
    }

    /// An ended session for which no other region is needed.
    fn closed_session(self, member: &Member) -> Option<SessionId> {
        let mut closed = self.members(Table::Closed).map(SessionId);
        closed.find(|session| member.makes_changes() || self.is_end_known(member, *session))
    }
}

impl Volume<'_> {
    pub(super) fn continue_work(&mut self, member: &mut Member) -> Result<()> {
        for request in self.view().abandoned_requests() {
            self.remove(Table::Outbox, &[request.session.0, request.sequence]);
        }
        if self.view().has_steps() {
            return self.run_stored_steps();
        }
        if !self.view().has_work(member) {
            return Ok(());
        }
        match member.phase {
            Phase::Dropped => self.begin_clearing(Purpose::Drop),
            Phase::Filling => {
                member.phase = Phase::Active;
                self.steps.push_back(OldCopyStep::Delete.into());
                self.set_number(Number::IsDataPartial, 0);
                self.set_number(Number::IsPruned, 0);
            }
            _ => {
                self.log_session_end(member)?;
                self.free_leftovers();
                self.trim(member)?;
            }
        }
        Ok(())
    }

    fn log_session_end(&mut self, member: &mut Member) -> Result<()> {
        let Some(session) = self.view().closed_session(member) else { return Ok(()) };
        self.remove(Table::Closed, &[session.0]);
        if !self.view().is_end_known(member, session) {
            let effect = Effect::EndSessions { region: self.region, session: Some(session) };
            self.make_change(member, vec![effect], None)?;
        }
        Ok(())
    }

    fn free_leftovers(&mut self) {
        let surveys = self.view().due_surveys(self.work_left / 8);
        self.steps.extend(surveys);
        if let Some(version) = self.view().expired_payload() {
            self.free_version(version);
        }
        let previous = self.view().scan::<Previous>(Table::Previous, &[], 0);
        let inodes = previous.filter_map(|(inode, _)| InodeId::from_raw(inode));
        for inode in Vec::from_iter(inodes.take(self.work_left / 8)) {
            self.remove(Table::Previous, &[inode.raw()]);
            self.steps.push_back(Step::Release(Space::Previous(inode)));
        }
    }

    /// A version is freed when neither the log nor the merge rules need it. The limits let one entry free them all.
    fn trim(&mut self, member: &mut Member) -> Result<()> {
        self.set_number(Number::ExcessSince, self.view().excess_since(member));
        let held_bytes = self.view().limited_held_bytes(member);
        let work_max = self.work_left;
        let mut versions: Vec<Version> = Vec::new();
        for change in member.trim(self, held_bytes, work_max / 8) {
            versions.extend(change.writes().map(|write| write.version));
            change.effects.iter().filter_map(removed_by).for_each(|file| self.unpin(file, change.id));
        }
        versions.extend(forget(self, &context(member), member.horizon, work_max as u64)?);
        for version in versions {
            let view = self.view();
            if view.has(Table::Versions, &[version.raw()])
                && !member.has_logged(&view, version)
                && !needs_version(&view, version)
            {
                self.free_version(version);
            }
        }
        Ok(())
    }
}

impl State {
    /// Would `Continue` change anything?
    pub fn volume_has_work(&self, volume: VolumeId) -> bool {
        self.volume_member(volume).is_some_and(|member| self.view(volume).has_work(&member))
    }
}
