//! A client writes slices to modelled servers that are full, draining, dead or failing.
//!
//! A write stores as many parts as it can, on the best servers, and names only durable ones. It fails only if it must,
//! with the right error at the right time. Writes and reads avoid a server for a while after it has failed.

use super::driver::{Driver, SLACK, drive, ms};
use super::peers::{PeerCall, PeerFault, Peers, Symptom};
use super::slices::{LEAF, ModelSlice, draw_class, draw_length};
use super::source::{BACKOFF_MAX, ModelSource};
use crate::{Checked, Trial, ensure, swarm};
use mooseng_client::ClientError;
use mooseng_client::data::{DataError, ListedServer, SliceRange, SliceStore, SliceStoreConfig};
use mooseng_core::class::StorageClass;
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::ServerId;
use mooseng_core::namespace::Refusal;
use mooseng_core::placement::{Candidate, Placer, host_of};
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_net::proto::chunk::PartOutcome;
use mooseng_net::rpc::Code;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

const CALL_TIMEOUT: Duration = ms(30);
const WRITE_MAX: Duration = ms(450);
const FREE_MIN: u64 = 64 << 20;
const FULL: Symptom = Symptom::Outcome(PartOutcome::NoSpace);
/// After one of these, the same server gets the part once more.
const RESENT: [Symptom; 3] = [Symptom::BitFlip, Symptom::Outcome(PartOutcome::Incomplete), Symptom::Reset];

type Servers = BTreeSet<u64>;

pub(super) fn play(trial: &mut Trial) -> Checked {
    let mut driver = Driver::new(trial);
    let (count, shares_hosts) = (driver.rng.between(2, 7), driver.one_in(4));
    let peers = Peers::start(trial, count, if shares_hosts { 2 } else { count });
    let source = ModelSource::new(&mut driver, &peers);
    let config = SliceStoreConfig {
        put_bytes_max: LEAF * driver.pick(&[1, 2, 16]),
        put_timeout: CALL_TIMEOUT,
        read_timeout: CALL_TIMEOUT,
        write_max: WRITE_MAX,
        read_max: CALL_TIMEOUT,
        // Without hedged reads, the client sees the result of every call.
        hedge_min: WRITE_MAX,
        hedge_max: WRITE_MAX,
        ..ModelSource::draw_config(&mut driver)
    };
    let (table_age, store) = (config.table_age, SliceStore::new(&driver.env, config, source.clone()));
    let (faults, suspects) = Default::default();
    drive(trial, WriteTrial { driver, peers, source, store, table_age, shares_hosts, faults, suspects }.run())
}

/// Bounds on a server's consecutive failures, and on the time until which the client avoids it.
#[derive(Default)]
struct SuspectServer {
    failures: Range<u32>,
    until: Range<Instant>,
}

struct WriteTrial {
    driver: Driver,
    peers: Peers,
    source: ModelSource,
    store: SliceStore,
    table_age: Duration,
    shares_hosts: bool,
    /// As at the start of the operation.
    faults: BTreeMap<u64, PeerFault>,
    suspects: BTreeMap<u64, SuspectServer>,
}

fn has_space(listed: &ListedServer) -> bool {
    listed.total == 0 || listed.free >= FREE_MIN
}

impl WriteTrial {
    async fn run(mut self) -> Checked {
        let changes = swarm(&mut self.driver.rng, [6, 1, 1, 1, 1]);
        let faults = swarm(&mut self.driver.rng, [12, 1, 1, 2, 1]);
        let first = self.write_to_new_servers().await?;
        for _ in 0..16 {
            if self.driver.one_in(3) {
                self.change_list(&changes).await?;
            }
            self.prepare(&faults).await;
            if let Some(info) = self.write().await?.filter(|info| info.class.is_copies() && info.length > 0) {
                self.prepare(&faults[..2]).await;
                self.read(&info).await?;
            }
        }
        self.change_list(&[1]).await?;
        self.check_refusal(&first).await
    }

