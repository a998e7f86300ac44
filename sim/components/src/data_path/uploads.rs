//! A chunk server receives parts in pieces that overlap, repeat, race, pause and meet disk errors.
//!
//! The model predicts the reply to each single put, and which uploads are in memory or in a file. Sealed parts read
//! back right. Idle uploads and deleted parts leave nothing behind.

use super::driver::{Driver, SLACK, drive, ms};
use super::peers::body;
use super::server::*;
use super::slices::{LEAF, clip, draw_bytes, draw_length, part_id};
use crate::{Checked, Trial, ensure, swarm};
use bytes::Bytes;
use futures::future::join_all;
use mooseng_chunk::ChunkServerConfig;
use mooseng_core::class::SLICE_BYTES_MAX;
use mooseng_core::env::DiskError;
use mooseng_core::id::PartId;
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_net::convert::PARTS_MAX;
use mooseng_net::proto::chunk::*;
use mooseng_net::rpc::Code;
use mooseng_sim_machine::Fault;
use std::collections::BTreeMap;
use std::time::Duration;

const IDLE_MAX: Duration = ms(1_000);
/// The server looks for idle uploads twice per `IDLE_MAX`.
const EXPIRED_AFTER: Duration = ms(1_520);

pub(super) fn play(trial: &mut Trial) -> Checked {
    let mut driver = Driver::new(trial);
    let config = ChunkServerConfig {
        uploads_max: driver.pick(&[1, 2, 8]),
        upload_bytes_max: LEAF * driver.pick(&[0, 1, 2, 3, 64]),
        upload_idle_max: IDLE_MAX,
        compact_pause: ms(500),
        ..TestedServer::draw_config(&mut driver)
    };
    let server = TestedServer::install(trial, &driver, config);
    let contents = [(1, 0), (1, 63), (2, 1)].map(|(slice, index)| {
        let length = draw_length(&mut driver, 5);
        (part_id(slice, index), draw_bytes(&mut driver, length))
    });
    drive(trial, UploadTrial { driver, server, contents, uploads: BTreeMap::new(), open_error: None }.run())
}

#[derive(Default)]
struct ExpectedUpload {
    pieces: BTreeMap<usize, Bytes>,
    has_file: bool,
    used_at: Instant,
}

impl ExpectedUpload {
    fn buffered(&self) -> usize {
        if self.has_file { 0 } else { self.pieces.values().map(Bytes::len).sum() }
    }

    fn overlaps(&self, offset: usize, length: usize) -> bool {
        self.pieces
            .iter()
            .any(|(start, bytes)| *start < offset + length.max(1) && offset < start + bytes.len())
    }
}

type PutResult = Result<PartOutcome, Code>;

struct UploadTrial {
    driver: Driver,
    server: TestedServer,
    contents: [(PartId, Bytes); 3],
    uploads: BTreeMap<PartId, ExpectedUpload>,
    /// The result of a put that needs a new file, while the disk refuses those.
    open_error: Option<PutResult>,
}

impl UploadTrial {
    async fn run(mut self) -> Checked {
        self.server.start(&self.driver).await;
        let weights = swarm(&mut self.driver.rng, [14, 3, 4, 3, 2, 2, 1, 1, 2]);
        for _ in 0..50 {
            let (part, bytes) = self.driver.pick(&self.contents);
            match self.driver.rng.weighted(&weights) {
                0 => self.put_any(part, &bytes).await?,
                1 => self.put_missing(part, &bytes).await?,
                2 => {
                    let pause = ms(self.driver.pick(&[300, 900]));
                    self.driver.sleep(pause).await;
                }
                3 => self.delete(part).await?,
                4 => self.read().await?,
                5 => self.send_invalid(part).await?,
                6 => {
                    let error = self.open_error.is_none().then(|| draw_open_error(&mut self.driver));
                    self.set_open_error(error);
                }
                7 => self.restart().await,
                _ => self.race(part, &bytes).await?,
            }
            self.check_usage().await?;
        }
        self.check_compaction().await
    }

    async fn restart(&mut self) {
        self.server.stop(&mut self.driver).await;
        self.server.start(&self.driver).await;
        self.uploads.clear();
    }

    fn set_open_error(&mut self, error: Option<DiskError>) {
        self.open_error = error.as_ref().map(|error| match error {
            DiskError::NoSpace { .. } => Ok(PartOutcome::NoSpace),
            _ => Err(Code::Unavailable),
        });
        self.driver.control.set_open_error(self.server.node, UPLOAD_FILES, error);
    }

