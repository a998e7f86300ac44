//! Drives a journal through appends, releases and restarts.
//!
//! Each recovery is checked twice. It must return exactly what the files contain ([`JournalImage`]). And unless the
//! disk was damaged, that must be what the journal acknowledged ([`JournalModel`]).

use super::host::{Damage, Host, IDLE};
use super::journal_image::{DATA_BYTES, JournalImage, Verdict};
use crate::{Checked, Trial, ensure, swarm};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use mooseng_core::random::Rng;
use mooseng_sim_machine::OperationKind;
use mooseng_sim_plan::NodeName;
use mooseng_storage::{Journal, JournalConfig, JournalRecord, Position, StorageError, StreamId};
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

const DIRECTORY: &str = "data/journal";
const RECORD_HEADER_BYTES: usize = 16;

pub(super) fn play(trial: &mut Trial) -> Checked {
    let mut host = Host::new(trial, NodeName::Server(1), DIRECTORY);
    let mut config = draw_config(&mut host);
    for exists in [false, true] {
        let config = config.clone();
        let format = |env| async move { Journal::format(&env, DIRECTORY, &config).await };
        let formatted = host.sim.run_process(host.node, IDLE, format).ok_or("formatting never ends")?;
        ensure!(formatted.is_err() == exists, "formatting returned {formatted:?}");
        host.stop()?;
    }
    let (weights, damage_ppm) = (swarm(host.rng, [12, 5, 1, 1, 2]), *host.rng.pick(&[0, 150_000, 400_000]));
    let (mut model, streams) = (JournalModel::default(), host.rng.between(1, 3));
    host.incarnations(16, |host| {
        if host.one_in(8) {
            config = draw_config(host);
        }
        while host.rng.chance(damage_ppm) {
            damage(host, &mut model);
        }
        let Some(journal) = open(host, &config, &mut model)? else { return Ok(()) };
        let (replies, config) = (VecDeque::new(), config.clone());
        JournalDriver { host, model: &mut model, journal, config, streams, replies, unneeded_below: 0 }
            .run(&weights)
    })
}

fn draw_config(host: &mut Host<'_>) -> JournalConfig {
    JournalConfig {
        segment_bytes: *host.rng.pick(&[8 << 10, 8 << 10, 12 << 10, 24 << 10]),
        batch_bytes_max: *host.rng.pick(&[1, 2_000, 1 << 20]),
        sector_bytes: *host.rng.pick(&[512, 512, 1_024, 4_096]),
    }
}

fn damage(host: &mut Host<'_>, model: &mut JournalModel) {
    let (files, kind) = (host.files(), Damage::draw(host.rng));
    let mut newest_first = files.iter().rev().filter(|(_, file)| !file.bytes.is_empty());
    if let Some((path, file)) = newest_first.nth(host.up_to(&[2, files.len()])) {
        host.damage(path, file, kind, 0);
        model.is_damaged = true;
        model.is_erased |= matches!(kind, Damage::Zero | Damage::Misplace | Damage::Remove);
    }
}

/// Opens the journal and checks the recovery. `None` if it rightly fails.
fn open(host: &mut Host<'_>, config: &JournalConfig, model: &mut JournalModel) -> Checked<Option<Journal>> {
    let changes = |host: &Host<'_>| host.count(OperationKind::Write) + host.count(OperationKind::Names);
    let (image, changes_before) = (JournalImage::read(&host.files()), changes(host));
    let (env, config, refuses) = (host.env(), config.clone(), host.one_in(16));
    host.log.step(|| format!("open with {config:?}: the log ends at {}, {:?}", image.end, image.tail));
    let verdict = if refuses { Err(StorageError::Stopped { why: "refused".into() }) } else { Ok(()) };
    let mut task =
        host.spawn(async move { Journal::open_checked(&env, DIRECTORY, config, |_| verdict).await });
    let mut opened = host.wait(&mut task)?;
    if opened.is_none() {
        let is_tidy = JournalImage::read(&host.files()).segments.range(..image.first).next().is_none();
        ensure!(host.is_full && (is_tidy || model.is_damaged), "opening waits for space needlessly");
        host.set_full(false);
        opened = host.wait(&mut task)?;
    }
    let opened = opened.ok_or("opening never ends")?;
    if refuses || (model.is_damaged && image.segments.values().all(Option::is_none)) {
        ensure!(opened.is_err() && changes(host) == changes_before, "opening must fail and change nothing");
        let is_absent = matches!(opened, Err(StorageError::Absent { .. }));
        ensure!(is_absent == image.segments.is_empty(), "an absent and a damaged journal were confused");
        return Ok(None);
    }
    let (journal, recovered) = host.succeeded(opened)?;
    let (tail, counts) = (&recovered.tail, [recovered.records.len(), image.records.len()]);
    ensure!(Verdict::from(tail) == image.tail, "the tail is {:?}, not {tail:?}", image.tail);
    ensure!(recovered.records == image.records, "the recovered and the stored records differ: {counts:?}");
    model.recover(image)?;
    Ok(Some(journal))
}

