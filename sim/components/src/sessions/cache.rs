//! A client's cache and the leader's table of leases exchange messages that are reordered, repeated and lost, while
//! this client and another one change the tree. Every cached answer must be the one that the leader would give now.

mod workload;

use super::support::{Action, Draw, SESSIONS, drive, inode_of, mutate, same, state_with_sessions};
use crate::{Checked, StepLog, Trial, ensure};
use mooseng_client::Answered;
use mooseng_client::cache::{CacheConfig, CacheTable, Granted, PendingChange, PollReply, Ticket};
use mooseng_core::id::{GroupId, InodeId, SessionId};
use mooseng_core::lease::Poll;
use mooseng_core::namespace::{Answer, Caller, Op, Outcome, Query};
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_meta_service::leases::touched::covering;
use mooseng_meta_service::leases::{ClientChange, Grant, LeaseTable, LeasesConfig, Recalls};
use mooseng_meta_state::State;
use mooseng_meta_state::query::query;
use rand_chacha::ChaCha8Rng;
use std::time::Duration;
use workload::{Workload, listing};

const CLIENT: SessionId = SESSIONS[0];
/// The least memory that a cached inode takes.
const INODE_BYTES: usize = 400;

#[derive(Debug)]
enum Request {
    Query(Ticket, Caller, Query),
    Change(PendingChange, Op),
    AbandonedChange(PendingChange, Op),
    ForeignChange(Op),
    RepeatedPoll(Poll),
}

struct Driver {
    cache: CacheTable,
    config: CacheConfig,
    leader: LeaseTable,
    state: State,
    workload: Workload,
    log: StepLog,
    now: Instant,
    term: u64,
    /// Requests, with their replies once the leader has served them.
    in_flight: Vec<(Request, Option<(Answered, Granted)>)>,
    /// The reply to the poll that was sent at this time and in this epoch.
    polled: Option<(Instant, u64, PollReply)>,
    /// The latest queries, whose answers are the most likely to be cached.
    asked: Vec<(Caller, Query)>,
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    let (rng, ample) = (&mut trial.rng, CacheConfig::default());
    let config =
        *rng.pick(&[ample, ample, ample, CacheConfig { bytes_max: 1_100 }, CacheConfig { bytes_max: 2_600 }]);
    let mut leader =
        LeaseTable::new(LeasesConfig { contended: Duration::ZERO, ..LeasesConfig::default() }, 0);
    let (now, term, in_flight, polled, asked) = Default::default();
    leader.enable_caching(CLIENT, true, 0, now);
    let (cache, state) = (CacheTable::new(GroupId::ROOT, config), state_with_sessions());
    let (workload, log) = (Workload::draw(rng), trial.log.clone());
    let actions: &[Action<Driver>] = &[
        ("query", 20, Driver::query),
        ("change", 12, Driver::change),
        ("deliver", 30, Driver::deliver_any),
        ("poll", 20, Driver::poll),
        ("fault", 1, Driver::fault),
    ];
    drive(
        trial,
        Driver { cache, config, leader, state, workload, log, now, term, in_flight, polled, asked },
        actions,
        Driver::check,
    )
}

impl Driver {
    fn query(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let (caller, query) = self.workload.query(&self.state, rng);
        self.asked.insert(0, (caller.clone(), query.clone()));
        self.asked.truncate(8);
        let request = Request::Query(self.cache.begin_query(), caller.clone(), query.clone());
        if self.in_flight.len() < 6 && rng.one_in(2) {
            self.in_flight.push((request, None));
            return Ok(());
        }
        let (answered, granted) = self.serve_query(&caller, &query, rng);
        self.receive(request, &answered, &granted);
        // The other queries also need permissions or earlier pages, which the reply does not contain.
        let is_complete = !matches!(query, Query::GetXattr { .. } | Query::ReadDir { cookie: 1.., .. });
        let must_hit = is_complete
            && caller.is_root()
            && answered.outcome.is_ok()
            && self.config == CacheConfig::default()
            && self.now < self.cache.until()
            && granted.epoch == self.cache.poll(self.now).epoch
            && inode_of(&answered.outcome)
                .into_iter()
                .chain([query.inode()])
                .all(|inode| granted.inodes.contains(&inode))
            && !self.in_flight.iter().any(|(request, _)| matches!(request, Request::Change(..)));
        ensure!(
            !must_hit || self.cache.answer(&caller, &query, self.now).is_some(),
            "{query:?} is leased but not cached"
        );
        Ok(())
    }