    async fn check_usage(&mut self) -> Checked {
        // Waits until every upload either has expired or cannot expire during the next step.
        while self.uploads.values().any(|upload| self.driver.now() + SLACK * 3 > upload.used_at + IDLE_MAX) {
            self.driver.sleep(SLACK * 5).await;
            self.uploads.retain(|_, upload| self.driver.now() < upload.used_at + EXPIRED_AFTER);
        }
        let (status, files) = (self.server.status().await?, self.server.files(UPLOAD_FILES).await?);
        let found = [status.uploads as usize, files.len(), status.parts as usize, status.bytes as usize];
        let (parts, files) = (&self.server.parts, self.uploads.values().filter(|upload| upload.has_file));
        let expected = [
            self.uploads.len(),
            files.count(),
            parts.len(),
            parts.values().map(|part| part.bytes.len()).sum(),
        ];
        ensure!(found == expected, "uploads, their files, parts and bytes are {found:?}, not {expected:?}");
        Ok(())
    }

    async fn put_any(&mut self, part: PartId, content: &Bytes) -> Checked {
        let driver = &mut self.driver;
        let offset = driver.below(content.len().div_ceil(LEAF) + 1) * LEAF;
        let mut bytes =
            clip(content, offset, driver.pick(&[0, 100, LEAF, LEAF, LEAF, LEAF, 2 * LEAF, 8 * LEAF]));
        if driver.one_in(10) {
            bytes = draw_bytes(driver, bytes.len());
        }
        let length = driver.pick(&[content.len(), content.len(), offset + bytes.len(), bytes.len()]);
        let seal = driver.one_in(4).then_some(length);
        self.put(PutPiece { part, offset, bytes, seal }).await
    }

    /// The leaves in a random order.
    fn split(&mut self, part: PartId, content: &Bytes) -> Vec<PutPiece> {
        let leaf = |offset| PutPiece { part, offset, bytes: clip(content, offset, LEAF), seal: None };
        let mut pieces: Vec<_> = (0..content.len().max(1)).step_by(LEAF).map(leaf).collect();
        self.driver.rng.shuffle(&mut pieces);
        pieces
    }

    async fn put_missing(&mut self, part: PartId, content: &Bytes) -> Checked {
        let mut pieces = self.split(part, content);
        let last = PutPiece { seal: Some(content.len()), ..pieces.remove(0) };
        pieces.retain(|piece| self.uploads.get(&part).is_none_or(|upload| !upload.overlaps(piece.offset, 1)));
        for piece in pieces.into_iter().chain([last]) {
            self.put(piece).await?;
        }
        Ok(())
    }

    async fn put(&mut self, piece: PutPiece) -> Checked {
        let PutPiece { part, offset, seal, .. } = piece;
        self.driver
            .log
            .step(|| format!("put {} bytes at {offset} of {part}, seal {seal:?}", piece.bytes.len()));
        let sealed = self.predict(&piece);
        let expected = sealed.clone().err().unwrap_or(Ok(PartOutcome::Done));
        let reply = self.server.put(&piece).await.map_err(code);
        let found = reply.clone().map(|reply| reply.outcome());
        ensure!(found == expected, "a put to {part} returns {found:?}, not {expected:?}");
        let (Ok(bytes), Ok(reply)) = (sealed, reply) else { return Ok(()) };
        self.server.on_sealed(part, bytes, &reply.root, reply.incarnation)?;
        self.server.check_read(whole(part)).await
    }

    /// The bytes that a put seals, or else its result.
    fn predict(&mut self, piece: &PutPiece) -> Result<Bytes, PutResult> {
        if piece.bytes.is_empty() && piece.seal.is_none() {
            self.uploads.entry(piece.part).and_modify(|upload| upload.used_at = self.driver.now());
            return Err(Ok(PartOutcome::Done));
        }
        let is_large = piece.bytes.len() > self.server.config.store.small_bytes_max as usize;
        let bytes = if piece.offset == 0 && piece.seal == Some(piece.bytes.len()) {
            self.open_error.filter(|_| is_large).map_or(Ok(piece.bytes.clone()), Err)?
        } else {
            self.predict_piece(piece)?;
            let (length, pieces) =
                (piece.seal.ok_or(Ok(PartOutcome::Done))?, &self.uploads[&piece.part].pieces);
            let bytes = Vec::from_iter(pieces.values().cloned()).concat();
            if bytes.len() != length || pieces.iter().any(|(offset, bytes)| offset + bytes.len() > length) {
                return Err(Ok(PartOutcome::Incomplete));
            }
            self.uploads.remove(&piece.part);
            bytes.into()
        };
        let differs = self.server.parts.get(&piece.part).is_some_and(|held| held.bytes != bytes);
        if differs { Err(Ok(PartOutcome::Conflict)) } else { Ok(bytes) }
    }

