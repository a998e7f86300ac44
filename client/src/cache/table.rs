//! What was told, and may be told again: the answers that a session keeps under its leases. Pure: moments,
//! answers and recalls come in, answers go out.
//!
//! - A cached answer is given only while the leases last.
//! - What is kept of an inode is dropped when its lease is recalled, before that is acknowledged.
//! - What a change of our own may change is dropped before it is sent, and nothing is kept of the inodes
//!   it touches again before its answer. The leases on them stay: the rest of what is known stays with them.
//! - A change that was given up may still take effect, whenever: everything is forgotten, and the leases
//!   with it.

use super::CacheConfig;
use super::directory::Found;
use super::known::Known;
use super::leases::{Granted, Leases, Polled, Recalled, Sent};
use crate::Answered;
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::lease::{CLAIMS_MAX, Poll};
use mooseng_core::namespace::{Access, AccessTime, Answer, Attr, Caller, Name, Op, Outcome, Query, Refusal};
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// So long other clients wait at most for data that this one cannot store. After that it returns the lease, and its data
/// are committed only if nobody has changed the file since.
const RETURN_MAX: Duration = Duration::from_secs(10);

/// A change of our own that was begun.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Changing {
    sent: Sent,
    /// That of the leases on them.
    pub epoch: u64,
    /// How many changes had been given up before.
    pub given_up: u64,
    /// What it may touch, as far as is known.
    pub touched: Vec<InodeId>,
}

/// What is not kept any more.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Dropped {
    These(Vec<InodeId>),
    Everything,
    /// The leases on these files, and on all that have unwritten data, are claimed from another leader.
    AllBut(BTreeSet<InodeId>),
}

/// A file that was delegated until the leader recalled its lease. Data written to it may not be stored yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Recall {
    at: Instant,
    /// See [`Table::delegated_at`]; `u64::MAX` if another client may have had the file since.
    delegated_at: u64,
}

/// Leases that an earlier leader granted, and that this one is asked for.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Claims {
    /// Files that are delegated, or were until their leases were recalled just before, and since when.
    inodes: BTreeMap<InodeId, u64>,
    /// When they run out if they are not granted before.
    until: Instant,
    /// The kernel has no pages under them, or has been notified of their end.
    lapsed: bool,
}

#[derive(Debug)]
struct Slot {
    known: Known,
    bytes: usize,
    stamp: u64,
    /// An answer was given from it since it was last passed over.
    used: bool,
}

#[derive(Debug)]
pub struct Table {
    config: CacheConfig,
    /// When it was asked last, or heard of recalls.
    now: Instant,
    leases: Leases,
    slots: BTreeMap<InodeId, Slot>,
    /// Open files whose contents may be cached, and written back later: no other client has them open for
    /// writing. As long as the lease on them lasts. See [`Self::delegated_at`].
    delegated: BTreeMap<InodeId, u64>,
    /// Open files whose contents may be cached although other clients have them open for writing.
    read_leases: BTreeSet<InodeId>,
    recalled: BTreeMap<InodeId, Recall>,
    /// The last recall that the leader named, and the inodes of those before it that are dealt with.
    told: u64,
    returned: BTreeSet<InodeId>,
    claims: Option<Claims>,
    /// The leases have run out, and the kernel was told.
    lapsed: bool,
    /// The term of the last leader that did not know what is open here. It may have delegated that to others.
    unknown_in: u64,
    /// The epoch since which this mount has held its delegations without a break. No other client can have changed
    /// the files since.
    tenure: u64,
    /// How many changes were given up.
    given_up: u64,
    /// By age.
    oldest: BTreeMap<u64, InodeId>,
    stamp: u64,
    bytes: usize,
    /// Inodes that we may hold a lease on and keep nothing of.
    pushed_out: usize,
}

