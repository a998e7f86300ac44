//! One open disk's part in registrations and heartbeats. Its I/O runs in tasks of that disk, so that the heartbeats of
//! the process go on when it hangs.

use super::ChunkShared;
use super::revocations::StoredRevocations;
use crate::presence::Presence;
use futures::channel::oneshot;
use mooseng_core::env::DiskSpace;
use mooseng_core::event::Event;
use mooseng_core::id::PartId;
use mooseng_core::label::DiskKind;
use mooseng_core::time::Instant;
use mooseng_core::{limit, plant, probe};
use mooseng_net::convert::DAMAGED_MAX;
use mooseng_net::proto::cluster::{
    ChunkHeartbeatReply, ChunkHeartbeatRequest, ChunkSettings, DamagedPart, DiskReport,
    RegisterChunkServerReply, RegisterChunkServerRequest,
};
use mooseng_net::proto::exports::ServerKeys;
use std::sync::Arc;
use std::time::Duration;

/// The pause after a refused registration, while the leader answers for other disks.
const REFUSAL_PAUSE: Duration = Duration::from_secs(2);

pub(super) struct DiskReporter {
    pub(super) disk: Arc<ChunkShared>,
    pub(super) presence: Presence,
    measuring: Option<oneshot::Receiver<DiskSpace>>,
    /// The measurement that has ended in this round.
    space: Option<DiskSpace>,
    /// Ends when the generation and the revocations are stored.
    saving: Option<oneshot::Receiver<()>>,
    /// The number of the last damaged part in the last report.
    reported: u64,
    /// The last refusal of a registration, and its time.
    refusal: Option<(String, Instant)>,
}

impl DiskReporter {
    pub(super) fn new(disk: Arc<ChunkShared>) -> Self {
        Self {
            disk,
            presence: Presence::default(),
            measuring: None,
            space: None,
            saving: None,
            reported: 0,
            refusal: None,
        }
    }

    /// Begins a round. If this is cancelled, the next round waits for the same measurement.
    pub(super) async fn measure(&mut self) {
        self.space = None;
        let measuring = self.measuring.get_or_insert_with(|| {
            let (done, measured) = oneshot::channel();
            let disk = self.disk.clone();
            let saving = self.saving.take();
            self.disk.env.spawn("measure space", async move {
                if let Some(saving) = saving {
                    let _ = saving.await;
                }
                let _ = done.send(space(&disk).await);
            });
            measured
        });
        self.space = measuring.await.ok();
        self.measuring = None;
    }

    /// The registration that is due in this round.
    pub(super) fn registration(&self, process: u64, now: Instant) -> Option<RegisterChunkServerRequest> {
        let waits = self.refusal.as_ref().is_some_and(|(_, at)| now < *at + REFUSAL_PAUSE);
        if waits || self.presence.reported().is_some() {
            return None;
        }
        let DiskSpace { total, free } = self.space?;
        let config = &self.disk.config;
        let kind = if config.is_spinning { DiskKind::Spinning } else { DiskKind::Flash };
        Some(RegisterChunkServerRequest {
            server: config.server.0,
            process,
            kind: kind as u32,
            address: config.address.to_string(),
            rack: config.rack.clone(),
            total,
            free,
            incarnation: self.disk.incarnation,
            disk: config.disk,
            path: config.process.data_path.clone(),
            generation: self.disk.generation.get(),
            levels: Some(config.process.levels.into()),
        })
    }

    pub(super) fn on_registered(&mut self, reply: RegisterChunkServerReply, sent_at: Instant) {
        self.disk.keys.lock().update(&reply.keys.unwrap_or_default(), sent_at);
        self.follow(reply.settings.unwrap_or_default());
        probe!("chunk server registered");
        self.presence.registered(reply.term);
        self.refusal = None;
    }

    pub(super) fn on_refused(&mut self, why: String, now: Instant) {
        if self.refusal.as_ref().is_none_or(|(earlier, _)| *earlier != why) {
            self.disk.env.note(Event::Note(format!("the leader rejected it: {why}")));
        }
        self.refusal = Some((why, now));
    }

    /// The report of this round, without its condition. `None` unless the disk is registered and measured.
    pub(super) fn report(&mut self) -> Option<DiskReport> {
        let reported = self.presence.reported()?;
        let DiskSpace { total, free } = self.space?;
        let found = self.disk.store.quarantined_since(reported, limit!(DAMAGED_MAX, 1));
        self.reported = found.last().map_or(reported, |(number, _)| *number);
        let name = |part: &PartId| DamagedPart { slice: part.slice.raw(), index: u32::from(part.index) };
        Some(DiskReport {
            server: self.disk.config.server.0,
            condition: None,
            total,
            free,
            damaged: found.iter().map(|(_, part)| name(part)).collect(),
            incarnation: self.disk.incarnation,
            disk: self.disk.config.disk,
        })
    }

    /// Takes the reply to a [`Self::report`]. Returns false if the disk must register again.
    pub(super) fn on_reported(
        &mut self,
        report: &DiskReport,
        reply: &ChunkHeartbeatReply,
        sent_at: Instant,
    ) -> bool {
        let known = reply.known.iter().find(|known| known.server == report.server);
        if let Some(known) = known {
            let keys = ServerKeys { keys: known.keys.clone(), ..reply.keys.clone().unwrap_or_default() };
            self.disk.keys.lock().update(&keys, sent_at);
            plant!("setting-needs-a-restart", self.follow(reply.settings.unwrap_or_default()), ());
        } else {
            probe!("chunk server is unknown to the leader");
        }
        self.presence.on_heartbeat_reply(reply.term, known.is_some(), self.reported);
        if report.damaged.is_empty() {
            self.presence.on_all_reported(reply.damage_round);
        }
        known.is_some()
    }

    /// Starts to store the generation and the revocations, unless the disk is still busy with an earlier round.
    pub(super) fn save(&mut self, request: &ChunkHeartbeatRequest, reply: &ChunkHeartbeatReply) {
        let disk = self.disk.clone();
        disk.revocations.lock().update(request, reply);
        if self.measuring.is_some() || (disk.generation.is_saved() && disk.revocations.lock().is_saved()) {
            return;
        }
        let (done, saved) = oneshot::channel();
        self.saving = Some(saved);
        self.disk.env.spawn("save revocations", async move {
            StoredRevocations::save(&disk.env, &disk.revocations).await;
            disk.generation.save(&disk.env).await;
            let _ = done.send(());
        });
    }

    fn follow(&self, settings: ChunkSettings) {
        let changes = [
            self.disk.repair_gate.rate.follow(settings.repair_bytes_per_second),
            self.disk.repair_gate.share.lock().follow(settings.repair_share_percent),
            self.disk.scrub_rate.follow(settings.scrub_bytes_per_second),
        ];
        changes.into_iter().flatten().for_each(|line| self.disk.env.note(Event::Note(line)));
    }
}

/// The space available for parts. Zero if the disk cannot be queried, or refuses writes.
async fn space(disk: &ChunkShared) -> DiskSpace {
    let Ok(DiskSpace { total, free }) = disk.store.space().await else {
        return DiskSpace { total: 0, free: 0 };
    };
    let free = if disk.write_error.lock().is_some() { 0 } else { free };
    DiskSpace { total, free: free.saturating_sub(disk.config.store.withheld_bytes()) }
}
