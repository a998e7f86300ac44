//! A client reads damaged slices from modelled servers that fail, stall, recover and move.
//!
//! A read returns the right bytes whenever enough leaves are there, and does not wait for a server that it can do
//! without. It reports damage, and calls a slice lost only if no server's return would help.

use super::driver::{Driver, SLACK, drive, ms};
use super::peers::{PeerFault, PeerTraffic, Peers, Symptom};
use super::slices::{LEAF, ModelSlice, clip, draw_length};
use super::source::{BACKOFF_MAX, ModelSource};
use crate::{Checked, Trial, ensure, swarm};
use bytes::Bytes;
use mooseng_client::data::{DataError, SliceRange, SliceStore, SliceStoreConfig};
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::{PartId, ServerId};
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_net::proto::chunk::PartOutcome;
use mooseng_net::rpc::Code;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

const HEDGE_MAX: Duration = ms(8);
const READ_TIMEOUT: Duration = ms(60);
const READ_MAX: Duration = ms(1_000);

pub(super) fn play(trial: &mut Trial) -> Checked {
    let (mut driver, peers) = (Driver::new(trial), Peers::start(trial, 5, 5));
    let source = ModelSource::new(&mut driver, &peers);
    let config = SliceStoreConfig {
        hedge_min: ms(5),
        hedge_max: HEDGE_MAX,
        read_timeout: READ_TIMEOUT,
        read_max: READ_MAX,
        ..ModelSource::draw_config(&mut driver)
    };
    let store = SliceStore::new(&driver.env, config, source.clone());
    drive(trial, ReadTrial { driver, peers, source, store, reported: BTreeSet::new() }.run())
}

struct MappedSlice {
    model: ModelSlice,
    info: SliceInfo,
    is_intact: bool,
}

struct WantedRange {
    slice: Rc<MappedSlice>,
    offset: usize,
    length: usize,
}

impl WantedRange {
    fn bytes(&self) -> Bytes {
        clip(&self.slice.model.bytes, self.offset, self.length)
    }

    /// The part and the leaf in it, for each leaf that must come from a server.
    fn leaves(&self) -> Vec<(usize, usize)> {
        let (width, length) = (self.slice.model.parts[0].len().div_ceil(LEAF), self.bytes().len());
        let end = if length == 0 || self.slice.info.is_inline() {
            0
        } else {
            (self.offset + length).div_ceil(LEAF)
        };
        (self.offset / LEAF..end).map(|leaf| (leaf / width, leaf % width)).collect()
    }
}

/// The servers that have any fault during a read, and those of them that end up unable to serve.
#[derive(Default, Debug)]
struct FaultyServers {
    any: BTreeSet<u64>,
    down: BTreeSet<u64>,
}

struct ReadTrial {
    driver: Driver,
    peers: Peers,
    source: ModelSource,
    store: SliceStore,
    /// The parts whose servers have accepted a report.
    reported: BTreeSet<PartId>,
}

impl ReadTrial {
    async fn run(mut self) -> Checked {
        let weights = swarm(&mut self.driver.rng, [6, 1, 2, 2, 1, 1, 1]);
        let mut slices = [self.draw_slice(), self.draw_slice()];
        self.driver.sleep(SLACK).await;
        for _ in 0..16 {
            if self.driver.one_in(3) {
                slices[self.driver.below(2)] = self.draw_slice();
            }
            let count = [1, 2, 5, 70][self.driver.rng.weighted(&[80, 12, 8, 1])];
            let ranges: Vec<_> = (0..count).map(|_| self.draw_range(&slices, count)).collect();
            let is_calm = self.driver.one_in(4);
            let faulty = self.draw_faults(if is_calm { &[1] } else { &weights });
            self.read(&ranges, &faulty).await?;
            self.read_in_rounds().await?;
        }
        self.check_refreshes().await
    }

    /// Looks for a rare case: a damaged slice becomes readable only when some servers return and others fail.
    async fn read_in_rounds(&mut self) -> Checked {
        let class =
            self.driver.pick(&["copies=3", "copies=4", "ec=2+2", "ec=2+3"]).parse().expect("a valid class");
        let length = 3 * LEAF + draw_length(&mut self.driver, 2);
        let model = ModelSlice::new(&mut self.driver, class, length);
        let ranges = [WantedRange { slice: self.map(model, 400_000), offset: 0, length }];
        for _ in 0..20 {
            let faulty = self.draw_faults(&[2, 0, 1, 1]);
            let loses_part =
                ranges[0].slice.info.parts.iter().flatten().any(|server| faulty.down.contains(&server.0));
            if loses_part
                && self.is_readable(&ranges, &faulty.down)
                && !self.is_readable(&ranges, &(&faulty.any - &faulty.down))
            {
                return self.read(&ranges, &faulty).await;
            }
        }
        Ok(())
    }