enum QueuedRequest {
    Append(StreamId, Vec<Bytes>),
    ResolveTail,
}

impl QueuedRequest {
    fn records(&self) -> Vec<(StreamId, &Bytes)> {
        let Self::Append(stream, records) = self else { return Vec::new() };
        records.iter().map(|bytes| (*stream, bytes)).collect()
    }

    fn bytes(&self) -> usize {
        self.records().iter().map(|(_, bytes)| RECORD_HEADER_BYTES + bytes.len()).sum()
    }
}

/// What the journal has promised.
#[derive(Default)]
struct JournalModel {
    /// The records that were recovered or acknowledged.
    durable: Vec<JournalRecord>,
    released: BTreeSet<Position>,
    queued: VecDeque<QueuedRequest>,
    /// The journal was closed and had time to write all queued requests.
    is_drained: bool,
    tail: Verdict,
    /// The end of the highest record that was ever acknowledged.
    end: u64,
    /// The disk was damaged since the last recovery.
    is_damaged: bool,
    /// That damage may have left no trace.
    is_erased: bool,
}

impl JournalModel {
    fn needed(&self) -> impl Iterator<Item = &JournalRecord> {
        self.durable.iter().filter(|record| !self.released.contains(&record.position))
    }

    fn acknowledge(&mut self, request: QueuedRequest, position: Position) -> Checked {
        let QueuedRequest::Append(stream, records) = request else {
            self.tail = Verdict::Clean;
            return Ok(());
        };
        ensure!(position.0 >= self.end, "position {position} follows {}", self.end);
        self.end = position.0;
        for bytes in records {
            let position = Position(self.end);
            self.end += (RECORD_HEADER_BYTES + bytes.len()) as u64;
            self.durable.push(JournalRecord { position, stream, bytes });
        }
        Ok(())
    }

    fn recover(&mut self, image: JournalImage) -> Checked {
        if !self.is_damaged {
            self.check(&image)?;
        } else if !self.is_erased && image.tail == Verdict::Clean {
            ensure!(self.needed().all(|record| image.records.contains(record)), "records were lost silently");
        }
        let end = if self.is_erased { 0 } else { self.end };
        *self = Self { durable: image.records, tail: image.tail, end, ..Self::default() };
        Ok(())
    }

    /// The log may lack released records at its start, and may end with the first few queued requests.
    fn check(&self, image: &JournalImage) -> Checked {
        let last = self.durable.last().map(|record| record.position);
        let (old, new) =
            image.records.split_at(image.records.partition_point(|it| Some(it.position) <= last));
        let dropped =
            self.durable.strip_suffix(old).ok_or("the log differs from the acknowledged records")?;
        let lost = dropped.iter().map(|record| record.position).find(|at| !self.released.contains(at));
        ensure!(lost.is_none(), "the record at {lost:?} is lost");
        let new: Vec<_> = new.iter().map(|record| (record.stream, &record.bytes)).collect();
        let explains = |count| {
            let written = || self.queued.iter().take(count);
            let resolves = written().any(|request| matches!(request, QueuedRequest::ResolveTail));
            image.tail == if resolves { Verdict::Clean } else { self.tail }
                && written().flat_map(QueuedRequest::records).eq(new.iter().copied())
        };
        let mut counts = if self.is_drained { self.queued.len() } else { 0 }..=self.queued.len();
        let (before, after) = (self.tail, image.tail);
        ensure!(
            counts.any(explains),
            "no requests explain {} new records and {after:?} after {before:?}",
            new.len()
        );
        Ok(())
    }
}

