//! The client's table of open files, with a leader that refuses requests or loses replies. The table never releases an
//! open file, and releases every closed file that the leader may still count.

use super::support::{Action, Draw, drive, file_ids, same};
use crate::{Checked, Trial, ensure};
use mooseng_client::holds::{Holds, Released};
use mooseng_core::id::{GroupId, InodeId, Slot};
use mooseng_core::namespace::OPENS_MAX;
use mooseng_core::random::Rng;
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};

/// A file from its first open to its last close. Without references, the close is deferred.
#[derive(Default)]
struct ModelFile {
    references: u32,
    asked_to_write: bool,
    is_writer: bool,
    is_fenced: bool,
}

struct Create {
    number: u64,
    parent: InodeId,
    inode: InodeId,
    /// A later update may have made the leader forget the file.
    is_overtaken: bool,
}

#[derive(Default)]
struct Driver {
    table: Holds,
    ids: Vec<InodeId>,
    last_number: u64,
    files: BTreeMap<InodeId, ModelFile>,
    handles: Vec<InodeId>,
    opening: Vec<(u64, InodeId, bool)>,
    creating: Vec<Create>,
    releasing: Option<Released>,
    /// The opens that the leader may count: their highest number, and whether any writes.
    counted: BTreeMap<InodeId, (u64, bool)>,
    lost_creates: BTreeMap<u64, GroupId>,
    /// The files that were opened for writing, and not closed and released since.
    written: BTreeSet<InodeId>,
}

/// Each slot has a group of its own.
fn group_of(slot: Slot) -> GroupId {
    GroupId(1 + u64::from(slot.get()))
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    if trial.rng.one_in(200) {
        return check_limit();
    }
    let driver = Driver { ids: file_ids(trial.rng.index(4) + 1), ..Driver::default() };
    let actions: &[Action<Driver>] = &[
        ("open", 6, Driver::open),
        ("end an open", 12, Driver::end_open),
        ("close", 16, Driver::close),
        ("create", 3, Driver::create),
        ("release", 10, Driver::release),
        ("attach", 1, Driver::attach),
        ("end a deferred close", 3, Driver::end_deferred),
        ("fence", 1, Driver::fence),
    ];
    drive(trial, driver, actions, Driver::check)
}

/// Deferred closes must not use up the limit on open files.
fn check_limit() -> Checked {
    let (mut table, ids) = (Holds::default(), file_ids(OPENS_MAX + 1));
    table.open(ids[0], false);
    table.granted(ids[0]);
    table.close(ids[0], false, |may_defer| may_defer);
    ensure!(
        ids[1..].iter().all(|inode| table.open(*inode, false).is_some()),
        "an open below the limit fails"
    );
    same(
        "release",
        table.release(GroupId::ROOT, |_| true).map(|released| released.inodes),
        Some(vec![ids[0]]),
    )?;
    same("opens at the limit", [0, 1].map(|at| table.open(ids[at], false).is_some()), [false, true])?;
    let number = table.begin_create(InodeId::ROOT);
    same("create at the limit", table.created(ids[0], number), false)?;
    table.close(ids[2], false, |may_defer| may_defer);
    same("deferred at the limit", table.is_open(ids[2]), false)
}

impl Driver {
    fn numbered(&mut self, number: u64) -> Checked {
        ensure!(
            std::mem::replace(&mut self.last_number, number) < number,
            "update {number} is not the newest"
        );
        Ok(())
    }

    fn count(&mut self, inode: InodeId, number: u64, writes: bool) {
        let counted = self.counted.entry(inode).or_default();
        *counted = (counted.0.max(number), counted.1 || writes);
    }

    fn add_reference(&mut self, inode: InodeId, writes: bool) -> &mut ModelFile {
        self.written.extend(writes.then_some(inode));
        let file = self.files.entry(inode).or_default();
        file.references += 1;
        file.asked_to_write |= writes;
        file
    }

    fn drop_reference(&mut self, inode: InodeId, uncertain: bool, is_delegated: bool) -> Checked {
        let mut offer = None;
        self.table.close(inode, uncertain, |may_defer| *offer.insert(may_defer) && is_delegated);
        let file = self.files.entry(inode).or_default();
        file.references -= 1;
        same("is the last close", offer.is_some(), file.references == 0)?;
        let Some(may_defer) = offer else { return Ok(()) };
        let is_writer = self.counted.get(&inode).is_some_and(|(_, writes)| *writes);
        ensure!(!may_defer || !is_writer, "the leader would go on counting a writer of {inode:?}");
        ensure!(may_defer || self.written.contains(&inode), "a reader of {inode:?} may not defer its close");
        if !may_defer || !is_delegated {
            self.files.remove(&inode);
        }
        Ok(())
    }

    fn open(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let (inode, writes) = (*rng.pick(&self.ids), rng.one_in(4));
        let is_allowed = !writes && rng.one_in(2);
        let is_local = is_allowed && self.files.get(&inode).is_some_and(|file| file.references == 0);
        same("reopen", self.table.reopen(inode, || is_allowed.then_some(())).is_some(), is_local)?;
        self.add_reference(inode, writes);
        if is_local {
            self.handles.push(inode);
            return Ok(());
        }
        let number = self.table.open(inode, writes).ok_or("too many open files")?;
        self.opening.push((number, inode, writes));
        self.numbered(number)
    }

