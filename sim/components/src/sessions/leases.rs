//! The leader's table of leases, under late polls, claims, expiry and elections. A change waits for exactly the leases
//! that are in its way, and a lease is granted exactly if no change is.

mod model;

use super::contacts::stretched;
use super::support::{Action, Draw, SESSIONS, drive, mkdir, name, new_inode, same, state_with_sessions};
use crate::{Checked, Trial, ensure};
use model::{Holder, Model};
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::lease::Poll;
use mooseng_core::limit;
use mooseng_core::namespace::{AttrChange, Op, RenameMode};
use mooseng_core::random::Rng;
use mooseng_meta_service::leases::{
    ClientChange, LeaseTable, LeasesConfig, PollAction, RECALLS_MAX, Recalls,
};
use mooseng_meta_service::sessions::opens::{OpenUpdate, Opens};
use mooseng_meta_state::State;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeSet;
use std::time::Duration;

const LEASE: Duration = Duration::from_secs(2);
const WITHHELD_FOR: Duration = Duration::from_secs(1);

struct Change {
    number: u64,
    /// `None` for the `Prepare` of a transaction.
    op: Option<Op>,
    names: Vec<usize>,
    inodes: BTreeSet<InodeId>,
    /// Its turn has come, so its inodes are not leased.
    has_begun: bool,
}

struct Driver {
    table: LeaseTable,
    model: Model,
    state: State,
    /// The root, and then its entries by the numbers of their names.
    inodes: Vec<InodeId>,
    /// How long the leader must honour a lease.
    lease: Duration,
    term: u64,
    applied: u64,
    epochs: BTreeSet<u64>,
    /// In arrival order.
    changes: Vec<Change>,
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    let (rng, mut state, mut inodes) = (&mut trial.rng, state_with_sessions(), vec![InodeId::ROOT]);
    inodes
        .extend((1..*rng.pick(&[3, 4, 9])).map(|number| new_inode(&mut state, mkdir(InodeId::ROOT, number))));
    let (contended, drift_ppm) = (rng.millis(&[0, 250, 1_000]), *rng.pick(&[0, 200_000]));
    let table = LeaseTable::new(LeasesConfig { lease: LEASE, hold: LEASE, contended }, drift_ppm);
    same("longest poll", table.config().hold(), LEASE / 3)?;
    let (model, lease) = (Model { cooldown: contended, ..Model::default() }, stretched(LEASE, drift_ppm));
    let (term, applied, epochs, changes) = Default::default();
    let actions: &[Action<Driver>] = &[
        ("poll", 30, Driver::poll),
        ("grant", 20, Driver::grant),
        ("track a change", 4, Driver::track),
        ("try a change", 8, Driver::try_change),
        ("finish a change", 8, Driver::finish),
        ("prepare", 2, Driver::prepare),
        ("open", 4, Driver::open),
        ("move a slot", 2, Driver::move_slot),
        ("set caching", 6, Driver::set_caching),
        ("tick", 8, Driver::tick),
        ("elect", 1, Driver::elect),
    ];
    drive(
        trial,
        Driver { table, model, state, inodes, lease, term, applied, epochs, changes },
        actions,
        Driver::check,
    )
}

fn at_most(number: u64, rng: &mut ChaCha8Rng) -> u64 {
    number.saturating_sub(rng.below(4))
}

impl Driver {
    fn poll(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let session = rng.session();
        let holder = self.model.holder(session);
        let claimed = rng.subset(self.inodes.clone()).into_iter();
        let poll = Poll {
            epoch: if rng.one_in(8) { *rng.pick(&[0, holder.epoch ^ 1]) } else { holder.epoch },
            acknowledged: at_most(holder.last_recall + 1, rng),
            given_up: at_most(holder.given_up + 1, rng),
            received: at_most(holder.last_recall, rng),
            returned: rng.subset(self.inodes.clone()),
            flushing: Vec::new(),
            flushed: 0,
            is_storing: false,
            unused: if rng.one_in(8) { rng.subset(self.inodes.clone()) } else { Vec::new() },
            claims: rng.one_in(2).then(|| claimed.map(|inode| (inode, at_most(self.applied, rng))).collect()),
        };
        let action = self.table.poll(session, &poll, self.model.now);
        let (epoch, mut is_unique) = (self.table.epoch(session), true);
        let expected = self.model.poll(session, &poll, || {
            is_unique = epoch != 0 && self.epochs.insert(epoch);
            epoch
        });
        ensure!(is_unique, "{session:?} needs a new epoch, but has {epoch}");
        same(&poll, action, expected)?;
        if action == PollAction::Answer || rng.one_in(2) { self.answer(session) } else { Ok(()) }
    }

    fn answer(&mut self, session: SessionId) -> Checked {
        let (model, lease) = (&mut self.model, self.lease);
        model.holders.entry(session).and_modify(|holder| holder.until = model.now + lease);
        model.unnotified.remove(&session);
        let Holder { epoch, claims_granted, has_adopted_epoch, acknowledged, .. } = model.holder(session);
        let sent =
            model.recalls(session).into_iter().filter(|_| has_adopted_epoch).take(limit!(RECALLS_MAX, 1));
        let (numbers, inodes): (Vec<u64>, _) = sent.unzip();
        let number = numbers.last().copied().unwrap_or(acknowledged);
        same(
            session,
            self.table.answer(session, model.now),
            Recalls { epoch, claims_granted, number, inodes, lease: LEASE },
        )
    }

