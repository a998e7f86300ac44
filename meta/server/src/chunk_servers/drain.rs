//! The `Drain` service: drains, maintains and retires chunk servers. The root group logs each order, and the call
//! returns when the other groups have copied it.

use crate::Result;
use crate::chunk_servers::Follow;
use crate::groups::{Leader, Leaders, Leadership, Proto, Question, SCAN_TIMEOUT, Share, question};
use crate::health::CheckStop;
use crate::maintenance::{listed_parts, name};
use futures::stream::{FuturesUnordered, StreamExt};
use mooseng_core::env::Address;
use mooseng_core::id::{GroupId, PartId, ServerId, SliceId};
use mooseng_core::identity::Principal;
use mooseng_core::label::Labels;
use mooseng_core::namespace::Refusal;
use mooseng_core::setting::Drain;
use mooseng_core::time::Instant;
use mooseng_core::{limit, plant, probe};
use mooseng_meta_maintenance::batch::Batch;
use mooseng_meta_maintenance::repair::{StillNeeded, Survivors, View, check_retirement};
use mooseng_meta_state::State;
use mooseng_meta_state::command::{CommandKind, ModeChange, Reply};
use mooseng_net::convert::{self, DAMAGE_SLICES_MAX};
use mooseng_net::proto::chunk::{ChunkClient, InventoryRequest};
use mooseng_net::proto::cluster::DamagedPart;
use mooseng_net::proto::drain::{
    self, CheckStopReply, CheckStopRequest, FindDamageReply, FindDamageRequest, RetireChunkServerReply,
    RetireChunkServerRequest, SetDrainReply, SetDrainRequest, SetLabelsReply, SetLabelsRequest,
    SetMaintenanceReply, SetMaintenanceRequest,
};
use mooseng_net::rpc::{Call, Code, Status};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The longest maintenance period: 30 days.
const MAINTENANCE_MS_MAX: u64 = 30 * 86_400_000;
/// Max slices in one step of the check before a retirement.
const CHECKED_SLICES_MAX: usize = 4_096;
/// Max time for the inventories that this check reads. A hostile server's inventory may never end.
const INVENTORIES_MAX: Duration = Duration::from_secs(20);

#[derive(Clone)]
pub(crate) struct DrainService {
    pub(crate) leaders: Arc<Leaders>,
}

/// What the retirement of a chunk server may give up.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum GivesUp {
    Nothing,
    /// The parts of a lost server, if their slices can be read without them.
    Redundancy,
    Data,
}

fn unknown(server: ServerId) -> Status {
    Status::invalid(format!("server: there is no chunk server {}; see `mooseng status -v`", server.0))
}

fn changed(server: ServerId) -> Status {
    Status::unavailable(format!("{server} changed during the check; try again"))
}

fn still_needed(ServerId(number): ServerId, why: StillNeeded) -> Status {
    let line = match why {
        StillNeeded::Parts(parts) => format!(
            "chunk server {number} still holds parts ({parts}); run `mooseng disk drain {number} --wait` first"
        ),
        StillNeeded::Slices(slices) => format!(
            "slices ({slices}) cannot be read without chunk server {number}; bring it or other servers back, or give \
             up their data with --force"
        ),
    };
    Status::invalid(line)
}

impl DrainService {
    /// Returns the change's index in the root group's log.
    pub(crate) async fn change_mode(&self, server: ServerId, change: ModeChange) -> Result<u64> {
        let (reply, index) = self.group()?.propose(CommandKind::ServerMode { server, change }).await?;
        match reply {
            Reply::Done => self.ask_all(Follow).await.map(|_| index),
            Reply::Refused(Refusal::NotFound) => Err(unknown(server)),
            Reply::Refused(Refusal::Conflict) => Err(changed(server)),
            Reply::Refused(Refusal::NoSpace) => {
                Err(Status::invalid("server: the table of removed chunk servers is full"))
            }
            other => Err(Status::new(Code::Internal, format!("unexpected result {other:?}"))),
        }
    }

    /// Retires a registered chunk server, or that of a host's disk. Succeeds if it is retired already.
    pub(crate) async fn retire_chunk_server(&self, server: ServerId, gives_up: GivesUp) -> Result<()> {
        let state = self.confirmed(GroupId::ROOT).await?.2;
        // This completes an earlier call, and names a silent group sooner than a check would.
        let followed = self.ask_all(Follow).await;
        if state.disks.mode(server).is_retired {
            return followed.map(drop);
        }
        if !state.backups.may_delete_parts() {
            let why = format!(
                "chunk server {} may hold parts that the restored metadata do not list; run \
                 `mooseng cluster confirm` first",
                server.0
            );
            return Err(Status::invalid(why));
        }
        if state.disks.get(server).is_none() {
            state.hosts.host_of(&Principal::chunk(server)).ok_or_else(|| unknown(server))?;
            // It may register at any time. After a restore, it may also hold parts.
            if gives_up != GivesUp::Data {
                let why = format!("server: {} has never registered; start it, or use --force", server.0);
                return Err(Status::invalid(why));
            }
        }
        if gives_up == GivesUp::Data {
            return self.change_mode(server, ModeChange::RetireByForce).await.map(drop);
        }
        followed?;
        // The log tracks new parts only of a draining server. The first check keeps a refusal from starting a drain,
        // or from sealing a server that writes may need.
        let is_draining = state.disks.mode(server).is_draining();
        self.check_retirement(state, server, gives_up).await?;
        if !is_draining {
            self.change_mode(server, ModeChange::Drain(Drain::KeepSpread)).await?;
        }
        self.seal_and_retire(server, gives_up).await
    }