    /// A write waits for servers that the client has not heard of yet.
    async fn write_to_new_servers(&mut self) -> Checked<SliceInfo> {
        let late = self.source.lock().listed.split_off(self.driver.below(2));
        self.driver.sleep(SLACK).await;
        self.source.lock().listed.extend(late);
        let slice = ModelSlice::new(&mut self.driver, StorageClass::default(), 1);
        ensure!(!self.store.is_full(slice.class.into()), "a lack of servers counts as a lack of space");
        let result = self.store.write_slice(slice.id, slice.class.into(), slice.bytes).await;
        self.observe_calls().await;
        result.map_err(|error| format!("new servers are listed, but {error}"))
    }

    async fn change_list(&mut self, weights: &[u32]) -> Checked {
        for listed in &mut self.source.lock().listed {
            (listed.total, listed.free) =
                (self.driver.pick(&[1 << 38, 1 << 40]), self.driver.pick(&[FREE_MIN, 1 << 37]));
            (listed.alive, listed.draining) = (true, false);
            for _ in 0..2 {
                match self.driver.rng.weighted(weights) {
                    0 => {}
                    1 => listed.alive = false,
                    2 => listed.draining = true,
                    3 => listed.free = self.driver.pick(&[0, FREE_MIN - 1]),
                    _ => (listed.total, listed.free) = (0, 0),
                }
            }
        }
        // A client that finds the cluster full asks for a new list.
        let is_urgent = self.driver.one_in(2) && self.store.is_full(StorageClass::default().into());
        self.driver
            .sleep(BACKOFF_MAX + SLACK + if is_urgent { Duration::ZERO } else { self.table_age })
            .await;
        let source = self.source.lock();
        self.driver.log.step(|| format!("list {:?}", source.listed));
        ensure!(source.delivered == source.listed, "the list of servers is not refreshed");
        Ok(())
    }

    /// Draws faults, and waits until the model knows which servers the client avoids.
    async fn prepare(&mut self, weights: &[u32]) {
        let driver = &mut self.driver;
        self.faults.clear();
        for server in 1..=self.peers.count {
            let error = Symptom::Error(driver.pick(&[Code::Unavailable, Code::Overloaded]));
            let symptom = match driver.rng.weighted(weights) {
                0 => continue,
                1 => driver.pick(&[error, Symptom::Silence, Symptom::Outcome(PartOutcome::Conflict)]),
                2 => FULL,
                // A reset would hit all servers of a host.
                3 => driver.pick(&RESENT[..if self.shares_hosts { 2 } else { 3 }]),
                _ => Symptom::DelayMs(2),
            };
            let calls = if symptom == FULL { u32::MAX } else { driver.pick(&[1, u32::MAX]) };
            self.faults.insert(server, PeerFault::new(symptom, calls));
        }
        self.peers.lock().faults = self.faults.clone();
        if driver.one_in(4) {
            self.source.expire_capabilities();
        }
        let mut start = driver.now() + ms(driver.pick(&[0, 0, 300, 700]));
        while let Some(suspect) = self.suspects.values().find(|suspect| suspect.until.contains(&start)) {
            start = suspect.until.end;
        }
        driver.env.clock().sleep_until(start).await;
    }

    /// Returns the calls of the last operation, and updates the suspects.
    async fn observe_calls(&mut self) -> Vec<PeerCall> {
        self.driver.sleep(SLACK).await;
        let calls = self.peers.take_traffic().calls;
        let avoided = |failures: u32| ms(250 << failures.min(6));
        for server in 1..=self.peers.count {
            let own: Vec<_> = calls.iter().filter(|call| call.server == server).collect();
            let Some(last) = own.last().filter(|last| last.symptom != Some(FULL)) else { continue };
            if last.symptom.is_none() && self.peers.lock().parts.contains_key(&(server, last.part)) {
                self.suspects.remove(&server);
                continue;
            }
            let SuspectServer { failures, until } = self.suspects.entry(server).or_default();
            *failures = failures.start + 1..failures.end + own.len() as u32;
            *until = last.at + avoided(failures.start) - SLACK
                ..last.at + avoided(failures.end) + CALL_TIMEOUT + SLACK;
        }
        calls
    }

