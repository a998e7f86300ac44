//! Changes on their way past the leases that stand against them, and sessions that wait to be told
//! which they have to give back.

use super::reads::asked_to_attach;
use super::{Driver, Waiter};
use crate::command::{CommandKind, Reply};
use crate::group::handle::{Answering, Denied, Done, Dropped, Seen};
use crate::group::leases::{Changer, Leases, Lent, Polled};
use crate::group::opens::Saying;
use crate::inline_budget::inline_memory;
use crate::map_memory::added_max;
use crate::sessions::{answered, is_given_up};
use mooseng_core::env::Env;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::lease::Poll;
use mooseng_core::namespace::{Answer, DirEntry, Op, Outcome};
use mooseng_core::probe;
use mooseng_core::time::Instant;
use std::collections::{BTreeMap, VecDeque};

/// What is to become an entry of the log.
pub(super) struct Proposal {
    pub(super) kind: CommandKind,
    pub(super) dropped: Dropped,
    pub(super) change: Passage,
    pub(super) reply: Answering<Done>,
    pub(super) came: Instant,
}

/// What is to be done about a change when it is over.
#[derive(Clone, Copy)]
pub(super) struct Passage {
    /// What it makes is to be open.
    pub(super) open: Option<Saying>,
    /// What the leases know it by; 0 if they do not.
    number: u64,
    /// Who is given leases with the answer, under which epoch.
    session: SessionId,
    epoch: u64,
    /// The most extents that it adds to files.
    pub(super) extents: u64,
    /// What it takes of the budget for inline slices.
    pub(super) inline: u64,
    /// The session and sequence number of a client's change.
    pub(super) request: Option<(SessionId, u64)>,
}

impl Passage {
    pub(super) const UNTOLD: Self = Self::opening(None);

    /// The leases know nothing of it.
    pub(super) const fn opening(open: Option<Saying>) -> Self {
        Self { open, number: 0, session: SessionId(0), epoch: 0, extents: 0, inline: 0, request: None }
    }

    pub(super) fn adding(self, kind: &CommandKind) -> Self {
        let CommandKind::Mutate { op, session, sequence, .. } = kind else { return self };
        Self {
            extents: added_max(op),
            inline: inline_memory(op),
            request: Some((*session, *sequence)),
            ..self
        }
    }
}

pub(super) struct Leasing {
    pub(super) table: Leases,
    /// Changes that wait, in the order in which they came.
    parked: VecDeque<Proposal>,
    /// Some of them came before this leader knew everything.
    early: bool,
    waiting: BTreeMap<SessionId, Waiting>,
    /// They wait until it is agreed on that they may hold leases, or until this leader knows whether it is.
    sleeping: BTreeMap<SessionId, Sleeper>,
}

struct Sleeper {
    waiting: Waiting,
    poll: Poll,
    proposed: bool,
}

struct Waiting {
    reply: Answering<Seen>,
    until: Instant,
}

impl Leasing {
    pub(super) fn new(table: Leases) -> Self {
        Self {
            table,
            parked: VecDeque::new(),
            early: false,
            waiting: BTreeMap::new(),
            sleeping: BTreeMap::new(),
        }
    }

    pub(super) fn parked(&self) -> usize {
        self.parked.len()
    }

    pub(super) fn polls(&self) -> usize {
        self.waiting.len() + self.sleeping.len()
    }

    /// It could not be proposed that these hold no leases any more.
    pub(super) fn stay(&mut self, sessions: &[SessionId]) {
        sessions.iter().for_each(|session| self.table.stays(*session));
    }

    /// Leadership is over: nothing of what waits was proposed.
    pub(super) fn refuse(&mut self, denied: &Denied) {
        self.table.forget();
        self.early = false;
        for proposal in std::mem::take(&mut self.parked) {
            let _ = proposal.reply.send(Err(denied.clone()));
        }
        let sleeping = std::mem::take(&mut self.sleeping).into_values().map(|sleeper| sleeper.waiting);
        for poll in std::mem::take(&mut self.waiting).into_values().chain(sleeping) {
            let _ = poll.reply.send(Err(denied.clone()));
        }
    }
}

impl<E: Env> Driver<E> {
    /// The changes that this leader has accepted and not applied yet.
    pub(super) fn changes_under_way(&self) -> impl Iterator<Item = &Passage> {
        let in_log = self.waiting.iter().filter_map(|(.., waiter)| match waiter {
            Waiter::Command(_, change) => Some(change),
            Waiter::Wish(_) => None,
        });
        in_log.chain(self.proposals.iter().chain(&self.leasing.parked).map(|proposal| &proposal.change))
    }

