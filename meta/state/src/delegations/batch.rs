//! Applies a batch: its changes by their usual rules, then its returns, then its grants and refills.
//!
//! The mount is not trusted. Each change is predicted again from the state, which shows whether it is local, which
//! delegations it needs, and what it costs.

#![allow(clippy::result_large_err, reason = "a reply is hardly larger than the outcome in its place")]

use super::{AppliedChange, BatchTerms};
use crate::apply::{ApplyContext, execute};
use crate::command::Reply;
use crate::exports::reach::may_use;
use crate::sessions::{self, SessionRequest};
use crate::{Payer, Result, State, data, hierarchy, volumes};
use mooseng_core::delegation::{
    BatchAnswer, DELEGATED_ENTRIES_MAX, DirectoryGrant, IdRange, LocalAction, LocalAppend, LocalBatch,
    LocalChange,
};
use mooseng_core::export::ExportRule;
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::key::SliceSecret;
use mooseng_core::namespace::rules::predict;
use mooseng_core::namespace::{Access, Answer, CommitTerms, FileExtent, Op, Outcome, Refusal, SliceInfo};
use mooseng_core::{plant, probe};
use std::collections::BTreeSet;

pub(crate) fn apply(
    state: &mut State,
    request: &SessionRequest,
    ctx: &ApplyContext<'_>,
    batch: &LocalBatch,
    terms: &BatchTerms,
) -> Reply {
    sessions::execute_or_defer(state, request, |state| {
        let is_current = match batch.tenure {
            0 => batch.changes.is_empty(),
            _ => plant!("batch-ignores-tenure", batch.tenure == state.delegations.tenure(ctx.session), true),
        };
        if batch.group != state.layout.group() || !is_current {
            return Ok(Err(Refusal::Stale));
        }
        let changed_volume = if batch.changes.is_empty() { None } else { batch.slot.volume() };
        if changed_volume.is_some_and(|volume| state.has_queued_steps(volume)) {
            return Err(Reply::HasToWait);
        }
        if batch.tenure == 0 {
            state.end_tenure(ctx.session);
        }
        let rule = state.session_rule(ctx.session);
        let mut run = Run {
            state: &mut *state,
            ctx: *ctx,
            batch,
            terms,
            rule,
            applied: Vec::new(),
            spares: Vec::new(),
        };
        let refusal = run.apply_changes().err();
        if run.applied.len() == batch.changes.len() {
            run.return_and_grant();
        }
        let answer = run.finish(refusal);
        if let Some(volume) = changed_volume {
            state.record_batch_shown(volume, request);
        }
        Ok(Ok(Answer::Batch(Box::new(answer))))
    })
}

/// A batch while it is being applied.
struct Run<'a> {
    state: &'a mut State,
    ctx: ApplyContext<'a>,
    batch: &'a LocalBatch,
    terms: &'a BatchTerms,
    rule: Option<ExportRule>,
    applied: Vec<AppliedChange>,
    spares: Vec<InodeId>,
}

