//! Checks of an idle chunk store, in which the files determine the result of each call: damage is found, intact
//! leaves are served, the reserve serves deletions, and space comes back.

use super::fields::is_zero;
use super::store::{StoreDriver, UNLIMITED_BYTES};
use super::store_image::{FoundRecord, FoundSegment, LEAF_BYTES, RECORD_BYTES, StoreImage};
use super::store_model::{PartQuery, StoreCall, StoreReply, brief};
use crate::{Checked, ensure};
use mooseng_core::checksum::leaves;
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::parts_digest::PartsDigest;
use mooseng_core::random::Rng;
use mooseng_sim_machine::{FileEdit, OperationKind};
use mooseng_storage::StoreError;
use mooseng_storage::store::{Health, PartInfo};
use std::collections::{BTreeMap, BTreeSet};

impl StoreDriver<'_, '_> {
    /// Compares a new inventory with the totals, the pages and the list of quarantined parts.
    pub(super) fn audit_inventory(&mut self, parts: &[PartInfo]) -> Checked {
        let damaged: BTreeSet<_> = parts.iter().filter(|info| info.damaged).map(|info| info.part).collect();
        let (usage, bytes) = (self.store.usage(), parts.iter().map(|info| u64::from(info.length)).sum());
        let totals = (parts.len() as u64, bytes, damaged.len() as u64);
        ensure!((usage.parts, usage.bytes, usage.damaged) == totals, "{usage:?} is not {totals:?}");
        let (after, limit) = (self.draw_part(), 1 + self.host.up_to(&[3]));
        let rest = &parts[parts.partition_point(|info| info.part <= after)..];
        let page = (rest[..limit.min(rest.len())].to_vec(), rest.len() <= limit);
        ensure!(self.store.inventory(Some(after), limit) == page, "the page after {after} is wrong");
        let slot = after.slice.slot();
        let in_slot = Vec::from_iter(rest.iter().copied().filter(|info| info.part.slice.slot() == slot));
        let page = (in_slot[..limit.min(in_slot.len())].to_vec(), in_slot.len() <= limit);
        ensure!(
            self.store.inventory_in(slot, Some(after), limit) == page,
            "the slot's page after {after} is wrong"
        );
        let mut digests = BTreeMap::<_, PartsDigest>::new();
        for &PartInfo { part, length, content, damaged, .. } in parts {
            let digest = digests.entry(part.slice.slot()).or_default();
            *digest = digest.plus(if damaged {
                PartsDigest::of_damaged(part)
            } else {
                PartsDigest::of(part, length, content)
            });
        }
        ensure!(self.store.digests() == Vec::from_iter(digests), "the digests differ from the parts");
        let listed = |after| self.store.quarantined_since(after, usize::MAX);
        let (all, new) = (listed(0), listed(self.state.quarantine_number));
        ensure!(all.len() == damaged.len(), "the quarantine lists {all:?}, not {damaged:?}");
        for entry @ (number, part) in &all {
            let is_new = self.model.get(*part).is_none_or(|info| !info.damaged);
            ensure!(
                damaged.contains(part) && new.contains(entry) == is_new,
                "the quarantine lists {entry:?}"
            );
            self.state.quarantine_number = self.state.quarantine_number.max(*number);
        }
        Ok(())
    }

    fn idle_image(&mut self) -> Checked<StoreImage> {
        self.drain()?;
        Ok(StoreImage::read(self.host))
    }

    fn prepared(&self, image: &StoreImage) -> u64 {
        (image.segments.len() as u64).saturating_sub(self.store.usage().segments)
    }

    /// Checks the files, and some parts.
    pub(super) fn audit(&mut self) -> Checked {
        let image = self.idle_image()?;
        self.audit_files(&image)?;
        self.model.check_tombstones(&image)?;
        for info in self.model.parts().to_owned() {
            if self.model.harmed.contains(&(info.part, info.incarnation)) || self.host.one_in(4) {
                self.audit_part(&image, info)?;
            }
        }
        // A put repairs a quarantined part.
        if let Some(info) = self.model.parts().iter().find(|info| info.damaged && self.host.one_in(3)) {
            self.complete(StoreCall::Put(
                info.part,
                self.model.contents[&(info.part, info.incarnation)].clone(),
            ))?;
        }
        Ok(())
    }