    fn servers(&self, keeps: impl Fn(&ListedServer) -> bool) -> Servers {
        self.source
            .lock()
            .listed
            .iter()
            .filter(|listed| keeps(listed))
            .map(|listed| listed.server.0)
            .collect()
    }

    fn faulty(&self, keeps: impl Fn(&PeerFault) -> bool) -> Servers {
        self.faults.iter().filter(|(_, fault)| keeps(fault)).map(|(server, _)| *server).collect()
    }

    fn healthy(&self) -> Servers {
        let is_over = |suspect: &SuspectServer| suspect.until.end <= self.driver.now();
        self.servers(|listed| listed.alive && self.suspects.get(&listed.server.0).is_none_or(is_over))
    }

    /// Draining servers, and then unhealthy ones, get parts only if there are too few others.
    fn preferred(&self, parts: usize) -> Servers {
        let tiers = [self.staying(), &self.healthy() & &self.servers(has_space)];
        tiers.into_iter().find(|tier| tier.len() >= parts).unwrap_or(self.servers(has_space))
    }

    fn staying(&self) -> Servers {
        &self.healthy() & &self.servers(|listed| has_space(listed) && !listed.draining)
    }

    async fn write(&mut self) -> Checked<Option<SliceInfo>> {
        let class = draw_class(&mut self.driver);
        let coded = if self.driver.one_in(24) { (usize::from(class.data()) << 16) - LEAF } else { 0 };
        let length = coded + draw_length(&mut self.driver, 3);
        let slice = ModelSlice::new(&mut self.driver, class.for_length(length as u32), length);
        let (parts, needed) = (slice.parts.len(), usize::from(slice.class.parts_to_commit()));
        let (preferred, with_space, began) =
            (self.preferred(parts), self.servers(has_space), self.driver.now());
        let staying = self.staying();
        let is_full = with_space.len() < needed.min(self.peers.count as usize);
        ensure!(
            self.store.is_full(slice.class.into()) == is_full,
            "is_full is wrong for {with_space:?} and {class}"
        );
        self.driver
            .log
            .step(|| format!("write {length} bytes as {class} to {preferred:?} with {:?}", self.faults));
        let result = self.store.write_slice(slice.id, class.into(), slice.bytes.clone()).await;
        let took = self.driver.now().since(began);
        let calls = self.observe_calls().await;
        let called: Servers = calls.iter().map(|call| call.server).collect();
        ensure!(called.is_subset(&with_space), "a full server is among {called:?}");
        // Each stored part begins the wait anew.
        let stored =
            calls.iter().filter(|call| self.peers.lock().parts.contains_key(&(call.server, call.part)));
        let last_calls = BTreeMap::from_iter(stored.map(|call| (call.server, call.at)));
        let marks = BTreeSet::from_iter(last_calls.into_values().chain([began, began + took]));
        for (earlier, later) in marks.iter().zip(marks.iter().skip(1)) {
            let waited = later.since(*earlier);
            ensure!(waited < WRITE_MAX * 2, "a write stores no part for {waited:?}");
        }
        let accepting = &preferred
            - &self.faulty(|fault| match fault.symptom {
                Symptom::DelayMs(_) => false,
                symptom => fault.calls > 1 || !RESENT.contains(&symptom),
            });
        let info = match result {
            Ok(info) => info,
            Err(error) if accepting.len() >= needed => {
                return Err(format!("{accepting:?} accept parts, but {error}"));
            }
            Err(error) => return self.check_error(&slice, &error, took).map(|()| None),
        };
        let used = self.check_parts(&slice, &info)?;
        let count = parts.min(accepting.len());
        if accepting.len() >= needed && self.may_wait(&slice, Vec::new(), &preferred, &accepting) {
            // Each round has its own preferences, and only the best servers are among them every time.
            let sure = &accepting & &staying;
            ensure!(used.len() >= parts.min(sure.len()), "{sure:?} accept parts, but only {used:?} have one");
        } else if accepting.len() >= needed {
            ensure!(called.is_subset(&preferred), "{called:?} get parts, but {preferred:?} are preferred");
            ensure!(used.len() == count, "{accepting:?} accept parts, but only {used:?} have one");
            // With shared hosts, the order of the failures matters.
            let best = Servers::from_iter(self.place(&slice, &[], &accepting).into_iter().take(count));
            ensure!(
                used == best || (self.shares_hosts && called != used),
                "parts are on {used:?}, not on {best:?}"
            );
        }
        Ok(Some(info))
    }

