//! The leader of a move's source drives the protocol of [`mooseng_meta_state::slots`].

use super::SlotMovesService;
use crate::Result;
use futures::stream::{FuturesUnordered, StreamExt};
use mooseng_core::env::{sleep, timeout};
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, SessionId};
use mooseng_core::time::Instant;
use mooseng_core::{limit, probe};
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_service::slots::handover::{HandoverStep, HandoverView};
use mooseng_meta_state::command::{Reply, SlotCommand};
use mooseng_meta_state::slots::{Batch, EditPieces};
use mooseng_meta_state::{Departure, Field, MoveId, MoveOutcome, SlotRecords, State};
use mooseng_net::proto::slot_moves::{
    MoveSlotsReply, SlotMovesClient, SlotTransferReply, SlotTransferRequest, StayingSlot,
};
use mooseng_net::rpc::{CallError, Code, Status};
use std::collections::BTreeSet;
use std::time::Duration;

const PIECE_BYTES_MAX: usize = 256 << 10;
const SLOTS_MAX: usize = 256;
/// An upper bound on a slot's share of a log entry.
const LINE_BYTES: usize = 16;
/// Max rounds of edits in a row. Clients may write faster than they are copied.
const ROUNDS_MAX: u32 = 8;
/// How often the leader checks whether the leases are returned, at first and at last. Some clients wait meanwhile.
const RECALL_PAUSE_MIN: Duration = Duration::from_millis(1);
const RECALL_PAUSE_MAX: Duration = Duration::from_millis(10);
/// A pause may last this long, or longer if the target is slow.
const PAUSE_TIMEOUT_MIN: Duration = Duration::from_millis(250);
/// The timeouts of the attempts at one call, in ms. The first are short, because the target's leader may be dead.
const ATTEMPTS_MS: [u64; 10] = [100, 100, 100, 100, 100, 100, 200, 400, 800, TRANSFER_MS_MAX];
const TRANSFER_MS_MAX: u64 = 1_600;
/// A piece may take this many times as long as the one before it.
const TRANSFER_MARGIN: u32 = 3;

/// One attempt at a move, up to its decision.
struct Sender<'a> {
    moves: &'a SlotMovesService,
    handle: FileServiceHandle,
    id: MoveId,
    target: GroupId,
    batch: &'a Batch,
    /// The records that the target has staged, their hash there, and the number of pieces so far.
    staged: SlotRecords,
    hash: u128,
    pieces: u64,
    registered: BTreeSet<SessionId>,
    /// The time that the target gets at least for the next piece. It follows the speed of the target's commits.
    timeout_min: Duration,
}

impl SlotMovesService {
    /// Moves the slots that `choose` selects, given the source's state and the max number of slots.
    pub(super) async fn move_slots(
        &self,
        source: GroupId,
        target: GroupId,
        choose: impl FnOnce(&State, usize) -> Batch,
    ) -> Result<MoveSlotsReply> {
        let (handle, _, state) = self.leading_group(source, self.replica(source)?).await?;
        let busy = || Status::unavailable(format!("group {} is busy with another move", source.0));
        let _alone = self.tables(source).moving_slots.try_lock().ok_or_else(busy)?;
        if state.moves.departure(&state.layout).is_some() {
            return Err(busy());
        }
        let slots_max = SLOTS_MAX.min(self.payload_bytes_max() / LINE_BYTES);
        let batch = &choose(&state, slots_max);
        drop(state);
        let staying = batch
            .staying
            .iter()
            .map(|(slot, why)| StayingSlot { slot: slot.get().into(), reason: why.to_string() });
        let reply = MoveSlotsReply { staying: staying.collect(), ..MoveSlotsReply::default() };
        if batch.slots.is_empty() {
            return Ok(reply);
        }
        let begin = SlotCommand::Begin { target, slots: batch.slots.iter().copied().collect() };
        let (Reply::Done, index) = handle.propose(begin.into()).await? else { return Err(busy()) };
        let sender = Sender {
            moves: self,
            handle,
            id: MoveId { source, index },
            target,
            batch,
            staged: SlotRecords::default(),
            hash: 0,
            pieces: 0,
            registered: BTreeSet::new(),
            timeout_min: Duration::ZERO,
        };
        let paused = Box::pin(sender.run()).await;
        let finished = Box::pin(self.conclude_move(source)).await;
        let pause = paused.and_then(|paused| Ok(finished?.since(paused)))?;
        let (count, records) = (batch.slots.len(), batch.records as u64);
        self.env.note(Event::Note(format!(
            "moved {count} slots with {records} records from group {} to group {}; changes paused for {} ms",
            source.0,
            target.0,
            pause.as_millis()
        )));
        let moved = batch.slots.iter().map(|slot| slot.get().into()).collect();
        Ok(MoveSlotsReply { moved, records, pause_us: pause.as_micros() as u64, ..reply })
    }

