//! The `Drain` service: drains, maintains and retires chunk servers. The root group logs each order, and the call
//! returns when the other groups have copied it.

use crate::MetaServer;
use crate::groups::require_all_slots;
use crate::maintenance::{name, page};
use futures::stream::{FuturesUnordered, StreamExt};
use mooseng_core::env::Address;
use mooseng_core::id::{GroupId, PartId, ServerId, SliceId};
use mooseng_core::identity::Principal;
use mooseng_core::namespace::Refusal;
use mooseng_core::setting::Drain;
use mooseng_core::{plant, probe};
use mooseng_meta_maintenance::repair::{StillNeeded, Survivors, check_retirement};
use mooseng_meta_state::State;
use mooseng_meta_state::command::{CommandKind, ModeChange, Reply};
use mooseng_net::convert::{self, DAMAGE_SLICES_MAX};
use mooseng_net::proto::chunk::{ChunkClient, InventoryRequest};
use mooseng_net::proto::cluster::DamagedPart;
use mooseng_net::proto::drain::{
    self, FindDamageReply, FindDamageRequest, RetireChunkServerReply, RetireChunkServerRequest,
    SetDrainReply, SetDrainRequest, SetMaintenanceReply, SetMaintenanceRequest,
};
use mooseng_net::proto::groups::ask_leader_request::Question;
use mooseng_net::rpc::{Call, Code, Status};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The longest maintenance period: 30 days.
const MAINTENANCE_MS_MAX: u64 = 30 * 86_400_000;
/// The size of a slice's record, which determines the cost of the check before a retirement.
const SLICE_BYTES: usize = 40;
/// Max time for the inventories that this check reads. A hostile server's inventory may never end.
const INVENTORIES_MAX: Duration = Duration::from_secs(20);

#[derive(Clone)]
pub(crate) struct DrainService {
    pub(crate) server: Arc<MetaServer>,
}

fn unknown(server: ServerId) -> Status {
    Status::new(
        Code::Invalid,
        format!("server: there is no chunk server {}; see `mooseng status -v`", server.0),
    )
}