impl Table {
    pub fn new(config: CacheConfig) -> Self {
        let (slots, oldest) = (BTreeMap::new(), BTreeMap::new());
        let leases = Leases::default();
        let delegated = BTreeMap::new();
        Self {
            config,
            now: Instant::ZERO,
            leases,
            slots,
            delegated,
            read_leases: BTreeSet::new(),
            recalled: BTreeMap::new(),
            told: 0,
            returned: BTreeSet::new(),
            claims: None,
            lapsed: false,
            unknown_in: 0,
            tenure: 0,
            given_up: 0,
            oldest,
            stamp: 0,
            bytes: 0,
            pushed_out: 0,
        }
    }

    // Answers.

    /// The answer to a question, if it is known.
    pub fn answer(&mut self, caller: &Caller, query: &Query, now: Instant) -> Option<Answered> {
        self.now = now;
        if self.leases.left(now).is_zero() {
            return None;
        }
        let (outcome, index) = self.known_answer(caller, query)?;
        for inode in [Some(query.inode()), shown(&outcome)].into_iter().flatten() {
            if let Some(slot) = self.slots.get_mut(&inode) {
                slot.used = true;
            }
        }
        probe!("answered from the cache");
        Some(Answered { outcome, index, cached: true })
    }

    fn known_answer(&self, caller: &Caller, query: &Query) -> Option<(Outcome, u64)> {
        let known = self.known(query.inode())?;
        let outcome = match query {
            Query::Lookup { name, .. } => return self.lookup(caller, known, name),
            Query::GetAttr { .. } => Ok(Answer::Attr(known.recent_attr(self.now)?)),
            Query::Access { access, .. } => {
                let attr = known.attr()?;
                known.may(caller, *access)?.map(|()| Answer::Attr(attr))
            }
            Query::ReadDir { cookie, limit, .. } => {
                let directory = known.directory.as_ref()?;
                match plant!("cached-listing-shown-to-all", known.may(caller, Access::READ)?, Ok(())) {
                    Err(refusal) => Err(refusal),
                    Ok(()) => {
                        let (entries, end) = directory.page(*cookie, *limit as usize)?;
                        Ok(Answer::Entries { entries, end })
                    }
                }
            }
            Query::Parent { .. } => {
                let parent = known.parent?;
                let allowed = known.may(caller, Access::EXECUTE)?;
                probe!("the parent of a directory is known");
                allowed.map(|()| Answer::Parent(parent))
            }
            Query::ReadLink { .. } => known.target()?,
            Query::GetXattr { name, .. } => known.xattr(caller, name)?,
            Query::ListXattr { .. } => known.xattr_names(caller)?,
            Query::Map { .. } | Query::GetLock { .. } => return None,
        };
        Some((outcome, known.index))
    }

    fn lookup(&self, caller: &Caller, parent: &Known, name: &Name) -> Option<(Outcome, u64)> {
        let directory = parent.directory.as_ref()?;
        if let Err(refusal) = parent.may(caller, Access::EXECUTE)? {
            return Some((Err(refusal), parent.index));
        }
        match directory.find(name) {
            Found::Unknown => None,
            Found::Absent => Some((Err(Refusal::NotFound), parent.index)),
            Found::There(inode) => {
                let child = self.known(inode)?;
                Some((Ok(Answer::Attr(child.recent_attr(self.now)?)), parent.index.max(child.index)))
            }
        }
    }

    fn known(&self, inode: InodeId) -> Option<&Known> {
        self.slots.get(&inode).map(|slot| &slot.known)
    }

    /// What is known of an inode's attributes.
    pub fn attr(&self, inode: InodeId) -> Option<Attr> {
        self.known(inode)?.attr()
    }

    /// This client has read these, and the service knows.
    pub fn were_read(&mut self, times: &[AccessTime]) {
        for time in times {
            if let Some(slot) = self.slots.get_mut(&time.inode) {
                slot.known.was_read(time);
            }
        }
    }