    fn audit_files(&self, image: &StoreImage) -> Checked {
        let is_live = |path: &str| {
            self.model.parts().iter().any(|it| path.contains(&format!("{:016x}", it.incarnation)))
        };
        for path in image.files.keys() {
            let segment = path.replace(".table", ".segment");
            let is_needed = match path.rsplit('.').next() {
                Some("segment" | "table") => {
                    image.files.contains_key(&segment) || self.model.damaged_files.contains_key(&segment)
                }
                Some("cache") => self.config.caches_tables,
                Some("part") => is_live(path),
                _ => self.state.has_cancelled && path.contains("incoming"),
            };
            ensure!(is_needed, "{path} is left behind");
        }
        self.audit_cache(image)?;
        if !self.model.damaged_files.is_empty() {
            return Ok(());
        }
        let (prepared, open) =
            (self.prepared(image) as usize, image.files.values().filter(|it| it.is_open).count());
        ensure!(open <= self.config.files_open_max + 1 + prepared, "{open} files are open");
        ensure!(prepared == 2 || prepared == 3 || self.state.was_full, "{prepared} segments are prepared");
        for segment in image.segments.values().rev().skip(prepared + 1) {
            let (intact, ..) = image.scan(segment).ok_or("a crash has destroyed a header")?;
            // A hole can come after the table. Or a scan has met it, and a power cut has undone it since.
            let is_fixed = |record: &&FoundRecord| !matches!(record, FoundRecord::Put(copy) if self.model.has_punched && self.model.was_deleted(copy.key));
            let is_right =
                |table: &Vec<FoundRecord>| table.iter().filter(is_fixed).eq(intact.iter().filter(is_fixed));
            let had_no_space = segment.table.is_none() && self.state.was_full;
            ensure!(
                segment.table.as_ref().is_some_and(is_right) || had_no_space,
                "the table of {} is missing or wrong",
                segment.path
            );
        }
        Ok(())
    }

    /// Each table is cached at most once, and without faults exactly once. The copy equals the table.
    fn audit_cache(&self, image: &StoreImage) -> Checked {
        let cached = image.cached_tables();
        let is_complete = self.config.caches_tables && !self.mix.damages && !self.state.was_full;
        for (sequence, segment) in &image.segments {
            let Some(table) = &segment.table else { continue };
            let copies =
                Vec::from_iter(cached.iter().filter(|(other, _)| other == sequence).map(|(_, copy)| copy));
            ensure!(
                copies == [table] || (copies.is_empty() && !is_complete),
                "table {sequence} is cached wrongly"
            );
        }
        Ok(())
    }

    /// In segments with tables, the parts that were deleted since the inventory `before` are holes.
    fn audit_holes(&self, before: &[PartInfo]) -> Checked {
        let image = StoreImage::read(self.host);
        let copies = image.copies();
        let sector = self.config.sector_bytes as usize;
        for key in
            before.iter().map(|info| (info.part, info.incarnation)).filter(|key| self.model.was_deleted(*key))
        {
            let [(path, copy)] = Vec::from_iter(copies.iter().filter(|(_, copy)| copy.key == key))[..] else {
                continue;
            };
            let hole = copy.sums.start.next_multiple_of(sector)..copy.data.end / sector * sector;
            let is_due = copy.is_punchable(&self.config)
                && image.files.contains_key(&path.replace(".segment", ".table"));
            ensure!(
                hole.is_empty() || is_zero(&image.files[*path].bytes[hole]) == is_due,
                "the hole of {key:?} in {path} is missing or early"
            );
        }
        Ok(())
    }

    fn audit_part(&mut self, image: &StoreImage, info: PartInfo) -> Checked {
        let (part, key) = (info.part, (info.part, info.incarnation));
        if self.host.one_in(2) && self.call(StoreCall::Query(part, PartQuery::ReadWhole))?.is_err() {
            ensure!(self.store.is_quarantined(part), "a failed read has not quarantined {part}");
        }
        let query = *self.host.rng.pick(&[PartQuery::Verify, PartQuery::FindIntact { length: info.length }]);
        let verified = self.call(StoreCall::Query(part, query))?;
        let is_good = matches!(verified, Ok(StoreReply::Health(Health::Good) | StoreReply::Sealed(Some(_))));
        ensure!(
            self.store.is_quarantined(part) != is_good,
            "the quarantine of {part} contradicts {verified:?}"
        );
        let copies: Vec<_> = image.copies().into_iter().filter(|(_, copy)| copy.key == key).collect();
        if copies.is_empty() || self.model.obscured.contains(&key) || info.length == 0 {
            return Ok(());
        }
        let is_explained = copies.iter().any(|(path, copy)| copy.is_intact(&image.files[*path]) == is_good);
        ensure!(is_explained, "no copy of {part} explains {verified:?}");
        let [(path, copy)] = &copies[..] else { return Ok(()) };
        let Some(mut intact) = copy.intact_leaves(&image.files[*path]) else { return Ok(()) };
        let first = self.host.up_to(&[0, copy.sums.len() / 4 - 1]);
        intact.retain(|leaf| *leaf >= first);
        let query = PartQuery::Read { offset: (first * LEAF_BYTES) as u32, length: info.length };
        let Ok(StoreReply::Data(_, served)) = self.call(StoreCall::Query(part, query))? else {
            ensure!(intact.is_empty(), "the intact leaves {intact:?} of {part} are not served");
            return Ok(());
        };
        let data = self.model.contents[&key].slice(first * LEAF_BYTES..);
        let is_right = |leaf: &usize| {
            served.chunks(LEAF_BYTES).nth(leaf - first) == data.chunks(LEAF_BYTES).nth(leaf - first)
        };
        ensure!(
            !intact.is_empty() && served.len() == data.len() && intact.iter().all(is_right),
            "{part} is served wrongly"
        );
        Ok(())
    }

