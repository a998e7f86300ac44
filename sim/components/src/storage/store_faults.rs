//! The faults of a chunk store's run: damage, a full disk, and one disk operation that others overtake.

use super::host::{Damage, Host, SECTOR_BYTES};
use super::store::StoreDriver;
use super::store_image::{LEAF_BYTES, StoreImage, TABLE_CACHE};
use super::store_model::{PartQuery, StoreCall, StoreModel};
use crate::Checked;
use mooseng_core::id::PartId;
use mooseng_core::random::Rng;
use mooseng_sim_machine::FileEdit;

/// Damages a file, or ends the errors of unreadable sectors.
pub(super) fn damage(host: &mut Host<'_>, model: &mut StoreModel, is_open: bool) {
    if model.has_read_errors && host.one_in(2) {
        host.log.step(|| "all sectors are readable again".into());
        model.has_read_errors = false;
        return host.sim.end_read_errors(host.node);
    }
    if host.one_in(2) {
        return damage_part(host, model);
    }
    let (image, kind) = (StoreImage::read(host), Damage::draw(host.rng));
    if let Some(cache) = image.files.get(TABLE_CACHE).filter(|file| !file.bytes.is_empty())
        && host.one_in(4)
    {
        // The model does not learn of this damage, because it excuses nothing.
        host.damage(TABLE_CACHE, cache, kind, 0);
        return;
    }
    let suffix = *host.rng.pick(&[".segment", ".segment", ".table", ".part"]);
    let files =
        image.files.iter().rev().filter(|(path, file)| path.ends_with(suffix) && !file.bytes.is_empty());
    let Some((path, file)) = files.clone().nth(host.up_to(&[1, files.count(), 4])) else { return };
    // The loss of a whole segment that still takes writes would harm parts that the model does not know yet.
    let is_writable =
        is_open && suffix == ".segment" && !image.files.contains_key(&path.replace(suffix, ".table"));
    if !(is_writable && matches!(kind, Damage::Truncate | Damage::Remove)) {
        let from = host.up_to(&[0, 0, 6_000]) + if is_writable { SECTOR_BYTES } else { 0 };
        let range = host.damage(path, file, kind, from);
        model.damage(&image, path, &range);
        model.has_read_errors |= kind == Damage::Unreadable;
    }
}

/// Removes a table, like a crash in a compaction. That must lose nothing.
pub(super) fn remove_table(host: &mut Host<'_>) {
    let tables = Vec::from_iter(host.files().into_keys().filter(|path| path.ends_with(".table")));
    if !tables.is_empty() {
        let path = host.rng.pick(&tables);
        host.log.step(|| format!("remove {path}"));
        host.sim.edit_file(host.node, path, &FileEdit::Remove);
    }
}

/// Damages the checksums or the data of a live part, and sometimes the table that lists it.
fn damage_part(host: &mut Host<'_>, model: &mut StoreModel) {
    let image = StoreImage::read(host);
    let mut copies = image.copies();
    copies.retain(|(_, copy)| model.get(copy.key.0).is_some_and(|info| info.incarnation == copy.key.1));
    host.rng.shuffle(&mut copies);
    let Some((path, copy)) = copies.pop() else { return };
    let area = if host.one_in(4) { copy.sums } else { copy.data };
    let mut targets = vec![(path.clone(), area.start + host.up_to(&[area.len().saturating_sub(1)]))];
    targets.extend(host.one_in(3).then(|| (path.replace(".segment", ".table"), 0)));
    for (path, offset) in targets {
        let Some(byte) = image.files.get(&path).and_then(|file| file.bytes.get(offset)) else { continue };
        let sector = offset - offset % SECTOR_BYTES;
        let (edit, range) = if host.one_in(2) {
            (FileEdit::Write { offset, bytes: vec![byte.wrapping_add(1)] }, offset..offset + 1)
        } else {
            model.has_read_errors = true;
            (FileEdit::Unreadable(offset), sector..sector + SECTOR_BYTES)
        };
        host.log.step(|| format!("damage {:?}: {path} at {range:?}", copy.key));
        host.sim.edit_file(host.node, &path, &edit);
        model.damage(&image, &path, &range);
    }
}

impl StoreDriver<'_, '_> {
    pub(super) fn toggle_full(&mut self) -> Checked {
        if self.mix.is_sparse && !self.mix.damages {
            for (path, file) in self.host.files().iter().filter(|(path, _)| path.ends_with(".segment")) {
                let written = file.bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
                for length in [written.next_multiple_of(LEAF_BYTES), file.bytes.len()] {
                    self.host.sim.edit_file(self.host.node, path, &FileEdit::Resize(length));
                }
            }
        }
        self.host.set_full(!self.host.is_full);
        self.state.was_full = true;
        if self.host.is_full && self.host.one_in(3) { self.fill() } else { Ok(()) }
    }

    /// Stores further parts until the store refuses one. It must then still compact and delete.
    fn fill(&mut self) -> Checked {
        self.drain()?;
        let (slice, mut parts) = (self.draw_part().slice, Vec::new());
        for part in (100..130).map(|index| PartId { slice, index }) {
            parts.push((part, 0));
            let data = self.host.bytes(self.config.small_bytes_max as usize);
            if self.call(StoreCall::Put(part, data))?.is_err() {
                break;
            }
        }
        while self.audit_compaction()? && !self.host.one_in(4) {}
        self.audit_write()?;
        self.complete(StoreCall::Delete(parts))
    }

    /// Delays one disk operation of a call, while its part is moved, deleted or replaced.
    pub(super) fn overtake(&mut self) -> Checked {
        self.drain()?;
        let (part, kind) = (self.draw_part(), *self.host.rng.pick(&[0, 0, 1, 2, 3, 3]));
        let call = self.draw_call(kind, part);
        self.start_delayed(call, &[0, 8, 40])?;
        for kind in *self.host.rng.pick(&[[2, 2, 2], [2, 2, 2], [1, 0, 2], [2, 1, 0]]) {
            let call = self.draw_call(kind, part);
            self.complete(call)?;
        }
        self.drain().map(drop)
    }

    /// Delays one disk operation of a read, while its part becomes a hole.
    pub(super) fn overtake_read(&mut self) -> Checked {
        self.drain()?;
        let small = self.model.parts().iter().filter(|info| info.length <= self.config.small_bytes_max);
        let Some(&info) = small.max_by_key(|info| info.length) else { return Ok(()) };
        let query = PartQuery::Read { offset: 0, length: info.length };
        self.start_delayed(StoreCall::Query(info.part, query), &[4])?;
        self.complete(StoreCall::Delete(vec![(info.part, 0)]))?;
        self.drain().map(drop)
    }

    /// Starts a call, and delays its disk operation after a random number of turns.
    fn start_delayed(&mut self, call: StoreCall, limits: &[usize]) -> Checked {
        self.start(call);
        self.turns(limits)?;
        self.host.slow_disk(1_000);
        self.turn()?;
        self.turn()?;
        self.host.slow_disk(1);
        Ok(())
    }

    /// Replaces one part several times. This fills segments in which few other parts stay live.
    pub(super) fn churn(&mut self) -> Checked {
        let part = self.draw_part();
        for _ in 0..self.host.up_to(&[6]) {
            self.complete(StoreCall::Delete(vec![(part, 0)]))?;
            let put = self.draw_call(0, part);
            self.complete(put)?;
        }
        Ok(())
    }
}
