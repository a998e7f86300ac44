//! A chunk server rebuilds parts from modelled sources that are damaged or fail, while a leader deletes strays.
//!
//! A rebuild succeeds whenever enough sources have each leaf, stores the right bytes, blames only faulty sources and
//! keeps to the rate. A deletion spares exactly the parts that were rebuilt since its mark.

use super::driver::{Driver, SLACK, drive, ms};
use super::peers::{PeerFault, Peers, Symptom};
use super::server::*;
use super::slices::{LEAF, ModelSlice, part_id};
use crate::{Checked, Trial, ensure, swarm};
use futures::future::{join_all, join3};
use mooseng_chunk::ChunkServerConfig;
use mooseng_core::capability::{PartAccess, PartRight};
use mooseng_core::class::SLICE_BYTES_MAX;
use mooseng_core::env::timeout;
use mooseng_core::id::{PartId, ServerId};
use mooseng_core::limit;
use mooseng_core::random::Rng;
use mooseng_net::proto::chunk::*;
use mooseng_net::rpc::{CallError, Code};
use mooseng_sim_machine::Fault;
use std::collections::BTreeSet;
use std::num::NonZeroU16;
use std::time::Duration;

const BYTES_PER_MS: u64 = 500;
const SOURCE_TIMEOUT: Duration = ms(100);

pub(super) fn play(trial: &mut Trial) -> Checked {
    let (mut driver, peers) = (Driver::new(trial), Peers::start(trial, 5, 5));
    peers.lock().epoch = 1;
    let config = ChunkServerConfig {
        repair_bytes_per_second: BYTES_PER_MS * 1_000,
        rebuild_window_leaves: NonZeroU16::MIN.saturating_add(driver.pick(&[0, 1, 2, 255])),
        source_timeout: SOURCE_TIMEOUT,
        ..TestedServer::draw_config(&mut driver)
    };
    let server = TestedServer::install(trial, &driver, config);
    drive(trial, RebuildTrial { driver, peers, server, marks: Vec::new() }.run())
}

struct TakenMark {
    mark: Option<RebuildMark>,
    rebuilt_since: BTreeSet<PartId>,
    is_of_earlier_process: bool,
}

impl TakenMark {
    fn protects(&self, part: PartId) -> bool {
        let is_forgotten = limit::is_small("REMEMBERED_MAX") && self.rebuilt_since.len() > 1;
        self.is_of_earlier_process || is_forgotten || self.rebuilt_since.contains(&part)
    }
}

struct RebuildTrial {
    driver: Driver,
    peers: Peers,
    server: TestedServer,
    marks: Vec<TakenMark>,
}

async fn call(server: &TestedServer, request: &RebuildPartRequest) -> Result<RebuildPartReply, CallError> {
    server.client.rebuild(request, server.deadline()).await
}

impl RebuildTrial {
    async fn run(mut self) -> Checked {
        self.server.start(&self.driver).await;
        let weights = swarm(&mut self.driver.rng, [10, 5, 3, 2, 1, 1, 1]);
        let slices = [2, 4, 5].map(|leaves_max| ModelSlice::draw(&mut self.driver, leaves_max));
        let mut wanted = (&slices[0], 0);
        for _ in 0..24 {
            let (mark, _) = self.server.check_inventory(&mut self.driver).await?;
            self.marks.push(TakenMark { mark, rebuilt_since: BTreeSet::new(), is_of_earlier_process: false });
            if !self.driver.one_in(3) {
                let slice = self.driver.rng.pick(&slices);
                wanted = (slice, self.driver.below(slice.parts.len()));
            }
            let (slice, index) = wanted;
            match self.driver.rng.weighted(&weights) {
                0 => self.rebuild(slice, index).await?,
                1 => self.delete(slice.part(index)).await?,
                2 => self.race(slice, index).await?,
                3 => self.server.flip_bit(slice.part(index)).await?,
                4 => self.check_rate(slice, index).await?,
                5 => self.send_invalid(slice, index).await?,
                _ => {
                    self.server.stop(&mut self.driver).await;
                    self.server.start(&self.driver).await;
                    self.marks.iter_mut().for_each(|mark| mark.is_of_earlier_process = true);
                }
            }
            // The next rebuild need not wait for the rate.
            self.driver.sleep(ms(200)).await;
            ensure!(self.server.files(UPLOAD_FILES).await?.is_empty(), "a rebuild leaves its file behind");
        }
        self.check_order(&slices[0]).await?;
        self.rebuild_on_bad_disk().await
    }