    /// Puts or deletes. New parts leave the last prepared segment and `free_bytes_min` to deletions.
    pub(super) fn audit_write(&mut self) -> Checked {
        let (image, kind, part) = (self.idle_image()?, self.host.up_to(&[1]), self.draw_part());
        let (prepared, before, call) =
            (self.prepared(&image), self.store.usage(), self.draw_call(kind, part));
        let (free, free_min) = (self.host.sim.free_bytes(self.host.node), self.config.free_bytes_min);
        let parts = self.model.parts().to_vec();
        let is_refused = self.call(call.clone())? == Err(StoreError::NoSpace);
        if !self.model.damaged_files.is_empty() || self.mix.is_sparse {
            return Ok(());
        }
        self.audit_holes(&parts)?;
        let fits_segment = prepared >= 2 || free >= free_min + (2 - prepared) * self.config.segment_bytes;
        let is_right = match &call {
            StoreCall::Put(_, data) if data.len() > self.config.small_bytes_max as usize => {
                let file_bytes = data.len().next_multiple_of(LEAF_BYTES) + LEAF_BYTES;
                if is_refused { free < free_min.max(file_bytes as u64) } else { free >= free_min }
            }
            StoreCall::Put(..) if is_refused => !fits_segment,
            StoreCall::Put(..) => fits_segment || self.store.usage().segments == before.segments,
            _ => !is_refused || self.store.usage().segments >= before.segments + prepared,
        };
        ensure!(
            is_right,
            "{} with {free} free bytes and {prepared} segments: refused is {is_refused}",
            brief(&call)
        );
        Ok(())
    }

    /// Wrong checksums and abandoned uploads leave nothing behind.
    pub(super) fn audit_refusals(&mut self) -> Checked {
        self.drain()?;
        let (store, part, length) =
            (self.store.clone(), self.draw_part(), 1 + self.host.up_to(&[500, 13_000]));
        let (data, discards) = (self.host.bytes(length), self.host.one_in(2));
        let mut sums = leaves(part, 0, &data);
        match self.host.rng.below(3) {
            0 => sums.push(0),
            1 => _ = sums.pop(),
            _ => sums[self.host.up_to(&[(length - 1) / LEAF_BYTES])] ^= 1,
        }
        let refused = self.host.run(async move {
            if let Ok(upload) = store.upload().await
                && upload.write(0, data.clone()).await.is_ok()
                && discards
            {
                upload.discard().await?;
            }
            store.put(part, ContentId::TRUSTED, sums, data).await
        })?;
        ensure!(refused == Err(StoreError::Mismatch), "a put with wrong checksums returns {refused:?}");
        let image = self.idle_image()?;
        self.audit_files(&image)
    }

    /// The live bytes of each full segment that damage does not keep. After damage, these are upper bounds.
    fn needed_bytes(&self, image: &StoreImage) -> BTreeMap<u64, u64> {
        let live = |(part, incarnation)| self.model.get(part).filter(|info| info.incarnation == incarnation);
        let mut copies = image.copies();
        copies.retain(|(path, copy)| live(copy.key).is_some() && copy.is_intact(&image.files[*path]));
        let newest: BTreeMap<_, _> = copies.iter().map(|(path, copy)| (copy.key, (*path, copy))).collect();
        let needed = |segment: &FoundSegment| -> Option<usize> {
            let records = segment.records.iter().map(|(_, record)| match record {
                FoundRecord::Tombstone(_, range) => {
                    Some(image.segments.range(range.clone()).take(1).count() * RECORD_BYTES)
                }
                FoundRecord::Put(copy) => {
                    let Some(info) = live(copy.key) else { return Some(0) };
                    let is_used = newest.get(&copy.key) == Some(&(&segment.path, copy))
                        || self.model.harmed.contains(&copy.key);
                    (!info.damaged)
                        .then_some(usize::from(is_used) * (RECORD_BYTES + copy.data.end - copy.sums.start))
                }
            });
            records
                .sum::<Option<usize>>()
                .filter(|_| self.model.damaged_files.get(&segment.path) != Some(&true))
        };
        // The store still counts a segment that vanished while it was open.
        if self.model.damaged_files.iter().any(|(path, hits_records)| {
            *hits_records && path.ends_with(".segment") && !image.files.contains_key(path)
        }) {
            return BTreeMap::new();
        }
        let full = image.segments.iter().rev().skip(self.prepared(image) as usize + 1);
        full.filter_map(|(sequence, segment)| Some((*sequence, needed(segment)? as u64))).collect()
    }