    /// Could a part wait for a late server in an emptier rack or host, after the `held` ones have got theirs?
    /// That depends on the order of the failures, so this tries each.
    fn may_wait(&self, slice: &ModelSlice, held: Vec<u64>, usable: &Servers, accepting: &Servers) -> bool {
        let late = &self.servers(|listed| listed.alive && !listed.draining && has_space(listed)) - usable;
        let mut placed = held.clone();
        for next in self.place(slice, &held, usable).into_iter().take(slice.parts.len() - held.len()) {
            if late.iter().any(|server| self.crowding(*server, &placed) < self.crowding(next, &placed)) {
                return true;
            }
            placed.push(next);
        }
        placed.iter().filter(|server| !accepting.contains(server)).any(|failed| {
            let others = placed.iter().copied().filter(|server| server != failed).collect();
            self.may_wait(slice, others, &(usable - &Servers::from([*failed])), accepting)
        })
    }

    /// How many of the `others` share the server's rack, and how many its host.
    fn crowding(&self, server: u64, others: &[u64]) -> [usize; 2] {
        let source = self.source.lock();
        let listed = |server: u64| source.listed.iter().find(|listed| listed.server.0 == server);
        let sharing = |domain: fn(&ListedServer) -> &str| {
            others.iter().filter(|other| listed(**other).map(domain) == listed(server).map(domain)).count()
        };
        [sharing(|listed| &listed.rack), sharing(|listed| host_of(listed.address.as_str()))]
    }

    /// Where the leader would place further parts of the slice.
    fn place(&self, slice: &ModelSlice, held: &[u64], usable: &Servers) -> Vec<u64> {
        let held = Vec::from_iter(held.iter().copied().map(ServerId));
        let listed = &self.source.lock().listed;
        let largest = listed.iter().map(|listed| listed.total).fold(1, u64::max);
        let candidates = listed.iter().map(|listed| Candidate {
            server: listed.server,
            rack: listed.rack.clone(),
            host: host_of(listed.address.as_str()).into(),
            weight: if listed.total > 0 { listed.total } else { largest },
        });
        Placer::new(candidates)
            .place(slice.id, &held, |disk| usable.contains(&disk.server.0))
            .map(|id| id.0)
            .collect()
    }

    fn check_parts(&self, slice: &ModelSlice, info: &SliceInfo) -> Checked<Servers> {
        let shape = (info.slice, info.class, info.length as usize, info.parts.len());
        ensure!(
            shape == (slice.id, slice.class, slice.bytes.len(), slice.parts.len()),
            "a write returns {info:?}"
        );
        let (peers, mut used) = (self.peers.lock(), Servers::new());
        for (index, server) in info.parts.iter().enumerate() {
            let Some(server) = server else { continue };
            let held = peers.parts.get(&(server.0, slice.part(index)));
            ensure!(
                held.is_some_and(|held| held.bytes == slice.parts[index]),
                "part {index} of {info:?} is not stored"
            );
            ensure!(used.insert(server.0), "two parts of {info:?} share a server");
        }
        ensure!(used.len() >= slice.class.parts_to_commit().into(), "{info:?} has too few parts");
        Ok(used)
    }

