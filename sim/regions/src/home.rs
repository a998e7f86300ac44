//! The members of a `strong` volume. Messages are lost, late and repeated, and any member may begin an election.
//!
//! An epoch's number has one home. What any member counts as safe is one history, and every later home has it.

use crate::operation::{MIXES, Operation};
use crate::replica::{Replica, unexpected, volume};
use crate::ring::take_any;
use crate::{Archive, Checked, StepLog, ensure};
use mooseng_core::random::Rng;
use mooseng_core::time::WallTime;
use mooseng_volume::{Ballot, Batch, Epoch, MemberCommand, MemberId, Mode, Phase, Progress, VolumeError};
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};

const STEPS: u32 = 800;

#[derive(Clone, Debug)]
enum Body {
    Ask(Ballot),
    Granted(Epoch),
    Changes(Batch),
    Heard(Box<Progress>),
}

#[derive(Clone, Debug)]
struct Message {
    source: usize,
    target: usize,
    body: Body,
}

struct Voter {
    replica: Replica,
    heard: BTreeMap<MemberId, Progress>,
    /// The hashes of its changes, in order.
    history: Vec<u128>,
}

impl Voter {
    fn progress(&self) -> Progress {
        let member = self.replica.member();
        Progress { safe: member.safe_number(&self.replica.store, &self.heard), ..member.progress() }
    }
}

struct Voters<'a> {
    rng: &'a mut ChaCha8Rng,
    log: StepLog<'a>,
    archive: Archive,
    voters: Vec<Voter>,
    in_flight: Vec<Message>,
    cut_off: Option<usize>,
    /// The votes of the elections that are still open.
    votes: BTreeMap<Epoch, BTreeSet<usize>>,
    /// The history with which each epoch began.
    homes: BTreeMap<u64, Vec<u128>>,
    /// The longest history that a member of each epoch has counted as safe.
    safe: BTreeMap<u64, Vec<u128>>,
}

pub fn play(rng: &mut ChaCha8Rng, log: StepLog<'_>) -> Checked {
    let replicas = Replica::federate(Mode::Strong, *rng.pick(&[3, 3, 5]))?;
    let weights = [10, *rng.pick(&[15, 40]), 90, *rng.pick(&[2, 8]), 1, 2];
    let mut order = Vec::from_iter(0..replicas.len());
    let mut all = Voters {
        rng,
        log,
        archive: Archive::new(volume()),
        voters: replicas
            .into_iter()
            .map(|replica| Voter { replica, heard: BTreeMap::new(), history: Vec::new() })
            .collect(),
        in_flight: Vec::new(),
        cut_off: None,
        votes: BTreeMap::new(),
        homes: BTreeMap::new(),
        safe: BTreeMap::new(),
    };
    order.iter().try_for_each(|own| all.on_changed(*own))?;
    for _ in 0..STEPS {
        all.rng.shuffle(&mut order);
        let own = order[0];
        let is_home = all.voters[own].replica.member().makes_changes();
        match all.rng.weighted(&weights) {
            0 if is_home => all.operate(own)?,
            1 if is_home => all.serve(own, order[1])?,
            2 => all.deliver()?,
            3 if !is_home => all.campaign(own),
            4 => all.cut_off = all.rng.chance(500_000).then_some(own),
            5 => all.trim(own)?,
            _ => {}
        }
    }
    Ok(())
}

