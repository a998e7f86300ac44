//! The `Exports` service, and the keys that the leader draws and gives to chunk servers.

pub(crate) mod across_groups;

pub(crate) use across_groups::{ClimbToRoot, FindResidence, LookUp, Reach, RevokeExport};

use crate::{MetaServer, Result, Service};
use bytes::Bytes;
use futures::future::join_all;
use mooseng_core::capability::{Key, PartAccess, PartRight, PrincipalId};
use mooseng_core::env::Env;
use mooseng_core::export::{Export, ExportRule, PATH_BYTES_MAX};
use mooseng_core::id::{GroupId, IdKind, InodeId, ServerId};
use mooseng_core::identity::{Principal, Role};
use mooseng_core::namespace::{Name, Refusal};
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_service::exports::Requester;
use mooseng_meta_service::request::{ReadReply, ReadRequest};
use mooseng_meta_state::State;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_meta_state::exports::{AccessKeys, EXPORTS_MAX, ExportCommand, ExportRecord};
use mooseng_net::convert;
use mooseng_net::proto::exports::{
    CheckRootReply, CheckRootRequest, ExportSecret, ExportStatus, Exports, GetCapabilityReply,
    GetCapabilityRequest, GrantExportReply, GrantExportRequest, ListExportsReply, ListExportsRequest,
    ListSecretsReply, Proofs, RevokeExportReply, RevokeExportRequest, ServerKeys,
};
use mooseng_net::rpc::{Call, Code, Status};
use std::sync::Arc;
use std::time::Duration;

/// Max exports in one reply. Each may have a path of 4 KiB.
const PAGE_EXPORTS_MAX: usize = 64;
/// Max length of a name, which leaves space for the suffix in a principal's name.
const NAME_BYTES_MAX: usize = 48;
/// How long the leader waits for its proposal of a key before it proposes another.
const ROTATION_RETRY: Duration = Duration::from_secs(1);

/// The key epoch that this server has seen last, and when the next one is due.
#[derive(Default)]
pub(super) struct Rotation {
    epoch: u64,
    due: Instant,
}

/// The caller of a request, unless it may do everything.
pub(super) fn requester(call: &Call, proofs: Option<&Proofs>) -> Result<Option<Arc<Requester>>> {
    Ok(Requester::new(&call.claims()?.principal, proofs).map(Arc::new))
}

pub(super) fn no_export(call: &Call) -> Status {
    let who = call.who.as_ref().map(|who| who.principal.to_string()).unwrap_or_default();
    Status::new(
        Code::Denied,
        format!("{who} has no export; ask for a new token from `mooseng export create`"),
    )
}

impl MetaServer {
    /// The keys for a heartbeat's reply. Heartbeats also drive the rotation, because only chunk servers need it.
    pub(super) fn disk_keys(&self, state: &State, server: ServerId) -> Vec<Bytes> {
        // Until the first keys are committed, an unused one makes the server refuse every capability.
        let unused = || self.config.key_epoch.map(|_| [self.random_key(); 4]);
        let keys = state.exports.keys().map(AccessKeys::for_disks).or_else(unused).into_iter().flatten();
        keys.map(|key| Bytes::copy_from_slice(&key.for_server(server).0)).collect()
    }

    /// What holds for the keys of all disks, without the keys.
    pub(super) fn common_keys(&self, handle: &FileServiceHandle, state: &State) -> ServerKeys {
        self.rotate_keys_if_due(handle, state);
        let revoked = state.exports.revoked_principals();
        let lifetime = self.config.key_epoch.map_or(Duration::MAX, |epoch| epoch.saturating_mul(2));
        ServerKeys {
            keys: Vec::new(),
            revoked: revoked.map(|principal| principal.0).collect(),
            lifetime_ms: u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX),
            index: state.applied(),
        }
    }

    fn rotate_keys_if_due(&self, handle: &FileServiceHandle, state: &State) {
        let Some(length) = self.config.key_epoch else { return };
        let (epoch, now) = (state.exports.keys().map_or(0, |keys| keys.epoch), self.now());
        let mut rotation = self.rotation.lock();
        if epoch > rotation.epoch {
            *rotation = Rotation { epoch, due: now + length };
        } else if now >= rotation.due {
            rotation.due = now + ROTATION_RETRY;
            let (handle, command) = (handle.clone(), CommandKind::Export(self.draw_key(epoch + 1)));
            self.env.spawn("rotate keys", async move { drop(handle.propose(command).await) });
        }
    }

    fn draw_key(&self, epoch: u64) -> ExportCommand {
        ExportCommand::RotateKeys { epoch, key: self.random_key() }
    }

    fn random_key(&self) -> Key {
        self.hosts.with_rng(Key::draw)
    }
}