    /// For how long these attributes are true, as far as is known here. The access time may be newer: programs on this
    /// mount see it before the service knows. A change that sets it changes the version, too.
    pub fn confirm_attr(&self, attr: &Attr, now: Instant) -> Duration {
        let known = self.attr(attr.inode).map(|known| Attr { atime: attr.atime, ..known });
        if known == Some(*attr) { self.leases.left(now) } else { Duration::ZERO }
    }

    /// For how long a name leads there, or nowhere, as far as is known here.
    pub fn confirm_name(
        &self,
        parent: InodeId,
        name: &Name,
        leads_to: Option<InodeId>,
        now: Instant,
    ) -> Duration {
        let directory = self.known(parent).and_then(|known| known.directory.as_ref());
        let known = match directory.map(|directory| directory.find(name)) {
            Some(Found::There(inode)) => leads_to == Some(inode),
            Some(Found::Absent) => leads_to.is_none(),
            Some(Found::Unknown) | None => false,
        };
        if known { self.leases.left(now) } else { Duration::ZERO }
    }

    /// May the contents of this file be kept here? Says at which index of the log it was delegated.
    pub fn delegated_at(&self, inode: InodeId, now: Instant) -> Option<u64> {
        let claimed = self.claims.as_ref().filter(|claims| claims.inodes.contains_key(&inode));
        let lasts = claimed.is_none_or(|claims| now < claims.until) && !self.leases.left(now).is_zero();
        self.delegated.get(&inode).copied().filter(|_| plant!("write-lease-outlives-its-time", lasts, true))
    }

    /// May the contents of this open file be cached? Then no other client buffers or commits a write before a recall.
    pub fn may_cache(&self, inode: InodeId, now: Instant) -> bool {
        let leased = self.read_leases.contains(&inode) && !self.leases.left(now).is_zero();
        leased || self.delegated_at(inode, now).is_some()
    }

    /// Changes when leases have run out or were given up, so that others may have changed what they were on;
    /// `None` if there are none.
    pub fn tenure(&self, now: Instant) -> Option<u64> {
        if self.leases.epoch() == 0 || self.leases.left(now).is_zero() {
            return None;
        }
        let is_over = self.claims.as_ref().is_some_and(|claims| now >= claims.until);
        Some(if is_over { self.leases.epoch() } else { self.tenure })
    }

    /// `index`: that of the answer.
    fn delegate(&mut self, inode: InodeId, index: u64, granted: &Granted, kept: &BTreeSet<InodeId>) {
        match granted.delegation {
            Some(true) if kept.contains(&inode) => {
                self.delegated.entry(inode).or_insert(index);
            }
            // While a change of the file is under way no lease comes with an answer. One that is held stays.
            Some(true) | None => {}
            Some(false) => {
                self.delegated.remove(&inode);
                self.read_leases.extend(kept.get(&inode));
            }
        }
    }

    /// A file is open no more: its contents are stored.
    pub fn closed(&mut self, inode: InodeId) {
        self.delegated.remove(&inode);
        self.read_leases.remove(&inode);
        self.recalled.remove(&inode);
    }

    // Questions that are asked.

    /// A question is asked.
    pub fn ask(&mut self) -> Sent {
        self.leases.sent()
    }

    /// It will not be answered, or nothing of the answer is to be kept.
    pub fn give_up(&mut self, sent: Sent) {
        self.leases.over(sent);
    }