    /// Aborts the group's move if it is pending, and delivers its outcome. Returns when the target had logged that.
    pub(super) async fn conclude_move(&self, source: GroupId) -> Result<Instant> {
        let (handle, mut departure) = self.departure_of(source).await?;
        if departure.outcome == MoveOutcome::Pending {
            probe!("a slot move is aborted");
            handle.propose(SlotCommand::Abort(departure.id).into()).await?;
            // A release may have been ahead in the log.
            (_, departure) = self.departure_of(source).await?;
        }
        let (id, target) = (departure.id, departure.target.0);
        let command = SlotCommand::Finish(departure).to_bytes();
        // A group closes only without staged records, so a removed one needs no outcome.
        if !self.known_groups.is_removed(GroupId(target)) {
            let generation = self.known_groups.generation();
            let request =
                SlotTransferRequest { target, command, generation, ..SlotTransferRequest::default() };
            self.transfer(&request, Duration::ZERO).await?;
        }
        let finished = self.now();
        probe!("the target has logged the outcome of a move");
        handle.propose(SlotCommand::Forget(id).into()).await?;
        Ok(finished)
    }

    async fn departure_of(&self, source: GroupId) -> Result<(FileServiceHandle, Departure)> {
        let (handle, _, state) = self.leading_group(source, self.replica(source)?).await?;
        let ended = || Status::unavailable("another leader has ended the move");
        Ok((handle, state.moves.departure(&state.layout).cloned().ok_or_else(ended)?))
    }

    /// Repeats a call until the target's leader has logged it. Also returns how long the last attempt took.
    async fn transfer(
        &self,
        request: &SlotTransferRequest,
        timeout_min: Duration,
    ) -> Result<(SlotTransferReply, Duration)> {
        for limit in ATTEMPTS_MS.map(Duration::from_millis) {
            if limit < timeout_min {
                continue;
            }
            let start = self.now();
            let deadline = start + limit;
            if let Ok(Some(result)) =
                timeout(&self.env, limit, Box::pin(self.try_transfer(request, deadline))).await
            {
                return Ok((result?, self.now().since(start)));
            }
            self.env.clock().sleep_until(deadline).await;
        }
        Err(Status::unavailable(format!(
            "group {} does not answer, or is busy with another move or an upgrade",
            request.target
        )))
    }

    /// Returns `None` if another attempt may succeed.
    async fn try_transfer(
        &self,
        request: &SlotTransferRequest,
        deadline: Instant,
    ) -> Option<Result<SlotTransferReply>> {
        let is_final = |status: &Status| status.code == Code::Invalid;
        let servers = match self.take_transfer(request).await {
            Err(status) if !is_final(&status) => {
                status.leader.map_or_else(|| self.peers(), |leader| vec![leader])
            }
            result => return Some(result),
        };
        let mut calls = FuturesUnordered::new();
        for server in servers {
            calls.push(async move {
                SlotMovesClient::new(self.channels.to(&server)).transfer(request, deadline).await
            });
        }
        loop {
            match calls.next().await? {
                Ok(reply) => return Some(Ok(reply)),
                Err(CallError::Status(status)) if is_final(&status) => return Some(Err(status)),
                Err(_) => {}
            }
        }
    }
}

