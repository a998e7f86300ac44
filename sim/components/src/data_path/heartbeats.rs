//! A chunk server follows a modelled metadata group through elections, restores, outages and its own restarts.
//!
//! At any time, it obeys the keys, revocations, settings and generation of the replies so far. Soon after the faults
//! end, the leader knows its address, its free space and all damage, and the scrubber runs at its rate.

use super::driver::{Driver, SLACK, drive, ms};
use super::leader::{self, LeaderFault, Learned, MEMBERS, ModelGroup, OLDER_IGNORED};
use super::peers::body;
use super::server::*;
use super::slices::{draw_bytes, part_id};
use crate::{Checked, Trial, ensure, swarm};
use bytes::Bytes;
use mooseng_chunk::ChunkServerConfig;
use mooseng_core::capability::{Key, PartRight, PrincipalId};
use mooseng_core::id::{ClusterId, PartId, ServerId};
use mooseng_core::identity::{Principal, Role};
use mooseng_core::level::Level;
use mooseng_core::random::Rng;
use mooseng_core::sync::Mutex;
use mooseng_net::proto::chunk::*;
use mooseng_net::proto::cluster::{ChunkHeartbeatReply, ChunkSettings};
use mooseng_net::proto::exports::ServerKeys;
use mooseng_net::rpc::Code;
use mooseng_sim_machine::{Fault, Simulated, Spot, lock};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const PARTS: u32 = 5;
const PART_BYTES: u64 = 1_500;
const PAUSE: Duration = ms(400);
const RESERVED_BYTES: u64 = 1 << 20;
const CALLERS: [&str; 6] = ["mount/a", "mount/b", "mount/c", "chunk/1", "chunk/2", "operator/a"];

pub(super) fn play(trial: &mut Trial) -> Checked {
    let mut driver = Driver::new(trial);
    let group = leader::start(trial, ChunkHeartbeatReply { heartbeat_ms: 150, ..Default::default() });
    let mut config = ChunkServerConfig {
        metadata: (1..=driver.rng.between(1, MEMBERS)).map(leader::address).collect(),
        rack: "near".to_owned(),
        disk: 7,
        scrub_bytes_per_second: 200_000,
        scrub_pause: PAUSE,
        write_check_pause: Some(PAUSE),
        ..TestedServer::draw_config(&mut driver)
    };
    (config.store.small_bytes_max, config.store.free_bytes_min) = (0, RESERVED_BYTES);
    let server = TestedServer::install(trial, &driver, config);
    drive(trial, HeartbeatTrial { driver, server, group, epoch: 2, durable_generation: 0 }.run())
}

/// A call with a capability.
#[derive(Debug)]
struct AccessAttempt {
    caller: Principal,
    epoch: u8,
    /// The capability is for the right that the method needs.
    has_right: bool,
}

/// What a server shows of the replies that it has received.
#[derive(PartialEq, Debug)]
struct Conduct {
    refusal: Option<Code>,
    repair_rate: u64,
    scrub_rate: u64,
}

struct HeartbeatTrial {
    driver: Driver,
    server: TestedServer,
    group: Arc<Mutex<ModelGroup>>,
    epoch: u8,
    /// The generation that must survive a power cut.
    durable_generation: u64,
}

impl HeartbeatTrial {
    async fn run(mut self) -> Checked {
        self.server.start(&self.driver).await;
        for index in 0..PARTS {
            self.server.store(part_id(1, index), draw_bytes(&mut self.driver, PART_BYTES as usize)).await?;
        }
        // The first reply brings the list of members.
        self.driver.sleep(PAUSE).await;
        let weights = swarm(&mut self.driver.rng, [10, 4, 4, 3, 2, 2]);
        let changes = swarm(&mut self.driver.rng, [1; 6]);
        for _ in 0..4 {
            for _ in 0..self.driver.rng.between(1, 8) {
                match self.driver.rng.weighted(&weights) {
                    0 => self.change_group(&changes),
                    1 => self.change_part().await?,
                    2 => self.change_keys().await,
                    3 => self.fail_leader(),
                    4 => self.fail_disk(&changes).await?,
                    _ => self.restart().await,
                }
                let pause = ms(self.driver.pick(&[0, 0, 100, 300, 700]));
                self.driver.sleep(pause).await;
                self.check_conduct().await?;
            }
            self.check_recovery().await?;
            self.check_conduct().await?;
        }
        self.check_halt().await
    }