    /// It was answered.
    pub fn learn(
        &mut self,
        sent: Sent,
        caller: &Caller,
        query: &Query,
        answered: &Answered,
        granted: &Granted,
    ) {
        let kept = self.kept(sent, granted, &[]);
        self.leases.over(sent);
        let Answered { outcome, index, .. } = answered;
        let asked = query.inode();
        let is_kept = kept.contains(&asked);
        self.delegate(asked, *index, granted, &kept);
        match (query, outcome) {
            (Query::Lookup { name, .. }, Ok(Answer::Attr(attr))) if is_kept => {
                self.edit(asked, *index, |known| known.directory().learn(name, Some(attr.inode)));
            }
            (Query::Lookup { name, .. }, Err(Refusal::NotFound)) if is_kept => {
                self.edit(asked, *index, |known| known.directory().learn(name, None));
            }
            (Query::ReadDir { cookie, .. }, Ok(Answer::Entries { entries, end })) if is_kept => {
                self.edit(asked, *index, |known| known.directory().learn_page(*cookie, entries, *end));
            }
            (Query::Parent { .. }, Ok(Answer::Parent(parent))) if is_kept => {
                self.edit(asked, *index, |known| known.parent = Some(*parent));
            }
            (Query::ReadLink { .. }, Ok(Answer::Target(target))) if is_kept => {
                self.edit(asked, *index, |known| known.learn_target(target));
            }
            (Query::GetXattr { name, .. }, Ok(Answer::Value(value))) if is_kept => {
                self.edit(asked, *index, |known| known.learn_xattr(caller, name, Some(value.clone())));
            }
            (Query::GetXattr { name, .. }, Err(Refusal::NoAttribute)) if is_kept => {
                self.edit(asked, *index, |known| known.learn_xattr(caller, name, None));
            }
            (Query::ListXattr { .. }, Ok(Answer::XattrNames(names))) if is_kept => {
                self.edit(asked, *index, |known| known.learn_xattr_names(caller, names));
            }
            _ => {}
        }
        self.learn_parents(query, outcome, *index, &kept);
        self.learn_attr(outcome, *index, &kept);
        if !granted.attrs.is_empty() {
            probe!("attributes come with a listing");
        }
        self.learn_beside(granted, *index, &kept);
    }

    /// The inodes on which leases that came with an answer count.
    fn kept(&self, sent: Sent, granted: &Granted, own: &[InodeId]) -> BTreeSet<InodeId> {
        let counts =
            |inode: &InodeId| self.leases.keeps(sent, granted.epoch, *inode, u32::from(own.contains(inode)));
        granted.inodes.iter().copied().filter(counts).collect()
    }

    /// What an answer tells of others than what it is about.
    fn learn_beside(&mut self, granted: &Granted, index: u64, kept: &BTreeSet<InodeId>) {
        let now = self.now;
        for attr in &granted.attrs {
            if plant!("told-beside-and-kept-anyway", kept.contains(&attr.inode), true) {
                self.edit(attr.inode, index, |known| known.learn_attr(attr, now));
            }
        }
    }

    /// A directory is the parent of the directories that were found in it.
    fn learn_parents(&mut self, query: &Query, outcome: &Outcome, index: u64, kept: &BTreeSet<InodeId>) {
        let found: Vec<InodeId> = match (query, outcome) {
            (Query::Lookup { .. }, Ok(Answer::Attr(attr))) => vec![attr.inode],
            (Query::ReadDir { .. }, Ok(Answer::Entries { entries, .. })) => {
                entries.iter().map(|entry| entry.inode).collect()
            }
            _ => return,
        };
        for inode in
            found.into_iter().filter(|inode| inode.kind() == IdKind::Directory && kept.contains(inode))
        {
            self.edit(inode, index, |known| known.parent = Some(query.inode()));
        }
    }

    fn learn_attr(&mut self, outcome: &Outcome, index: u64, kept: &BTreeSet<InodeId>) {
        let (Ok(Answer::Attr(attr)) | Ok(Answer::Map { attr, .. })) = outcome else { return };
        if kept.contains(&attr.inode) {
            let now = self.now;
            self.edit(attr.inode, index, |known| known.learn_attr(attr, now));
        }
    }

    // Changes of our own.

    /// A change is about to be sent: what it may change is dropped.
    pub fn begin(&mut self, op: &Op) -> Changing {
        let mut touched = Vec::new();
        if !op.changes_nothing_cached() {
            touched.extend(op.changed_inodes().into_iter().flatten());
        }
        let led_to: Vec<InodeId> =
            op.names().into_iter().flatten().filter_map(|at| self.leads_to(at)).collect();
        plant!("own-change-drops-nothing", self.doubt(op, &touched, &led_to), {});
        touched.extend(led_to);
        touched.sort_unstable();
        touched.dedup();
        let sent = self.leases.begin(&touched);
        Changing { sent, epoch: self.leases.epoch(), given_up: self.given_up, touched }
    }