    /// Stores the slice anew on healthy servers, and names all of them as sources.
    fn request(&mut self, slice: &ModelSlice, index: usize, damage_ppm: u32) -> RebuildPartRequest {
        self.peers.lock().parts.clear();
        self.peers.lock().faults.clear();
        self.peers.take_traffic();
        let servers = self.peers.scatter(&mut self.driver, slice, damage_ppm);
        let sources = servers.into_iter().zip(0..).map(|(server, index)| {
            let access = PartAccess { slice: slice.id, server: ServerId(server), right: PartRight::Read };
            let capability = self.peers.lock().capability(access);
            PartSource {
                index,
                address: self.peers.address(server).to_string(),
                server,
                process: server,
                capability,
            }
        });
        RebuildPartRequest {
            server: SERVER,
            slice: slice.id.raw(),
            index: index as u32,
            class: slice.class.to_raw(),
            slice_length: slice.bytes.len() as u32,
            sources: sources.collect(),
            ..Default::default()
        }
    }

    /// Removes sources and makes others fail. Returns, for each part, its server if that can be read.
    fn disturb(&mut self, request: &mut RebuildPartRequest) -> Vec<Option<u64>> {
        let (driver, mut readable) = (&mut self.driver, vec![None; request.sources.len()]);
        let beyond =
            PartSource { index: driver.pick(&[readable.len() as u32, 256]), ..request.sources[0].clone() };
        request.sources.retain(|source| {
            !driver.rng.chance(if source.index == request.index { 700_000 } else { 50_000 })
        });
        for source in &mut request.sources {
            let (server, outages) =
                (source.server, [Symptom::Silence, Symptom::Reset, Symptom::Error(Code::Overloaded)]);
            let mut fault = None;
            match driver.below(20) {
                0 | 1 => fault = Some(PeerFault::new(driver.pick(&outages), u32::MAX)),
                2 => fault = Some(PeerFault::new(Symptom::Reset, 1)),
                3 => fault = Some(PeerFault::new(Symptom::DelayMs(60), u32::MAX)),
                4 => {
                    source.server = driver.pick(&[0, SERVER]);
                    source.process = source.server;
                }
                _ => {}
            }
            let is_down = source.server == SERVER || fault.as_ref().is_some_and(PeerFault::is_lasting_outage);
            readable[source.index as usize] = (!is_down).then_some(server);
            self.peers.lock().faults.extend(fault.map(|fault| (server, fault)));
        }
        let again = request.sources.first().cloned();
        request.sources.extend([Some(beyond), again, Some(PartSource::default())].into_iter().flatten());
        driver.rng.shuffle(&mut request.sources);
        readable
    }

    async fn rebuild(&mut self, slice: &ModelSlice, index: usize) -> Checked {
        let (part, damage_ppm) = (slice.part(index), self.driver.pick(&[0, 150_000, 300_000]));
        let mut request = self.request(slice, index, damage_ppm);
        let readable = self.disturb(&mut request);
        self.driver.log.step(|| {
            format!("rebuild {part} of {} from {readable:?}: {:?}", slice.class, self.peers.lock().faults)
        });
        let reply = call(&self.server, &request).await.map_err(needless)?;
        self.driver.sleep(SLACK).await;
        let (traffic, leaves) = (self.peers.take_traffic(), slice.parts[index].len().div_ceil(LEAF));
        let has_leaf = |at: usize, leaf| {
            readable[at].is_some_and(|server| self.peers.lock().has_leaf(server, slice, at, leaf))
        };
        for (at, server) in readable.iter().enumerate() {
            let (source, is_blamed) = (slice.part(at), reply.failed.contains(&(at as u32)));
            let symptoms = Vec::from_iter(
                traffic.calls.iter().filter(|call| call.part == source).map(|call| call.symptom),
            );
            let has_failed =
                traffic.served_bad.contains(&source) || (server.is_none() && !symptoms.is_empty());
            let is_sound = (0..leaves).all(|leaf| has_leaf(at, leaf));
            ensure!(
                if is_blamed { !is_sound } else { !has_failed },
                "{source} is misjudged: {:?} failed",
                reply.failed
            );
            ensure!(
                readable[at].is_some() || symptoms.len() <= 2,
                "the unreadable {source} is tried again and again"
            );
            ensure!(
                readable[at].is_some() || !symptoms.contains(&None),
                "{source} is read from the wrong server"
            );
            let is_unreadable = symptoms == [Some(Symptom::Reset); 2];
            ensure!(
                !is_unreadable || traffic.reports.contains(&source),
                "the unreadable {source} is not reported"
            );
        }
        let is_stored = self.server.parts.get(&part).is_some_and(|held| !held.is_rotten);
        let sources = if readable[index].is_some() { 1 } else { usize::from(slice.class.data()) };
        let (read, read_max) = (traffic.leaves_read, if is_stored { 0 } else { sources * leaves });
        ensure!(read <= read_max || !reply.failed.is_empty(), "a rebuild reads {read} leaves for {leaves}");
        let is_possible =
            is_stored || (0..leaves).all(|leaf| slice.is_decodable(index, |at| has_leaf(at, leaf)));
        if reply.outcome() == PartOutcome::TooFewSources && !is_possible {
            return Ok(());
        }
        self.on_rebuilt(slice, index, reply).await
    }