    fn grant(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let (model, session, wanted) = (&mut self.model, rng.session(), rng.subset(self.inodes.clone()));
        self.applied += rng.below(2);
        // The small limit has no reserve.
        let leases_max = *rng.pick(&[7, 1_000, 1_000]);
        self.table.set_limit(leases_max);
        let granted = self.table.grant(session, wanted.clone(), self.applied, model.now);
        model.contended.retain(|_, (until, _)| model.now < *until);
        for inode in wanted {
            let has_capacity = model.leases.len() < leases_max;
            let is_granted = model.is_current(session)
                && self.applied >= model.untracked_until
                && model.leases.get(&(session, inode)).map_or(has_capacity, |lease| lease.recall.is_none())
                && !self.changes.iter().any(|change| change.has_begun && change.inodes.contains(&inode))
                && !model.contended.contains_key(&inode)
                && !model.withheld.contains_key(&inode);
            same(("granted", session, inode), granted.inodes.contains(&inode), is_granted)?;
            if is_granted {
                model.grant(session, inode, self.applied);
                same("epoch of the grant", granted.epoch, model.holder(session).epoch)?;
            }
        }
        Ok(())
    }

    fn track(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let ([source, target], parent) =
            ([(); 2].map(|()| rng.index(self.inodes.len() - 1) + 1), InodeId::ROOT);
        let (source_name, target_name, mode) = (name(source), name(target), RenameMode::Replace);
        let (op, names, touched) = match rng.below(4) {
            0 => (mkdir(parent, source), vec![source], vec![0]),
            1 => (Op::Rmdir { parent, name: source_name }, vec![source], vec![0, source]),
            2 => {
                let op = Op::Rename {
                    source_parent: parent,
                    source_name,
                    target_parent: parent,
                    target_name,
                    mode,
                    expected: None,
                };
                (op, vec![source, target], vec![0, source, target])
            }
            _ => (
                Op::SetAttr { inode: self.inodes[source], change: AttrChange::default() },
                vec![],
                vec![source],
            ),
        };
        let (number, inodes) = (self.table.track(&op), touched.iter().map(|at| self.inodes[*at]).collect());
        self.changes.push(Change { number, op: Some(op), names, inodes, has_begun: false });
        let first =
            self.changes.iter().find(|change| change.names.contains(&source)).map(|change| change.number);
        same("first change of a name", self.table.first_change(&(parent, name(source))), first)
    }

    fn try_change(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let at = rng.index(self.changes.len().max(1));
        let (earlier, rest) = self.changes.split_at_mut(at);
        let [Change { number, op: Some(op), names, inodes, has_begun }, ..] = rest else { return Ok(()) };
        let (model, session, dropped) = (&mut self.model, rng.session(), &rng.subset(self.inodes.clone()));
        let given_up = at_most(model.holder(session).given_up + 2, rng);
        let is_abandoned = given_up < model.holder(session).given_up;
        *has_begun = !share_name(earlier, names);
        let is_exempt = |holder, inode| holder == session && !is_abandoned && dropped.contains(&inode);
        let expected = *has_begun
            && model.knows_all_leases()
            && model.recall(|holder, inode| inodes.contains(&inode) && !is_exempt(holder, inode));
        let request = ClientChange { session, op, given_up, dropped };
        same(request, self.table.may_propose(*number, &request, &self.state, model.now), expected)
    }

    fn finish(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let Some(change) = rng.remove_any(&mut self.changes) else { return Ok(()) };
        self.model.has_unblocked = share_name(&self.changes, &change.names);
        let touched = Vec::from_iter(change.inodes.into_iter().filter(|_| change.has_begun));
        if rng.one_in(2) {
            return same("touched", self.table.finish(change.number), touched);
        }
        self.table.timed_out(change.number);
        self.model
            .contended
            .iter_mut()
            .for_each(|(inode, (_, is_reserved))| *is_reserved |= touched.contains(inode));
        Ok(())
    }

    fn prepare(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let (model, inodes) = (&mut self.model, BTreeSet::from([(); 2].map(|()| *rng.pick(&self.inodes))));
        let number = self.table.track_prepare(inodes.iter().copied().collect(), model.now);
        let is_free = model.knows_all_leases() && model.recall(|_, inode| inodes.contains(&inode));
        for inode in &inodes {
            if model.withheld.remove(inode).is_some() || !is_free {
                model.withheld.insert(*inode, model.now + WITHHELD_FOR);
            }
        }
        self.changes.extend(number.map(|number| Change {
            number,
            op: None,
            names: Vec::new(),
            inodes,
            has_begun: true,
        }));
        same("may prepare", number.is_some(), is_free)
    }