    /// What a name was last seen to lead to.
    pub fn leads_to(&self, (parent, name): (InodeId, &Name)) -> Option<InodeId> {
        match self.known(parent)?.directory.as_ref()?.find(name) {
            Found::There(inode) => Some(inode),
            Found::Absent | Found::Unknown => None,
        }
    }

    fn doubt(&mut self, op: &Op, named: &[InodeId], led_to: &[InodeId]) {
        for inode in named {
            self.change(*inode, |known| known.doubt(op));
        }
        for (parent, name) in op.names().into_iter().flatten() {
            self.change(parent, |known| {
                if let Some(directory) = &mut known.directory {
                    directory.doubt(name);
                }
            });
        }
        // It may go with its name.
        for inode in led_to {
            self.remove(*inode);
        }
    }

    /// It was answered.
    pub fn changed(&mut self, changing: Changing, op: &Op, answered: &Answered, granted: &Granted) {
        let Changing { sent, touched, .. } = changing;
        let mut kept = self.kept(sent, granted, &touched);
        // A lease that was held before is held still, unless it was recalled: then nothing is known.
        let held =
            |inode: &InodeId| self.slots.contains_key(inode) && self.leases.is_undisturbed(sent, *inode, 1);
        kept.extend(touched.iter().copied().filter(held));
        self.leases.end(sent, &touched);
        let Answered { outcome: Ok(answer), index, .. } = answered else { return };
        let leads_to = match answer {
            Answer::Attr(attr) => Some(attr.inode),
            _ => None,
        };
        if let Some((parent, name, leads_to)) = entry_after(op, leads_to)
            && kept.contains(&parent)
        {
            self.edit(parent, *index, |known| known.directory().learn(name, leads_to));
        }
        self.learn_attr(&answered.outcome, *index, &kept);
        if !granted.attrs.is_empty() {
            probe!("attributes come with the answer to a change");
        }
        self.learn_beside(granted, *index, &kept);
        if let Some(made) = leads_to
            && makes(op)
            && kept.contains(&made)
        {
            self.edit(made, *index, |known| known.learn_made(op));
            self.delegate(made, *index, granted, &kept);
        }
    }

    /// It was never sent.
    pub fn not_sent(&mut self, changing: Changing) {
        self.leases.end(changing.sent, &changing.touched);
    }

    /// Nobody waits for its answer any more, and it may take effect at any time.
    pub fn change_given_up(&mut self, changing: Changing) -> Dropped {
        self.leases.end(changing.sent, &changing.touched);
        if changing.touched.is_empty() {
            return Dropped::These(Vec::new());
        }
        self.given_up += 1;
        self.forget()
    }

    // Leases.

    /// What the next poll says.
    pub fn poll(&self, now: Instant) -> Poll {
        let claims = self.claims.as_ref().filter(|claims| now < claims.until);
        let overdue = self.recalled.iter().filter(|(_, recall)| now >= recall.at + RETURN_MAX);
        let overdue = overdue.map(|(inode, _)| inode);
        Poll {
            epoch: self.leases.epoch(),
            acknowledged: self.leases.acknowledged(),
            given_up: self.given_up,
            told: self.told,
            returned: self.returned.iter().chain(overdue).copied().collect(),
            claims: claims.map(|claims| claims.inodes.clone()),
        }
    }

