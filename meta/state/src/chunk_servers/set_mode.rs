//! Labels, drains, maintains and retires chunk servers. [`mooseng_meta_maintenance::repair`] acts on the resulting records.

use crate::command::ModeChange;
use crate::{ChunkServerRecord, Maintenance, Result, ServerMode, State};
use mooseng_core::id::{GroupId, ServerId};
use mooseng_core::namespace::Refusal;
use mooseng_core::setting::Drain;

/// Max servers with a record. Nearly all of them are retired.
const MODES_MAX: usize = 100_000;

pub(crate) fn change(state: &mut State, server: ServerId, change: ModeChange) -> Result<()> {
    let mode = changed_mode(state, server, change)?;
    state.disks.set_mode(server, mode);
    if mode.is_retired {
        state.disks.unregister(server);
    }
    if let ModeChange::Label(labels) = change
        && let Some(record) = state.disks.get(server).cloned()
    {
        state.disks.chunk_servers.insert(server, ChunkServerRecord { labels, ..record });
    }
    Ok(())
}

fn changed_mode(state: &State, server: ServerId, change: ModeChange) -> Result<ServerMode> {
    let (mode, index) = (state.disks.mode(server), state.applied());
    if state.disks.server_modes.get(&server).is_none() && state.disks.server_modes.len() >= MODES_MAX {
        return Err(Refusal::NoSpace);
    }
    let maintained = |left_ms| ServerMode {
        maintenance: (left_ms > 0).then_some(Maintenance { since: index, left_ms }),
        ..mode
    };
    let retired = ServerMode { is_retired: true, changed: index, ..ServerMode::default() };
    match change {
        ModeChange::Retire { .. } | ModeChange::RetireByForce if mode.is_retired => Ok(mode),
        ModeChange::RetireByForce => Ok(retired),
        _ if state.disks.get(server).is_none() => Err(Refusal::NotFound),
        ModeChange::Label(_) => Ok(mode),
        ModeChange::Drain(Drain::Off) => Ok(ServerMode { drain: Drain::Off, changed: 0, ..mode }),
        ModeChange::Drain(drain) => Ok(ServerMode { drain, changed: index, ..mode }),
        ModeChange::Maintain { duration_ms } => Ok(maintained(duration_ms)),
        ModeChange::CountDown(Maintenance { since, left_ms }) => match mode.maintenance {
            Some(current) if current.since == since => Ok(maintained(left_ms)),
            _ => Err(Refusal::Conflict),
        },
        ModeChange::Seal { .. } if state.layout.group() == GroupId::ROOT => {
            Ok(ServerMode { sealed: index, ..mode })
        }
        ModeChange::Seal { since } => Ok(ServerMode { sealed: mode.sealed.max(since), ..mode }),
        ModeChange::Unseal { map_index } if map_index < mode.sealed => Err(Refusal::Conflict),
        ModeChange::Unseal { .. } => {
            Ok(ServerMode { sealed: 0, changed: if mode.is_draining() { index } else { 0 }, ..mode })
        }
        ModeChange::Retire { checked } => {
            let mut relevant =
                state.disks.modes().filter(|(other, mode)| *other == server || mode.is_retired);
            let is_checked = mode.is_draining() && relevant.all(|(_, mode)| mode.changed <= checked);
            if is_checked { Ok(retired) } else { Err(Refusal::Conflict) }
        }
    }
}
