//! A real chunk server, and the parts that it must hold.

use super::driver::{Driver, SLACK, ms};
use super::peers::{Peers, body};
use super::slices::{LEAF, clip, part_id, sums};
use crate::{Checked, Trial, ensure};
use bytes::Bytes;
use mooseng_chunk::ChunkServerConfig;
use mooseng_core::checksum;
use mooseng_core::env::{Address, DiskError, Env, OpenMode, sleep, timeout};
use mooseng_core::id::{ClusterId, PartId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_net::proto::chunk::*;
use mooseng_net::rpc::{CallError, Channel, Code};
use mooseng_sim_machine::{Fault, NodeId, Simulated, lock};
use mooseng_sim_plan::NodeName;
use mooseng_storage::StoreConfig;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

pub(super) const SERVER: u64 = 9;
pub(super) const HOST: &str = "chunk-9";
pub(super) const UPLOAD_FILES: &str = "store/parts/incoming";

pub(super) struct ExpectedPart {
    pub(super) bytes: Bytes,
    pub(super) incarnation: u64,
    pub(super) is_rotten: bool,
}

pub(super) struct TestedServer {
    pub(super) node: NodeId,
    pub(super) config: ChunkServerConfig,
    /// Calls as a metadata server.
    pub(super) client: ChunkClient,
    pub(super) parts: BTreeMap<PartId, ExpectedPart>,
    caller: Env,
    /// The settings for the next start, and the latest process.
    process: Arc<Mutex<(ChunkServerConfig, Env)>>,
}

impl TestedServer {
    /// Tiny segments, and no background work.
    pub(super) fn draw_config(driver: &mut Driver) -> ChunkServerConfig {
        let store = StoreConfig {
            segment_bytes: 32 << 10,
            sector_bytes: 512,
            small_bytes_max: driver.pick(&[0, 4_096, 8_192, 12_288]),
            free_bytes_min: 0,
            files_open_max: 1,
            ..StoreConfig::default()
        };
        ChunkServerConfig {
            cluster: Some(ClusterId(1)),
            store,
            channel: Peers::channel_config(),
            scrub_bytes_per_second: 1,
            write_check_pause: None,
            repair_share_percent: 100,
            ..ChunkServerConfig::new(ServerId(SERVER), Address::new(format!("{HOST}:9422")))
        }
    }

    /// The server is down until `start`.
    pub(super) fn install(trial: &mut Trial, driver: &Driver, config: ChunkServerConfig) -> Self {
        let node = trial.add_node(NodeName::Chunk(SERVER as u32));
        trial.sim.certify(node, Principal::chunk(config.server));
        let process = Arc::new(Mutex::new((config.clone(), trial.sim.env(node))));
        let shared = process.clone();
        trial.sim.install(node, move |env| {
            lock(&shared).1 = env.clone();
            let config = lock(&shared).0.clone();
            async move { mooseng_chunk::run(env.clone(), config).await.unwrap_or_else(|error| env.halt(error.0)) }
        });
        let caller = driver.env.acting_as(Principal::meta(ServerId(1)));
        Self { node, client: connect(&caller, &config), config, parts: BTreeMap::new(), caller, process }
    }

    pub(super) async fn stop(&self, driver: &mut Driver) {
        let (node, restart_ms) = (HOST.to_owned(), None);
        let fault = if driver.one_in(2) {
            Fault::Kill { node, restart_ms }
        } else {
            Fault::Crash { node, restart_ms }
        };
        driver.apply(fault);
        driver.sleep(SLACK).await;
    }

    pub(super) async fn start(&mut self, driver: &Driver) {
        lock(&self.process).0 = self.config.clone();
        driver.apply(Fault::Restart { node: HOST.to_owned() });
        driver.sleep(SLACK * 3).await;
        self.client = connect(&self.caller, &self.config);
    }

    pub(super) fn env(&self) -> Env {
        lock(&self.process).1.clone()
    }

    pub(super) fn deadline(&self) -> Instant {
        self.caller.clock().now() + ms(10_000)
    }

    pub(super) async fn status(&self) -> Checked<ChunkStatusReply> {
        self.client.status(&ChunkStatusRequest { server: 0 }, self.deadline()).await.map_err(needless)
    }

    /// The paths that begin with `prefix`.
    pub(super) async fn files(&self, prefix: &str) -> Checked<Vec<String>> {
        let directory = prefix.rsplit_once('/').unwrap_or_default().0;
        let names = self.env().disk().list(directory).await.map_err(needless)?;
        Ok(names
            .iter()
            .map(|name| format!("{directory}/{name}"))
            .filter(|path| path.starts_with(prefix))
            .collect())
    }

    pub(super) async fn put(&self, piece: &PutPiece) -> Result<PutPartReply, CallError> {
        self.client.put(&piece.request(), body(piece.bytes.clone()), self.deadline()).await
    }

    pub(super) async fn store(&mut self, part: PartId, bytes: Bytes) -> Checked {
        let piece = PutPiece { part, offset: 0, seal: Some(bytes.len()), bytes };
        let reply = self.put(&piece).await.map_err(needless)?;
        self.on_sealed(part, piece.bytes, &reply.root, reply.incarnation)
    }

    pub(super) fn on_sealed(&mut self, part: PartId, bytes: Bytes, root: &[u8], incarnation: u64) -> Checked {
        let expected = checksum::root(part, bytes.len() as u64, &checksum::leaves(part, 0, &bytes));
        ensure!(root == expected, "{part} is not sealed with the root of its bytes");
        let old = self.parts.insert(part, ExpectedPart { bytes, incarnation, is_rotten: false });
        ensure!(
            old.is_none_or(|old| old.is_rotten || old.incarnation == incarnation),
            "the intact {part} is replaced"
        );
        Ok(())
    }

    pub(super) async fn delete(&self, request: &DeletePartsRequest) -> Result<Vec<PartOutcome>, CallError> {
        Ok(self.client.delete(request, self.deadline()).await?.outcomes().collect())
    }

    pub(super) async fn report_bad(&self, part: PartId) -> Checked<PartOutcome> {
        let request =
            ReportBadRequest { slice: part.slice.raw(), index: part.index.into(), ..Default::default() };
        Ok(self.client.report_bad(&request, self.deadline()).await.map_err(needless)?.outcome())
    }

    /// Damages a part that has a file of its own, or undoes that.
    pub(super) async fn flip_bit(&mut self, part: PartId) -> Checked {
        let paths = self.files(&format!("store/parts/{:016x}-{:02x}", part.slice.raw(), part.index)).await?;
        let env = self.env();
        if let (Some(path), Some(expected)) = (paths.first(), self.parts.get_mut(&part)) {
            expected.is_rotten ^= true;
            let byte = vec![expected.bytes[0] ^ u8::from(expected.is_rotten)];
            let file = env.disk().open(path, OpenMode::Existing).await.map_err(needless)?;
            file.write_durably(0, byte.into()).await.map_err(needless)?;
        }
        Ok(())
    }

    /// The checksums and bytes that a read must return.
    pub(super) fn expected_range(&self, range: &ReadPartRequest) -> (Bytes, Bytes) {
        let (part, offset) = (part_id(range.slice, range.index), range.offset as usize);
        let whole = self.parts.get(&part).map(|expected| expected.bytes.clone()).unwrap_or_default();
        let bytes = clip(&whole, offset, (range.length as usize).next_multiple_of(LEAF));
        (sums(part, offset, &bytes), bytes)
    }

    pub(super) async fn check_read(&self, range: ReadPartRequest) -> Checked {
        let (reply, bytes) = self.client.read(&range, self.deadline()).await.map_err(needless)?;
        let held = self.parts.get(&part_id(range.slice, range.index));
        let head = held.map_or((PartOutcome::Absent, 0), |held| (PartOutcome::Done, held.bytes.len() as u32));
        ensure!((reply.outcome(), reply.part_length) == head, "{range:?} returns {reply:?}");
        ensure!((reply.sums, bytes) == self.expected_range(&range), "{range:?} returns wrong bytes");
        Ok(())
    }

    /// Pages through the inventory. Returns its mark, and the parts that it flags as damaged.
    pub(super) async fn check_inventory(
        &self,
        driver: &mut Driver,
    ) -> Checked<(Option<RebuildMark>, Vec<PartId>)> {
        let (limit, server) = (driver.pick(&[0, 1, 2, u32::MAX]), driver.pick(&[0, SERVER]));
        let (mut listed, mut damaged) = (Vec::<(PartId, usize, u64)>::new(), Vec::new());
        loop {
            let request = InventoryRequest {
                after: listed.last().map(|last| name(last.0, 0)),
                limit,
                server,
                slot: None,
            };
            let page = self.client.inventory(&request, self.deadline()).await.map_err(needless)?;
            for entry in &page.parts {
                let part = part_id(entry.slice, entry.index);
                listed.push((part, entry.length as usize, entry.incarnation));
                damaged.extend(entry.damaged.then_some(part));
            }
            if page.complete || listed.len() > self.parts.len() {
                let expected = Vec::from_iter(
                    self.parts.iter().map(|(id, part)| (*id, part.bytes.len(), part.incarnation)),
                );
                ensure!(listed == expected, "the inventory is {listed:?}, not {expected:?}");
                return Ok((page.mark, damaged));
            }
            ensure!(limit > 0 && page.parts.len() == limit as usize, "{request:?} returns {page:?}");
        }
    }
}

#[derive(Clone)]
pub(super) struct PutPiece {
    pub(super) part: PartId,
    pub(super) offset: usize,
    pub(super) bytes: Bytes,
    /// The length of the part.
    pub(super) seal: Option<usize>,
}

impl PutPiece {
    pub(super) fn request(&self) -> PutPartRequest {
        PutPartRequest {
            server: SERVER,
            slice: self.part.slice.raw(),
            index: self.part.index.into(),
            offset: self.offset as u32,
            sums: sums(self.part, self.offset, &self.bytes),
            seal: self.seal.is_some(),
            length: self.seal.unwrap_or(0) as u32,
            capability: 0,
            ..Default::default()
        }
    }
}

pub(super) fn connect(env: &Env, config: &ChunkServerConfig) -> ChunkClient {
    ChunkClient::new(Channel::new(env, config.address.clone(), config.channel))
}

fn name(part: PartId, incarnation: u64) -> PartName {
    PartName { slice: part.slice.raw(), index: part.index.into(), incarnation }
}

/// A request to delete these incarnations of parts.
pub(super) fn deletion(parts: &[(PartId, u64)], mark: Option<RebuildMark>) -> DeletePartsRequest {
    let parts = parts.iter().map(|(part, incarnation)| name(*part, *incarnation)).collect();
    DeletePartsRequest { server: SERVER, parts, mark, generation: 0 }
}

pub(super) fn whole(part: PartId) -> ReadPartRequest {
    ReadPartRequest {
        slice: part.slice.raw(),
        index: part.index.into(),
        length: u32::MAX,
        ..Default::default()
    }
}

pub(super) fn needless(error: impl Display) -> String {
    format!("a needless error: {error}")
}

/// The code of the server's refusal; `Internal` if there was no reply.
pub(super) fn code(error: CallError) -> Code {
    match error {
        CallError::Status(status) => status.code,
        CallError::Overloaded => Code::Overloaded,
        error if error.is_removed() => Code::Denied,
        _ => Code::Internal,
    }
}

pub(super) fn draw_open_error(driver: &mut Driver) -> DiskError {
    let path = String::new();
    if driver.one_in(2) {
        DiskError::NoSpace { path }
    } else {
        DiskError::Io { path, what: "too many open files".into() }
    }
}

/// Starts a call after a random delay. If `may_cancel`, it sometimes gives up early and returns `None`.
pub(super) fn racing<F: Future>(
    driver: &mut Driver,
    may_cancel: bool,
    call: F,
) -> impl Future<Output = Option<F::Output>> + use<F> {
    let (env, spread) = (driver.env.clone(), driver.pick(&[100, 1_000, 3_000]));
    let [delay, short] = [spread, 500].map(|bound| Duration::from_micros(driver.below(bound) as u64));
    let limit = if may_cancel && driver.one_in(3) { short } else { ms(60_000) };
    async move {
        sleep(&env, delay).await;
        timeout(&env, limit, call).await.ok()
    }
}
