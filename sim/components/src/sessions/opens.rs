//! The leader's table of open files, under reordered updates, elections and slot moves. Exactly the files that no
//! session can have open are collected.

use super::support::{Action, Draw, SESSIONS, drive, file_ids, same};
use crate::{Checked, Trial};
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{OPENS_MAX, Refusal};
use mooseng_core::random::Rng;
use mooseng_meta_service::sessions::opens::{AttachTarget, OpenUpdate, Opens};
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
struct ModelSession {
    is_attached: bool,
    low_water: u64,
    /// The numbers of all releases. The leader need not remember their files once the session is attached.
    releases: Vec<(u64, Option<InodeId>)>,
    /// Every released file with the number of its release. An older open of that file is refused.
    closed: Vec<(u64, InodeId)>,
    /// The numbers of all released creates. An open with such a number is refused.
    cancelled: BTreeSet<u64>,
}

#[derive(Default)]
struct Driver {
    table: Opens,
    files: Vec<InodeId>,
    term: u64,
    updates: u64,
    sessions: BTreeMap<SessionId, ModelSession>,
    /// The highest number of an open, and whether any open writes.
    open: BTreeMap<(SessionId, InodeId), (u64, bool)>,
    collecting: BTreeSet<InodeId>,
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    if trial.rng.one_in(200) {
        return check_limit();
    }
    let driver = Driver { files: file_ids(trial.rng.index(3) + 2), ..Driver::default() };
    let actions: &[Action<Driver>] = &[
        ("open", 10, Driver::open),
        ("release", 12, Driver::release),
        ("attach", 8, Driver::attach),
        ("collect", 3, Driver::collect),
        ("change sessions", 3, Driver::change_sessions),
        ("move a slot away", 1, Driver::move_slot),
    ];
    drive(trial, driver, actions, Driver::check)
}

fn check_limit() -> Checked {
    let (mut table, files, session) = (Opens::default(), file_ids(OPENS_MAX + 1), SESSIONS[0]);
    let update = |number| OpenUpdate { session, number, low_water: 0 };
    let attach = |table: &mut Opens, number, files: &[InodeId]| {
        table.attach(update(number), AttachTarget::AnyTerm, files, &BTreeSet::new())
    };
    table.began(session, false);
    table.release(update(2), &files, &[]);
    same("attach behind too many releases", attach(&mut table, 1, &files[1..]), Err(Refusal::Conflict))?;
    same("attach above the limit", attach(&mut table, 3, &files), Err(Refusal::Conflict))?;
    same("attach at the limit", attach(&mut table, 4, &files[1..]), Ok(()))?;
    same("open above the limit", table.open(update(5), files[0], false), Err(Refusal::NoSpace))?;
    same("second open at the limit", table.open(update(6), files[1], false), Ok(()))
}

impl Driver {
    /// An update that may be late, and whether its session still waits for it.
    fn draw_update(&mut self, rng: &mut ChaCha8Rng) -> (OpenUpdate, bool) {
        self.updates += 1;
        let (session, number) = (rng.session(), self.updates / 2 + rng.between(1, 10));
        let low_water = number.saturating_sub(rng.below(16));
        let counts = self.sessions.get_mut(&session).is_some_and(|model| number >= model.low_water);
        (OpenUpdate { session, number, low_water }, counts)
    }

    fn receive(&mut self, update: OpenUpdate) -> &mut ModelSession {
        let model = self.sessions.entry(update.session).or_default();
        model.low_water = model.low_water.max(update.low_water);
        model
    }

    fn hold(&mut self, update: OpenUpdate, inode: InodeId, writes: bool) {
        let open = self.open.entry((update.session, inode)).or_default();
        *open = (open.0.max(update.number), open.1 || writes);
    }

    fn open(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let ((update, counts), inode, writes) =
            (self.draw_update(rng), *rng.pick(&self.files), rng.one_in(3));
        let result = self.table.open(update, inode, writes);
        if !counts || self.collecting.contains(&inode) {
            return same(update, result, Err(Refusal::Stale));
        }
        let model = self.receive(update);
        if model.cancelled.contains(&update.number)
            || model.closed.iter().any(|(number, file)| *file == inode && *number > update.number)
        {
            return same(update, result, Err(Refusal::Stale));
        }
        self.hold(update, inode, writes);
        same(update, result, Ok(()))
    }

    fn release(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let ((update, counts), inodes) = (self.draw_update(rng), rng.subset(self.files.clone()));
        let made = rng.subset(update.number.saturating_sub(3)..update.number);
        self.table.release(update, &inodes, &made);
        if counts {
            let ModelSession { is_attached, releases, closed, cancelled, .. } = self.receive(update);
            cancelled.extend(&made);
            closed.extend(inodes.iter().map(|inode| (update.number, *inode)));
            releases.extend(inodes.iter().map(|inode| (update.number, (!*is_attached).then_some(*inode))));
            self.open.retain(|(session, inode), (number, _)| {
                *session != update.session
                    || *number >= update.number
                    || !inodes.contains(inode) && !made.contains(number)
            });
        }
        Ok(())
    }