    /// The service answered a poll that was sent at `asked`, under this epoch. What was dropped is to be
    /// forgotten elsewhere, too, before it is [dealt with](Self::dealt_with).
    pub fn polled(&mut self, asked: Instant, now: Instant, epoch: u64, told: &Recalled) -> Dropped {
        self.now = now;
        let until = self.claims.as_ref().map_or(self.leases.until(), |claims| claims.until);
        match self.leases.polled(asked, epoch, told) {
            Polled::Nothing => Dropped::These(Vec::new()),
            Polled::Renewed => self.claim(until, now),
            Polled::Recalled => {
                // What was returned before is named again only if it was granted again.
                (self.told, self.returned) = (told.number, BTreeSet::new());
                let mut dropped = told.inodes.clone();
                dropped.extend(self.refused_claims(told.claims_granted, now));
                for inode in &dropped {
                    probe!("cache drops what is recalled");
                    plant!("read-lease-outlives-its-recall", self.read_leases.remove(inode), false);
                    if let Some(delegated_at) = self.delegated.remove(inode) {
                        self.recalled.insert(*inode, Recall { at: now, delegated_at });
                    }
                    plant!("recalled-lease-kept", self.remove(*inode), {});
                }
                Dropped::These(dropped)
            }
        }
    }

    /// Another leader knows nothing of the leases that were held until a moment: the delegations are claimed, and
    /// everything else is dropped.
    fn claim(&mut self, until: Instant, now: Instant) -> Dropped {
        // A lease that was returned before the data were stored is not held any more.
        let recalled = self.recalled.iter().filter(|(_, recall)| now < recall.at + RETURN_MAX);
        let mut inodes: BTreeMap<InodeId, u64> =
            recalled.map(|(inode, recall)| (*inode, recall.delegated_at)).collect();
        inodes.extend(&self.delegated);
        let delegated = std::mem::take(&mut self.delegated);
        // Their data are still being stored, and another change of leader may come before they are.
        let recalled = std::mem::take(&mut self.recalled);
        self.clear();
        if now >= until || inodes.len() > CLAIMS_MAX {
            self.tenure = self.leases.epoch();
            return Dropped::Everything;
        }
        let kept = delegated.keys().copied().collect();
        (self.delegated, self.recalled) = (delegated, recalled);
        self.claims = Some(Claims { lapsed: inodes.is_empty(), inodes, until });
        Dropped::AllBut(kept)
    }

    /// The leader has answered a poll with claims. They count if it did so before the old leases ran out: until then
    /// no leader grants others anything against them.
    fn refused_claims(&mut self, granted: bool, now: Instant) -> Vec<InodeId> {
        let Some(claims) = self.claims.take() else { return Vec::new() };
        if granted && plant!("claims-outlive-their-leases", now < claims.until, true) {
            probe!("claimed leases granted");
            return Vec::new();
        }
        probe!("claimed leases refused");
        self.tenure = self.leases.epoch();
        let claimed: Vec<InodeId> = claims.inodes.into_keys().collect();
        // The next leader must not take it for granted that nobody has changed them.
        for inode in &claimed {
            if let Some(delegated_at) = self.delegated.get_mut(inode) {
                *delegated_at = u64::MAX;
            }
            if let Some(recall) = self.recalled.get_mut(inode) {
                recall.delegated_at = u64::MAX;
            }
        }
        claimed
    }

    /// The recalls that a poll under this epoch told are dealt with.
    pub fn dealt_with(&mut self, epoch: u64, number: u64) {
        self.leases.dealt_with(epoch, number);
    }

    /// A recall that a poll under this epoch told is dealt with: all data written to the file are stored.
    pub fn returned(&mut self, epoch: u64, inode: InodeId) {
        if epoch == self.leases.epoch() {
            self.returned.insert(inode);
            self.recalled.remove(&inode);
        }
    }

    /// Have the leases run out since this was asked last? Others may change from now on what the kernel has cached.
    pub fn take_lapse(&mut self, now: Instant) -> bool {
        let lapsed = self.leases.epoch() != 0 && self.leases.left(now).is_zero();
        let before = std::mem::replace(&mut self.lapsed, lapsed);
        let claims = self.claims.as_mut().filter(|claims| now >= claims.until);
        claims.is_some_and(|claims| !std::mem::replace(&mut claims.lapsed, true)) || lapsed && !before
    }