    fn open(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let (model, opener, file) = (&mut self.model, rng.session(), *rng.pick(&self.inodes));
        let ([attached, users, writers], mut opens) =
            ([(); 3].map(|()| rng.subset(SESSIONS)), Opens::default());
        for session in SESSIONS {
            opens.began(session, attached.contains(&session));
            if session == opener || users.contains(&session) {
                let update = OpenUpdate { session, number: 1, low_water: 1 };
                same("open", opens.open(update, file, writers.contains(&session)), Ok(()))?;
            }
        }
        let may_conflict = |other| {
            !attached.contains(&other)
                || users.contains(&other) && (writers.contains(&other) || writers.contains(&opener))
        };
        let is_free = model.knows_all_leases()
            && model.recall(|holder, inode| inode == file && holder != opener && may_conflict(holder));
        same("may open", self.table.recall_for_open(&opens, opener, file, model.now), is_free)?;
        if is_free {
            self.table.end_contention(file);
            model.contended.retain(|inode, (_, is_reserved)| *inode != file || *is_reserved);
        }
        Ok(())
    }

    fn move_slot(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let slots = BTreeSet::from_iter(rng.subset(self.inodes.iter().map(|inode| inode.slot())));
        let is_free =
            self.model.recall(|_, inode| slots.contains(&inode.slot())) && self.model.knows_all_leases();
        same("may move", self.table.recall_slots(&slots, self.model.now), is_free)
    }

    fn set_caching(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let (model, session) = (&mut self.model, rng.session());
        let is_disabling = model.holder(session).is_disabling;
        if rng.one_in(if is_disabling { 2 } else { 8 }) {
            self.table.ended(session);
            model.keep_only(session, None);
            model.holders.remove(&session);
            model.unnotified.remove(&session);
        } else if is_disabling && rng.one_in(2) {
            self.table.cancel_disable(&[session]);
            model.holders.entry(session).or_default().is_disabling = false;
        } else {
            let (here, last) = (!rng.one_in(6), self.applied + rng.below(6));
            self.table.enable_caching(session, here, last, model.now);
            if model.holders.is_empty() {
                model.untracked_until = model.untracked_until.max(last);
            }
            model.holders.entry(session).or_insert(Holder { until: model.now + LEASE, ..Holder::default() });
            model.inherited.extend((!here).then_some(session));
        }
        Ok(())
    }

    fn tick(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let model = &mut self.model;
        let now = model.now + rng.millis(&[0, 250, 250, 500, 1_000]);
        model.now = now;
        self.table.expire_withheld(now);
        model.withheld.retain(|_, until| now < *until);
        let count_max = *rng.pick(&[0, 0, 0, 1, 3]);
        let idle = model.holders.iter().filter(|(session, holder)| {
            now >= holder.until && !holder.is_disabling && !model.is_awaited(**session)
        });
        let idle = Vec::from_iter(idle.map(|(session, _)| *session).take(count_max));
        model.holders.iter_mut().for_each(|(session, holder)| holder.is_disabling |= idle.contains(session));
        same("idle sessions", self.table.begin_disable(now, count_max), idle)?;
        same("sessions to notify", self.table.take_unnotified(), std::mem::take(&mut model.unnotified))
    }

    fn elect(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let (Model { now, cooldown, .. }, inherited) =
            (std::mem::take(&mut self.model), BTreeSet::from_iter(rng.subset(SESSIONS)));
        self.term += 1;
        self.table.lead(self.term, inherited.iter().copied(), now);
        let holders = inherited.iter().map(|session| (*session, Holder::default())).collect();
        self.model = Model {
            now,
            cooldown,
            holders,
            inherited,
            inherited_until: now + self.lease,
            ..Model::default()
        };
        self.changes.clear();
        Ok(())
    }

    fn check(&mut self, _: &mut ChaCha8Rng) -> Checked {
        let Self { table, model, .. } = self;
        let has_unblocked = std::mem::take(&mut model.has_unblocked);
        ensure!(table.take_retry_due() || !has_unblocked, "unblocked changes are not retried");
        same("count", table.count(), model.leases.len())?;
        same("is idle", table.is_idle(), model.holders.is_empty())?;
        for session in SESSIONS {
            let (holder, is_current) = (model.holders.get(&session), model.is_current(session));
            same("epoch", table.epoch(session), model.holder(session).epoch)?;
            same("may hold", table.may_hold(session), holder.is_some())?;
            same("is caching", table.is_caching(session), holder.is_some_and(|holder| !holder.is_disabling))?;
            same("is alive", table.is_alive(session, model.now), is_current || model.is_awaited(session))?;
            for &inode in &self.inodes {
                let since =
                    model.leases.get(&(session, inode)).filter(|_| is_current).map(|lease| lease.since);
                let around = since.map_or([u64::MAX; 2], |since| [since.saturating_sub(1), since]);
                let actual =
                    around.into_iter().find(|index| table.is_held_since(session, inode, *index, model.now));
                same(("held since", session, inode), actual, since)?;
                same("is contended", table.is_contended(inode), model.contended.contains_key(&inode))?;
            }
        }
        Ok(())
    }
}

fn share_name(changes: &[Change], names: &[usize]) -> bool {
    changes.iter().flat_map(|change| &change.names).any(|name| names.contains(name))
}