async fn propose(server: &MetaServer, command: ExportCommand) -> Result<Reply> {
    Ok(server.group()?.propose(CommandKind::Export(command)).await?.0)
}

fn draw_principal(env: &Env, name: &str) -> Result<Principal> {
    Principal::new(Role::Mount, name).map_err(|error| Status::invalid(error.to_string()))?;
    if name.len() > NAME_BYTES_MAX {
        return Err(Status::invalid(format!("name: use at most {NAME_BYTES_MAX} characters")));
    }
    let suffix = env.rng("export", env.clock().now().as_nanos()).word() as u32;
    Principal::new(Role::Mount, &format!("{name}.{suffix:08x}"))
        .map_err(|error| Status::invalid(error.to_string()))
}

pub(crate) fn check_path(path: &[u8]) -> Result<()> {
    if path.starts_with(b"/") && path.len() <= PATH_BYTES_MAX {
        return Ok(());
    }
    Err(Status::invalid(format!("path: must start with / and have at most {PATH_BYTES_MAX} bytes")))
}

/// Finds the directory at an absolute path.
async fn resolve(server: &MetaServer, state: &State, path: &Bytes) -> Result<InodeId> {
    check_path(path)?;
    let refused =
        |refusal: Refusal| Status::invalid(format!("path: {refusal}; name a directory of the cluster"));
    let mut at = InodeId::ROOT;
    for name in Vec::from_iter(path.split(|byte| *byte == b'/').filter(|name| !name.is_empty())) {
        let found = server.look_up(state, at, &Name::new(name.to_vec()).map_err(refused)?).await?;
        at = found.ok_or_else(|| refused(Refusal::NotFound))?;
        if at.kind() != IdKind::Directory {
            return Err(refused(Refusal::NotDirectory));
        }
    }
    Ok(at)
}

/// The next records after a principal, sorted.
fn page<'a>(
    state: &'a State,
    after: &str,
    is_listed: impl Fn(&ExportRecord) -> bool,
) -> Vec<&'a ExportRecord> {
    let after = after.parse::<Principal>().ok();
    let mut records = Vec::from_iter(state.exports.records().iter().map(|(_, record)| record));
    records.retain(|record| Some(&record.export.principal) > after.as_ref() && is_listed(record));
    records.sort_unstable_by_key(|record| &record.export.principal);
    records.truncate(PAGE_EXPORTS_MAX);
    records
}

/// A directory of a group that does not answer counts as existing.
async fn status(server: &MetaServer, state: &State, record: &ExportRecord) -> ExportStatus {
    let export = &record.export;
    let removed = match state.layout.owner_of(export.root) {
        GroupId::ROOT => state.attr(export.root).is_none(),
        owner => matches!(server.reach.climb_from(export, export.root, owner).await, Ok(Err(Refusal::Stale))),
    };
    let sessions = state.sessions.of_principal(PrincipalId::of(&export.principal)).count() as u64;
    ExportStatus { export: Some(export.into()), sessions, revoked: record.revoked.is_some(), removed }
}

impl Exports for Service {
    async fn grant_export(&self, _: Call, request: GrantExportRequest) -> Result<GrantExportReply> {
        let GrantExportRequest { name, path, rule, broker, classes } = request;
        let classes = convert::granted_classes(&classes)?;
        let broker = convert::broker("broker", &broker)?;
        let rule = ExportRule::try_from(convert::required("rule", rule)?)?;
        let principal = draw_principal(&self.server.env, &name)?;
        let state = self.server.confirmed_state().await?.1;
        let root = resolve(&self.server, &state, &path).await?;
        if let Some(broker) = &broker
            && !state.hosts.has_broker(broker)
        {
            return Err(Status::invalid(format!(
                "broker: is unknown or revoked; run `mooseng token create {broker}`"
            )));
        }
        let wanted = Export { principal, root, path, rule, classes, broker };
        if let Some(export) = state.exports.named(&name) {
            if *export != (Export { principal: export.principal.clone(), ..wanted }) {
                return Err(Status::invalid(format!(
                    "name: {name} has another export; run `mooseng export rm {name}` first"
                )));
            }
            return Ok(GrantExportReply { export: Some(export.into()) });
        }
        if state.exports.keys().is_none() {
            propose(&self.server, self.server.draw_key(1)).await?;
        }
        match propose(&self.server, ExportCommand::Grant(wanted.clone())).await? {
            Reply::Done => Ok(GrantExportReply { export: Some((&wanted).into()) }),
            Reply::Refused(Refusal::NoSpace) => Err(Status::invalid(format!(
                "the cluster has {EXPORTS_MAX} exports; revoke some, and wait 20 minutes"
            ))),
            _ => Err(Status::unavailable("the name or the directory has changed meanwhile")),
        }
    }