    fn predict_piece(&mut self, PutPiece { part, offset, bytes, .. }: &PutPiece) -> Result<(), PutResult> {
        let config = &self.server.config;
        if !self.uploads.contains_key(part) && self.uploads.len() == config.uploads_max {
            return Err(Err(Code::Overloaded));
        }
        let free =
            config.upload_bytes_max - self.uploads.values().map(ExpectedUpload::buffered).sum::<usize>();
        let upload = self.uploads.entry(*part).or_default();
        upload.used_at = self.driver.now();
        if (bytes.is_empty() && !upload.overlaps(*offset, 0)) || upload.pieces.get(offset) == Some(bytes) {
            return Ok(());
        }
        if upload.overlaps(*offset, bytes.len()) {
            return Err(Ok(PartOutcome::Conflict));
        }
        if !upload.has_file
            && bytes.len() > free.min(config.store.small_bytes_max as usize - upload.buffered())
        {
            self.open_error.map_or(Ok(()), Err)?;
            upload.has_file = true;
        }
        upload.pieces.insert(*offset, bytes.clone());
        Ok(())
    }

    /// Sends pieces at once, some twice, on a disk that may be full. No acknowledged piece is needed again, unless a
    /// put is cancelled: the server then gives up a file that a late write could still change.
    async fn race(&mut self, part: PartId, content: &Bytes) -> Checked {
        self.set_open_error(None);
        self.delete(part).await?;
        self.driver.sleep(EXPIRED_AFTER).await;
        self.uploads.clear();
        let (mut missing, seals, may_cancel) =
            (self.split(part, content), self.driver.one_in(2), self.driver.one_in(2));
        let (driver, server) = (&mut self.driver, &mut self.server);
        driver.log.step(|| format!("race to upload {part}; seals: {seals}, cancels: {may_cancel}"));
        if driver.one_in(3) {
            let free_bytes = (driver.below(4) * LEAF) as u64;
            driver.apply(Fault::DiskFull { node: HOST.to_owned(), free_bytes, for_ms: Some(5) });
        }
        let last = PutPiece { seal: Some(content.len()), ..missing[0].clone() };
        let sent = Vec::from_iter(
            (0..8).map(|_| PutPiece { seal: last.seal.filter(|_| seals), ..driver.pick(&missing) }),
        );
        let replies = join_all(sent.iter().map(|piece| racing(driver, may_cancel, server.put(piece)))).await;
        let repeatable = if replies.iter().any(Option::is_none) { missing.clone() } else { Vec::new() };
        for (piece, reply) in sent.iter().zip(replies) {
            match reply.map(|reply| reply.map(|reply| (reply.outcome(), reply)).map_err(code)) {
                Some(Ok((PartOutcome::Done, reply))) if seals => {
                    server.on_sealed(part, content.clone(), &reply.root, reply.incarnation)?;
                }
                Some(Ok((PartOutcome::Done, _))) => missing.retain(|other| other.offset != piece.offset),
                Some(Ok((PartOutcome::Incomplete, _)) | Err(Code::Overloaded)) if seals => {}
                Some(Ok((PartOutcome::NoSpace, _))) | None => {}
                Some(other) => return Err(format!("a concurrent put to {part} returns {other:?}")),
            }
        }
        driver.sleep(SLACK).await;
        for piece in &missing {
            server.put(piece).await.map_err(needless)?;
        }
        let mut reply = server.put(&last).await.map_err(needless)?;
        if reply.outcome() == PartOutcome::Incomplete {
            ensure!(!repeatable.is_empty(), "{part} has lost an acknowledged piece");
            for piece in &repeatable {
                server.put(piece).await.map_err(needless)?;
            }
            reply = server.put(&last).await.map_err(needless)?;
        }
        server.on_sealed(part, content.clone(), &reply.root, reply.incarnation)?;
        server.check_read(whole(part)).await?;
        driver.sleep(EXPIRED_AFTER).await;
        Ok(())
    }

    async fn delete(&mut self, part: PartId) -> Checked {
        self.driver.log.step(|| format!("delete {part}"));
        let expected = self.server.parts.remove(&part).map_or(PartOutcome::Absent, |_| PartOutcome::Done);
        let outcomes = self.server.delete(&deletion(&[(part, 0)], None)).await;
        ensure!(outcomes == Ok(vec![expected]), "deleting {part} returns {outcomes:?}");
        Ok(())
    }