    fn change(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        if self.in_flight.len() > 4 {
            return self.deliver_any(rng);
        }
        let op = self.workload.op(rng);
        let request = if rng.one_in(3) {
            Request::ForeignChange(op)
        } else {
            Request::Change(self.cache.begin(&op), op)
        };
        self.log.step(|| format!("sent {request:?}"));
        self.in_flight.push((request, None));
        Ok(())
    }

    fn deliver_any(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let Some((request, reply)) = rng.remove_any(&mut self.in_flight) else { return Ok(()) };
        if let Some((answered, granted)) = reply {
            self.receive(request, &answered, &granted);
            return Ok(());
        }
        let reply = match &request {
            Request::Query(_, caller, query) => Some(self.serve_query(caller, query, rng)),
            Request::Change(pending, op) | Request::AbandonedChange(pending, op) => {
                let PendingChange { given_up, touched, epoch, .. } = pending;
                self.serve_change(
                    ClientChange { session: CLIENT, op, given_up: *given_up, dropped: touched },
                    *epoch,
                    rng,
                )
            }
            Request::ForeignChange(op) => self.serve_change(
                ClientChange { session: SESSIONS[1], op, given_up: 0, dropped: &[] },
                0,
                rng,
            ),
            Request::RepeatedPoll(poll) => {
                self.serve_poll(poll);
                return Ok(());
            }
        };
        self.in_flight.push((request, reply));
        Ok(())
    }

    fn receive(&mut self, request: Request, answered: &Answered, granted: &Granted) {
        self.log.step(|| format!("{request:?} gets leases {:?} and {answered:?}", granted.inodes));
        match request {
            Request::Query(ticket, caller, query) => {
                self.cache.insert(ticket, &caller, &query, answered, granted)
            }
            Request::Change(pending, op) => self.cache.finish_change(pending, &op, answered, granted),
            _ => {}
        }
    }

    fn serve_query(&mut self, caller: &Caller, asked: &Query, rng: &mut ChaCha8Rng) -> (Answered, Granted) {
        let outcome = query(&self.state, caller, asked);
        let mut inodes = Vec::from_iter(covering(asked, &outcome).into_iter().flatten());
        if let Ok(Answer::Entries { entries, .. }) = &outcome {
            inodes.extend(entries.iter().map(|entry| entry.inode));
        }
        self.reply(outcome, inodes, rng)
    }

    /// `None`: the change waits for leases.
    fn serve_change(
        &mut self,
        change: ClientChange<'_>,
        epoch: u64,
        rng: &mut ChaCha8Rng,
    ) -> Option<(Answered, Granted)> {
        let number = self.leader.track(change.op);
        let is_free = self.leader.may_propose(number, &change, &self.state, self.now);
        let mut inodes = self.leader.finish(number);
        let outcome = is_free.then(|| mutate(&mut self.state, change.session, change.op.clone()))?;
        self.log.step(|| format!("applied {change:?}: {outcome:?}"));
        inodes.extend(inode_of(&outcome).inspect(|inode| self.workload.add(*inode)));
        inodes.retain(|_| outcome.is_ok() && epoch == self.leader.epoch(CLIENT));
        Some(self.reply(outcome, inodes, rng))
    }

    /// A leader may keep back any lease.
    fn reply(
        &mut self,
        outcome: Outcome,
        mut inodes: Vec<InodeId>,
        rng: &mut ChaCha8Rng,
    ) -> (Answered, Granted) {
        inodes.retain(|inode| self.state.attr(*inode).is_some() && !rng.one_in(6));
        let index = self.state.applied();
        let Grant { epoch, inodes, .. } = self.leader.grant(CLIENT, inodes, index, self.now);
        let attrs = rng.subset(inodes.iter().filter_map(|inode| self.state.attr(*inode)));
        let answered = Answered { outcome, group: GroupId::ROOT, index, cached: false };
        (answered, Granted { epoch, inodes, attrs, delegation: None })
    }

