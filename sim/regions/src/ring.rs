//! The members of a `convergent` volume. Messages arrive late, twice or never, and clocks are wrong.
//!
//! After each step, a member must equal the model, although it deletes history and the model does not. In the end only
//! the links of a spanning tree heal. The members must then become equal, and keep no history.

use crate::operation::{MIXES, Mix, Operation};
use crate::privacy::Privacy;
use crate::replica::{Replica, unexpected, volume};
use crate::{Archive, Checked, StepLog, check_without_history, ensure};
use mooseng_core::codec::Field;
use mooseng_core::random::Rng;
use mooseng_volume::{Batch, Change, Control, MemberCommand, MemberId, Mode, Progress, Vector, VolumeError};
use rand_chacha::ChaCha8Rng;

const YEAR_MS: i64 = 365 * 86_400_000;
const ALL_WORK: u64 = 1 << 30;

#[derive(Clone, Copy, Debug)]
enum Step {
    Operate,
    /// A pull whose reply arrives at once.
    Exchange,
    Pull,
    Deliver,
    Trim,
    /// Uses every acknowledgement that it may, and trims.
    TrimEarly,
    Remove,
    Resync,
    Forge,
}

#[derive(Clone)]
struct Reply {
    target: usize,
    batch: Batch,
    sender: Progress,
}

struct Ring<'a> {
    rng: &'a mut ChaCha8Rng,
    log: StepLog<'a>,
    archive: Archive,
    privacy: Privacy,
    replicas: Vec<Replica>,
    in_flight: Vec<Reply>,
    /// Each vector that a member has had, oldest first.
    vectors: Vec<(MemberId, Vector)>,
    mix: Mix,
    names: u64,
    members_have_changed: bool,
}

/// Many conflicts among fixed members.
pub fn play_merges(rng: &mut ChaCha8Rng, log: StepLog<'_>) -> Checked {
    let exchanges: u32 = *rng.pick(&[1, 4, 10, 30]);
    let count = rng.between(2, 6) * u64::from(17 + exchanges);
    let weights = [(Step::Operate, 10), (Step::Exchange, exchanges), (Step::TrimEarly, 6), (Step::Forge, 1)];
    Ring::new(rng, log, &[2, 2, 3, 3, 3, 4, 5])?.play(&weights, count)
}

/// Members are removed, and join again, while messages are under way.
pub fn play_members(rng: &mut ChaCha8Rng, log: StepLog<'_>) -> Checked {
    let churn = *rng.pick(&[0, 1, 3]);
    let weights = [
        (Step::Operate, 24),
        (Step::Pull, 80),
        (Step::Deliver, 100),
        (Step::Trim, 40),
        (Step::Remove, churn),
        (Step::Resync, churn),
    ];
    Ring::new(rng, log, &[2, 3, 4, 4, 5, 5])?.play(&weights, 400)
}

fn takes_part(replica: &Replica) -> bool {
    let member = replica.member();
    member.makes_changes() && replica.status().members.contains_key(&member.id)
}

impl<'a> Ring<'a> {
    fn new(rng: &'a mut ChaCha8Rng, log: StepLog<'a>, sizes: &[u8]) -> Checked<Self> {
        let mut replicas = Replica::federate(Mode::Convergent, *rng.pick(sizes))?;
        let mut archive = Archive::new(volume());
        for replica in &mut replicas {
            replica.check(&mut archive)?;
            replica.clock_ms = *rng.pick(&[0, 0, 0, 30, -30, YEAR_MS]);
            replica.work_max = *rng.pick(&[1, 1, 40, ALL_WORK]);
        }
        let mut mix = *rng.pick(MIXES);
        if rng.chance(500_000) {
            // With few new inodes, each has a long history.
            mix[2..].iter_mut().for_each(|weight| *weight *= 3);
        }
        let names = rng.between(1, 3);
        Ok(Self {
            rng,
            log,
            archive,
            privacy: Privacy::default(),
            replicas,
            in_flight: Vec::new(),
            vectors: Vec::new(),
            mix,
            names,
            members_have_changed: false,
        })
    }