impl Run<'_> {
    /// Ends at the first refusal, when the volume must wait, or when truncations have used up the entry's deletions.
    fn apply_changes(&mut self) -> Result<()> {
        let batch = self.batch;
        for change in &batch.changes {
            if batch.slot.volume().is_some_and(|volume| self.state.has_queued_steps(volume)) {
                break;
            }
            let truncates =
                matches!(&change.action, LocalAction::Op { op, .. } if op.written_file().is_some());
            if truncates && self.state.data.deletable == 0 && !self.applied.is_empty() {
                break;
            }
            self.apply_local(change)?;
        }
        Ok(())
    }

    fn apply_local(&mut self, change: &LocalChange) -> Result<()> {
        let tenure = self.state.delegations.tenure_record(self.ctx.session);
        let mut change = change.confined(self.rule.as_ref())?;
        change.time = change.time.max(tenure.time).min(self.ctx.time);
        let prediction = predict(&*self.state, self.rule.as_ref(), &tenure.limits, &change)
            .filter(|prediction| prediction.directories.iter().all(|directory| self.holds(*directory)))
            .ok_or(Refusal::Invalid)?;
        if !prediction.directories.iter().all(|directory| self.is_used(*directory)) {
            return Err(Refusal::Stale);
        }
        let payer = *prediction.directories.first().ok_or(Refusal::Invalid)?;
        let mut delegation = self.state.delegations.records.get(&payer).cloned().ok_or(Refusal::Invalid)?;
        if let Some(id) = change.action.created_file()
            && (delegation.take_id() != Some(id) || self.state.namespace.inodes().contains(&id))
        {
            return Err(Refusal::Invalid);
        }
        let made = match change.action {
            LocalAction::Op { op: Op::Mkdir { .. }, created } => created,
            _ => None,
        };
        if made.is_some_and(|directory| !self.state.delegations.is_spare(directory)) {
            return Err(Refusal::Invalid);
        }
        let budget = tenure.budget.checked_sub(prediction.cost.budget).ok_or(Refusal::NoSpace)?;
        let credit = delegation.credit.left().checked_sub(prediction.cost.credit).ok_or(Refusal::NoSpace)?;
        if let Some(directory) = prediction.removed {
            self.state.end_delegation(directory);
        }

        self.state.current.payer = Payer::Credit;
        let result = match &change.action {
            LocalAction::Op { op, created } => {
                self.execute(&change, op, *created).map(|answer| (answer, None))
            }
            LocalAction::Append(append) => self.append(&change, append),
        };
        self.state.current.payer = Payer::AllQuotas;
        let (answer, slice) = result?;

        if let Some(directory) = made {
            probe!("a local mkdir is committed");
            self.state.delegations.use_spare(directory);
        }
        self.state.delegations.set_budget(self.ctx.session, budget);
        self.state.quotas.lower_credit(hierarchy!(self.state), payer, &mut delegation.credit, credit);
        self.state.delegations.set(payer, delegation);
        let inodes = prediction.attrs.iter().map(|attr| attr.inode).chain(prediction.removed).collect();
        self.applied.push(AppliedChange { change, answer, inodes, slice });
        Ok(())
    }

    /// Commits the slices, or else the bytes as an inline slice, which is pending only during this call.
    fn append(&mut self, change: &LocalChange, append: &LocalAppend) -> Result<(Answer, Option<SliceId>)> {
        let LocalAppend { inode, offset, mtime, clear_set_id, .. } = *append;
        if let Some(rule) = &self.rule {
            may_use(self.state, rule, inode, Access::WRITE)?;
        }
        let terms = CommitTerms { clear_set_id, ..CommitTerms::default() };
        if !append.is_inline() {
            if !append.bytes.is_empty() || append.slices.iter().any(SliceInfo::is_inline) {
                return Err(Refusal::Invalid);
            }
            let commit =
                Op::Commit { inode, slices: append.slices.clone(), extents: append.extents(), mtime, terms };
            return Ok((self.execute(change, &commit, None)?, None));
        }
        let class = data::check_file(self.state, inode)?.class;
        let length = append.bytes.len() as u32;
        let State { data, backups, layout, .. } = &*self.state;
        let slice =
            data.next_slices(backups, layout, self.ctx.region, inode.slot(), 1).ok_or(Refusal::NoSpace)?;
        let mut info = SliceInfo::inline(slice, class, append.bytes.clone());
        info.format.key = append.key.map(|(version, _)| version);
        info.key = append.key.map(|(_, wrapped)| SliceSecret::Wrapped(wrapped));
        let extents = vec![FileExtent { offset, length, slice, slice_offset: 0 }];
        self.state.data.grant(self.ctx.session, slice, 1);
        let outcome =
            self.execute(change, &Op::Commit { inode, slices: vec![info], extents, mtime, terms }, None);
        self.state.data.take_pending(slice);
        Ok((outcome?, Some(slice)))
    }

    fn execute(&mut self, change: &LocalChange, op: &Op, new_inode: Option<InodeId>) -> Outcome {
        let ctx = ApplyContext { time: change.time, caller: &change.caller, new_inode, ..self.ctx };
        let outcome = match self.batch.slot.volume() {
            Some(volume) => volumes::execute_batched(self.state, volume, self.ctx.time, &ctx, op),
            None => execute(self.state, &ctx, op),
        };
        // The leader must not propose the batch again: its earlier changes have taken effect.
        self.state.current.shortage = None;
        if outcome.is_ok() {
            self.state.delegations.record_removed_name(op, None);
        }
        outcome
    }

    /// The leader checks the reach only of the directories in `used`, and recalls those that have left it.
    fn is_used(&self, directory: InodeId) -> bool {
        self.holds(directory)
            && self.batch.used.contains(&directory)
            && directory.volume() == self.batch.slot.volume()
    }

    fn holds(&self, directory: InodeId) -> bool {
        self.state.delegations.holder(directory) == Some(self.ctx.session)
    }

    fn return_and_grant(&mut self) {
        let Self { ctx, batch, terms, .. } = *self;
        for directory in &batch.returned {
            if self.holds(*directory) {
                self.state.end_delegation(*directory);
            }
        }
        if self.state.is_squashed_near_limit(ctx.session) {
            return;
        }
        let wanted = batch.wanted.iter().copied().filter(|directory| terms.grantable.contains(directory));
        let mut entries_left = DELEGATED_ENTRIES_MAX;
        for directory in wanted {
            if directory.volume() == batch.slot.volume()
                && self.state.delegable(ctx.session, directory, batch.is_forced, &mut entries_left).is_some()
            {
                let State { delegations, config, scalars, .. } = &mut *self.state;
                delegations.delegate(config, scalars, &ctx, directory, terms);
            }
        }
        for directory in self.answered_directories() {
            self.state.refill_directory(&ctx, directory, terms);
        }
        let takes_spares =
            |directory: &&InodeId| self.holds(**directory) && directory.volume() == batch.slot.volume();
        let is_named = |directory: &&InodeId| batch.spares_for == Some(**directory);
        if let Some(parent) = terms.may_mkdir.iter().filter(takes_spares).max_by_key(is_named) {
            self.spares = self.state.grant_spares(&ctx, *parent, terms);
        }
        self.state.delegations.refill_budget(ctx.session, terms.budget);
    }

    fn answered_directories(&self) -> BTreeSet<InodeId> {
        let listed = self.batch.used.iter().chain(&self.batch.wanted).copied();
        listed.filter(|directory| self.holds(*directory)).collect()
    }

    fn finish(self, refusal: Option<Refusal>) -> BatchAnswer {
        let session = self.ctx.session;
        if self.state.delegations.tenure_record(session).count == 0 {
            self.state.end_tenure(session);
        }
        let tenure = self.state.delegations.tenure_record(session);
        let grant = |directory: InodeId| {
            let delegation = self.state.delegations.records.get(&directory)?;
            let may_mkdir = delegation.is_spare || self.terms.may_mkdir.contains(&directory);
            let credit = delegation.credit.left();
            Some(DirectoryGrant { directory, ids: delegation.ids.clone(), credit, may_mkdir })
        };
        let answer = BatchAnswer {
            tenure: tenure.index,
            applied: self.applied.len() as u32,
            refusal,
            created: ranges(self.applied.iter().filter_map(|applied| applied.change.action.created_file())),
            grants: self.answered_directories().into_iter().filter_map(grant).collect(),
            spares: self.spares.iter().copied().filter_map(grant).collect(),
            budget: tenure.budget,
            limits: tenure.limits,
            near_limit: self.state.owner_quotas.owners_near_limit(&self.state.namespace),
            time: self.ctx.time,
        };
        self.state.current.batch = Some(self.applied.into());
        answer
    }
}

fn ranges(ids: impl Iterator<Item = InodeId>) -> Vec<IdRange> {
    let mut ids = Vec::from_iter(ids);
    ids.sort_unstable();
    let runs = ids.chunk_by(|id, next| next.raw() - id.raw() == 1);
    runs.map(|run| IdRange { first: run[0], count: run.len() as u32 }).collect()
}