    fn draw_slice(&mut self) -> Rc<MappedSlice> {
        let driver = &mut self.driver;
        let (leaves_max, damage_ppm) =
            (if driver.one_in(30) { 20 } else { 4 }, driver.pick(&[0, 150_000, 350_000]));
        let model = ModelSlice::draw(driver, leaves_max);
        self.map(model, damage_ppm)
    }

    fn map(&mut self, model: ModelSlice, damage_ppm: u32) -> Rc<MappedSlice> {
        let driver = &mut self.driver;
        let servers = self.peers.scatter(driver, &model, damage_ppm).into_iter();
        let parts = servers.map(|server| (!driver.rng.chance(damage_ppm / 4)).then_some(ServerId(server)));
        let mut info = SliceInfo::stored(model.id, model.class, model.bytes.len() as u32, parts.collect());
        if driver.one_in(20) {
            (info.parts, info.inline) = (Vec::new(), model.bytes.clone());
        }
        Rc::new(MappedSlice { model, info, is_intact: damage_ppm == 0 })
    }

    /// Very many ranges are short and in one slice, so that they fill a batch.
    fn draw_range(&mut self, slices: &[Rc<MappedSlice>], count: usize) -> WantedRange {
        let (driver, fills_batch) = (&mut self.driver, count > 64);
        let slice = driver.pick(if fills_batch { &slices[..1] } else { slices });
        let leaves = slice.model.bytes.len() / LEAF + 1;
        let (offset, length) = (draw_length(driver, leaves), draw_length(driver, leaves));
        let length = if fills_batch { 1 } else { driver.pick(&[length, length, u32::MAX as usize]) };
        WantedRange { slice, offset: driver.pick(&[0, offset]), length }
    }

    fn draw_faults(&mut self, weights: &[u32]) -> FaultyServers {
        let (driver, mut faulty) = (&mut self.driver, FaultyServers::default());
        if driver.one_in(8) {
            self.source.expire_capabilities();
        }
        self.peers.lock().faults.clear();
        self.peers.lock().refuses_reports = driver.one_in(4);
        // A read must survive two flips.
        let (turn, mut flips) = (driver.now() + ms(driver.pick(&[3, 20, 100])), 2);
        let source = &mut *self.source.lock();
        source.failures = driver.pick(&[0, 0, 1]);
        for listed in &mut source.listed {
            let server = listed.server.0;
            let error = Symptom::Error(driver.pick(&[Code::Unavailable, Code::Overloaded, Code::Denied]));
            let unknown = Symptom::Outcome(PartOutcome::Unspecified);
            let outage = PeerFault::new(
                driver.pick(&[error, error, unknown, Symptom::Silence, Symptom::Reset]),
                u32::MAX,
            );
            let fault = match driver.rng.weighted(weights) {
                0 => None,
                1 => Some(outage),
                2 => Some(PeerFault { period: Instant::ZERO..turn, ..outage }),
                3 => Some(PeerFault { period: turn..Instant::MAX, ..outage }),
                4 => Some(PeerFault::new(Symptom::DelayMs(driver.pick(&[2, 12, 40])), u32::MAX)),
                5 => {
                    let period = driver.pick(&[Instant::ZERO, turn])..Instant::MAX;
                    Some(PeerFault { symptom: Symptom::BitFlip, calls: std::mem::take(&mut flips), period })
                }
                _ => {
                    self.peers.listen(server);
                    (listed.address, listed.alive) = (self.peers.address(server), !driver.one_in(4));
                    None
                }
            };
            if fault.is_some() || !source.delivered.contains(listed) {
                faulty.any.insert(server);
            }
            if fault.as_ref().is_some_and(PeerFault::is_lasting_outage) {
                faulty.down.insert(server);
            }
            self.peers.lock().faults.extend(fault.map(|fault| (server, fault)));
        }
        faulty
    }