    /// When the first of them run out: claimed ones keep their old time until they are granted.
    pub fn until(&self) -> Instant {
        let claims = self.claims.iter().filter(|claims| !claims.lapsed);
        claims.map(|claims| claims.until).fold(self.leases.until(), Instant::min)
    }

    /// The leader of this term does not know what is open here.
    pub fn is_unknown_in(&mut self, term: u64) {
        self.unknown_in = self.unknown_in.max(term);
    }

    /// See [`Self::is_unknown_in`].
    pub fn unknown_in(&self) -> u64 {
        self.unknown_in
    }

    /// Everything is forgotten, and the leases are given up with it.
    pub fn forget(&mut self) -> Dropped {
        self.leases.forget();
        self.clear();
        Dropped::Everything
    }

    /// Has so much been pushed out that leases are held for nothing?
    pub fn is_worn(&self) -> bool {
        self.slots.len() + self.pushed_out > self.config.leases_max
    }

    // Room.

    fn clear(&mut self) {
        self.slots.clear();
        self.delegated.clear();
        self.read_leases.clear();
        self.recalled.clear();
        self.returned.clear();
        self.told = 0;
        self.claims = None;
        self.oldest.clear();
        (self.bytes, self.pushed_out) = (0, 0);
    }

    fn remove(&mut self, inode: InodeId) {
        if let Some(slot) = self.slots.remove(&inode) {
            self.oldest.remove(&slot.stamp);
            self.bytes -= slot.bytes;
        }
    }

    fn edit(&mut self, inode: InodeId, index: u64, edit: impl FnOnce(&mut Known)) {
        self.slots.entry(inode).or_insert_with(|| {
            self.stamp += 1;
            self.oldest.insert(self.stamp, inode);
            Slot { known: Known::default(), bytes: 0, stamp: self.stamp, used: false }
        });
        self.change(inode, |known| {
            edit(known);
            known.index = known.index.max(index);
        });
        self.make_room();
    }

    fn change(&mut self, inode: InodeId, change: impl FnOnce(&mut Known)) {
        let Some(slot) = self.slots.get_mut(&inode) else { return };
        change(&mut slot.known);
        let before = std::mem::replace(&mut slot.bytes, slot.known.bytes());
        self.bytes = self.bytes - before + slot.bytes;
        if slot.bytes > self.config.bytes_max / 4 {
            self.remove(inode);
            self.pushed_out += 1;
        }
    }

    /// The oldest goes first, unless it was of use since it was last passed over.
    fn make_room(&mut self) {
        while self.bytes > self.config.bytes_max || self.slots.len() > self.config.inodes_max {
            let Some((_, inode)) = self.oldest.pop_first() else { return };
            let Some(slot) = self.slots.get_mut(&inode) else { continue };
            if std::mem::take(&mut slot.used) {
                self.stamp += 1;
                slot.stamp = self.stamp;
                self.oldest.insert(self.stamp, inode);
                continue;
            }
            probe!("cache full");
            self.remove(inode);
            self.pushed_out += 1;
        }
    }
}

fn shown(outcome: &Outcome) -> Option<InodeId> {
    match outcome {
        Ok(Answer::Attr(attr)) => Some(attr.inode),
        _ => None,
    }
}

/// Does the change make an inode?
fn makes(op: &Op) -> bool {
    matches!(op, Op::Mkdir { .. } | Op::Create { .. } | Op::Symlink { .. } | Op::Mknod { .. })
}

/// A name as it is after a change that was carried out, as far as that tells. Of a rename it does not: a name
/// that is renamed to another of the same inode stays.
fn entry_after(op: &Op, made: Option<InodeId>) -> Option<(InodeId, &Name, Option<InodeId>)> {
    let [Some((parent, name)), None] = op.names() else { return None };
    match op {
        Op::Unlink { .. } | Op::Rmdir { .. } => Some((parent, name, None)),
        _ => made.map(|made| (parent, name, Some(made))),
    }
}