    async fn on_rebuilt(&mut self, slice: &ModelSlice, index: usize, reply: RebuildPartReply) -> Checked {
        let part = slice.part(index);
        ensure!(reply.outcome() == PartOutcome::Done, "{part} can be rebuilt, but: {reply:?}");
        for mark in &mut self.marks {
            mark.rebuilt_since.insert(part);
        }
        self.server.on_sealed(part, slice.parts[index].clone(), &reply.root, reply.incarnation)?;
        self.server.check_read(whole(part)).await
    }

    async fn delete(&mut self, part: PartId) -> Checked {
        let (driver, parts) = (&mut self.driver, &mut self.server.parts);
        let mark = self.marks.iter().rev().nth(driver.pick(&[0, 1, 2, 3, 5, 8, usize::MAX]));
        let mut names =
            Vec::from_iter(parts.keys().copied().filter(|other| *other != part && driver.one_in(2)));
        names.insert(driver.below(names.len() + 1), part);
        let (mut targets, mut expected) = (Vec::new(), Vec::new());
        for part in names {
            let held = parts.get(&part).map(|held| held.incarnation);
            let incarnation = driver.pick(&[0, 1, held.unwrap_or(0), held.unwrap_or(0)]);
            targets.push((part, incarnation));
            expected.push(
                if mark.is_some_and(|mark| mark.protects(part)) || (held.is_some() && incarnation == 1) {
                    PartOutcome::Conflict
                } else {
                    parts.remove(&part).map_or(PartOutcome::Absent, |_| PartOutcome::Done)
                },
            );
        }
        let request = deletion(&targets, mark.and_then(|mark| mark.mark));
        driver.log.step(|| format!("{request:?}"));
        let found = self.server.delete(&request).await.map_err(needless)?;
        ensure!(found == expected, "deleting {targets:?} returns {found:?}, not {expected:?}");
        Ok(())
    }

    /// However a rebuild interleaves with reports and with deletions under an older mark, the part is there afterwards.
    async fn race(&mut self, slice: &ModelSlice, index: usize) -> Checked {
        let (part, request) = (slice.part(index), self.request(slice, index, 0));
        let (driver, server) = (&mut self.driver, &self.server);
        driver.log.step(|| format!("race to rebuild and delete {part}"));
        let factor = driver.pick(&[1, 10]);
        driver.apply(Fault::DiskSlow { node: HOST.to_owned(), factor, for_ms: Some(20) });
        // The other parts do not exist. They only take locks.
        let mut targets = [part, slice.part(9), part_id(1, 0), part_id(2, 0)].map(|part| (part, 0));
        let deletions = Vec::from_iter((0..driver.pick(&[1, 3])).map(|_| {
            driver.rng.shuffle(&mut targets);
            deletion(&targets, self.marks.last().and_then(|mark| mark.mark))
        }));
        let deleting = join_all(deletions.iter().map(|request| racing(driver, true, server.delete(request))));
        let reporting =
            join_all(targets[..2].iter().map(|(part, _)| racing(driver, true, server.report_bad(*part))));
        let (rebuilt, deleted, reported) =
            join3(racing(driver, false, call(server, &request)), deleting, reporting).await;
        deleted.into_iter().flatten().try_for_each(|result| result.map(drop).map_err(needless))?;
        reported.into_iter().flatten().try_for_each(|result| result.map(drop))?;
        self.driver.sleep(SLACK).await;
        self.server.parts.remove(&part);
        self.on_rebuilt(slice, index, rebuilt.ok_or("a rebuild hangs")?.map_err(needless)?).await
    }