    fn check_error(&self, slice: &ModelSlice, error: &DataError, took: Duration) -> Checked {
        let (listed, needed) = (self.servers(has_space), usize::from(slice.class.parts_to_commit()));
        let with_space = &listed - &self.faulty(|fault| fault.symptom == FULL);
        let working = &listed - &self.faulty(PeerFault::is_lasting_outage);
        // Servers that the list wrongly shows with space keep the less preferred ones from being tried.
        let is_misled = with_space != listed && listed.len() > slice.parts.len();
        ensure!(working.len() < needed || is_misled, "{working:?} work, but {error}");
        let is_right = match error {
            DataError::TimedOut { .. } => with_space.len() >= needed && took >= WRITE_MAX,
            DataError::NoSpace { .. } if with_space.len() >= needed => is_misled,
            // Missing servers may appear, but full disks fail the write at once.
            DataError::NoSpace { .. } if with_space.len() == self.peers.count as usize => took >= WRITE_MAX,
            DataError::NoSpace { .. } => took < WRITE_MAX || working != with_space,
            _ => false,
        };
        ensure!(is_right, "{with_space:?} have space, and after {took:?}, {error}");
        Ok(())
    }

    /// A read begins at a healthy copy, if possible in the client's rack. Short ranges there share a call.
    async fn read(&mut self, info: &SliceInfo) -> Checked {
        let (healthy, near) = (self.healthy(), self.servers(|listed| &*listed.rack == "near"));
        let rank = |server: u64| (healthy.contains(&server), near.contains(&server));
        let best = info.parts.iter().flatten().map(|server| rank(server.0)).max().unwrap_or_default();
        let is_batch =
            best.0 && self.faults.is_empty() && self.peers.lock().epoch == 0 && self.driver.one_in(2);
        let ranges = vec![SliceRange { info, offset: 0, length: 1 }; 1 + usize::from(is_batch)];
        self.driver.log.step(|| format!("read {ranges:?} with {:?}", self.faults));
        let result = self.store.read_many(&ranges).await;
        let calls = self.observe_calls().await;
        ensure!(rank(calls[0].server) == best, "{healthy:?} are healthy and {near:?} near, but: {calls:?}");
        ensure!(calls[0].symptom.is_some() || (result.is_ok() && calls.len() == 1), "a read needs {calls:?}");
        Ok(())
    }

    /// A final refusal of a capability ends an operation. After any other, the client keeps trying.
    async fn check_refusal(&mut self, info: &SliceInfo) -> Checked {
        if !self.source.expire_capabilities() {
            return Ok(());
        }
        let (denied, ended) = (Some(Refusal::AccessDenied), Some(Refusal::NotPending));
        let (reply, of_write, of_read) = self.driver.pick(&[
            (Err(ClientError::Denied { what: String::new() }), denied, denied),
            (Err(ClientError::SessionLost), ended, None),
            (Ok(None), ended, None),
            (Err(ClientError::NotReached { last: String::new() }), None, None),
            (Err(ClientError::TimedOut { last: String::new() }), None, None),
        ]);
        self.source.lock().refusal = Some(reply.clone());
        let slice = ModelSlice::new(&mut self.driver, info.class, 1);
        let written = self.store.write_slice(slice.id, slice.class.into(), slice.bytes).await;
        for (error, expected) in
            [(written.err(), of_write), (self.store.read(info, 0, 1).await.err(), of_read)]
        {
            let is_right = match error {
                Some(DataError::Refused { refusal, .. }) => expected == Some(refusal),
                Some(DataError::TimedOut { .. }) => expected.is_none(),
                _ => false,
            };
            ensure!(is_right, "the leader replies {reply:?}, and the error is {error:?}");
        }
        Ok(())
    }
}