impl Sender<'_> {
    /// Copies the slots, and releases them. Returns when the pause began.
    async fn run(mut self) -> Result<Instant> {
        self.catch_up().await?;
        probe!("the records of moving slots are staged");
        // From here on, the users of open files wait. So another round must save more than it costs.
        if !self.is_nearly_staged(self.recall_leases().await?).await {
            probe!("moving slots have changed much during the recall");
            self.catch_up().await?;
        }
        let paused = self.moves.now();
        let timeout = self.timeout_min.max(PAUSE_TIMEOUT_MIN);
        let view = self.handle.hand_over(self.id, |reply| HandoverStep::Pause { timeout, reply }).await?;
        probe!("slots are frozen for their move");
        self.send(view).await?;
        let hash = self.hash;
        let released = self.handle.hand_over(self.id, |reply| HandoverStep::Release { hash, reply }).await?;
        if !matches!(released.reply, Reply::SlotsMoved(_)) {
            return Err(Status::unavailable("the slots have changed during their move"));
        }
        probe!("slots are released");
        Ok(paused)
    }

    /// Sends edits until those of one round fit into one piece.
    async fn catch_up(&mut self) -> Result<()> {
        for _ in 0..ROUNDS_MAX {
            if self.send(self.handle.hand_over(self.id, HandoverStep::View).await?).await? <= 1 {
                break;
            }
        }
        Ok(())
    }

    async fn recall_leases(&self) -> Result<HandoverView> {
        let (env, mut pause) = (&self.moves.env, RECALL_PAUSE_MIN);
        // The leases of a dead client expire before this.
        let latest = env.clock().now() + self.moves.config.files.leases.lease * 2 + Duration::from_secs(1);
        loop {
            match self.handle.hand_over(self.id, HandoverStep::Recall).await? {
                Some(view) => return Ok(view),
                None if env.clock().now() >= latest => {
                    return Err(Status::unavailable(
                        "a client does not return its leases or directories; see `mooseng cluster session ls`",
                    ));
                }
                None => {}
            }
            sleep(env, pause).await;
            pause = RECALL_PAUSE_MAX.min(pause * 5 / 4);
        }
    }

    /// Can the pause send the rest in one piece? A recall makes clients commit their buffers.
    async fn is_nearly_staged(&self, HandoverView { state, sessions }: HandoverView) -> bool {
        let mut pieces = EditPieces::new(&self.staged, &state.slot_records(&self.batch.slots));
        let bytes = self.piece_bytes_max();
        sessions.is_subset(&self.registered)
            && self.moves.env.compute(bytes, move || pieces.take(bytes)).await.len() < bytes
    }

    fn piece_bytes_max(&self) -> usize {
        limit!(PIECE_BYTES_MAX, 1_000).min(self.moves.payload_bytes_max())
    }

    /// Brings the target's records and sessions up to date. Returns the number of pieces that this took.
    async fn send(&mut self, HandoverView { state, sessions }: HandoverView) -> Result<u64> {
        let older = std::mem::replace(&mut self.staged, state.slot_records(&self.batch.slots));
        let mut pieces = EditPieces::new(&older, &self.staged);
        let (extents, inline_bytes) = state.data.memory_of(&self.batch.slots);
        let level = state.level();
        let first = self.pieces;
        // While these copies exist, they keep the old version of each node that changes.
        drop((older, state));
        let mut sessions = Vec::from_iter(
            sessions.into_iter().filter(|session| self.registered.insert(*session)).map(|session| session.0),
        );
        let bytes_max = self.piece_bytes_max();
        // Even an empty piece shows that the target still has a leader, just before the slots depend on it.
        let mut is_complete = false;
        while !is_complete {
            let edits;
            (edits, pieces) =
                self.moves.env.compute(bytes_max, move || (pieces.take(bytes_max), pieces)).await;
            is_complete = edits.len() < bytes_max;
            let request = SlotTransferRequest {
                target: self.target.0,
                generation: self.moves.known_groups.generation(),
                command: SlotCommand::Stage { id: self.id, level, number: self.pieces, edits }.to_bytes(),
                sessions: std::mem::take(&mut sessions),
                extents,
                inline_bytes,
            };
            let (reply, took) = self.moves.transfer(&request, self.timeout_min).await?;
            self.timeout_min = (took * TRANSFER_MARGIN).min(Duration::from_millis(TRANSFER_MS_MAX));
            self.hash =
                u128::from_bytes(&reply.hash).map_err(|_| Status::unavailable("the target sent no hash"))?;
            self.pieces += 1;
            probe!("a piece of moving slots is staged");
        }
        Ok(self.pieces - first)
    }
}