    fn draw_caller(&mut self) -> Principal {
        self.driver.pick(&CALLERS).parse().expect("a valid principal")
    }

    fn change_group(&mut self, weights: &[u32]) {
        let (driver, group) = (&mut self.driver, &mut *lock(&self.group));
        let reply = &mut group.reply;
        match driver.rng.weighted(weights) {
            0 => {
                (group.leader, group.gives_hints) = (driver.rng.between(1, MEMBERS), driver.one_in(2));
                reply.term += 1;
                group.damaged.clear();
            }
            1 => {
                // A restore: the backup has fewer revocations and an old address.
                (reply.generation, reply.term) = (reply.generation + 1, driver.pick(&[1, reply.term]));
                reply.revoked.truncate(driver.below(2));
                group.registration.iter_mut().for_each(|known| known.address.clear());
                group.damaged.clear();
            }
            2 => {
                (reply.damage_round, group.is_moving_slots) = (reply.damage_round + 1, driver.one_in(4));
                group.damaged.clear();
            }
            3 => group.registration = None,
            4 => {
                // A later build may have more roles.
                let name = if driver.one_in(5) { "unknown/a" } else { driver.pick(&CALLERS) }.to_owned();
                if !reply.revoked.contains(&name) {
                    reply.revoked.push(name);
                }
            }
            _ => {
                let [repair_bytes_per_second, scrub_bytes_per_second] =
                    [(); 2].map(|()| driver.pick(&[0, 60_000, 1 << 30]));
                let settings = ChunkSettings {
                    repair_bytes_per_second,
                    scrub_bytes_per_second,
                    repair_share_percent: 0,
                };
                (reply.settings, reply.heartbeat_ms) =
                    (driver.pick(&[None, Some(settings), Some(settings)]), driver.pick(&[100, 200]));
            }
        }
        driver.log.step(|| {
            format!("meta-{} has {:?} and replies {:?}", group.leader, group.registration, group.reply)
        });
    }

    async fn change_keys(&mut self) {
        let (revoked, driver) = (PrincipalId::of(&self.draw_caller()).0, &mut self.driver);
        let (index, is_older) =
            (lock(&self.group).reply.keys.as_ref().map_or(100, |keys| keys.index), driver.one_in(4));
        self.epoch += driver.pick(&[0, 1]);
        let keys = ServerKeys {
            keys: [self.epoch, self.epoch - 1, self.epoch + 1].map(|epoch| vec![epoch; 32].into()).to_vec(),
            revoked: vec![revoked; driver.below(2)],
            lifetime_ms: driver.pick(&[500, 60_000]),
            index: if is_older { index - 1 } else { index + driver.pick(&[0, 1]) },
        };
        driver.log.step(|| format!("the keys of epoch {} have index {}", self.epoch, keys.index));
        lock(&self.group).reply.keys = Some(keys);
        if is_older && driver.one_in(6) {
            driver.sleep(OLDER_IGNORED - PAUSE).await;
        }
    }

