//! Decides in which format a slice belongs, by its class, its age and the keys. Pure.

use mooseng_core::class::{Classes, FileClass, Since, SliceFormat, SliceTarget, Stage};
use mooseng_core::plant;
use mooseng_core::time::WallTime;
use mooseng_meta_state::keys::ClassKeys;
use mooseng_meta_state::{Live, SliceUse};
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Default)]
pub(super) struct StageRules {
    pub(super) classes: Arc<Classes>,
    pub(super) keys: ClassKeys,
    /// A recent time that a second voter has confirmed. Without one, no slice changes its stage.
    pub(super) time: Option<WallTime>,
    /// The strict stages whose pools have no space.
    pub(super) full_stages: BTreeSet<(FileClass, u8)>,
}

impl StageRules {
    pub(super) fn target(&self, class: FileClass, stage: u8) -> Option<SliceTarget> {
        self.classes.target(class, stage, self.keys.current(class).is_some())
    }

    /// A slice whose key is destroyed cannot be copied.
    pub(super) fn is_erased(&self, format: SliceFormat) -> bool {
        format.key.is_some_and(|version| self.keys.is_destroyed(version))
    }

    /// Does the class no longer have such a stage? Repair takes care of another pool, and `strict` concerns only writes.
    fn is_redefined(&self, format: SliceFormat) -> bool {
        let shape = |of: SliceFormat| (of.redundancy.data(), of.redundancy.parity(), of.codec, of.in_bucket);
        self.target(format.class, format.stage).is_none_or(|target| shape(target.format) != shape(format))
    }

    /// Do all slices of this format need a rewrite?
    pub(super) fn is_outdated(&self, format: SliceFormat) -> bool {
        self.is_redefined(format) || self.keys.needs_new_key(format.class, format.key)
    }

    /// May any slice of this format need one?
    pub(super) fn may_be_due(&self, format: SliceFormat) -> bool {
        let may_move = self.classes.definition(format.class).is_some_and(|definition| {
            usize::from(format.stage) + 1 < definition.stages.len()
                || (definition.since == Since::Read && format.stage > 0)
        });
        self.target(format.class, 0).is_some()
            && !self.is_erased(format)
            && (may_move || self.is_outdated(format))
    }

    /// How to rewrite a slice. `None` if it can stay as it is.
    pub(super) fn due_target(&self, live: &Live) -> Option<SliceTarget> {
        let format = live.format();
        let stage = self.stage_of(live)?;
        if stage != format.stage || (self.is_outdated(format) && plant!("outdated-format-stays", true, false))
        {
            self.target(format.class, stage)
        } else {
            None
        }
    }

    fn stage_of(&self, live: &Live) -> Option<u8> {
        let format = live.format();
        let definition =
            self.classes.definition(format.class).filter(|definition| definition.stages.len() > 1);
        let Some(definition) = definition else { return Some(0) };
        let is_redefined = self.is_redefined(format);
        let Some(now) = self.time else {
            // A new key must not wait for the clocks. The slice counts as just old enough for its stage.
            let stage = definition.stages.iter().take(usize::from(format.stage) + 1).next_back()?;
            let may_move = !is_redefined || self.keys.needs_new_key(format.class, format.key);
            let same = if is_redefined {
                definition.stage_for(stage.after, live.plain_length)
            } else {
                format.stage
            };
            return may_move.then_some(same);
        };
        let age = live.time.age(now);
        let by_age = definition.stage_for(age, live.plain_length);
        // The margin keeps a new leader with a slower clock from moving slices back.
        let is_renewed = definition.since == Since::Read
            && definition.stage_for(2 * age, live.plain_length) < format.stage;
        Some(if is_redefined || is_renewed { by_age } else { by_age.max(format.stage) })
    }

    /// How compaction stores bytes of these slices: in the stage of the newest, or else the last one before it that
    /// needs no bucket and at most `disks` disks.
    pub(super) fn compaction_target(
        &self,
        class: FileClass,
        sources: impl Iterator<Item = SliceUse>,
        disks: usize,
    ) -> Option<SliceTarget> {
        let Some(definition) = self.classes.definition(class) else { return self.target(class, 0) };
        let stage_of = |source: SliceUse| {
            let by_age = self.time.map_or(0, |now| definition.stage_for(source.time.age(now), source.length));
            if source.format.class == class { by_age.max(source.format.stage) } else { by_age }
        };
        let reached = usize::from(sources.map(stage_of).min().unwrap_or(0));
        let fits =
            |stage: &Stage| stage.redundancy.is_some_and(|wanted| usize::from(wanted.parts()) <= disks);
        self.job_target(class, definition.stages.iter().take(reached + 1).rposition(fits).unwrap_or(0) as u8)
    }

    /// If their class is unknown, inline slices keep the redundancy of their commit. A rewrite corrects that later.
    pub(super) fn inline_target(&self, inline: SliceFormat) -> SliceTarget {
        let format = SliceFormat { key: None, ..inline };
        let is_sealed = self.keys.current(format.class).is_some();
        self.job_target(format.class, 0).unwrap_or(SliceTarget {
            format,
            is_sealed,
            ..format.redundancy.into()
        })
    }

    /// Even a strict stage leaves its full pool for these jobs, because they free memory and that pool.
    fn job_target(&self, class: FileClass, stage: u8) -> Option<SliceTarget> {
        let target = self.target(class, stage)?;
        Some(if self.full_stages.contains(&(class, stage)) {
            SliceTarget { pool: None, ..target }
        } else {
            target
        })
    }
}