    /// The root group's log does not show the commits of other groups. So all groups refuse new parts on the server
    /// before any is checked. Then no slot gains one, wherever it moves. If this fails, maintenance ends the seal.
    async fn seal_and_retire(&self, server: ServerId, gives_up: GivesUp) -> Result<()> {
        let tables = self.tables(GroupId::ROOT);
        let _alone = tables.changing_modes.lock().await;
        let since = self.change_mode(server, ModeChange::Seal { since: 0 }).await?;
        let state = self.confirmed(GroupId::ROOT).await?.2;
        if state.disks.mode(server).sealed != since {
            return Err(changed(server));
        }
        let checked = state.applied();
        self.check_retirement(state, server, gives_up).await?;
        self.change_mode(server, ModeChange::Retire { checked }).await.map(drop)
    }

    async fn check_retirement(&self, root: State, server: ServerId, gives_up: GivesUp) -> Result<()> {
        let require_no_parts = |parts| match parts {
            1.. if gives_up == GivesUp::Nothing => Err(still_needed(server, StillNeeded::Parts(parts))),
            _ => Ok(()),
        };
        // This spares the survivors the reading of their inventories while they repair.
        require_no_parts(root.data.parts_digest(server).parts)?;
        self.check_retirement_in(root.clone(), server).await?;
        let others = self.ask_shares(&root, CheckRetirement { disk: server }).await?;
        require_no_parts(others.into_iter().fold(0, u64::saturating_add))
    }

    /// Checks the server's slices in one group, a batch at a time. Returns how many parts it still has there.
    async fn check_retirement_in(&self, state: State, server: ServerId) -> Result<u64> {
        let registry = self.tables(state.layout.group()).with_registry(|registry| registry.clone());
        let now = self.now();
        let mut from = None;
        let mut after = None;
        loop {
            let Batch { slices, next } =
                Batch::new(&state, state.data.slices_on(server, from), limit!(CHECKED_SLICES_MAX, 2));
            let view = View { state: &state, registry: &registry, now };
            check_retirement(view, server, &slices).map_err(|why| {
                probe!("a chunk server is still needed");
                still_needed(server, why)
            })?;
            let survivors = Survivors::new(&state, &registry, now, &slices);
            let count = self.count_unconfirmed(&state, survivors, after, now + INVENTORIES_MAX);
            if let slices @ 1.. = plant!("retirement-trusts-the-registry", count.await, 0) {
                let why = format!(
                    "slices ({slices}) may need chunk server {}: the other servers have listed too few intact parts \
                     in time; try again, or wait until `mooseng status` shows that repair has finished",
                    server.0
                );
                return Err(Status::invalid(why));
            }
            after = slices.last().map(|info| PartId { slice: info.slice, index: u8::MAX });
            from = next;
            if from.is_none() {
                return Ok(state.data.parts_digest(server).parts);
            }
        }
    }

    /// Reads the inventories of the survivors' servers, until all slices are confirmed or the time is up.
    async fn count_unconfirmed(
        &self,
        state: &State,
        mut survivors: Survivors,
        start: Option<PartId>,
        end: Instant,
    ) -> usize {
        let config = &self.config.maintenance;
        let list = |server: ServerId, after: Option<PartId>, last: PartId| async move {
            let record = state.disks.get(server)?;
            let address = Address::new(&*record.address);
            let request = InventoryRequest {
                after: after.map(name),
                slot: None,
                limit: config.inventory_max,
                server: server.0,
            };
            let client = ChunkClient::new(self.channels.to_server(&address, record.process));
            let reply = client.inventory(&request, end.min(self.now() + config.call_timeout)).await.ok()?;
            let parts = listed_parts(state, &reply);
            let next = parts.last().map(|listed| listed.part);
            let next = next.filter(|next| !reply.complete && after < Some(*next) && *next < last);
            Some((server, parts, next, last))
        };
        let first_page = |(server, last)| list(server, start, last);
        let mut calls = FuturesUnordered::from_iter(survivors.servers().into_iter().map(first_page));
        while survivors.unconfirmed() > 0
            && let Some(result) = calls.next().await
        {
            let Some((server, parts, next, last)) = result else { continue };
            for listed in parts.iter().filter(|listed| !listed.damaged) {
                survivors.listed_intact(server, listed.part);
            }
            if next.is_some() {
                calls.push(list(server, next, last));
            }
        }
        survivors.unconfirmed()
    }
}