    /// Replaces a part, damages it, or undoes the damage.
    async fn change_part(&mut self) -> Checked {
        let part = part_id(1, self.driver.below(PARTS as usize) as u32);
        self.server.flip_bit(part).await?;
        let ExpectedPart { is_rotten, ref bytes, .. } = self.server.parts[&part];
        self.driver.log.step(|| format!("{part} is rotten: {is_rotten}"));
        if is_rotten && self.driver.one_in(2) {
            // A scrub that has read the part before may release it from quarantine.
            self.driver.sleep(SLACK).await;
            let outcome = self.server.report_bad(part).await?;
            ensure!(outcome == PartOutcome::Damaged, "a report of the rotten {part} returns {outcome:?}");
            if self.driver.one_in(2) {
                let (bytes, generation) = (bytes.clone(), u64::MAX);
                let request = DeletePartsRequest { generation, ..deletion(&[(part, 0)], None) };
                self.server.delete(&request).await.map_err(needless)?;
                self.driver.sleep(PAUSE).await;
                self.server.store(part, bytes).await?;
            }
        }
        Ok(())
    }

    fn fail_leader(&mut self) {
        let refuses =
            LeaderFault::Refuses(self.driver.pick(&[Code::Unavailable, Code::Overloaded, Code::Invalid]));
        let delays = LeaderFault::DelayMs(self.driver.pick(&[200, 400, 1_000]));
        let fault = self.driver.pick(&[
            refuses,
            delays,
            LeaderFault::LosesReplies,
            LeaderFault::RefusesRegistrations,
        ]);
        self.driver.log.step(|| format!("the leader fails: {fault:?}"));
        lock(&self.group).fault = Some(fault);
    }

    /// While the disk is full or refuses files, the server offers no space. Only the latter is an error.
    async fn fail_disk(&mut self, changes: &[u32]) -> Checked {
        let (is_full, free_bytes) = (self.driver.one_in(3), self.driver.pick(&[0, RESERVED_BYTES / 2]));
        let error = (!is_full).then(|| draw_open_error(&mut self.driver));
        self.driver.log.step(|| format!("the disk fails with {error:?}"));
        self.driver.control.set_open_error(self.server.node, "", error);
        if is_full {
            self.driver.apply(Fault::DiskFull { node: HOST.to_owned(), free_bytes, for_ms: Some(715) });
        }
        self.change_group(changes);
        self.driver.sleep(PAUSE + SLACK).await;
        lock(&self.group).heartbeats.clear();
        self.driver.sleep(ms(300)).await;
        let error = self.server.status().await?.write_error;
        ensure!(error.is_empty() == is_full, "the write error is {error:?}");
        let offers_none = lock(&self.group)
            .heartbeats
            .iter()
            .flat_map(|sent| &sent.disks)
            .all(|disk| disk.free == 0 && disk.total > 0);
        ensure!(offers_none, "the server offers space that it cannot use");
        self.driver.control.set_open_error(self.server.node, "", None);
        self.driver.sleep(SLACK).await;
        Ok(())
    }

    async fn restart(&mut self) {
        self.server.stop(&mut self.driver).await;
        if self.driver.one_in(4) {
            let spot = Spot { prefix: "generation".to_owned(), ..Spot::default() };
            self.driver.apply(Fault::BitRot { node: HOST.to_owned(), spot, sectors: 1 });
            self.durable_generation = 0;
        }
        // No call of the old process is left after this.
        self.driver.sleep(self.server.config.metadata_timeout).await;
        lock(&self.group).learned = Learned { generation: self.durable_generation, ..Learned::default() };
        self.server.start(&self.driver).await;
    }

    fn expected_conduct(&self, AccessAttempt { caller, epoch, has_right }: &AccessAttempt) -> Conduct {
        let (learned, config) = (&lock(&self.group).learned, &self.server.config);
        let refusal = match &learned.keys {
            _ if learned.revoked.contains(&caller.to_string()) => Some(Code::Denied),
            _ if caller.role() == Role::Operator => None,
            Some((held, _)) if held.keys.is_empty() && caller.role() == Role::Chunk => None,
            Some((held, at)) if self.driver.now() < *at + ms(held.lifetime_ms) => {
                let is_valid = *has_right && held.keys.iter().any(|key| key[0] == *epoch);
                (!is_valid || held.revoked.contains(&PrincipalId::of(caller).0)).then_some(Code::Denied)
            }
            _ => Some(Code::Unavailable),
        };
        let rate = |cluster, own| if cluster > 0 { cluster } else { own };
        Conduct {
            refusal,
            repair_rate: rate(learned.settings.repair_bytes_per_second, config.repair_bytes_per_second),
            scrub_rate: rate(learned.settings.scrub_bytes_per_second, config.scrub_bytes_per_second),
        }
    }