fn changed(server: ServerId) -> Status {
    Status::new(Code::Unavailable, format!("{server} changed during the check; try again"))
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

impl MetaServer {
    /// Returns the change's index in the root group's log.
    pub(crate) async fn change_mode(&self, server: ServerId, change: ModeChange) -> Result<u64, Status> {
        let (reply, index) = self.group()?.propose(CommandKind::ServerMode { server, change }).await?;
        match reply {
            Reply::Done => self.ask_all(Question::Follow(true)).await.map(|_| index),
            Reply::Refused(Refusal::NotFound) => Err(unknown(server)),
            Reply::Refused(Refusal::Conflict) => Err(changed(server)),
            Reply::Refused(Refusal::NoSpace) => {
                Err(Status::new(Code::Invalid, "server: the table of removed chunk servers is full"))
            }
            other => Err(Status::new(Code::Internal, format!("unexpected result {other:?}"))),
        }
    }

    /// Retires a registered chunk server, or that of a host's disk. Succeeds if it is retired already.
    pub(crate) async fn retire_chunk_server(&self, server: ServerId, force: bool) -> Result<(), Status> {
        let state = self.current_state().await?;
        // This completes an earlier call, and names a silent group sooner than a check would.
        let followed = self.ask_all(Question::Follow(true)).await;
        if state.server_mode(server).is_retired {
            return followed.map(drop);
        }
        if state.chunk_server(server).is_none() {
            state.host_of(&Principal::chunk(server)).ok_or_else(|| unknown(server))?;
            // It may register at any time. After a restore, it may also hold parts.
            if !force {
                let why = format!("server: {} has never registered; start it, or use --force", server.0);
                return Err(Status::new(Code::Invalid, why));
            }
        }
        if force {
            return self.change_mode(server, ModeChange::RetireByForce).await.map(drop);
        }
        followed?;
        // The log tracks new parts only of a draining server. The first check keeps a refusal from starting a drain,
        // or from sealing a server that writes may need.
        let is_draining = state.server_mode(server).is_draining();
        self.check_retirement(state, server).await?;
        if !is_draining {
            self.change_mode(server, ModeChange::Drain(Drain::KeepSpread)).await?;
        }
        self.seal_and_retire(server).await
    }

    /// The root group's log does not show the commits of other groups. So all groups refuse new parts on the server
    /// before any is checked. Then no slot gains one, wherever it moves. If this fails, maintenance ends the seal.
    async fn seal_and_retire(&self, server: ServerId) -> Result<(), Status> {
        let tables = self.tables(GroupId::ROOT);
        let _alone = tables.changing_modes.lock().await;
        let since = self.change_mode(server, ModeChange::Seal { since: 0 }).await?;
        let state = self.current_state().await?;
        if state.server_mode(server).sealed != since {
            return Err(changed(server));
        }
        let checked = state.applied();
        self.check_retirement(state, server).await?;
        self.change_mode(server, ModeChange::Retire { checked }).await.map(drop)
    }

    async fn check_retirement(&self, root: State, server: ServerId) -> Result<(), Status> {
        self.check_retirement_in(root.clone(), server).await?;
        require_all_slots(&root, &self.ask_all(Question::CheckRetirement(server.0)).await?)
    }

    /// Checks the slices of one group.
    pub(crate) async fn check_retirement_in(&self, state: State, server: ServerId) -> Result<(), Status> {
        let mut registry = self.tables(state.group()).with_registry(|registry| registry.clone());
        registry.outdate_scans(&state);
        let now = self.env.clock().now();
        // A lost server cannot be scanned, so the operator decides, with `--force`.
        let is_unscanned = registry.may_hold_moved_parts(server, state.generation());
        let bytes = state.live.len() * SLICE_BYTES;
        let copy = state.clone();
        let check = move || {
            check_retirement(&copy, &registry, now, server)
                .map(|()| Survivors::new(&copy, &registry, now, server))
        };
        let survivors = self.env.compute(bytes, check).await.map_err(|why| {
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
        match plant!("retirement-trusts-the-registry", self.count_unconfirmed(&state, survivors).await, 0) {
            0 => Ok(()),
            slices => {
                let why = format!(
                    "slices ({slices}) may need chunk server {}: the other servers have listed too few intact parts \
                     in time; try again, or wait until `mooseng status` shows that repair has finished",
                    server.0
                );
                Err(Status::new(Code::Invalid, why))
            }
        }
    }

    /// Reads the inventories of the survivors' servers, until all slices are confirmed or the time is up.
    async fn count_unconfirmed(&self, state: &State, mut survivors: Survivors) -> usize {
        let (config, end) = (&self.config.maintenance, self.env.clock().now() + INVENTORIES_MAX);
        let list = |server: ServerId, after: Option<PartId>, last: PartId| async move {
            let address = Address::new(&*state.chunk_server(server)?.address);
            let request = InventoryRequest {
                after: after.map(|after| name(after, 0)),
                limit: config.inventory_max,
                server: server.0,
            };
            let client = ChunkClient::new(self.channels.to_server(&address, server));
            let reply = client
                .inventory(&request, end.min(self.env.clock().now() + config.call_timeout))
                .await
                .ok()?;
            Some((page(state, server, after, &reply), last))
        };
        let mut calls = FuturesUnordered::new();
        for (server, last) in survivors.servers() {
            calls.push(list(server, None, last));
        }
        while survivors.unconfirmed() > 0
            && let Some(result) = calls.next().await
        {
            let Some((page, last)) = result else { continue };
            for listed in page.parts.iter().filter(|listed| !listed.damaged) {
                survivors.listed_intact(page.server, listed.part);
            }
            let after = page.parts.last().map(|listed| listed.part);
            if !page.complete && page.after < after && after < Some(last) {
                calls.push(list(page.server, after, last));
            }
        }
        survivors.unconfirmed()
    }

    /// The parts of these slices that the leader of one group knows to be damaged.
    pub(crate) fn find_damage_in(&self, state: &State, slices: &[u64]) -> Result<Vec<DamagedPart>, Status> {
        let (tables, mut parts) = (self.tables(state.group()), Vec::new());
        for &raw in slices {
            let Some(info) = state.slice(convert::slice("slices", raw)?) else { continue };
            for (index, server) in (0..).zip(info.parts) {
                let part = PartId { slice: info.slice, index };
                if server
                    .is_some_and(|server| tables.with_registry(|registry| registry.is_damaged(part, server)))
                {
                    parts.push(DamagedPart { slice: raw, index: index.into() });
                }
            }
        }
        Ok(parts)
    }

    async fn current_state(&self) -> Result<State, Status> {
        Ok(self.confirmed(GroupId::ROOT).await?.2)
    }
}

impl drain::Drain for DrainService {
    async fn set_drain(&self, _: Call, request: SetDrainRequest) -> Result<SetDrainReply, Status> {
        let server = ServerId(convert::count("server", request.server)?);
        self.server.change_mode(server, ModeChange::Drain(convert::drain("mode", request.mode)?)).await?;
        Ok(SetDrainReply {})
    }

    async fn set_maintenance(
        &self,
        _: Call,
        request: SetMaintenanceRequest,
    ) -> Result<SetMaintenanceReply, Status> {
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
        let server = ServerId(convert::count("server", request.server)?);
        self.server.retire_chunk_server(server, request.force).await?;
        Ok(RetireChunkServerReply {})
    }

    async fn find_damage(&self, _: Call, request: FindDamageRequest) -> Result<FindDamageReply, Status> {
        if request.slices.len() > DAMAGE_SLICES_MAX {
            return Err(Status::new(Code::Invalid, format!("slices: at most {DAMAGE_SLICES_MAX} at once")));
        }
        let state = self.server.current_state().await?;
        let mut parts = self.server.find_damage_in(&state, &request.slices)?;
        let owner = |raw: &u64| Some(state.slot_table().owner(SliceId::from_raw(*raw)?.slot()));
        let others: BTreeSet<GroupId> =
            request.slices.iter().filter_map(owner).filter(|group| *group != GroupId::ROOT).collect();
        for group in others {
            parts.extend(self.server.ask_group(group, Question::FindDamage(request.clone())).await?.damaged);
        }
        Ok(FindDamageReply { parts })
    }
}
