//! The target of a slot move: it logs the steps that the source's leader sends, and decides nothing.

use super::SlotMovesService;
use crate::Result;
use futures::future::join_all;
use mooseng_core::extent::EXTENT_BYTES;
use mooseng_core::id::{GroupId, SessionId};
use mooseng_meta_raft::disk_space::SpaceLevel;
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_state::Field;
use mooseng_meta_state::command::{Reply, SlotCommand};
use mooseng_meta_state::data::map_memory::used;
use mooseng_meta_state::slots::TARGET_IS_FULL;
use mooseng_net::memory::MemoryLevel;
use mooseng_net::proto::slot_moves::{SlotTransferReply, SlotTransferRequest};
use mooseng_net::rpc::{Code, Status};

/// Max sessions that are registered at once.
const REGISTRATIONS_MAX: usize = 64;

pub(super) fn is_leaving(group: GroupId) -> Status {
    Status::invalid(format!("to: group {} is being removed; choose another", group.0))
}

impl SlotMovesService {
    pub(super) async fn take_transfer(&self, request: &SlotTransferRequest) -> Result<SlotTransferReply> {
        let (group, handle) = self.named_group(request.target)?;
        let (handle, view, state) = self.leading_group(group, handle).await?;
        let command = match SlotCommand::from_bytes(&request.command) {
            Ok(SlotCommand::Stage { .. }) if self.known_groups.removal(group).is_some() => {
                return Err(is_leaving(group));
            }
            Ok(command @ SlotCommand::Stage { .. }) => {
                let servers = view.answer.members.iter().map(|(_, member)| member.server);
                let memory = self.known_groups.memory.lock().level_after_freeing(0, servers, self.now());
                // Commits go on until the slots arrive, so this leaves them a margin.
                let extents_max = self.config.files.extent_bytes_max / EXTENT_BYTES / 4 * 3;
                let inline = state.data.inline_memory().saturating_add(request.inline_bytes);
                if view.space_level != SpaceLevel::Enough
                    || memory >= MemoryLevel::NearlyFull
                    || inline > self.config.files.inline_bytes_max
                    || used(&state).saturating_add(request.extents) > extents_max
                {
                    // Callers would retry `NoSpace`, and each attempt begins a move.
                    return Err(Status::invalid(format!("to: group {} {TARGET_IS_FULL}", group.0)));
                }
                command
            }
            Ok(SlotCommand::Finish(departure)) if state.moves.has_finished(departure.id) => {
                return Ok(SlotTransferReply::default());
            }
            Ok(command @ SlotCommand::Finish(_)) => command,
            _ => return Err(Status::invalid("command: not a step for the target of a move")),
        };
        // While this copy exists, the entry would have to copy every node that it changes.
        drop(state);
        self.register_all(group, &handle, &request.sessions).await?;
        match handle.propose(command.into()).await?.0 {
            Reply::Staged(hash) => Ok(SlotTransferReply { hash: hash.to_bytes() }),
            Reply::Done | Reply::SlotsMoved(_) => Ok(SlotTransferReply::default()),
            _ => Err(Status::unavailable(format!("group {} is busy with another move", group.0))),
        }
    }

    /// Afterwards, each of the sessions that the group does not have has ended.
    async fn register_all(&self, group: GroupId, handle: &FileServiceHandle, sessions: &[u64]) -> Result<()> {
        for sessions in sessions.chunks(REGISTRATIONS_MAX) {
            let register = |session| self.sessions.with_session((group, handle.clone()), SessionId(session));
            let calls = Vec::from_iter(sessions.iter().copied().map(register));
            let mut failures = join_all(calls).await.into_iter().filter_map(Result::err);
            failures.find(|status| status.code != Code::UnknownSession).map_or(Ok(()), Err)?;
        }
        Ok(())
    }
}