/// The driver of one incarnation.
struct JournalDriver<'a, 'b> {
    host: &'a mut Host<'b>,
    model: &'a mut JournalModel,
    journal: Journal,
    config: JournalConfig,
    streams: u64,
    /// One for each queued request.
    replies: VecDeque<BoxFuture<'static, Result<Position, StorageError>>>,
    /// Releases have freed the segments before this position.
    unneeded_below: u64,
}

impl JournalDriver<'_, '_> {
    fn run(mut self, weights: &[u32]) -> Checked {
        for _ in 0..self.host.up_to(&[2, 8, 30]) {
            match self.host.rng.weighted(weights) {
                0 => self.append()?,
                1 => self.release(),
                2 => self.resolve_tail()?,
                3 => self.host.set_full(!self.host.is_full),
                _ => self.check_idle()?,
            }
            let (turns, wait_ms) = (self.host.up_to(&[4, 20, 200]), *self.host.rng.pick(&[5, 100]));
            self.advance(turns, Duration::from_millis(wait_ms))?;
        }
        if self.host.is_last {
            self.check_idle()?;
        }
        if self.host.one_in(5) { self.close() } else { Ok(()) }
    }

    /// Runs the journal, and collects its replies.
    fn advance(&mut self, turns: usize, wait: Duration) -> Checked {
        let until = self.host.sim.now() + wait;
        for _ in 0..turns {
            if !self.host.turn(until)? {
                break;
            }
            let mut batch = Vec::new();
            while let Some(reply) = self.replies.front_mut().and_then(FutureExt::now_or_never)
                && let Some(request) = self.model.queued.pop_front()
            {
                self.host.log.step(|| format!("reply {reply:?}"));
                self.replies.pop_front();
                batch.push(request.bytes());
                self.model.acknowledge(request, reply.map_err(|error| error.to_string())?)?;
            }
            let fits = batch.len() <= 1 || batch.iter().sum::<usize>() <= self.config.batch_bytes_max;
            ensure!(fits, "one batch has appends of {batch:?} bytes");
        }
        Ok(())
    }

    fn submit(
        &mut self,
        request: QueuedRequest,
        mut reply: BoxFuture<'static, Result<Position, StorageError>>,
    ) -> Checked {
        match ((&mut reply).now_or_never(), request.bytes() > self.journal.append_bytes_max()) {
            (Some(Err(StorageError::TooLarge { .. })), true) => {}
            (None, false) => {
                self.model.queued.push_back(request);
                self.replies.push_back(reply);
            }
            (reply, _) => {
                return Err(format!("a request of {} bytes got {reply:?} at once", request.bytes()));
            }
        }
        Ok(())
    }

    fn append(&mut self) -> Checked {
        let longest = self.journal.append_bytes_max() - RECORD_HEADER_BYTES;
        for _ in 0..=self.host.up_to(&[0, 0, 4]) {
            let host = &mut *self.host;
            let lengths = match host.rng.below(12) {
                0 => vec![longest + 1 - host.up_to(&[2, 1_500])],
                // With its header, the batch ends next to the end of a block.
                1 => vec![(1 + host.up_to(&[3])) * DATA_BYTES - 63 - host.up_to(&[2])],
                _ => (0..host.up_to(&[3])).map(|_| host.up_to(&[1, 300, 1_500])).collect(),
            };
            let stream = StreamId(host.rng.below(self.streams));
            host.log.step(|| format!("append {lengths:?} bytes to {stream:?}"));
            let record = |length| if host.one_in(8) { vec![0; length].into() } else { host.bytes(length) };
            let records: Vec<Bytes> = lengths.into_iter().map(record).collect();
            let reply = self.journal.append(stream, records.clone()).boxed();
            self.submit(QueuedRequest::Append(stream, records), reply)?;
        }
        Ok(())
    }