    async fn read(&mut self) -> Checked {
        let (driver, server) = (&mut self.driver, &self.server);
        let ranges = Vec::from_iter((0..if driver.one_in(10) { 64 } else { 3 }).map(|_| ReadPartRequest {
            offset: (driver.below(4) * LEAF) as u32,
            length: driver.pick(&[0, 1, 4_096, 4_097, 64 << 10]),
            ..whole(driver.pick(&self.contents).0)
        }));
        server.check_read(ranges[0]).await?;
        let (sums, data): (Vec<_>, Vec<_>) = ranges.iter().map(|range| server.expected_range(range)).unzip();
        let lengths = data.iter().map(|bytes| bytes.len() as u32).collect();
        let content_ids = vec![Bytes::new(); data.len()];
        let expected =
            (ReadManyReply { lengths, content_ids, sums: sums.concat().into() }, Bytes::from(data.concat()));
        let found = server.client.read_many(&ReadManyRequest { ranges }, server.deadline()).await;
        ensure!(found.map_err(needless)? == expected, "a batch returns wrong ranges");
        server.check_inventory(driver).await.map(drop)
    }

    /// Sends a request that is just outside or just inside the limits. None of them changes anything.
    async fn send_invalid(&mut self, part: PartId) -> Checked {
        let (client, deadline) = (&self.server.client, self.server.deadline());
        let seal = self.driver.pick(&[None, Some(2 * LEAF)]);
        let piece = PutPiece { part, offset: 0, bytes: draw_bytes(&mut self.driver, 2 * LEAF), seal };
        let (mut put, mut expected) = (piece.request(), Err(Code::Invalid));
        match self.driver.below(7) {
            0 => (put.server, expected) = (self.driver.pick(&[0, SERVER + 1]), Err(Code::NotHere)),
            1 => put.index = self.driver.pick(&[64, 256]),
            2 => put.offset = self.driver.pick(&[512, SLICE_BYTES_MAX - 4_096, u32::MAX - 4_095]),
            3 => (put.offset, expected) = (SLICE_BYTES_MAX - 8_192, Ok(PartOutcome::Mismatch)),
            4 => put.sums = put.sums.repeat(2)[..self.driver.pick(&[0, 4, 9, 12])].to_vec().into(),
            5 => (put.sums, expected) = (put.sums[..4].repeat(2).into(), Ok(PartOutcome::Mismatch)),
            _ => put.slice = 0,
        }
        let found =
            client.put(&put, body(piece.bytes), deadline).await.map(|reply| reply.outcome()).map_err(code);
        ensure!(found == expected, "{put:?} returns {found:?}");
        let (server, case) = (SERVER + 1, self.driver.below(4));
        let (count, offset, length) = self.driver.pick(&[(65, 0, 1), (1, 512, 1), (1, 0, 65_537)]);
        let ranges = vec![ReadPartRequest { offset, length, ..whole(part) }; count];
        let error = match case {
            0 => {
                self.server.delete(&DeletePartsRequest { server, ..deletion(&[(part, 0)], None) }).await.err()
            }
            1 => client.inventory(&InventoryRequest { server, ..Default::default() }, deadline).await.err(),
            2 => client.read(&ReadPartRequest { offset: 512, ..whole(part) }, deadline).await.err(),
            _ => client.read_many(&ReadManyRequest { ranges }, deadline).await.err(),
        };
        let expected = if case < 2 { Code::NotHere } else { Code::Invalid };
        ensure!(error.clone().map(code) == Some(expected), "invalid request {case} fails with {error:?}");
        Ok(())
    }

    /// The segments of deleted parts are removed within one pause, also after the disk was full.
    async fn check_compaction(&mut self) -> Checked {
        let length = self.server.config.store.small_bytes_max as usize;
        if length != 2 * LEAF {
            return Ok(());
        }
        let bytes = draw_bytes(&mut self.driver, length);
        for index in 0..24 {
            self.server.store(part_id(3, index), bytes.clone()).await?;
        }
        if self.driver.one_in(2) {
            self.driver.apply(Fault::DiskFull { node: HOST.to_owned(), free_bytes: 0, for_ms: Some(600) });
            // Uses up the prepared segments.
            for index in 24..40 {
                let _ = self.server.store(part_id(3, index), bytes.clone()).await;
            }
        }
        for keeps_some in [true, false] {
            let garbage = self.server.parts.keys().filter(|part| !keeps_some || part.index % 3 > 0);
            let mut garbage: Vec<_> = garbage.map(|part| (*part, 0)).collect();
            garbage.resize(if keeps_some { garbage.len() } else { PARTS_MAX }, (part_id(4, 0), 0));
            self.server.delete(&deletion(&garbage, None)).await.map_err(needless)?;
            self.driver.sleep(ms(800)).await;
        }
        let files = self.server.files("store/0").await?;
        ensure!(
            files.iter().filter(|path| path.ends_with(".segment")).count() <= 4,
            "an empty store keeps {files:?}"
        );
        Ok(())
    }
}