    /// Makes a call that needs a capability and changes nothing.
    async fn attempt(&mut self, AccessAttempt { caller, epoch, has_right }: &AccessAttempt) -> Option<Code> {
        let client = connect(&self.driver.env.acting_as(caller.clone()), &self.server.config);
        let (part, method, deadline) = (part_id(2, 0), self.driver.below(4), self.server.deadline());
        let sign =
            |part: PartId, right| Key([*epoch; 32]).capability(PrincipalId::of(caller), part.slice, right);
        let capability =
            sign(part, if (method == 0) == *has_right { PartRight::Write } else { PartRight::Read });
        let range = |part, capability| ReadPartRequest { capability, length: 1, ..whole(part) };
        let error = match method {
            0 => {
                let piece = PutPiece {
                    part,
                    offset: 0,
                    bytes: Bytes::new(),
                    seal: self.driver.pick(&[None, Some(1)]),
                };
                client
                    .put(&PutPartRequest { capability, ..piece.request() }, body(piece.bytes), deadline)
                    .await
                    .err()
            }
            1 => client.read(&range(part, capability), deadline).await.err(),
            2 => {
                let other = part_id(3, 0);
                let valid = sign(other, PartRight::Read);
                let mut ranges =
                    vec![range(other, valid), range(part, if *has_right { capability } else { valid })];
                self.driver.rng.shuffle(&mut ranges);
                client.read_many(&ReadManyRequest { ranges }, deadline).await.err()
            }
            _ => client
                .report_bad(&ReportBadRequest { slice: 2, capability, ..Default::default() }, deadline)
                .await
                .err(),
        };
        error.map(code)
    }

    async fn check_conduct(&mut self) -> Checked {
        let epoch = self.epoch + 1 - self.driver.below(4) as u8;
        let attempt = AccessAttempt { caller: self.draw_caller(), epoch, has_right: !self.driver.one_in(4) };
        let (expected, followed) = (self.expected_conduct(&attempt), lock(&self.group).learned.generation);
        let replies = lock(&self.group).learned.replies;
        self.driver.sleep(ms(1)).await;
        let (refusal, status) = (self.attempt(&attempt).await, self.server.status().await?);
        let found = Conduct {
            refusal,
            repair_rate: status.repair_bytes_per_second,
            scrub_rate: status.scrub_bytes_per_second,
        };
        self.driver.sleep(ms(3)).await;
        let has_changed =
            replies != lock(&self.group).learned.replies || expected != self.expected_conduct(&attempt);
        ensure!(found == expected || has_changed, "{attempt:?} meets {found:?}, not {expected:?}");

        let is_replaced = followed > 0 && self.driver.one_in(2);
        let generation = if is_replaced { followed - 1 } else { lock(&self.group).reply.generation };
        let mark = self.driver.pick(&[None, Some(RebuildMark::default())]);
        let result = self.server.delete(&DeletePartsRequest { generation, ..deletion(&[], mark) }).await;
        ensure!(
            result.is_err() == is_replaced,
            "in generation {followed}, a deletion of {generation} returns {result:?}"
        );
        Ok(())
    }