    fn resolve_tail(&mut self) -> Checked {
        self.host.log.step(|| "resolve the tail".into());
        let journal = self.journal.clone();
        let reply = async move { journal.resolve_tail().await.map(|()| Position(0)) };
        self.submit(QueuedRequest::ResolveTail, reply.boxed())
    }

    fn release(&mut self) {
        let (host, model) = (&mut *self.host, &mut *self.model);
        let record = model.durable.iter().rev().nth(host.up_to(&[3, model.durable.len()]));
        let record = record.filter(|_| !host.one_in(4));
        let below = Position(record.map_or(u64::MAX, |record| record.position.0 + host.rng.below(2)));
        let spared = host.rng.below(self.streams * 2);
        for stream in (0..self.streams).filter(|stream| *stream != spared).map(StreamId) {
            host.log.step(|| format!("release {stream:?} below {below}"));
            self.journal.release(stream, below);
            let own = model.durable.iter().filter(|record| record.stream == stream);
            model.released.extend(own.map(|record| record.position).filter(|position| *position < below));
            self.unneeded_below =
                model.needed().next().or(model.durable.last()).map_or(0, |it| it.position.0);
        }
    }

    /// Lets the journal finish its work, and checks that it has done all of it.
    fn check_idle(&mut self) -> Checked {
        self.advance(100_000, if self.host.is_full { IDLE / 3 } else { IDLE })?;
        let image = JournalImage::read(&self.host.files());
        self.model.check(&image)?;
        ensure!(image.segments.keys().all(|sequence| *sequence >= image.first), "unneeded segments remain");
        if self.host.is_full {
            return Ok(());
        }
        self.host.check_idle()?;
        ensure!(!self.host.turn(self.host.sim.now() + IDLE)?, "the journal never becomes idle");
        ensure!(self.replies.is_empty(), "a request got no reply");
        let prepared = image.segments.range(image.active + 1..).count();
        ensure!(prepared > 0, "no segment is prepared");
        let oldest = image.segments.values().flatten().next();
        ensure!(oldest.is_some_and(|span| span.end > self.unneeded_below), "a released segment remains");
        let is_proven = image.records.last().is_none_or(|record| record.position.0 < image.proven);
        let is_full = image.span(image.active).is_some_and(|span| span.end == image.end);
        ensure!(is_proven || is_full, "no batch proves the last sync");
        (0..self.streams).try_for_each(|stream| self.check_pinned(StreamId(stream), image.end))
    }

    /// A stream pins the log from its oldest needed record on, give or take the distance to the record before.
    fn check_pinned(&self, stream: StreamId, end: u64) -> Checked {
        let own = self.model.durable.iter().filter(|record| record.stream == stream).map(|it| it.position);
        let (released, needed): (Vec<_>, Vec<_>) = own.partition(|at| self.model.released.contains(at));
        let expected = match (needed.first(), self.model.durable.last()) {
            (Some(oldest), Some(last)) => {
                last.position.0 + 1 - oldest.0..=end - released.last().unwrap_or(oldest).0
            }
            _ => 0..=0,
        };
        let pinned = self.journal.pinned_bytes(stream);
        ensure!(expected.contains(&pinned), "{stream:?} pins {pinned} bytes, not {expected:?}");
        Ok(())
    }

    /// Drops all handles and futures. The journal must still write its queue, and then end its tasks.
    fn close(self) -> Checked {
        let Self { host, model, journal, replies, .. } = self;
        host.log.step(|| "close".into());
        drop((journal, replies));
        host.set_full(false);
        let until = host.sim.now() + IDLE;
        while host.turn(until)? {}
        model.is_drained = true;
        ensure!(host.files().values().all(|file| !file.is_open), "a closed journal keeps files open");
        host.check_idle()
    }
}