    fn serve_poll(&mut self, poll: &Poll) -> PollReply {
        self.leader.poll(CLIENT, poll, self.now);
        let Recalls { epoch, claims_granted, number, inodes, lease } = self.leader.answer(CLIENT, self.now);
        PollReply { epoch, claims_granted, number, inodes, lease }
    }

    fn poll(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        if let Some((sent_at, epoch, reply)) = self.polled.take() {
            self.log.step(|| format!("a poll in epoch {epoch} gets {reply:?}"));
            self.cache.on_poll(sent_at, self.now, epoch, &reply);
            match rng.one_in(4) {
                true => rng
                    .subset(reply.inodes)
                    .into_iter()
                    .for_each(|inode| self.cache.returned(reply.epoch, inode)),
                false => self.cache.acknowledge(reply.epoch, reply.number),
            }
        }
        let poll = Poll { unused: self.cache.offer_unused(), ..self.cache.poll(self.now) };
        self.polled = Some((self.now, poll.epoch, self.serve_poll(&poll)));
        self.in_flight.extend(rng.one_in(20).then_some((Request::RepeatedPoll(poll), None)));
        Ok(())
    }

    fn fault(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        match rng.below(8) {
            0 => {
                self.term += 1;
                self.leader.lead(self.term, [CLIENT].into_iter(), self.now);
            }
            1 => self.polled = None,
            2 => drop(self.cache.reset()),
            3 | 4 => self.now = self.now + rng.millis(&[2_500, 5_000]),
            _ => match rng.remove_any(&mut self.in_flight) {
                Some((Request::Query(ticket, ..), _)) => self.cache.cancel_query(ticket),
                Some((Request::Change(pending, _), None)) if rng.one_in(3) => self.cache.not_sent(pending),
                Some((Request::Change(pending, op), reply)) => {
                    self.cache.abandon_change(pending.clone());
                    self.in_flight.push((Request::AbandonedChange(pending, op), reply));
                }
                _ => {}
            },
        }
        Ok(())
    }

    fn check(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let Self { cache, state, now, .. } = self;
        let shares_epoch = cache.poll(*now).epoch == self.leader.epoch(CLIENT);
        let drawn = [(); 8].map(|()| self.workload.query(state, rng));
        for (caller, asked) in self.asked.iter().chain(&drawn) {
            if let Query::Lookup { parent, name } = asked {
                let current = inode_of(&query(state, &Caller::ROOT, asked));
                for child in [None, Some(InodeId::ROOT), cache.resolve((*parent, name))] {
                    ensure!(
                        child == current || cache.entry_ttl(*parent, name, child, *now).is_zero(),
                        "the kernel may cache {child:?} for {asked:?}"
                    );
                }
            }
            let Some(cached) = cache.answer(caller, asked, *now) else { continue };
            let is_leased = self.leader.is_held_since(CLIENT, asked.inode(), u64::MAX, *now);
            ensure!(is_leased || !shares_epoch, "{asked:?} is cached without a lease");
            match (asked, cached.outcome, query(state, caller, asked)) {
                // A page may end anywhere.
                (
                    Query::ReadDir { directory, cookie, limit },
                    Ok(Answer::Entries { entries, end }),
                    Ok(_),
                ) => {
                    let all = listing(state, *directory, *cookie);
                    let entries = entries.to_vec();
                    let is_page =
                        if end { all == entries } else { !entries.is_empty() && all.starts_with(&entries) };
                    ensure!(
                        is_page && entries.len() <= *limit as usize,
                        "{asked:?}: {entries:?}, end {end}, is no page of {all:?}"
                    );
                }
                (_, cached, current) => same((caller.uid, asked), cached, current)?,
            }
        }
        let count = state.namespace.attrs().filter(|attr| cache.attr(attr.inode).is_some()).count();
        ensure!(count <= self.config.bytes_max / INODE_BYTES, "{count} inodes are cached");
        Ok(())
    }
}