    fn is_readable(&self, ranges: &[WantedRange], without: &BTreeSet<u64>) -> bool {
        let peers = self.peers.lock();
        ranges.iter().all(|range| {
            let MappedSlice { model, info, .. } = &*range.slice;
            range.leaves().into_iter().all(|(wanted, leaf)| {
                model.is_decodable(wanted, |index| {
                    let server = info.parts[index].filter(|server| !without.contains(&server.0));
                    leaf * LEAF >= model.parts[index].len()
                        || server.is_some_and(|server| peers.has_leaf(server.0, model, index, leaf))
                })
            })
        })
    }

    async fn read(&mut self, ranges: &[WantedRange], faulty: &FaultyServers) -> Checked {
        let asked = ranges.iter().map(|range| SliceRange {
            info: &range.slice.info,
            offset: range.offset as u32,
            length: range.length as u32,
        });
        let (asked, began) = (Vec::from_iter(asked), self.driver.now());
        self.driver.log.step(|| format!("read {asked:?} with {faulty:?}: {:?}", self.peers.lock().faults));
        let result = self.store.read_many(&asked).await;
        let took = self.driver.now().since(began);
        match &result {
            Ok(read) => {
                ensure!(ranges.iter().map(WantedRange::bytes).eq(read.clone()), "a read returns wrong bytes")
            }
            Err(error @ DataError::TimedOut { .. }) => {
                ensure!(!self.is_readable(ranges, &faulty.down), "enough leaves are reachable, but {error}");
                ensure!(took >= READ_MAX && !faulty.down.is_empty(), "after {took:?}, {error}");
            }
            Err(error) => {
                ensure!(!self.is_readable(ranges, &BTreeSet::new()), "enough leaves exist, but {error}")
            }
        }
        // At worst, the leaves are read one by one, and each faulty server doubles the delay before the next is asked.
        let leaves: usize = ranges.iter().map(|range| range.leaves().len()).sum();
        let is_prompt = self.is_readable(ranges, &faulty.any);
        let leaf_max =
            if is_prompt { HEDGE_MAX * (1 << faulty.any.len()) } else { READ_MAX + READ_TIMEOUT * 10 };
        ensure!(took <= leaf_max * leaves as u32, "a read of {leaves} leaves takes {took:?}");
        self.driver.sleep(SLACK).await;
        let traffic = self.peers.take_traffic();
        if faulty.any.is_empty() && ranges.iter().all(|range| range.slice.is_intact) {
            ensure!(traffic.leaves_read == leaves, "{} leaves are read for {leaves}", traffic.leaves_read);
            ensure!(traffic.reports.is_empty(), "intact parts are reported: {:?}", traffic.reports);
        }
        if let [range] = ranges {
            self.check_reports(range, &traffic, faulty.any.is_empty() && result.is_ok())?;
        }
        if !self.peers.lock().refuses_reports {
            self.reported.extend(traffic.reports);
        }
        Ok(())
    }

    fn check_reports(&self, range: &WantedRange, traffic: &PeerTraffic, is_smooth: bool) -> Checked {
        let model = &range.slice.model;
        for part in (0..model.parts.len()).map(|index| model.part(index)) {
            // Other reads may end before they have looked at every reply.
            let is_seen_bad = is_smooth && model.class.is_copies() && traffic.served_bad.contains(&part);
            let resets =
                traffic.calls.iter().filter(|call| call.part == part && call.symptom == Some(Symptom::Reset));
            let is_unreadable = range.leaves().len() == 1 && resets.count() > 3;
            let is_reported = self.reported.contains(&part) || traffic.reports.contains(&part);
            ensure!(is_reported || !(is_seen_bad || is_unreadable), "the damage of {part} is not reported");
        }
        Ok(())
    }

    /// An idle store fetches the list of servers only periodically, and a dropped one not at all.
    async fn check_refreshes(self) -> Checked {
        let Self { driver, source, store, .. } = self;
        source.lock().requests = 0;
        driver.sleep(BACKOFF_MAX * 10).await;
        let requests = std::mem::take(&mut source.lock().requests);
        ensure!(requests <= 4, "an idle client fetches the list of servers {requests} times");
        drop(store);
        driver.sleep(ms(1_000)).await;
        ensure!(source.lock().requests == 0, "a dropped store fetches the list of servers");
        Ok(())
    }
}
