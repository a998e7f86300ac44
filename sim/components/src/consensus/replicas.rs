//! Runs pure replicas on a network that loses, repeats and reorders messages, with disks that stall and lose power.
//!
//! One replica of a run may also lose durable records, or be fenced. After the faults, the group must come to rest.

mod checks;
mod disk;
mod process;

use super::{address, founders, one_in, same};
use crate::{Checked, StepLog, Trial, ensure};
use disk::Journal;
use mooseng_core::id::{GroupId, ReplicaId};
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_meta_raft::records::{GroupCheckpoint, encode_checkpoint};
use mooseng_meta_raft::replica::{CommittedEntry, OutgoingMessage};
use mooseng_meta_raft::{GroupConfig, Members};
use process::{Process, Turn};
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const GROUP: GroupId = GroupId::ROOT;
const FAULTY_ROUNDS: u32 = 250;

/// What outlives the process of a replica.
#[derive(Default)]
struct Host {
    journal: Journal,
    inbox: Vec<OutgoingMessage>,
    has_uncertain_tail: bool,
    has_lost_records: bool,
    down_until: Instant,
    stalled_until: Instant,
    deaf_until: Instant,
    unheard_until: Instant,
}

struct Group {
    rng: ChaCha8Rng,
    log: StepLog,
    config: GroupConfig,
    now: Instant,
    hosts: BTreeMap<u64, Host>,
    processes: BTreeMap<u64, Process>,
    /// The only replica that may fail. The group then keeps at least three voters.
    victim: Option<u64>,
    /// How often a message is lost, repeated or late.
    disorder_ppm: u32,
    /// The weights of the requests in [`Turn::request`]. `None` once the faults are over.
    requests: Option<[u32; 7]>,
    /// What the first replica to reach an index has found there.
    entries: BTreeMap<u64, CommittedEntry>,
    members: BTreeMap<u64, Members>,
    elected_terms: BTreeSet<u64>,
    appends: Vec<OutgoingMessage>,
    /// By voter and term.
    votes: BTreeMap<(u64, u64), u64>,
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    let mut group = Group::new(trial)?;
    let mut faults = [0; 8].map(|_| *trial.rng.pick(&[0, 1, 4]));
    faults[0] = *trial.rng.pick(&[50, 150]);
    for _ in 0..FAULTY_ROUNDS {
        group.fault(trial.rng.weighted(&faults))?;
        group.round(Duration::from_millis(*trial.rng.pick(&[1, 10, 49, 50, 50, 50])))?;
    }
    (group.requests, group.disorder_ppm) = (None, 0);
    let (earliest, latest) = (group.now + Duration::from_secs(2), group.now + Duration::from_secs(10));
    while group.now <= earliest || (group.now < latest && group.check_at_rest().is_err()) {
        group.round(group.config.tick)?;
    }
    group.check_at_rest()
}

impl Group {
    fn new(Trial { rng, log, .. }: &mut Trial) -> Checked<Self> {
        let voters = *rng.pick(&[1, 2, 3, 3, 3, 4, 5]);
        let members = Members::genesis(&founders(1..=voters));
        let config = GroupConfig {
            seed: rng.word(),
            message_bytes_max: *rng.pick(&[1, 200, 4_000]),
            inflight_messages_max: *rng.pick(&[1, 4, 64]),
            apply_bytes_max: *rng.pick(&[1, 200, 1 << 20]),
            record_bytes_max: *rng.pick(&[1_200, 6_000]),
            promotion_lag_max: *rng.pick(&[0, 2, 64]),
            ..GroupConfig::default()
        };
        let mut requests = [0; 7].map(|_| *rng.pick(&[0, 1, 6]));
        (requests[0], requests[1]) = (100, *rng.pick(&[2, 12]));
        let mut group = Self {
            rng: mooseng_core::random::stream(rng.word(), "replicas", 0, 0),
            log: log.clone(),
            config,
            now: Instant::from_nanos(1_000_000_000),
            hosts: BTreeMap::new(),
            processes: BTreeMap::new(),
            victim: (voters >= 3 && one_in(rng, 2)).then_some(1),
            disorder_ppm: *rng.pick(&[0, 20_000, 150_000]),
            requests: Some(requests),
            entries: BTreeMap::new(),
            members: BTreeMap::from([(1, members.clone())]),
            elected_terms: BTreeSet::new(),
            appends: Vec::new(),
            votes: BTreeMap::new(),
        };
        (1..=voters).try_for_each(|id| group.format(id, (1, 1), members.clone()))?;
        Ok(group)
    }

