//! The slices of each format, and their totals. Derived from the live slices, slot by slot. It knows no definition.

use crate::{Data, Live, fields};
use mooseng_core::class::SliceFormat;
use mooseng_core::id::SliceId;
use mooseng_meta_store::summand;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FormatTotal {
    /// The slices on chunk servers that files refer to, and their bytes without redundancy.
    pub slices: u64,
    pub plain: u64,
    pub stored: u64,
    /// The number of inline slices.
    pub inline: u64,
    /// The number of slices that only backups refer to.
    pub held: u64,
}

fields!(closed struct FormatTotal { slices, plain, stored, inline, held });
summand!(FormatTotal { slices, plain, stored, inline, held });

impl Data {
    /// Every format that a record of this group has, in the order of the raw values.
    pub fn format_totals(&self) -> impl Iterator<Item = (SliceFormat, FormatTotal)> {
        self.format_totals.totals().filter_map(|(raw, total)| Some((SliceFormat::from_raw(*raw)?, *total)))
    }

    /// The slices of a format that a rewrite can replace, by their stored IDs, starting at `from`.
    pub fn slices_of_format(
        &self,
        format: SliceFormat,
        from: Option<SliceId>,
    ) -> impl Iterator<Item = (SliceId, &Live)> {
        let slots = self.format_slices.partitions_from(from.map(SliceId::slot).unwrap_or_default());
        let slices = slots.flat_map(move |sets| sets.slices(format.to_raw(), from));
        slices.filter_map(move |slice| Some((slice, self.live.get(&slice)?)))
    }

    fn format_total(&self, slice: SliceId, live: &Live) -> FormatTotal {
        let none = FormatTotal::default();
        if live.is_remote() {
            none
        } else if live.is_inline() {
            FormatTotal { inline: 1, ..none }
        } else if self.is_held(slice) {
            FormatTotal { held: 1, ..none }
        } else {
            FormatTotal { slices: 1, plain: live.plain_length.into(), stored: live.length.into(), ..none }
        }
    }

    pub(crate) fn index_format(&mut self, slice: SliceId, live: &Live) {
        let total = self.format_total(slice, live);
        self.format_totals.add(slice.slot(), live.raw_format, total);
        if total.slices > 0 {
            self.format_slices.edit(slice.slot(), |sets| sets.set_slice(live.raw_format, slice, true));
        }
    }

    /// The caller must not have begun or ended a hold of the slice since it was indexed.
    pub(crate) fn unindex_format(&mut self, slice: SliceId, live: &Live) {
        let total = self.format_total(slice, live);
        self.format_totals.subtract(slice.slot(), live.raw_format, total);
        if total.slices > 0 {
            self.format_slices.edit(slice.slot(), |sets| sets.set_slice(live.raw_format, slice, false));
        }
    }

    pub(crate) fn rebuild_format_indexes(&mut self) {
        (self.format_totals, self.format_slices, self.first_ids) = Default::default();
        self.live.clone().iter().for_each(|(slice, live)| self.index_format(*slice, live));
        for (first, alias) in self.aliases.iter() {
            self.first_ids.insert(alias.0, *first);
        }
    }

    /// Checks the indexes, and that exactly the slices with a key version have a key.
    pub(crate) fn check_formats(&self) -> Result<(), String> {
        let sealed = self.live.iter().filter(|(_, live)| live.format().key.is_some());
        if !sealed.map(|(slice, _)| slice).eq(self.slice_keys.iter().map(|(slice, _)| slice)) {
            return Err("an encrypted slice has no key, or a key has no such slice".into());
        }
        let mut rebuilt = self.clone();
        rebuilt.rebuild_format_indexes();
        let [own, expected] =
            [self, &rebuilt].map(|data| data.format_slices.partitions().flat_map(|(_, sets)| sets.iter()));
        if own.eq(expected) && self.format_totals == rebuilt.format_totals {
            return Ok(());
        }
        Err("the index of formats differs from the live slices".into())
    }
}