impl drain::Drain for DrainService {
    async fn set_drain(&self, _: Call, request: SetDrainRequest) -> Result<SetDrainReply> {
        let server = ServerId(convert::count("server", request.server)?);
        self.change_mode(server, ModeChange::Drain(convert::drain("mode", request.mode)?)).await?;
        Ok(SetDrainReply {})
    }

    async fn set_labels(&self, _: Call, request: SetLabelsRequest) -> Result<SetLabelsReply> {
        let server = ServerId(convert::count("server", request.server)?);
        let invalid = |why: String| Status::invalid(format!("labels: {why}"));
        let labels = request.labels.parse::<Labels>().map_err(|error| invalid(error.to_string()))?;
        if let Some(label) = labels.iter().find(|label| label.is_automatic()) {
            return Err(invalid(format!(
                "`{label}` follows the kind of a disk; set `kind` in its settings, or choose another label"
            )));
        }
        let (_, root) = self.confirmed_state().await?;
        if let Some(label) = labels.iter().find(|label| root.disks.has_bucket(*label)) {
            return Err(invalid(format!("`{label}` is the label of a bucket; choose another")));
        }
        self.change_mode(server, ModeChange::Label(labels)).await?;
        Ok(SetLabelsReply {})
    }

    async fn set_maintenance(&self, _: Call, request: SetMaintenanceRequest) -> Result<SetMaintenanceReply> {
        let (server, duration_ms) =
            (ServerId(convert::count("server", request.server)?), request.duration_ms);
        if duration_ms > MAINTENANCE_MS_MAX {
            return Err(Status::invalid("duration: at most 30d; drain a server that is away for longer"));
        }
        self.change_mode(server, ModeChange::Maintain { duration_ms }).await?;
        Ok(SetMaintenanceReply {})
    }

    async fn check_stop(&self, _: Call, request: CheckStopRequest) -> Result<CheckStopReply> {
        let root = Leader::confirmed(&self.leaders, GroupId::ROOT).await?;
        let question = || CheckStop { request: Proto(request.clone()) };
        let mut classes = root.ask(root.group, question()).await?.value;
        classes.extend(self.ask_shares(&root.state, question()).await?.into_iter().flatten());
        Ok(CheckStopReply { classes: classes.into_iter().collect() })
    }

    async fn retire_chunk_server(
        &self,
        _: Call,
        request: RetireChunkServerRequest,
    ) -> Result<RetireChunkServerReply> {
        let server = ServerId(convert::count("server", request.server)?);
        let gives_up = if request.force { GivesUp::Data } else { GivesUp::Redundancy };
        self.retire_chunk_server(server, gives_up).await?;
        Ok(RetireChunkServerReply {})
    }

    async fn find_damage(&self, _: Call, request: FindDamageRequest) -> Result<FindDamageReply> {
        if request.slices.len() > DAMAGE_SLICES_MAX {
            return Err(Status::invalid(format!("slices: at most {DAMAGE_SLICES_MAX} at once")));
        }
        let root = Leader::confirmed(&self.leaders, GroupId::ROOT).await?;
        let slices = request.slices.iter().map(|raw| convert::slice("slices", *raw));
        let slices = slices.collect::<Result<Vec<_>, _>>()?;
        let owners = BTreeSet::from_iter(
            slices.iter().map(|slice| root.state.layout.slot_table().owner(slice.slot())),
        );
        let mut parts = Vec::new();
        for group in owners {
            parts.extend(root.ask(group, FindDamage { slices: slices.clone() }).await?.0.parts);
        }
        Ok(FindDamageReply { parts })
    }
}

question!(11 => CheckRetirement { disk: ServerId } -> Share<u64>);

/// Fails as invalid if the group still needs the disk. Otherwise counts the parts on it.
impl Question for CheckRetirement {
    const TIMEOUT: Duration = SCAN_TIMEOUT;
    const LEADERSHIP: Leadership = Leadership::Informed;

    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        let drains = DrainService { leaders: leader.leaders.clone() };
        Ok(leader.share(drains.check_retirement_in(leader.state.clone(), self.disk).await?))
    }
}

question!(12 => FindDamage { slices: Vec<SliceId> } -> Proto<FindDamageReply>);

/// The parts of these slices that the leader knows to be damaged.
impl Question for FindDamage {
    const LEADERSHIP: Leadership = Leadership::Informed;

    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        let tables = leader.leaders.tables(leader.group);
        let mut parts = Vec::new();
        for info in self.slices.into_iter().filter_map(|slice| leader.state.data.slice(slice)) {
            for (index, server) in (0..).zip(info.parts) {
                let part = PartId { slice: info.slice, index };
                let is_damaged = |server| tables.with_registry(|registry| registry.is_damaged(part, server));
                if server.is_some_and(is_damaged) {
                    parts.push(DamagedPart { slice: info.slice.raw(), index: index.into() });
                }
            }
        }
        Ok(Proto(FindDamageReply { parts }))
    }
}