    fn play(mut self, steps: &[(Step, u32)], count: u64) -> Checked {
        let weights = Vec::from_iter(steps.iter().map(|(_, weight)| *weight));
        let mut order = Vec::from_iter(0..self.replicas.len());
        for _ in 0..count {
            self.replicas.iter_mut().for_each(|replica| replica.clock_ms += 1);
            self.rng.shuffle(&mut order);
            let (step, _) = steps[self.rng.weighted(&weights)];
            if takes_part(&self.replicas[order[0]]) {
                (self.log)(&|| format!("r{}, with r{}: {step:?}", order[0] + 1, order[1] + 1));
                self.step(step, order[0], order[1])?;
            }
        }
        self.heal(&order)?;
        self.replicas
            .iter()
            .filter(|replica| takes_part(replica))
            .try_for_each(|replica| self.check_converged(replica))
    }

    fn step(&mut self, step: Step, own: usize, other: usize) -> Checked {
        match step {
            Step::Operate => self.operate(own),
            Step::Exchange | Step::Pull => {
                let Some(mut reply) = self.pull(own, other)? else { return Ok(()) };
                let changes = &mut reply.batch.changes;
                changes.truncate(*self.rng.pick(&[1, 3, 1_000]));
                if matches!(step, Step::Exchange) {
                    return self.deliver(&reply);
                }
                // It continues behind a batch that has not arrived yet.
                if !changes.is_empty() && self.rng.chance(200_000) {
                    changes.remove(0);
                }
                self.in_flight.push(reply);
                Ok(())
            }
            Step::Deliver => {
                take_any(self.rng, &mut self.in_flight).map_or(Ok(()), |reply| self.deliver(&reply))
            }
            Step::Trim => self.replicas[own].trim(*self.rng.pick(&[1, 20, ALL_WORK])),
            Step::TrimEarly => {
                let merged = self.replicas[own].member().vector;
                let usable = self.vectors.iter().filter(|(_, vector)| merged.covers(vector)).cloned();
                self.replicas[own]
                    .execute(&MemberCommand::Acknowledge(usable.collect()))
                    .map_err(unexpected)?;
                self.step(Step::Trim, own, other)
            }
            Step::Remove => {
                let member = self.replicas[other].member().id;
                self.members_have_changed |=
                    self.replicas[own].execute(&MemberCommand::Control(Control::Remove { member })).is_ok();
                self.check(own)
            }
            Step::Resync => self.resync(other, own),
            Step::Forge => self.forge(own, other),
        }
    }

    /// Draws again if any file system would refuse the operation.
    fn operate(&mut self, own: usize) -> Checked {
        for _ in 0..3 {
            let operation = Operation::draw(self.rng, &self.replicas[own].store, &self.mix, self.names);
            (self.log)(&|| format!("{operation:?}"));
            self.replicas[own].operate(&operation)?;
            if let Some(change) = self.replicas[own].made.last() {
                (self.log)(&|| format!("{change:?}"));
                self.privacy.observe(&self.replicas[own].store, change);
                return self.check(own);
            }
        }
        Ok(())
    }

    fn check(&mut self, own: usize) -> Checked {
        let member = self.replicas[own].member();
        self.privacy.check(&self.replicas[own].store, &member.vector)?;
        self.vectors.push((member.id, member.vector));
        self.replicas[own].check(&mut self.archive).map_err(|what| format!("r{}: {what}", own + 1))
    }

    fn pull(&self, target: usize, source: usize) -> Checked<Option<Reply>> {
        let source = &self.replicas[source];
        match source.changes_for(&self.replicas[target].progress()) {
            Ok(batch) => Ok(Some(Reply { target, batch, sender: source.progress() })),
            Err(VolumeError::NotMember | VolumeError::Busy) if self.members_have_changed => Ok(None),
            Err(_) if !takes_part(source) || !takes_part(&self.replicas[target]) => Ok(None),
            Err(error) => Err(unexpected(error)),
        }
    }