    fn format(&mut self, id: u64, snapshot: (u64, u64), members: Members) -> Checked {
        let record = encode_checkpoint(&GroupCheckpoint::first(GROUP, ReplicaId(id), snapshot, members));
        self.host(id).journal.append(&[record]).map(drop)
    }

    fn host(&mut self, id: u64) -> &mut Host {
        self.hosts.entry(id).or_default()
    }

    fn leader(&self) -> Option<u64> {
        let leaders = self.processes.iter().filter_map(|(id, process)| Some((process.replica.leads()?, *id)));
        leaders.max().map(|(_, id)| id)
    }

    fn round(&mut self, wait: Duration) -> Checked {
        self.now = self.now + wait;
        for pass in 0..3 {
            for id in 1..=self.hosts.len() as u64 {
                self.turn(id, pass == 0).map_err(|why| format!("replica {id}: {why}"))?;
            }
        }
        Ok(())
    }

    fn turn(&mut self, id: u64, ticks: bool) -> Checked {
        let mut process = match self.processes.remove(&id) {
            Some(process) => process,
            None if self.now < self.hosts[&id].down_until => return Ok(()),
            None => Process::start(self, id)?,
        };
        Turn { id, now: self.now, group: self, own: &mut process }.run(ticks)?;
        self.processes.insert(id, process);
        Ok(())
    }

    fn fault(&mut self, kind: usize) -> Checked {
        let any = self.rng.between(1, self.hosts.len() as u64);
        let id = self.leader().filter(|_| one_in(&mut self.rng, 3)).unwrap_or(any);
        let until = self.now + Duration::from_millis(*self.rng.pick(&[0, 100, 500, 900, 1_500]));
        match (kind, self.victim) {
            (1, _) => self.host(id).stalled_until = until,
            (2, _) => self.host(id).deaf_until = until,
            (3, _) => self.host(id).unheard_until = until,
            (4, _) => (self.host(id).deaf_until, self.host(id).unheard_until) = (until, until),
            (5 | 6, _) => self.crash(id, until, kind == 6)?,
            (7, Some(victim)) => self.fail(victim, until)?,
            _ => {}
        }
        Ok(())
    }

    fn crash(&mut self, id: u64, until: Instant, is_torn: bool) -> Checked {
        let process = self.processes.get(&id).filter(|process| process.replica.fenced().is_none());
        let Some(process) = process else { return Ok(()) };
        self.log.step(|| format!("{} {id} crashes", self.now));
        let mut records: Vec<_> = process.writes.iter().flat_map(|write| write.records.clone()).collect();
        records.truncate(self.rng.between(0, records.len() as u64) as usize);
        self.processes.remove(&id);
        let host = self.host(id);
        host.down_until = until;
        host.has_uncertain_tail |= is_torn;
        host.journal.append(&records).map(drop)
    }

    fn fail(&mut self, id: u64, until: Instant) -> Checked {
        let count = self.rng.below(6) as usize;
        self.log.step(|| format!("{id} loses {count} records, or is fenced if none"));
        if let (0, Some(process)) = (count, self.processes.get_mut(&id)) {
            process.replica.fence("failed".into());
            return Ok(());
        }
        self.crash(id, until, true)?;
        // A vote for itself that no peer knows of ends with its campaign.
        self.votes.retain(|(voter, _), candidate| (*voter, *candidate) != (id, id));
        // Its connections do not outlast the restart.
        self.hosts.values_mut().for_each(|host| host.inbox.retain(|sent| sent.message.from != id));
        let host = self.host(id);
        (host.has_lost_records, host.has_uncertain_tail) = (true, true);
        host.journal.lose_tail(count)
    }

    fn check_at_rest(&self) -> Checked {
        let Process { replica: leader, reads, .. } =
            &self.processes[&self.leader().ok_or("no leader is elected")?];
        ensure!(reads.is_empty(), "reads are not confirmed: {reads:?}");
        ensure!(!leader.is_changing_voters(), "a change of the voters does not end");
        for (id, member) in leader.members().iter() {
            let replica = &self.processes[&id.0].replica;
            if replica.fenced().is_none() {
                same(format!("index applied by {id}"), replica.applied(), leader.last())?;
                same("address", &member.address, &address(member.server.0))?;
                same("live leader", replica.live_leader(self.now), Some(leader.id()))?;
                ensure!(!self.hosts[&id.0].has_uncertain_tail, "the tail of {id} stays uncertain");
                ensure!(leader.has_whole_log(id) && leader.has_caught_up(id), "{id} seems to lag");
                ensure!(!leader.behind(leader.last()).contains(&id), "{id} seems to be behind");
                same("idle", replica.is_idle(), leader.members().learners().is_empty())?;
            }
        }
        Ok(())
    }
}
