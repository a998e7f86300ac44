//! The promises of a chunk store. The model sees the inventory after every turn. A request must explain each change,
//! and each reply must fit one of the inventories that existed during its request.

use super::fields::number;
use super::store_image::{FoundRecord, HEADER_BYTES, LEAF_BYTES, PartKey, StoreImage, StoredCopy};
use crate::{Checked, ensure};
use bytes::Bytes;
use mooseng_core::checksum::{leaves, root};
use mooseng_core::id::PartId;
use mooseng_storage::StoreError;
use mooseng_storage::store::{Compacted, DeleteOutcome, Health, PartInfo, Sealed};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

#[derive(Clone, Debug)]
pub(super) enum StoreCall {
    Put(PartId, Bytes),
    Delete(Vec<PartKey>),
    Compact,
    Query(PartId, PartQuery),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum PartQuery {
    Read { offset: u32, length: u32 },
    ReadBytes { offset: u32, length: u32 },
    ReadWhole,
    Verify,
    FindIntact { length: u32 },
}

#[derive(PartialEq, Debug)]
pub(super) enum StoreReply {
    Sealed(Option<Sealed>),
    Deleted(Vec<DeleteOutcome>),
    Compacted(Compacted),
    Data(Vec<u32>, Bytes),
    Health(Health),
}

pub(super) type StoreResult = Result<StoreReply, StoreError>;

/// Cuts off the data of a call or a reply.
pub(super) fn brief(value: &impl std::fmt::Debug) -> String {
    format!("{value:?}").split("b\"").next().unwrap_or_default().to_owned()
}

#[derive(Default)]
pub(super) struct StoreModel {
    /// Every inventory so far.
    pub(super) history: Vec<Vec<PartInfo>>,
    pub(super) contents: BTreeMap<PartKey, Bytes>,
    /// The calls that may still take effect, by number. Some were cancelled, or have failed halfway.
    pub(super) calls: BTreeMap<u64, StoreCall>,
    /// Damage has hit a copy of these parts, so they may be quarantined, or lost at a restart.
    pub(super) harmed: BTreeSet<PartKey>,
    /// Damage has hit a record of these parts, so the files do not show all their copies.
    pub(super) obscured: BTreeSet<PartKey>,
    /// These parts may return at a restart, because damage has hit their tombstones or has hidden a copy.
    revivable: BTreeSet<PartKey>,
    /// The files that damage has hit, and whether it has hit more than the contents of parts.
    pub(super) damaged_files: BTreeMap<String, bool>,
    pub(super) has_read_errors: bool,
    /// Some incarnation had settings that punch holes.
    pub(super) has_punched: bool,
}

fn key(info: &PartInfo) -> PartKey {
    (info.part, info.incarnation)
}

impl StoreModel {
    pub(super) fn parts(&self) -> &[PartInfo] {
        self.history.last().map_or(&[], Vec::as_slice)
    }

    pub(super) fn get(&self, part: PartId) -> Option<PartInfo> {
        self.parts().iter().find(|info| info.part == part).copied()
    }

    /// Whether an inventory had this incarnation, and the current one does not.
    pub(super) fn was_deleted(&self, old: PartKey) -> bool {
        self.contents.contains_key(&old) && self.get(old.0).is_none_or(|info| key(&info) != old)
    }

    /// The data of the puts of a part that may still take effect.
    pub(super) fn offers(&self, part: PartId) -> impl Iterator<Item = &Bytes> {
        self.calls.values().filter_map(move |call| match call {
            StoreCall::Put(other, data) if *other == part => Some(data),
            _ => None,
        })
    }

    fn is_being_deleted(&self, key: PartKey) -> bool {
        let names = |parts: &[PartKey]| parts.contains(&key) || parts.contains(&(key.0, 0));
        self.calls.values().any(|call| matches!(call, StoreCall::Delete(parts) if names(parts)))
    }

    /// Records damage to a range of a file. `image` is from before the damage.
    pub(super) fn damage(&mut self, image: &StoreImage, path: &str, range: &Range<usize>) {
        let hits = |start, end| range.start <= end && start < range.end;
        let mut hits_records = range.start < HEADER_BYTES;
        for (head, record) in image.segments.values().filter(|it| it.path == path).flat_map(|it| &it.records)
        {
            if hits(0, HEADER_BYTES) || hits(head.start, head.end) {
                hits_records = true;
                let (FoundRecord::Tombstone(key, _) | FoundRecord::Put(StoredCopy { key, .. })) = record;
                self.harmed.insert(*key);
                self.obscured.insert(*key);
                self.revivable.extend(matches!(record, FoundRecord::Tombstone(..)).then_some(*key));
            }
        }
        for (_, copy) in image.copies().iter().filter(|(other, _)| *other == path) {
            if path.ends_with(".part") || hits(copy.sums.start, copy.data.end) {
                self.harmed.insert(copy.key);
            }
        }
        *self.damaged_files.entry(path.to_owned()).or_default() |= hits_records;
    }

    /// Checks the change to a new inventory.
    pub(super) fn observe(&mut self, parts: Vec<PartInfo>, is_restart: bool) -> Checked {
        if is_restart && self.has_read_errors {
            self.revivable.extend(&self.harmed);
        }
        for old in self.parts().iter().map(key).filter(|old| !parts.iter().any(|new| key(new) == *old)) {
            let may_be_lost =
                self.harmed.contains(&old) && (is_restart || self.offers(old.0).next().is_some());
            ensure!(may_be_lost || self.is_being_deleted(old), "{old:?} is lost");
        }
        for info in &parts {
            let new = key(info);
            ensure!(!info.damaged || self.harmed.contains(&new), "{new:?} is quarantined needlessly");
            if let Some(data) = self.contents.get(&new) {
                let stays = self.parts().iter().any(|old| key(old) == new);
                ensure!(stays || (is_restart && self.revivable.contains(&new)), "{new:?} has returned");
                ensure!(data.len() == info.length as usize, "the length of {new:?} has changed");
            } else {
                let data = self.offers(info.part).find(|data| data.len() == info.length as usize).cloned();
                self.contents.insert(new, data.ok_or_else(|| format!("no put explains {info:?}"))?);
            }
        }
        self.history.push(parts);
        Ok(())
    }