    /// Compacts once. Returns whether a segment was due.
    pub(super) fn audit_compaction(&mut self) -> Checked<bool> {
        let image = self.idle_image()?;
        let (needed, config) = (self.needed_bytes(&image), self.config.clone());
        // Moving a segment's records must leave space for the header, the largest part and padding.
        let small = u64::from(config.small_bytes_max);
        let unusable =
            2 * u64::from(config.sector_bytes) + 144 + small + small.div_ceil(LEAF_BYTES as u64) * 4;
        let percent = if self.host.is_full { 90 } else { config.needed_percent_max };
        let share = config.segment_bytes / 100 * u64::from(percent);
        let due = needed
            .values()
            .min()
            .filter(|least| **least <= share.min(config.segment_bytes.saturating_sub(unusable)));
        if self.mix.damages && !self.host.is_last && self.host.one_in(3) {
            return self.audit_bad_move(&image).map(|()| true);
        }
        let result = self.call(StoreCall::Compact)?;
        let has_worked = !matches!(result, Ok(StoreReply::Compacted(done)) if done.segments == 0);
        ensure!(has_worked || due.is_none(), "none of the segments with {needed:?} live bytes is compacted");
        if has_worked && self.model.damaged_files.is_empty() {
            let after = StoreImage::read(self.host);
            let removed = needed.iter().find(|(sequence, _)| !after.segments.contains_key(sequence));
            let has_reserve = self.prepared(&after) > 0;
            let has_space = self.host.sim.free_bytes(self.host.node) >= config.segment_bytes;
            let is_right = match result {
                Ok(_) => removed.map(|(_, bytes)| bytes) == due && (has_reserve || !has_space),
                Err(StoreError::NoSpace) => !has_reserve || self.mix.is_sparse,
                Err(_) => true,
            };
            ensure!(due.is_some() && is_right, "compaction of {needed:?} removes {removed:?}: {result:?}");
        }
        Ok(has_worked)
    }

    /// Compacts on a disk that stores one new copy wrongly. The part must stay readable.
    fn audit_bad_move(&mut self, before: &StoreImage) -> Checked {
        let (old, mut syncs) = (before.copies(), self.host.count(OperationKind::Sync));
        self.start(StoreCall::Compact);
        while self.turn()? {
            if std::mem::replace(&mut syncs, self.host.count(OperationKind::Sync)) == syncs {
                continue;
            }
            let image = StoreImage::read(self.host);
            let mut new = image.copies();
            new.retain(|found| !old.contains(found) && !found.1.data.is_empty());
            self.host.rng.shuffle(&mut new);
            let Some((path, copy)) = new.pop() else { continue };
            let offset = copy.data.end - 1;
            self.host.log.step(|| format!("damage the new copy in {path} at {offset}"));
            self.host.sim.edit_file(self.host.node, path, &FileEdit::Write { offset, bytes: vec![0xfe] });
            self.model.damage(&image, path, &(offset..offset + 1));
            // A compaction that fails earlier does not verify its copies.
            if self.drain()? != Some(Err(StoreError::NoSpace))
                && self.config.queue_bytes_max == UNLIMITED_BYTES
            {
                let read = self.call(StoreCall::Query(copy.key.0, PartQuery::ReadWhole))?;
                ensure!(read.is_ok(), "compaction has dropped the good copy of {:?}", copy.key);
            }
        }
        Ok(())
    }

    /// Deletes all parts. Compaction must then remove segments until none is due.
    pub(super) fn audit_reclaim(&mut self) -> Checked {
        self.audit()?;
        while let Some(info) = self.model.parts().first() {
            self.call(StoreCall::Delete(vec![(info.part, 0)]))?.map_err(|error| error.to_string())?;
        }
        for _ in 0..3 * self.store.usage().segments + 9 {
            if !self.audit_compaction()? {
                return self.audit();
            }
        }
        // Tombstones move forever if the segments that they cover stay, or if small limits spread them out.
        let may_last = self.model.damaged_files.values().any(|hits_records| *hits_records)
            || self.config.queue_bytes_max.min(self.config.batch_bytes_max) < UNLIMITED_BYTES
            || self.config.sector_bytes > 1_024;
        ensure!(may_last, "the compaction of an empty store never ends");
        Ok(())
    }
}
