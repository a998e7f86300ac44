//! The `Drain` service: drains, maintains and retires chunk servers.

use super::MetaServer;
use crate::command::{CommandKind, ModeChange, Reply};
use crate::files::request::ReadRequest;
use crate::registry::ServerLiveness;
use crate::repair::{StillNeeded, check_retirement};
use crate::state::{Drain, State};
use mooseng_core::env::{Clock, Env};
use mooseng_core::id::{PartId, ServerId, SessionId};
use mooseng_core::identity::Principal;
use mooseng_core::level::Level;
use mooseng_core::namespace::Refusal;
use mooseng_core::probe;
use mooseng_net::convert::{self, DAMAGE_SLICES_MAX};
use mooseng_net::proto::cluster::DamagedPart;
use mooseng_net::proto::drain::{
    self, FindDamageReply, FindDamageRequest, RetireChunkServerReply, RetireChunkServerRequest,
    SetDrainReply, SetDrainRequest, SetMaintenanceReply, SetMaintenanceRequest,
};
use mooseng_net::rpc::{Call, Code, Status};
use std::sync::Arc;

/// The longest maintenance period: 30 days.
const MAINTENANCE_MS_MAX: u64 = 30 * 86_400_000;
/// The size of a slice's record, which determines the cost of the check before a retirement.
const SLICE_BYTES: usize = 40;

#[derive(Clone)]
pub(super) struct DrainService<E: Env> {
    pub(super) server: Arc<MetaServer<E>>,
}

fn unknown(server: ServerId) -> Status {
    Status::new(
        Code::Invalid,
        format!("server: there is no chunk server {}; see `mooseng status -v`", server.0),
    )
}

fn still_needed(ServerId(number): ServerId, why: StillNeeded) -> Status {
    let line = match why {
        StillNeeded::Parts(parts) => format!(
            "chunk server {number} still holds parts ({parts}); run `mooseng node drain {number} --wait` first"
        ),
        StillNeeded::Slices(slices) => format!(
            "slices ({slices}) cannot be read without chunk server {number}; bring it or other servers back, or give \
             up their data with --force"
        ),
    };
    Status::new(Code::Invalid, line)
}

impl<E: Env> MetaServer<E> {
    pub(super) async fn change_mode(&self, server: ServerId, change: ModeChange) -> Result<(), Status> {
        match self.group()?.propose(CommandKind::ServerMode { server, change }).await?.0 {
            Reply::Done => Ok(()),
            Reply::Refused(Refusal::NotFound) => Err(unknown(server)),
            Reply::Refused(Refusal::Conflict) => {
                Err(Status::new(Code::Unavailable, format!("{server} changed during the check; try again")))
            }
            Reply::Refused(Refusal::NoSpace) => {
                Err(Status::new(Code::Invalid, "server: the table of removed chunk servers is full"))
            }
            other => Err(Status::new(Code::Internal, format!("unexpected result {other:?}"))),
        }
    }

    /// Retires a registered chunk server, or that of a host's disk. Succeeds if it is retired already.
    pub(super) async fn retire_chunk_server(&self, server: ServerId, force: bool) -> Result<(), Status> {
        let mut state = self.current_state().await?;
        if state.server_mode(server).is_retired {
            return Ok(());
        }
        if state.chunk_server(server).is_none() {
            state.host_of(&Principal::chunk(server)).ok_or_else(|| unknown(server))?;
            // It may register at any time. After a restore, it may also hold parts.
            if !force {
                let why = format!("server: {} has never registered; start it, or use --force", server.0);
                return Err(Status::new(Code::Invalid, why));
            }
        }
        if state.level() < Level::HOSTS {
            return self.unregister_lost_server(state, server, force).await;
        }
        if force {
            return self.change_mode(server, ModeChange::RetireByForce).await;
        }
        // The log tracks new parts only of a draining server. The first check keeps a refusal from starting a drain.
        if !state.server_mode(server).is_draining() {
            self.check_retirement(state, server).await?;
            self.change_mode(server, ModeChange::Drain(Drain::KeepSpread)).await?;
            state = self.current_state().await?;
        }
        let checked = state.applied();
        self.check_retirement(state, server).await?;
        self.change_mode(server, ModeChange::Retire { checked }).await
    }