    /// A tombstone must name every segment that holds its part, or it is dropped too early.
    pub(super) fn check_tombstones(&self, image: &StoreImage) -> Checked {
        let copies = image.copies();
        for (_, record) in image.segments.values().flat_map(|segment| &segment.records) {
            let FoundRecord::Tombstone(key, range) = record else { continue };
            for (path, copy) in
                copies.iter().filter(|(_, copy)| copy.key == *key && !self.harmed.contains(key))
            {
                let is_named = number(path, ".segment").is_some_and(|sequence| range.contains(&sequence));
                ensure!(
                    is_named || !copy.is_intact(&image.files[*path]),
                    "the tombstone of {key:?} omits {path}"
                );
            }
        }
        Ok(())
    }

    /// Learns the contents of unacknowledged parts that damage hides for now.
    pub(super) fn learn_hidden(&mut self, image: &StoreImage) {
        for (_, copy) in image.copies().iter().filter(|(_, copy)| self.harmed.contains(&copy.key)) {
            let data = self.offers(copy.key.0).find(|data| data.len() == copy.data.len()).cloned();
            if let Some(data) = data {
                self.contents.entry(copy.key).or_insert(data);
            }
        }
    }

    /// Whether a call that began at inventory `since` may have this result.
    pub(super) fn allows(&self, call: &StoreCall, since: usize, result: &StoreResult) -> bool {
        let states =
            |part| self.history[since..].iter().map(move |all| all.iter().find(|it| it.part == part));
        match (call, result) {
            (StoreCall::Put(part, data), Ok(StoreReply::Sealed(Some(sealed)))) => {
                states(*part).flatten().any(|info| {
                    !info.damaged && self.contents[&key(info)] == data && self.sealed(info) == *sealed
                })
            }
            (StoreCall::Put(part, data), Err(StoreError::Conflict)) => {
                states(*part).flatten().any(|info| !info.damaged && self.contents[&key(info)] != data)
            }
            (StoreCall::Delete(parts), Ok(StoreReply::Deleted(outcomes))) => {
                let fits = |((part, incarnation), outcome): (&PartKey, &DeleteOutcome)| {
                    let is_named = |info: &PartInfo| [0, info.incarnation].contains(incarnation);
                    let is_gone = |info| self.get(*part).is_none_or(|now| key(&now) != key(info));
                    states(*part).any(|state| match (state, outcome) {
                        (Some(info), DeleteOutcome::Done) => is_named(info) && is_gone(info),
                        (Some(info), DeleteOutcome::Conflict) => !is_named(info),
                        _ => state.is_none() && *outcome == DeleteOutcome::Absent,
                    })
                };
                parts.len() == outcomes.len() && parts.iter().zip(outcomes).all(fits)
            }
            (StoreCall::Compact, result) => result.is_ok(),
            (StoreCall::Query(part, query), _) => {
                states(*part).any(|state| self.answers(*query, state, result))
            }
            _ => false,
        }
    }

    fn sealed(&self, info: &PartInfo) -> Sealed {
        let sums = leaves(info.part, 0, &self.contents[&key(info)]);
        Sealed { root: root(info.part, info.length.into(), &sums), incarnation: info.incarnation }
    }

    fn answers(&self, query: PartQuery, state: Option<&PartInfo>, result: &StoreResult) -> bool {
        use StoreReply::{Data, Health as Verified, Sealed as Found};
        let is_absent =
            matches!(result, Err(StoreError::Absent) | Ok(Verified(Health::Absent) | Found(None)));
        let Some(info) = state else { return is_absent };
        let (data, is_harmed) =
            (&self.contents[&key(info)], info.damaged || self.harmed.contains(&key(info)));
        // The file of a large part disappears before its entry does.
        let is_being_replaced = is_harmed && self.offers(info.part).next().is_some();
        if is_absent && (self.is_being_deleted(key(info)) || is_being_replaced) {
            return true;
        }
        let range = |offset: u32, length: u32| {
            let end = (offset as usize + length as usize).next_multiple_of(LEAF_BYTES).min(data.len());
            let data = data.slice(end.min(offset as usize)..end);
            Ok(Data(leaves(info.part, u64::from(offset) / LEAF_BYTES as u64, &data), data))
        };
        match (query, result) {
            (_, Err(StoreError::Damaged) | Ok(Verified(Health::Bad))) => is_harmed,
            (PartQuery::ReadBytes { .. } | PartQuery::ReadWhole, _) if info.damaged => false,
            // The caller verifies these.
            (PartQuery::Read { offset, length } | PartQuery::ReadBytes { offset, length }, Ok(_)) => {
                is_harmed || *result == range(offset, length)
            }
            (PartQuery::ReadWhole, _) => *result == range(0, info.length),
            (PartQuery::FindIntact { length }, Ok(Found(None))) => is_harmed || length != info.length,
            (PartQuery::FindIntact { length }, Ok(Found(Some(sealed)))) => {
                length == info.length && (is_harmed || *sealed == self.sealed(info))
            }
            _ => *result == Ok(Verified(Health::Good)),
        }
    }
}
