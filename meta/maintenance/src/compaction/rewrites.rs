//! Plans rewrites, which bring whole slices into the format that [`StageRules`] asks for.
//!
//! Each format that may have due slices has two cursors. The leader's rounds advance the *count*, so the backlog is known
//! even if no worker runs. Once that meets a slice that can move, the workers' requests advance the second one.

use super::stages::StageRules;
use super::{Planner, is_assigned};
use crate::registry::{Registry, ServerLiveness};
use mooseng_core::class::{Classes, FileClass, STAGES_MAX, SliceFormat, SliceTarget, StorageClass};
use mooseng_core::extent::CompactionJob;
use mooseng_core::id::{InodeId, ServerId, SliceId};
use mooseng_core::label::Label;
use mooseng_core::namespace::SliceInfo;
use mooseng_core::time::{Instant, WallTime};
use mooseng_meta_state::keys::ClassKeys;
use mooseng_meta_state::{Live, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const JOB_SLICES_MAX: u32 = 64;
/// Bounds on the pause between two counts of a small format. Within them, it is an eighth of the shortest stage.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A large format pauses 1 ms for each slice, up to this many. An hour without progress counts as a stall.
const PAUSE_SLICES_MAX: u64 = 1_200_000;
/// A format's pause after two jobs in a row have failed.
const BACKOFF: Duration = Duration::from_secs(10);
/// If all jobs of a format fail for longer, its slices may be unreadable. Then the pause between its counts doubles.
const FAILING_TIME_MAX: Duration = Duration::from_secs(300);
const FAILING_PAUSE_MAX: Duration = Duration::from_secs(1_200);

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RewriteReport {
    /// Plain bytes.
    pub due: BTreeMap<SliceFormat, u64>,
    /// The longest time for which a format has had due slices, and no rewrite.
    pub stalled: Duration,
    pub has_jobs: bool,
}

#[derive(Default)]
pub(super) struct Rewrites {
    backlogs: BTreeMap<SliceFormat, Backlog>,
    obstacles: Obstacles,
    /// Formats take turns in jobs.
    last_format: Option<SliceFormat>,
    /// Finished jobs, successful or not.
    pub(super) ended: Vec<(RewriteSource, BTreeSet<SliceId>)>,
    /// When the time must be confirmed again.
    time_expires: Instant,
}

/// The format and the plain bytes of a job's slices.
pub(super) struct RewriteSource {
    format: SliceFormat,
    bytes: u64,
}

impl RewriteSource {
    pub(super) fn of(job: &CompactionJob) -> Option<Self> {
        let format = job.slices.first()?.format;
        let bytes = job.slices.iter().map(|info| u64::from(info.plain_length)).sum();
        job.rewrites.then_some(Self { format, bytes })
    }
}

#[derive(Default)]
struct Backlog {
    /// When the count continues or begins, at which slice, and the due bytes before that slice.
    count_at: Instant,
    count_from: Option<SliceId>,
    counted: u64,
    due_bytes: u64,
    /// Where the next job begins. `None` until the count finds work.
    jobs_from: Option<SliceId>,
    /// Set while the last job has failed: when the next may begin.
    retry_at: Option<Instant>,
    failing_since: Option<Instant>,
    waiting_since: Option<Instant>,
}

/// What keeps due slices where they are, as of the last round.
#[derive(Default)]
struct Obstacles {
    is_repairing: bool,
    silent: BTreeSet<ServerId>,
    /// Whether each pool has space for a slice with so many parts.
    space: BTreeMap<(Option<Label>, u8), bool>,
    /// Whether a slice would depend on one host of each pool, until others have returned.
    lacks_hosts: BTreeMap<(Option<Label>, StorageClass), bool>,
}

impl Obstacles {
    fn permit(&self, live: &Live, target: &SliceTarget) -> bool {
        let class = target.format.redundancy.for_length(live.plain_length);
        let readable = live.servers.iter().flatten().filter(|server| !self.silent.contains(server));
        self.space.get(&(target.pool, class.parts())) == Some(&true)
            && self.lacks_hosts.get(&(target.pool, class)) != Some(&true)
            && readable.count() >= usize::from(live.class.data())
    }

    fn survey_pool(&mut self, state: &State, registry: &Registry, target: &SliceTarget, now: Instant) {
        let pool = target.pool;
        for class in [0, u32::MAX].map(|length| target.format.redundancy.for_length(length)) {
            self.space.entry((pool, class.parts())).or_insert_with(|| match target.format.in_bucket {
                true => registry.buckets.is_served(pool, now),
                false => registry.pool_takes_rewrites(state, pool, class.parts(), now),
            });
            self.lacks_hosts
                .entry((pool, class))
                .or_insert_with(|| registry.pool_lacks_hosts(state, pool, class, now));
        }
    }
}

/// `None` if no class has several stages.
fn stage_pause(classes: &Classes) -> Option<Duration> {
    let shortest = classes.0.values().filter_map(|definition| Some(definition.stages.get(1)?.after)).min()?;
    Some((shortest / 8).clamp(PAUSE_MIN, PAUSE_MAX))
}

fn full_stages(
    rules: &StageRules,
    state: &State,
    registry: &Registry,
    now: Instant,
) -> BTreeSet<(FileClass, u8)> {
    let is_full = |SliceTarget { format, pool, .. }| {
        pool.is_some()
            && format.redundancy.strict()
            && !registry.pool_has_space(state, pool, format.redundancy.parts(), now)
    };
    let used = state.data.format_totals().map(|(format, _)| (format.class, format.stage));
    used.filter(|(class, stage)| rules.target(*class, *stage).is_some_and(is_full)).collect()
}

impl Planner {
    /// Takes the current definitions and keys.
    pub fn follow(&mut self, classes: Arc<Classes>, keys: &ClassKeys) {
        if classes != self.rules.classes || keys.changes() != self.rules.keys.changes() {
            self.rules.keys = keys.clone();
            self.rewrites.backlogs.clear();
            self.rewrites.time_expires = Instant::ZERO;
        }
        self.rules.classes = classes;
    }

    /// Should the caller compare its clock with other voters', and call [`Self::confirm_time`]?
    pub fn needs_time(&self, now: Instant) -> bool {
        now >= self.rewrites.time_expires && stage_pause(&self.rules.classes).is_some()
    }

    /// Sets the time by which slices age. `None` if the clocks disagree.
    pub fn confirm_time(&mut self, time: Option<WallTime>, now: Instant) {
        self.rules.time = time;
        self.rewrites.time_expires = now + stage_pause(&self.rules.classes).unwrap_or(PAUSE_MAX);
    }

    pub fn confirmed_time(&self) -> Option<WallTime> {
        self.rules.time
    }

    /// Counts one batch of slices. While `is_repairing`, no rewrite begins.
    pub fn count_due(
        &mut self,
        state: &State,
        registry: &Registry,
        is_repairing: bool,
        now: Instant,
    ) -> RewriteReport {
        let Self { rewrites, rules, config, .. } = self;
        rules.full_stages = full_stages(rules, state, registry, now);
        let totals = state
            .data
            .format_totals()
            .filter(|(format, total)| total.slices > 0 && rules.may_be_due(*format));
        let totals = BTreeMap::from_iter(totals);
        rewrites.backlogs.retain(|format, _| totals.contains_key(format));
        let mut report = RewriteReport::default();
        let buckets = registry.buckets.listed(now);
        let is_silent = |server: &ServerId| match server.is_bucket() {
            true => !buckets.contains_key(server),
            false => registry.liveness(*server, now) != ServerLiveness::Alive,
        };
        let silent = state.data.servers_with_parts().filter(is_silent).collect();
        rewrites.obstacles = Obstacles { is_repairing, silent, ..Obstacles::default() };
        let pause = stage_pause(&rules.classes).unwrap_or(PAUSE_MAX).min(config.pause);
        let slices_max = config.scan_max.div_ceil(totals.len().max(1));
        for (format, total) in totals {
            for target in (0..STAGES_MAX as u8).filter_map(|stage| rules.target(format.class, stage)) {
                rewrites.obstacles.survey_pool(state, registry, &target, now);
            }
            let backlog = rewrites.backlogs.entry(format).or_default();
            if now >= backlog.count_at {
                let mut slices = state.data.slices_of_format(format, backlog.count_from);
                backlog.count(slices.by_ref().take(slices_max), rules, &rewrites.obstacles);
                backlog.count_from = slices.next().map(|(slice, _)| slice);
                if backlog.count_from.is_none() {
                    let by_size = Duration::from_millis(total.slices.min(PAUSE_SLICES_MAX));
                    backlog.end_count(pause.max(by_size), now);
                }
            }
            let due =
                if rules.is_outdated(format) { total.plain } else { backlog.due_bytes.min(total.plain) };
            backlog.waiting_since = (due > 0).then_some(backlog.waiting_since.unwrap_or(now));
            report.due.insert(format, due);
            report.stalled = report.stalled.max(now.since(backlog.waiting_since.unwrap_or(now)));
            report.has_jobs |= !is_repairing && backlog.has_jobs(now);
        }
        report
    }

    /// Builds a job, not yet numbered, of slices with one format, slot and target.
    pub(super) fn rewrite_job(&mut self, state: &State, now: Instant) -> Option<CompactionJob> {
        let Self { rewrites, config, rules, assigned, .. } = self;
        if rewrites.obstacles.is_repairing {
            return None;
        }
        let ready = rewrites.backlogs.iter_mut().filter(|(_, backlog)| backlog.has_jobs(now));
        let (&format, backlog) = ready.min_by_key(|(format, _)| Some(**format) <= rewrites.last_format)?;
        rewrites.last_format = Some(format);
        // The worker may still have pending slices of failed jobs.
        let slices_max = (state.config().pending_max / 4).clamp(1, JOB_SLICES_MAX) as usize;
        let mut slices = Vec::<SliceInfo>::new();
        let mut scope = None;
        let mut bytes = 0_u32;
        for (visited, (slice, live)) in
            state.data.slices_of_format(format, backlog.jobs_from.take()).enumerate()
        {
            let target = rules.due_target(live).filter(|target| rewrites.obstacles.permit(live, target));
            let wanted = target.map(|target| (slice.slot(), target));
            let is_other = scope.is_some() && wanted.is_some() && scope != wanted;
            let is_full = slices.len() == slices_max || bytes >= config.bytes_max;
            if is_other || visited == config.scan_max || is_full {
                backlog.jobs_from = Some(slice);
                break;
            }
            if wanted.is_some()
                && !is_assigned(assigned, slice)
                && !is_assigned(assigned, state.data.first_id(slice))
            {
                scope = wanted;
                bytes = live.plain_length.saturating_add(bytes);
                slices.extend(state.data.slice(slice));
            }
        }
        let (slot, target) = scope?;
        let inode = InodeId::for_rewrites(slot);
        Some(CompactionJob {
            number: 0,
            inode,
            target,
            rewrites: true,
            extents: Vec::new(),
            slices,
            splits: Vec::new(),
        })
    }
}

impl Backlog {
    fn has_jobs(&self, now: Instant) -> bool {
        self.jobs_from.is_some() && self.retry_at <= Some(now)
    }

    fn end_count(&mut self, pause: Duration, now: Instant) {
        self.due_bytes = std::mem::take(&mut self.counted);
        if self.due_bytes == 0 {
            self.failing_since = None;
        }
        let failing = now.since(self.failing_since.unwrap_or(now)).saturating_sub(FAILING_TIME_MAX);
        self.count_at = now + pause.max(failing.min(FAILING_PAUSE_MAX));
    }

    fn count<'a>(
        &mut self,
        slices: impl Iterator<Item = (SliceId, &'a Live)>,
        rules: &StageRules,
        obstacles: &Obstacles,
    ) {
        for (slice, live) in slices {
            let Some(target) = rules.due_target(live) else { continue };
            self.counted += u64::from(live.plain_length);
            if self.jobs_from.is_none() && obstacles.permit(live, &target) {
                self.jobs_from = Some(slice);
            }
        }
    }
}

impl Rewrites {
    /// Would a worker that reads this slice wait for the end of a bucket's outage?
    pub(super) fn is_in_silent_bucket(&self, live: &Live) -> bool {
        let mut buckets = live.servers.iter().flatten().filter(|server| server.is_bucket());
        buckets.any(|bucket| self.obstacles.silent.contains(&bucket))
    }

    /// Are there jobs that would free a full pool?
    pub(super) fn is_urgent(&self, rules: &StageRules, now: Instant) -> bool {
        let is_full = |format: &SliceFormat| {
            self.obstacles.space.get(&(rules.classes.pool_of(*format), format.redundancy.parts()))
                == Some(&false)
        };
        !self.obstacles.is_repairing
            && self.backlogs.iter().any(|(format, backlog)| backlog.has_jobs(now) && is_full(format))
    }

    /// A job has failed if all its slices are still there.
    pub(super) fn check_results(&mut self, state: &State, now: Instant) {
        for (RewriteSource { format, bytes }, slices) in std::mem::take(&mut self.ended) {
            let Some(backlog) = self.backlogs.get_mut(&format) else { continue };
            if slices.iter().all(|slice| state.data.rewritable(*slice).is_some()) {
                backlog.retry_at = Some(if backlog.retry_at.is_some() { now + BACKOFF } else { now });
                backlog.failing_since.get_or_insert(now);
                continue;
            }
            backlog.retry_at = None;
            backlog.failing_since = None;
            backlog.waiting_since = None;
            backlog.due_bytes = backlog.due_bytes.saturating_sub(bytes);
        }
    }
}

#[cfg(test)]
mod tests;