    /// Level 1 cannot record a retirement, and a dead server prevents its rise. So this only drops the registration.
    async fn unregister_lost_server(
        &self,
        state: State,
        server: ServerId,
        force: bool,
    ) -> Result<(), Status> {
        let now = self.env.clock().now();
        if self.with_registry(|registry| registry.liveness(server, now)) != ServerLiveness::Lost {
            let why = "server: until `mooseng upgrade finish`, only a lost chunk server can be removed";
            return Err(Status::new(Code::Invalid, why));
        }
        if !force {
            self.check_retirement(state, server).await?;
        }
        self.group()?.propose(CommandKind::RetireServer { server }).await?;
        Ok(())
    }

    pub(super) async fn check_retirement(&self, state: State, server: ServerId) -> Result<(), Status> {
        let (registry, now) = (self.with_registry(|registry| registry.clone()), self.env.clock().now());
        // A lost server cannot be scanned, so the operator decides.
        let is_unscanned = registry.may_hold_moved_parts(server, state.generation())
            && registry.liveness(server, now) != ServerLiveness::Lost;
        let bytes = state.live.len() * SLICE_BYTES;
        let checked = self.env.compute(bytes, move || check_retirement(&state, &registry, now, server)).await;
        checked.map_err(|why| {
            probe!("a chunk server is still needed");
            still_needed(server, why)
        })?;
        if is_unscanned {
            let why = format!(
                "chunk server {} may hold parts that the restored metadata do not list; try again after the leader \
                 has scanned it, or check `mooseng fsck` and use --force",
                server.0
            );
            return Err(Status::new(Code::Invalid, why));
        }
        Ok(())
    }

    /// The state after a read barrier. Session 0 does not exist, but only a leader with a quorum replies.
    async fn current_state(&self) -> Result<State, Status> {
        self.group()?.read(SessionId(0), ReadRequest::KeepAlive).await?;
        Ok(self.leading().await?.2)
    }
}

impl<E: Env> drain::Drain<E> for DrainService<E> {
    async fn set_drain(&self, _: Call, request: SetDrainRequest) -> Result<SetDrainReply, Status> {
        self.server.require_one_group("drain")?;
        let server = ServerId(convert::count("server", request.server)?);
        self.server.change_mode(server, ModeChange::Drain(Drain::parse("mode", request.mode)?)).await?;
        Ok(SetDrainReply {})
    }

    async fn set_maintenance(
        &self,
        _: Call,
        request: SetMaintenanceRequest,
    ) -> Result<SetMaintenanceReply, Status> {
        self.server.require_one_group("maintenance")?;
        let (server, duration_ms) =
            (ServerId(convert::count("server", request.server)?), request.duration_ms);
        if duration_ms > MAINTENANCE_MS_MAX {
            return Err(Status::new(
                Code::Invalid,
                "duration: at most 30d; drain a server that is away for longer",
            ));
        }
        self.server.change_mode(server, ModeChange::Maintain { duration_ms }).await?;
        Ok(SetMaintenanceReply {})
    }

    async fn retire_chunk_server(
        &self,
        _: Call,
        request: RetireChunkServerRequest,
    ) -> Result<RetireChunkServerReply, Status> {
        self.server.require_one_group("removal of a chunk server")?;
        let server = ServerId(convert::count("server", request.server)?);
        let may_return = self.server.current_state().await?.level() < Level::HOSTS;
        self.server.retire_chunk_server(server, request.force).await?;
        Ok(RetireChunkServerReply { may_return })
    }

    async fn find_damage(&self, _: Call, request: FindDamageRequest) -> Result<FindDamageReply, Status> {
        self.server.require_one_group("search for damage")?;
        if request.slices.len() > DAMAGE_SLICES_MAX {
            return Err(Status::new(Code::Invalid, format!("slices: at most {DAMAGE_SLICES_MAX} at once")));
        }
        let (state, mut parts) = (self.server.current_state().await?, Vec::new());
        for raw in request.slices {
            let Some(info) = state.slice(convert::slice("slices", raw)?) else { continue };
            for (index, server) in (0..).zip(info.parts) {
                let part = PartId { slice: info.slice, index };
                if server.is_some_and(|server| {
                    self.server.with_registry(|registry| registry.is_damaged(part, server))
                }) {
                    parts.push(DamagedPart { slice: raw, index: index.into() });
                }
            }
        }
        Ok(FindDamageReply { parts })
    }
}