    fn attach(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let ((update, counts), mut inodes) = (self.draw_update(rng), rng.subset(self.files.clone()));
        let writes = BTreeSet::from_iter(rng.subset(inodes.clone()));
        let valid = [AttachTarget::Term(self.term), AttachTarget::AnyTerm, AttachTarget::Unsolicited];
        let target = if rng.one_in(6) { AttachTarget::Term(self.term ^ 1) } else { *rng.pick(&valid) };
        let result = self.table.attach(update, target, &inodes, &writes);
        if !counts || !valid.contains(&target) {
            return same(update, result, Err(Refusal::Stale));
        }
        let model = self.receive(update);
        for (_, released) in model.releases.iter().filter(|(number, _)| *number > update.number) {
            let Some(released) = released else { return same(update, result, Err(Refusal::Conflict)) };
            inodes.retain(|inode| inode != released);
        }
        if target != AttachTarget::Unsolicited {
            model.is_attached = true;
            model.releases.iter_mut().for_each(|(_, inode)| *inode = None);
        }
        inodes.iter().for_each(|inode| self.hold(update, *inode, writes.contains(inode)));
        same(update, result, Ok(()))
    }

    fn collect(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let (orphans, count_max) = (rng.subset(self.files.clone()), rng.index(2) + 1);
        self.table.forget_collected(|inode| orphans.contains(&inode));
        self.collecting.retain(|inode| orphans.contains(inode));
        let is_known = self.unattached().next().is_none();
        let closed = orphans
            .iter()
            .copied()
            .filter(|orphan| is_known && self.open.keys().all(|(_, inode)| inode != orphan));
        let expected = closed.filter(|orphan| self.collecting.insert(*orphan)).take(count_max).collect();
        same("collected", self.table.begin_collect(orphans.into_iter(), count_max), expected)
    }

    fn change_sessions(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let (session, is_attached) = (rng.session(), rng.one_in(2));
        match (self.sessions.get_mut(&session), rng.below(3)) {
            (None, _) => {
                self.table.began(session, is_attached);
                self.sessions.insert(session, ModelSession { is_attached, ..ModelSession::default() });
            }
            (Some(model), 0) => {
                self.table.detach(session);
                model.is_attached = false;
            }
            (_, 1) => {
                self.table.ended(session);
                self.sessions.remove(&session);
                self.open.retain(|(holder, _), _| *holder != session);
            }
            _ => {
                self.term += 1;
                self.table.lead(self.term, self.sessions.keys().copied());
                self.sessions.values_mut().for_each(|model| *model = ModelSession::default());
                (self.open, self.collecting) = Default::default();
            }
        }
        Ok(())
    }

    fn move_slot(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let slot = rng.pick(&self.files).slot();
        let mut users = BTreeSet::from_iter(self.unattached());
        users.extend(
            self.open.extract_if(.., |(_, inode), _| inode.slot() == slot).map(|((session, _), _)| session),
        );
        same("sessions in the slot", self.table.sessions_in(&[slot].into()), users)?;
        self.table.forget_slots(&[slot].into());
        self.collecting.retain(|inode| inode.slot() != slot);
        Ok(())
    }

    fn unattached(&self) -> impl Iterator<Item = SessionId> {
        self.sessions.iter().filter(|(_, model)| !model.is_attached).map(|(session, _)| *session)
    }

    fn check(&mut self, _: &mut ChaCha8Rng) -> Checked {
        let table = &self.table;
        same("unattached", Vec::from_iter(table.unattached()), self.unattached().collect())?;
        same("collecting", &table.collecting().collect(), &self.collecting)?;
        for session in SESSIONS {
            let is_attached = self.sessions.get(&session).map(|model| model.is_attached);
            let count = self.open.keys().filter(|(holder, _)| *holder == session).count();
            same("is attached", table.is_attached(session), is_attached != Some(false))?;
            same("open files", table.count(session), (is_attached == Some(true)).then_some(count))?;
            for &inode in &self.files {
                let is_open = |session| self.open.contains_key(&(session, inode));
                let writes = |session| self.open.get(&(session, inode)).is_some_and(|(_, writes)| *writes);
                let others = SESSIONS.into_iter().filter(|other| *other != session && is_open(*other));
                same(("has open", session, inode), table.has_open(session, inode), is_open(session))?;
                same(
                    "has another writer",
                    table.has_other_writer(session, inode),
                    others.clone().any(writes),
                )?;
                let conflicting = others.filter(|other| writes(session) || writes(*other));
                same("conflicting", table.conflicting(session, inode), conflicting.collect())?;
            }
        }
        Ok(())
    }
}