    /// Ends the faults, waits for the server to catch up, and then watches it for a while.
    async fn check_recovery(&mut self) -> Checked {
        const WATCH_MS: u64 = 1_500;
        self.driver.log.step(|| "the faults end".to_owned());
        lock(&self.group).fault = None;
        self.driver.sleep(ms(3_500)).await;
        lock(&self.group).heartbeats.clear();
        let calls = std::mem::take(&mut lock(&self.group).calls);
        ensure!(calls < 2_000, "the server floods the metadata servers with {calls} calls");
        let before = self.server.status().await?;
        self.driver.sleep(ms(WATCH_MS)).await;
        let (after, space) =
            (self.server.status().await?, self.server.env().disk().space().await.map_err(needless)?);
        let pass_ms = u64::from(PARTS) * (PART_BYTES + 4_096) * 1_000 / after.scrub_bytes_per_second;
        let (passes, due) = (after.scrubs - before.scrubs, WATCH_MS / (pass_ms + PAUSE.as_millis() as u64));
        ensure!((due..=due + 1).contains(&passes), "the scrubber makes {passes} passes, not {due}");
        ensure!(after.write_error.is_empty(), "a write error outlasts its cause");
        let rotten = BTreeSet::from_iter(
            self.server.parts.iter().filter(|(_, part)| part.is_rotten).map(|(id, _)| *id),
        );
        let (_, flagged) = self.server.check_inventory(&mut self.driver).await?;
        ensure!(rotten.iter().eq(&flagged), "{rotten:?} are rotten, but {flagged:?} are quarantined");
        if let Some(part) = self.server.parts.keys().find(|part| !rotten.contains(part)) {
            ensure!(
                self.server.report_bad(*part).await? == PartOutcome::Done,
                "the intact {part} counts as damaged"
            );
        }

        let (group, config) = (&mut *lock(&self.group), &self.server.config);
        let (known, reply) =
            (group.registration.as_ref().ok_or("the server does not register")?, &group.reply);
        let own = (config.address.as_str(), &config.rack, config.disk, reply.generation);
        ensure!(
            (known.address.as_str(), &known.rack, known.disk, known.generation) == own,
            "the leader has {known:?}"
        );
        group.damaged.retain(|part| rotten.contains(part));
        ensure!(
            group.damaged == rotten,
            "{rotten:?} are rotten, but the leader knows of {:?}",
            group.damaged
        );
        let is_complete = reply.revoked.iter().all(|name| group.learned.revoked.contains(name));
        ensure!(is_complete, "the server misses a revocation");
        let (count, due) = (group.heartbeats.len(), (WATCH_MS / reply.heartbeat_ms) as usize);
        ensure!(
            count.abs_diff(due) <= 2 && group.calls <= count + 4,
            "{count} heartbeats in {} calls, not {due}",
            group.calls
        );
        let expected = [
            space.total,
            space.free - RESERVED_BYTES,
            config.disk,
            reply.generation,
            reply.revoked.len() as u64,
        ];
        for sent in &group.heartbeats {
            let disk = sent.disks.first().ok_or("a heartbeat lacks the disk")?;
            let is_right =
                [disk.total, disk.free, disk.disk, sent.generation, sent.revoked_count] == expected;
            ensure!(
                is_right && (disk.damaged.is_empty() || group.is_moving_slots),
                "an idle server sends {sent:?}"
            );
        }
        self.durable_generation = reply.generation;
        Ok(())
    }

    /// The server stops if the cluster's format is too new, or the directory is not its own.
    async fn check_halt(&mut self) -> Checked {
        let (case, level) = (self.driver.below(5), u32::from(Level::TEST.get()));
        match case {
            0 => lock(&self.group).reply.level = level,
            1 => {
                // No heartbeat follows the registration.
                let reply = &mut lock(&self.group).reply;
                (reply.level, reply.heartbeat_ms) = (level, 60_000);
            }
            2 => self.server.config.server = ServerId(SERVER + 1),
            3 => self.server.config.cluster = Some(ClusterId(2)),
            _ => self.server.config.cluster = None,
        }
        if case > 0 {
            self.restart().await;
        }
        self.driver.sleep(PAUSE).await;
        let halted = self.driver.control.halted(self.server.node);
        ensure!(halted.is_some() == (case < 4), "in case {case}, the server's reason to halt is {halted:?}");
        Ok(())
    }
}