    fn deliver(&mut self, reply: &Reply) -> Checked {
        let replica = &mut self.replicas[reply.target];
        let count = replica.merge(&reply.batch)?.len();
        replica.acknowledge(&reply.sender);
        if count == 0 {
            return Ok(());
        }
        (self.log)(&|| {
            let member = replica.member();
            format!(
                "r{} merges up to {:?}; its horizon is {:?}",
                reply.target + 1,
                member.vector,
                member.horizon
            )
        });
        self.check(reply.target)
    }

    fn resync(&mut self, target: usize, source: usize) -> Checked {
        let id = MemberId(self.rng.word() | 1);
        let mut joiner = self.replicas[target].clone();
        if self.replicas[source].add(&joiner, id).is_ok() {
            self.members_have_changed = true;
            joiner.load_image(&self.replicas[source], id)?;
            self.replicas[target] = joiner;
        }
        self.check(source)?;
        self.check(target)
    }

    /// A hostile peer alters the next change. A copy of the member merges it.
    fn forge(&mut self, own: usize, other: usize) -> Checked {
        let changes = self.pull(own, other)?.map(|reply| reply.batch.changes).unwrap_or_default();
        let Some(mut change) = changes.first().cloned() else { return Ok(()) };
        if self.rng.chance(500_000) {
            change.effects.extend(self.rng.pick(&changes).effects.clone());
            change.effects.retain(|_| self.rng.chance(800_000));
        }
        let mut bytes = change.to_bytes().to_vec();
        let index = self.rng.below(bytes.len() as u64) as usize;
        bytes[index] ^= 1 << self.rng.below(8);
        let _ = self.replicas[own].clone().try_merge(&Change::from_bytes(&bytes).unwrap_or(change));
        Ok(())
    }

    fn heal(&mut self, order: &[usize]) -> Checked {
        let mut links = Vec::new();
        for (index, one) in order.iter().enumerate().skip(1) {
            let earlier = &order[..index];
            let peers = if self.members_have_changed {
                earlier
            } else {
                std::slice::from_ref(self.rng.pick(earlier))
            };
            links.extend(peers.iter().flat_map(|other| [(*one, *other), (*other, *one)]));
        }
        for _ in 0..3 * order.len() {
            for (target, source) in links.iter().copied() {
                if let Some(reply) = self.pull(target, source)? {
                    self.deliver(&reply)?;
                }
            }
            self.replicas
                .iter_mut()
                .filter(|replica| takes_part(replica))
                .try_for_each(|replica| replica.trim(ALL_WORK))?;
        }
        order.iter().try_for_each(|own| self.check(*own))
    }

    /// Operators who remove each other's regions split the volume. Only members that agree must converge.
    fn check_converged(&self, replica: &Replica) -> Checked {
        let status = replica.status();
        let agrees = |other: &&Replica| takes_part(other) && other.status().members == status.members;
        let peers = Vec::from_iter(self.replicas.iter().filter(agrees));
        if self.members_have_changed && peers.len() < status.members.len() {
            return Ok(());
        }
        for peer in peers {
            ensure!(peer.progress().vector == status.progress.vector, "connected members differ");
            for inode in replica.store.tree.values().chain(&[volume().root()]) {
                let [own, other] = [replica, peer].map(|one| &one.store.inodes[inode].node.attributes);
                ensure!(
                    own.iter().all(|value| other.contains(value)),
                    "{inode:?} has both {own:?} and {other:?}"
                );
            }
        }
        ensure!(status.backlog_changes == 0, "{} changes stay in the log", status.backlog_changes);
        ensure!(replica.store.held.is_empty(), "the data of {:?} stay held", replica.store.held);
        check_without_history(&replica.store)
    }
}

/// Takes any message. One in four stays, and arrives again.
pub(crate) fn take_any<T: Clone>(rng: &mut ChaCha8Rng, messages: &mut Vec<T>) -> Option<T> {
    if messages.is_empty() {
        return None;
    }
    let index = rng.below(messages.len() as u64) as usize;
    Some(if rng.chance(250_000) { messages[index].clone() } else { messages.swap_remove(index) })
}