impl Voters<'_> {
    fn send(&mut self, source: usize, target: usize, body: Body) {
        self.in_flight.push(Message { source, target, body });
    }

    fn send_progress(&mut self, source: usize, target: usize) {
        let progress = self.voters[source].progress();
        self.send(source, target, Body::Heard(Box::new(progress)));
    }

    fn is_cut(&self, one: usize, other: usize) -> bool {
        self.cut_off == Some(one) || self.cut_off == Some(other)
    }

    fn operate(&mut self, home: usize) -> Checked {
        let replica = &mut self.voters[home].replica;
        let operation = Operation::draw(self.rng, &replica.store, &MIXES[0], 3);
        (self.log)(&|| format!("member {home}: {operation:?}"));
        replica.operate(&operation)?;
        self.on_changed(home)
    }

    fn trim(&mut self, own: usize) -> Checked {
        let Voter { replica, heard, .. } = &mut self.voters[own];
        let epoch = replica.member().position.epoch;
        for peer in heard.values().filter(|peer| peer.phase == Phase::Active && peer.position.epoch == epoch)
        {
            replica.acknowledge(peer);
        }
        replica.trim(1_000)
    }

    /// The home answers a pull with changes, with the need for a resync, or with its image.
    fn serve(&mut self, home: usize, puller: usize) -> Checked {
        let progress = self.voters[puller].progress();
        let epoch = self.voters[home].replica.member().promised;
        if self.is_cut(home, puller) || progress.promised.number > epoch.number {
            return Ok(());
        }
        if progress.phase == Phase::Joining {
            (self.log)(&|| format!("member {puller} loads the image of member {home}"));
            let image = self.voters[home].replica.clone();
            self.voters[puller].replica.load_image(&image, progress.member)?;
            return self.on_changed(puller);
        }
        match self.voters[home].replica.changes_for(&progress) {
            Ok(mut batch) => {
                batch.changes.truncate(*self.rng.pick(&[1, 1, 1_000]));
                self.send(home, puller, Body::Changes(batch));
                self.send_progress(home, puller);
                Ok(())
            }
            Err(VolumeError::Diverged | VolumeError::Gone) => {
                (self.log)(&|| format!("member {puller} begins a resync"));
                let commands = [MemberCommand::Follow(epoch), MemberCommand::SetPhase(Phase::Joining)];
                commands
                    .iter()
                    .try_for_each(|command| self.voters[puller].replica.execute(command))
                    .map_err(unexpected)
            }
            Err(error) => Err(unexpected(error)),
        }
    }

    fn campaign(&mut self, own: usize) {
        let member = self.voters[own].replica.member();
        let epoch = Epoch { number: member.promised.number + 1, home: member.region };
        let ballot = Ballot { epoch, position: member.position, is_pre_vote: false };
        if member.phase == Phase::Active
            && self.voters[own].replica.execute(&MemberCommand::Vote(ballot)).is_ok()
        {
            self.votes.insert(epoch, BTreeSet::from([own]));
            for other in (0..self.voters.len()).filter(|other| *other != own) {
                self.send(own, other, Body::Ask(ballot));
            }
        }
    }

    fn deliver(&mut self) -> Checked {
        let Some(message) = take_any(self.rng, &mut self.in_flight) else { return Ok(()) };
        if self.is_cut(message.source, message.target) {
            return Ok(());
        }
        (self.log)(&|| format!("{message:?}"));
        let Message { source, target, body } = message;
        let voter = &mut self.voters[target];
        match body {
            Body::Ask(ballot) => {
                if voter.replica.execute(&MemberCommand::Vote(ballot)).is_ok() {
                    self.send(target, source, Body::Granted(ballot.epoch));
                }
            }
            Body::Granted(epoch) => self.count_vote(target, source, epoch)?,
            Body::Changes(batch) => {
                let promised = voter.replica.member().promised;
                if !voter.replica.merge(&batch)?.is_empty() {
                    ensure!(
                        batch.epoch.number >= promised.number,
                        "a member merges from a home that it has deposed"
                    );
                    self.on_changed(target)?;
                }
                self.send_progress(target, source);
            }
            Body::Heard(progress) => {
                voter.heard.insert(progress.member, *progress);
            }
        }
        self.check_safe(target)
    }

    fn count_vote(&mut self, candidate: usize, voter: usize, epoch: Epoch) -> Checked {
        let Some(votes) = self.votes.get_mut(&epoch) else { return Ok(()) };
        votes.insert(voter);
        if 2 * votes.len() <= self.voters.len() {
            return Ok(());
        }
        self.votes.remove(&epoch);
        if self.voters[candidate]
            .replica
            .execute(&MemberCommand::TakeOver { epoch, removed: BTreeSet::new() })
            .is_ok()
        {
            self.on_changed(candidate)?;
            let earlier = self.homes.insert(epoch.number, self.voters[candidate].history.clone());
            ensure!(earlier.is_none(), "epoch {} has two homes", epoch.number);
            if self.rng.chance(600_000) {
                // Its takeover then reaches no other member.
                self.cut_off = Some(candidate);
            }
        }
        Ok(())
    }

    fn on_changed(&mut self, own: usize) -> Checked {
        let voter = &mut self.voters[own];
        voter.replica.check(&mut self.archive)?;
        let mut merged = Vec::from_iter(self.archive.merged(&voter.replica.progress())?);
        merged.sort_by_key(|(_, change)| change.id);
        voter.history = merged.into_iter().map(|(hash, _)| hash).collect();
        Ok(())
    }

    /// Asks copies of all members for their votes in a new epoch.
    fn could_win(&self, candidate: &Voter) -> bool {
        let member = candidate.replica.member();
        let epoch = Epoch { number: u64::from(STEPS) + 2, home: member.region };
        let vote = MemberCommand::Vote(Ballot { epoch, position: member.position, is_pre_vote: false });
        let grants =
            |voter: &&Voter| voter.replica.member().execute(&mut BTreeMap::new(), WallTime(0), &vote).is_ok();
        2 * self.voters.iter().filter(grants).count() > self.voters.len()
    }

    fn check_safe(&mut self, own: usize) -> Checked {
        let voter = &self.voters[own];
        let progress = voter.progress();
        let shown =
            voter.history.get(..progress.safe as usize).ok_or("a change that is not merged is safe")?;
        for other in self.safe.values() {
            ensure!(other.starts_with(shown) || shown.starts_with(other), "two histories are safe");
        }
        let longest = self.safe.entry(progress.promised.number).or_default();
        if shown.len() > longest.len() {
            *longest = shown.to_vec();
            for candidate in self.voters.iter().filter(|other| !other.history.starts_with(shown)) {
                ensure!(!self.could_win(candidate), "a member without a safe change could win an election");
            }
        }
        for (epoch, safe) in &self.safe {
            for (later, history) in self.homes.range(epoch + 1..) {
                ensure!(
                    history.starts_with(safe),
                    "epoch {later} lacks a change that was safe in epoch {epoch}"
                );
            }
        }
        Ok(())
    }
}