    /// Each rebuild delays the next by the length of its slice plus 16 KiB. Idle time and cancelled waits do not count.
    async fn check_rate(&mut self, slice: &ModelSlice, index: usize) -> Checked {
        let (request, began) = (self.request(slice, index, 0), self.driver.now());
        self.driver.log.step(|| format!("rebuild {} three times", slice.part(index)));
        let first = call(&self.server, &request).await;
        let _ = timeout(&self.driver.env, ms(1), call(&self.server, &request)).await;
        let others = join_all([&request; 2].map(|request| call(&self.server, request))).await;
        let (took, due) =
            (self.driver.now().since(began), ms(2 * (slice.bytes.len() as u64 + 16_384) / BYTES_PER_MS));
        ensure!((due..due + SLACK).contains(&took), "three rebuilds take {took:?}, not {due:?}");
        for reply in others.into_iter().chain([first]) {
            self.on_rebuilt(slice, index, reply.map_err(needless)?).await?;
        }
        Ok(())
    }

    /// Waiting rebuilds start by urgency, then by arrival. One that gives up is busy, and delays no other.
    async fn check_order(&mut self, slice: &ModelSlice) -> Checked {
        const TURN_MS: u64 = 200;
        // Without sources, a rebuild ends early in its turn and stores nothing.
        let request = RebuildPartRequest {
            server: SERVER,
            slice: part_id(1, 0).slice.raw(),
            class: slice.class.to_raw(),
            slice_length: (TURN_MS * BYTES_PER_MS - 16_384) as u32,
            ..Default::default()
        };
        let waiters: [(u32, u32); 4] =
            std::array::from_fn(|_| (self.driver.pick(&[0, 1, 4_000]), self.driver.pick(&[0, 30, 5_000])));
        let (driver, server, began) = (&self.driver, &self.server, self.driver.now());
        driver.log.step(|| format!("queue rebuilds with these urgencies and waits: {waiters:?}"));
        call(server, &request).await.map_err(needless)?;
        let (mut calls, mut expected) = (Vec::new(), Vec::new());
        for (at, (urgency, wait_ms_max)) in waiters.into_iter().enumerate() {
            let request = RebuildPartRequest { urgency, wait_ms_max, ..request.clone() };
            calls.push(async move {
                driver.sleep(SLACK * at as u32).await;
                let outcome = call(server, &request).await.ok().map(|reply| reply.outcome());
                (outcome, driver.now().since(began).as_millis() as u64 / TURN_MS)
            });
            let turn = (0..waiters.len())
                .filter(|&other| waiters[other].1 != 30 && (waiters[other].0, other) <= (urgency, at))
                .count();
            expected.push(match wait_ms_max {
                30 => (Some(PartOutcome::Busy), 0),
                _ => (Some(PartOutcome::TooFewSources), turn as u64),
            });
        }
        let found = join_all(calls).await;
        ensure!(found == expected, "{waiters:?} end in the turns {found:?}, not {expected:?}");
        Ok(())
    }

    async fn send_invalid(&mut self, slice: &ModelSlice, index: usize) -> Checked {
        let (mut request, mut expected) = (self.request(slice, index, 0), Code::Invalid);
        match self.driver.below(4) {
            0 => (request.server, expected) = (SERVER + 1, Code::NotHere),
            1 => request.index = slice.parts.len() as u32,
            2 => request.slice_length = SLICE_BYTES_MAX + 1,
            _ => request.class = 0,
        }
        let found = call(&self.server, &request).await.map_err(code);
        ensure!(found == Err(expected), "{request:?} returns {found:?}");
        Ok(())
    }

    /// A rebuild reports success only for a part that reads back right.
    async fn rebuild_on_bad_disk(&mut self) -> Checked {
        let (slice, node) = (ModelSlice::draw(&mut self.driver, 4), HOST.to_owned());
        let mut request = self.request(&slice, 0, 0);
        match self.driver.below(4) {
            0 => self.driver.apply(Fault::DiskFull { node, free_bytes: 4_096, for_ms: None }),
            // The longest slice is valid, though no source has it.
            1 => request.slice_length = SLICE_BYTES_MAX,
            _ => self.driver.apply(Fault::MisdirectedWrite { node, prefix: "store/".to_owned() }),
        }
        let reply = call(&self.server, &request).await.map_err(needless)?;
        if reply.outcome() == PartOutcome::Done { self.on_rebuilt(&slice, 0, reply).await } else { Ok(()) }
    }
}