    fn end_open(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let Some((number, inode, writes)) = rng.remove_any(&mut self.opening) else { return Ok(()) };
        self.table.end_update(number);
        let (is_refused, is_lost) = (rng.one_in(3), rng.one_in(4));
        if !is_refused {
            self.count(inode, number, writes);
        }
        if is_refused || is_lost {
            return self.drop_reference(inode, is_lost, false);
        }
        if writes {
            self.table.granted_writes(inode);
            self.files.entry(inode).or_default().is_writer = true;
        }
        self.table.granted(inode);
        self.handles.push(inode);
        Ok(())
    }

    fn close(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        rng.remove_any(&mut self.handles)
            .map_or(Ok(()), |inode| self.drop_reference(inode, false, rng.one_in(2)))
    }

    /// Begins or ends a create. Other calls may find the file by its name before the reply arrives.
    fn create(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        if rng.index(3) >= self.creating.len() {
            let (parent, inode) = (*rng.pick(&self.ids), *rng.pick(&self.ids));
            let number = self.table.begin_create(parent);
            self.table.send_create(number, group_of(inode.slot()));
            self.creating.push(Create { number, parent, inode, is_overtaken: false });
            return self.numbered(number);
        }
        let Create { number, inode, is_overtaken, .. } = self.creating.remove(rng.index(self.creating.len()));
        if rng.one_in(3) {
            let uncertain = rng.one_in(2);
            self.table.create_failed(number, uncertain);
            self.lost_creates.extend(uncertain.then_some((number, group_of(inode.slot()))));
            return Ok(());
        }
        self.count(inode, number, !is_overtaken);
        if !is_overtaken {
            self.add_reference(inode, true).is_writer = true;
            self.handles.push(inode);
        }
        same("the created file is open", self.table.created(inode, number), !is_overtaken)
    }

    fn release(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        if let Some(released) = self.releasing.take() {
            self.end_release(&released, rng.one_in(3));
            return Ok(());
        }
        let slot = rng.pick(&self.ids).slot();
        let is_owned = |inode: InodeId| inode.slot() == slot;
        let was_pending = self.table.has_pending_release(group_of(slot), is_owned);
        self.releasing = self.table.release(group_of(slot), is_owned);
        ensure!(was_pending || self.releasing.is_none(), "a release was not announced");
        same("is still pending", self.table.has_pending_release(group_of(slot), is_owned), false)?;
        let Released { number, inodes, created } = self.releasing.clone().unwrap_or_default();
        let is_due = |inode: &InodeId| is_owned(*inode) && !self.files.contains_key(inode);
        ensure!(inodes.iter().all(is_due), "one of the released {inodes:?} is open or in another group");
        same(
            "left open at the leader",
            self.counted.keys().find(|inode| is_due(inode) && !inodes.contains(inode)),
            None,
        )?;
        same(
            "released creates",
            created,
            self.lost_creates.extract_if(.., |_, group| *group == group_of(slot)).collect(),
        )?;
        self.creating.iter_mut().for_each(|create| create.is_overtaken |= inodes.contains(&create.inode));
        if self.releasing.is_some() { self.numbered(number) } else { Ok(()) }
    }

    fn end_release(&mut self, released: &Released, has_failed: bool) {
        self.table.end_update(released.number);
        if has_failed {
            self.lost_creates.extend(&released.created);
            return self.table.requeue(released);
        }
        self.table.confirmed(released);
        self.counted
            .retain(|inode, (number, _)| !released.inodes.contains(inode) || *number > released.number);
        if released.number == self.last_number && !self.table.has_pending_release(GroupId::ROOT, |_| true) {
            self.written.retain(|inode| !released.inodes.contains(inode));
        }
    }

    fn attach(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let slot = rng.pick(&self.ids).slot();
        let (number, all, writes) = self.table.attach(|inode| inode.slot() == slot);
        self.table.end_update(number);
        self.files.retain(|inode, file| inode.slot() != slot || file.references > 0);
        let open = self.files.keys().copied().filter(|inode| inode.slot() == slot);
        same("attached files", &all, &open.clone().collect())?;
        same("attached writers", &writes, &open.filter(|inode| self.files[inode].asked_to_write).collect())?;
        all.iter().for_each(|inode| self.count(*inode, number, writes.contains(inode)));
        self.creating.iter_mut().for_each(|create| create.is_overtaken = true);
        self.numbered(number)
    }

    fn end_deferred(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let ended = *rng.pick(&self.ids);
        self.table.end_deferred(ended);
        self.files.retain(|inode, file| *inode != ended || file.references > 0);
        Ok(())
    }

    fn fence(&mut self, _: &mut ChaCha8Rng) -> Checked {
        self.files.values_mut().for_each(|file| file.is_fenced |= file.is_writer);
        same(
            "fenced files",
            self.table.fence_writers(None),
            self.files.values().filter(|file| file.is_fenced).count(),
        )
    }

    fn check(&mut self, _: &mut ChaCha8Rng) -> Checked {
        let Self { table, files, opening, creating, releasing, .. } = &*self;
        let numbers =
            opening.iter().map(|(number, ..)| *number).chain(creating.iter().map(|create| create.number));
        let oldest = numbers.chain(releasing.iter().map(|released| released.number)).min();
        same("low water mark", table.low_water(), oldest.unwrap_or(self.last_number + 1))?;
        for &inode in &self.ids {
            let actual = [table.is_open(inode), table.is_read_only(inode), table.is_fenced(inode)];
            let expected = files.get(&inode).map(|file| [true, !file.is_writer, file.is_fenced]);
            same(("open, read-only, fenced", inode), actual, expected.unwrap_or_default())?;
        }
        let used = files.keys().copied().filter(|inode| files[inode].references > 0);
        same(
            "in use",
            BTreeSet::from_iter(table.in_use()),
            used.chain(creating.iter().map(|create| create.parent)).collect(),
        )
    }
}