    /// Takes a change in: it is proposed when nobody holds a lease on what it touches. Where nobody may
    /// hold any, nothing is looked at.
    pub(super) fn admit(&mut self, proposal: Proposal) {
        // Refused with the others.
        if self.replica.leads().is_none() {
            return self.proposals.push(proposal);
        }
        if self.leasing.early || (self.is_of_client(&proposal) && !self.replica.knows_all()) {
            probe!("change waits until its leader knows everything");
            self.leasing.early = true;
            return self.leasing.parked.push_back(proposal);
        }
        if let Err(proposal) = self.consider(proposal) {
            self.leasing.parked.push_back(*proposal);
        }
    }

    fn is_of_client(&self, proposal: &Proposal) -> bool {
        matches!(proposal.kind, CommandKind::Mutate { .. })
    }

    /// Proposes it, unless it has to wait.
    fn consider(&mut self, mut proposal: Proposal) -> Result<(), Box<Proposal>> {
        let CommandKind::Mutate { session, sequence, op, .. } = &proposal.kind else {
            self.proposals.push(proposal);
            return Ok(());
        };
        let (session, sequence) = (*session, *sequence);
        // It was asked before and has waited, or was late: its client may well keep again what it dropped
        // for it, and rightly, because nothing changes any more.
        if let Some(Reply::Outcome { outcome, index }) = answered(&self.state, session, sequence) {
            self.leasing.table.over(proposal.change.number);
            let done = Done::told(Reply::Outcome { outcome, index }, index);
            let _ = proposal.reply.send(Ok(done));
            return Ok(());
        }
        let given_up = is_given_up(&self.state, session, sequence);
        if let Op::Lock { inode, lock } = op
            && !given_up
            && self.lock_waits.is_kept_free(*inode, session, lock)
        {
            probe!("a lock is kept free for the first who waits for it");
            return Err(Box::new(proposal));
        }
        if self.leasing.table.is_idle() || given_up {
            self.leasing.table.over(proposal.change.number);
            proposal.change = Passage::opening(proposal.change.open).adding(&proposal.kind);
            self.proposals.push(proposal);
            return Ok(());
        }
        if proposal.change.number == 0 {
            let epoch = proposal.dropped.epoch;
            let number = self.leasing.table.enter(op);
            proposal.change = Passage { number, session, epoch, ..proposal.change };
        }
        let now = self.now();
        let changer =
            Changer { session, op, given_up: proposal.dropped.given_up, dropped: &proposal.dropped.inodes };
        if self.leasing.table.may_go(proposal.change.number, &changer, &self.state, now) {
            if let CommandKind::Mutate { op: Op::Commit { inode, terms, .. }, .. } = &mut proposal.kind {
                let since = terms.delegated_since;
                if since != 0 && self.leasing.table.is_held_since(session, *inode, since, now) {
                    terms.version = None;
                }
            }
            self.proposals.push(proposal);
            return Ok(());
        }
        Err(Box::new(proposal))
    }

    /// Looks again at the changes that wait, if they may have less to wait for. True if some go.
    pub(super) fn go_on(&mut self) -> bool {
        let late = self.leasing.early && self.replica.knows_all();
        if self.leasing.parked.is_empty() || !(self.leasing.table.take_stirred() || late) {
            return false;
        }
        if !self.replica.knows_all() {
            return false;
        }
        self.leasing.early = false;
        for proposal in std::mem::take(&mut self.leasing.parked) {
            // Its client has stopped waiting, and asks again.
            if proposal.reply.is_canceled() {
                self.leasing.table.over(proposal.change.number);
                continue;
            }
            if let Err(proposal) = self.consider(proposal) {
                self.leasing.parked.push_back(*proposal);
            }
        }
        !self.proposals.is_empty()
    }

    /// A change will not be applied.
    pub(super) fn withdrawn(&mut self, change: Passage) {
        self.leasing.table.over(change.number);
    }