    async fn list_exports(&self, _: Call, request: ListExportsRequest) -> Result<ListExportsReply> {
        let state = self.server.confirmed_state().await?.1;
        let records = page(&state, &request.after, |_| true);
        let statuses = Vec::from_iter(records.into_iter().map(|record| status(&self.server, &state, record)));
        Ok(ListExportsReply { exports: join_all(statuses).await })
    }

    async fn list_secrets(&self, call: Call, request: ListExportsRequest) -> Result<ListSecretsReply> {
        let caller = &call.claims()?.principal;
        let state = self.server.confirmed_state().await?.1;
        let Some(keys) = state.exports.keys() else { return Ok(ListSecretsReply::default()) };
        let may_see = |broker: &Principal| caller.role() == Role::Operator || broker == caller;
        let is_listed = |record: &ExportRecord| {
            record.revoked.is_none() && record.export.broker.as_ref().is_some_and(may_see)
        };
        let with_secret = |ExportRecord { export, .. }: &ExportRecord| ExportSecret {
            export: Some(export.into()),
            secret: Bytes::copy_from_slice(&keys.tag_key.secret(PrincipalId::of(&export.principal)).0),
        };
        let exports = page(&state, &request.after, is_listed).into_iter().map(with_secret).collect();
        Ok(ListSecretsReply { exports })
    }

    async fn check_root(&self, _: Call, request: CheckRootRequest) -> Result<CheckRootReply> {
        let directory = convert::inode("directory", request.directory)?;
        let state = self.server.confirmed_state().await?.1;
        let catalog = state.snapshots.catalog();
        let mut exports = state.exports.records().iter().filter(|(_, record)| record.revoked.is_none());
        let is_root = catalog.of_root(directory).next().is_some()
            || catalog.schedules().any(|(root, _)| root == directory)
            || exports.any(|(_, record)| record.export.root == directory);
        Ok(CheckRootReply { is_root })
    }

    async fn revoke_export(&self, _: Call, request: RevokeExportRequest) -> Result<RevokeExportReply> {
        let principal = convert::mount_principal("principal", &request.principal)?;
        let (id, state) = (PrincipalId::of(&principal), self.server.confirmed_state().await?.1);
        let (mut map_index, mut sessions) = (state.applied(), state.sessions.of_principal(id).count() as u64);
        if state.exports.records().get(&id).is_some_and(|record| record.revoked.is_none()) {
            map_index =
                self.server.group()?.propose(CommandKind::Export(ExportCommand::Revoke(principal))).await?.1;
        }
        let replies = self.server.ask_all(RevokeExport { id, map_index }).await?;
        sessions = sessions.max(replies.contains(&true).into());
        Ok(RevokeExportReply { sessions })
    }

    async fn get_capability(&self, call: Call, request: GetCapabilityRequest) -> Result<GetCapabilityReply> {
        let Some(requester) = requester(&call, request.proofs.as_ref())? else {
            return Ok(GetCapabilityReply { capability: Some(0), proofs: None });
        };
        let (session, slice) =
            (convert::session("session", request.session)?, convert::slice("slice", request.slice)?);
        let right = if request.write { PartRight::Write } else { PartRight::Read };
        let read = ReadRequest::Capability { slice, right };
        let group = self.server.sessions.in_group(request.group, session).await?;
        match crate::namespace::read_at(group, session, read, Some(requester.clone())).await?.0 {
            ReadReply::Outcome(Ok(_), ..) => {
                let (capability, proofs) =
                    requester.capability(PartAccess { slice, server: ServerId(request.server), right });
                Ok(GetCapabilityReply { capability: Some(capability), proofs })
            }
            ReadReply::Outcome(Err(_), ..) => Ok(GetCapabilityReply::default()),
            _ => Err(self.server.sessions.refuse_session(session).await),
        }
    }
}