    /// A change was applied at this index, and is answered with this. On what does its session hold leases from now on?
    pub(super) fn lend_changed(&mut self, change: Passage, reply: &Reply, index: u64) -> Lent {
        let touched = self.leasing.table.over(change.number);
        let (Reply::Outcome { outcome: Ok(answer), .. }, false) = (reply, change.epoch == 0) else {
            return Lent::default();
        };
        if change.epoch != self.leasing.table.epoch(change.session) {
            return Lent::default();
        }
        let told = if let Answer::Attr(attr) = answer { Some(attr.inode) } else { None };
        let made = told.filter(|told| !touched.contains(told));
        let mut inodes: Vec<InodeId> = touched.into_iter().chain(made).collect();
        inodes.retain(|inode| self.state.attr(*inode).is_some());
        let mut lent = self.lend(change.session, inodes, index);
        let untold = lent.inodes.iter().filter(|inode| told != Some(**inode));
        lent.attrs = untold.filter_map(|inode| self.state.attr(*inode)).collect();
        lent
    }

    /// Leases on what an answer tells of.
    pub(super) fn lend_seen(
        &mut self,
        session: SessionId,
        inodes: [Option<InodeId>; 2],
        outcome: &Outcome,
    ) -> Lent {
        if self.leasing.table.is_idle() {
            return Lent::default();
        }
        let there = |inode: &InodeId| outcome.is_ok() || self.state.attr(*inode).is_some();
        let inodes: Vec<InodeId> = inodes.into_iter().flatten().filter(there).collect();
        self.lend(session, inodes, self.replica.applied())
    }

    /// Leases on a directory and on what was listed of it, and what that is like: mostly it is asked next.
    pub(super) fn lend_listed(
        &mut self,
        session: SessionId,
        directory: InodeId,
        entries: &[DirEntry],
    ) -> Lent {
        if self.leasing.table.is_idle() {
            return Lent::default();
        }
        let inodes =
            entries.iter().map(|entry| entry.inode).filter(|inode| self.state.attr(*inode).is_some());
        let inodes = std::iter::once(directory).chain(inodes).collect();
        let mut lent = self.lend(session, inodes, self.replica.applied());
        let listed = lent.inodes.iter().filter(|inode| **inode != directory);
        lent.attrs = listed.filter_map(|inode| self.state.attr(*inode)).collect();
        assert!(lent.attrs.len() <= entries.len(), "what is told beside fits the answer");
        lent
    }

    /// `index`: that of the answer with which the leases come.
    fn lend(&mut self, session: SessionId, mut inodes: Vec<InodeId>, index: u64) -> Lent {
        if inodes.is_empty() || self.env.buggify("lease kept back") {
            return Lent::default();
        }
        // What is being collected goes without a change of anybody.
        inodes.retain(|inode| !self.opens.is_condemned(*inode));
        let now = self.now();
        self.leasing.table.grant(session, inodes, index, now)
    }

    /// A session waits for recalls, and acknowledges those before.
    pub(super) fn polled(&mut self, session: SessionId, poll: Poll, reply: Answering<Seen>) {
        self.reads.look_at_parked();
        let now = self.now();
        let until = now + self.leasing.table.config().hold();
        // Before it knows everything, it may be in the log that the session holds no leases.
        let polled = match self.replica.knows_all() {
            true => self.leasing.table.poll(session, &poll, now),
            false => Polled::Sleeps,
        };
        if polled == Polled::Sleeps {
            let sleeper = Sleeper { waiting: Waiting { reply, until }, poll, proposed: false };
            return self.fall_asleep(session, sleeper);
        }
        // It may have waited for that under several polls.
        if poll.epoch == 0
            && !self.is_full()
            && self.env.buggify("agreed twice that a session may hold leases")
        {
            self.propose_own(CommandKind::SetCaching { sessions: vec![session], caches: true });
        }
        if let Some(older) = self.leasing.waiting.remove(&session) {
            probe!("a session waits twice");
            let nothing = self.leasing.table.answer(session, now).empty();
            let _ = older.reply.send(Ok(asked_to_attach(&self.opens, session, Seen::Recalls(nothing))));
        }
        self.leasing.waiting.insert(session, Waiting { reply, until });
        if polled == Polled::Answer {
            self.tell(session);
        }
    }

    fn fall_asleep(&mut self, session: SessionId, sleeper: Sleeper) {
        let proposed = self.leasing.sleeping.get(&session).is_some_and(|older| older.proposed);
        let older = self.leasing.sleeping.insert(session, Sleeper { proposed, ..sleeper });
        if let Some(older) = older {
            let _ = older.waiting.reply.send(Err(not_awake()));
        }
    }

    /// Has it agreed on that those who wait for leases may hold some, and goes on with those that may.
    /// True if something is to be proposed.
    pub(super) fn wake_up(&mut self) -> bool {
        if self.leasing.sleeping.is_empty() || !self.replica.knows_all() {
            return false;
        }
        let (awake, asleep): (Vec<SessionId>, Vec<SessionId>) =
            self.leasing.sleeping.keys().partition(|session| self.leasing.table.knows(**session));
        for session in awake {
            if let Some(Sleeper { waiting, poll, .. }) = self.leasing.sleeping.remove(&session) {
                self.polled(session, poll, waiting.reply);
            }
        }
        if self.is_full() {
            return false;
        }
        let mut fresh = Vec::new();
        let at_once = self.named_at_once();
        for session in asleep {
            if fresh.len() < at_once
                && let Some(sleeper) = self.leasing.sleeping.get_mut(&session)
                && !std::mem::replace(&mut sleeper.proposed, true)
            {
                fresh.push(session);
            }
        }
        if fresh.is_empty() {
            return false;
        }
        probe!("a session may hold leases again");
        self.propose_own(CommandKind::SetCaching { sessions: fresh, caches: true });
        true
    }

    /// A session may hold leases, by an entry of the log.
    pub(super) fn may_cache(&mut self, session: SessionId, here: bool, index: u64) {
        if self.replica.leads().is_some() {
            let (last, now) = (self.replica.last().max(index), self.now());
            self.leasing.table.began(session, here, last, now);
        }
    }

    /// Tells sessions what was recalled from them.
    pub(super) fn tell_recalls(&mut self) {
        for session in self.leasing.table.take_called() {
            // It is told when it has waited long enough.
            if !self.env.buggify("recall told late") {
                self.tell(session);
            }
        }
    }

    /// Those that have waited long enough are answered, and changes look whether leases have run out.
    pub(super) fn wait_no_longer(&mut self) {
        self.reads.look_at_parked();
        let now = self.now();
        self.send_back(now);
        let Leasing { table, parked, waiting, sleeping, .. } = &mut self.leasing;
        for (session, poll) in waiting.extract_if(.., |_, poll| poll.until <= now) {
            let recalls = Seen::Recalls(table.answer(session, now));
            let _ = poll.reply.send(Ok(asked_to_attach(&self.opens, session, recalls)));
        }
        for (_, sleeper) in sleeping.extract_if(.., |_, sleeper| sleeper.waiting.until <= now) {
            let _ = sleeper.waiting.reply.send(Err(not_awake()));
        }
        if !parked.is_empty() {
            table.stir();
        }
    }

    /// Refuses changes that have waited long for leases. Their clients ask again; meanwhile they can make the changes
    /// for which this one waits, though only so many of a client may be under way.
    fn send_back(&mut self, now: Instant) {
        let Leasing { table, parked, .. } = &mut self.leasing;
        let hold = table.config().hold();
        let is_late = |proposal: &Proposal| {
            matches!(proposal.kind, CommandKind::Mutate { .. }) && now >= proposal.came + hold
        };
        if !parked.iter().any(is_late) {
            return;
        }
        probe!("a change waits long for leases, and is sent back");
        let (late, rest) = std::mem::take(parked).into_iter().partition(is_late);
        *parked = rest;
        let late: VecDeque<Proposal> = late;
        for proposal in late {
            table.sent_back(proposal.change.number);
            let _ = proposal.reply.send(Err(Denied::Overloaded));
        }
    }

    fn tell(&mut self, session: SessionId) {
        let Some(poll) = self.leasing.waiting.remove(&session) else { return };
        let now = self.now();
        let recalls = self.leasing.table.answer(session, now);
        let _ = poll.reply.send(Ok(asked_to_attach(&self.opens, session, Seen::Recalls(recalls))));
    }

    /// A session is over, and with it what it waits for.
    pub(super) fn lease_no_more(&mut self, session: SessionId) {
        self.reads.look_at_parked();
        self.leasing.table.ended(session);
        let sleeper = self.leasing.sleeping.remove(&session).map(|sleeper| sleeper.waiting);
        for poll in self.leasing.waiting.remove(&session).into_iter().chain(sleeper) {
            let _ = poll.reply.send(Ok(Seen::UnknownSession));
        }
    }
}

fn not_awake() -> Denied {
    Denied::Unavailable("it is not agreed on yet that the session may hold leases".into())
}
