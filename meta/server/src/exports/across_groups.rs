//! Exports across groups: follows paths through the groups, and passes revocations on.
//!
//! A group gets its copy of an export when it registers a session of it.

use crate::MetaServer;
use bytes::Bytes;
use futures::future::try_join_all;
use mooseng_core::capability::PrincipalId;
use mooseng_core::delegation::BATCH_DIRECTORIES_MAX;
use mooseng_core::env::{sleep, timeout_at};
use mooseng_core::export::Export;
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::{Name, Refusal};
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_service::exports::Requester;
use mooseng_meta_state::command::{CommandKind, GroupCommand};
use mooseng_meta_state::exports::reach::{Climb, ClimbEnd, REACH_LIFETIME, ReachCache, Undecided};
use mooseng_meta_state::exports::residence::{MoveTime, Residence};
use mooseng_meta_state::{Field, State};
use mooseng_net::convert;
use mooseng_net::proto::groups::ask_leader_request::Question;
use mooseng_net::proto::groups::{ClimbQuestion, NameQuestion, RevokedExport};
use mooseng_net::rpc::{Code, Status};
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

/// Max attempts at one request, and max questions for one climb.
const ATTEMPTS_MAX: usize = 32;
const QUESTIONS_MAX: usize = 2_048;
/// The wait for a transaction to end, or for a slot to arrive.
const PAUSE: Duration = Duration::from_millis(2);
/// Max wait of a batch for other groups. Its queue has changes that do not depend on them.
const BATCH_WAIT_MAX: Duration = Duration::from_millis(150);

fn changing() -> Status {
    Status::overloaded("a directory on the path is being moved")
}

pub(crate) fn climb(state: &State, question: ClimbQuestion) -> Result<Bytes, Status> {
    let export = convert::required("export", question.export)?.try_into()?;
    if !question.residence.is_empty() {
        return Ok(decode_residence(&question.residence)?.advance(state, &export).to_bytes());
    }
    Ok(Climb::through(state, &export, convert::inode("directory", question.directory)?).to_bytes())
}

fn decode_residence(bytes: &[u8]) -> Result<Residence, Status> {
    Residence::from_bytes(bytes)
        .map_err(|field| Status::new(Code::Invalid, format!("residence: invalid {field}")))
}

/// Returns 0 if the name does not exist.
pub(crate) fn look_up(state: &State, question: &NameQuestion) -> Result<u64, Status> {
    let directory = convert::inode("directory", question.directory)?;
    if !state.owns(directory) {
        return Err(changing());
    }
    let found = Name::new(question.name.to_vec()).and_then(|name| state.find(directory, &name));
    Ok(found.map_or(0, |(_, inode)| inode.raw()))
}

/// Returns whether the group still has a session of the export.
pub(crate) async fn revoke(
    handle: &FileServiceHandle,
    state: State,
    revoked: RevokedExport,
) -> Result<bool, Status> {
    let RevokedExport { principal, map_index } = revoked;
    // A copy from an older state of the root group may be on its way.
    if state.export(PrincipalId(principal)).is_some() || state.map_index() < map_index {
        handle.propose(CommandKind::Groups(GroupCommand::RevokeExport { principal, map_index })).await?;
    }
    Ok(state.sessions_of(PrincipalId(principal)).next().is_some())
}

impl MetaServer {
    fn reach_cache(&self) -> MutexGuard<'_, ReachCache> {
        self.reach_cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request to a group. Repeats it until the gate knows enough of the other groups to decide.
    pub(crate) async fn until_decided<R: Clone, T, F: Future<Output = Result<T, Status>>>(
        &self,
        requester: Option<&Requester>,
        request: R,
        send: impl Fn(R) -> F,
    ) -> Result<T, Status> {
        let Some(requester) = requester.filter(|requester| !requester.is_worker) else {
            return send(request).await;
        };
        let now = self.env.clock().now();
        requester.verdicts().remembered = Some(self.reach_cache().of(requester.id, now));
        requester.verdicts().until = Some(now + REACH_LIFETIME);
        for attempts_left in (0..ATTEMPTS_MAX).rev() {
            let reply = send(request.clone()).await;
            let undecided = requester.take_undecided();
            if undecided.is_empty() {
                return reply;
            }
            // One after another, the first verdicts for a batch could expire before the last.
            let mut climbs = Vec::new();
            for why in undecided.into_iter().take(BATCH_DIRECTORIES_MAX) {
                climbs.push(Box::pin(self.decide(requester, why)));
            }
            if requester.may_skip_verdicts() {
                let decided = timeout_at(&self.env, now + BATCH_WAIT_MAX, try_join_all(climbs)).await;
                requester.verdicts().is_complete = attempts_left == 1 || !matches!(decided, Ok(Ok(_)));
            } else {
                try_join_all(climbs).await?;
            }
        }
        Err(changing())
    }

    async fn decide(&self, requester: &Requester, why: Undecided) -> Result<(), Status> {
        match (why, requester.export()) {
            (Undecided::Border { directory, owner }, Some(export)) => {
                let verdict = self.climb_from(&export, directory, owner).await?;
                let mut verdicts = requester.verdicts();
                verdicts.found.push((directory, verdict));
                verdicts.until.get_or_insert(self.env.clock().now() + REACH_LIFETIME);
            }
            (Undecided::Residence(directory), Some(export)) => {
                let since = Box::pin(self.finish_residence(&export, Residence::of(directory))).await?;
                let mut verdicts = requester.verdicts();
                verdicts.residences.insert(directory, since);
                verdicts.until.get_or_insert(self.env.clock().now() + REACH_LIFETIME);
            }
            _ => sleep(&self.env, PAUSE).await,
        }
        Ok(())
    }

    /// Asks one group after another since when a directory has been in an export.
    pub(crate) async fn finish_residence(
        &self,
        export: &Export,
        mut residence: Residence,
    ) -> Result<MoveTime, Status> {
        let principal = PrincipalId::of(&export.principal);
        let known = self.reach_cache().of(principal, self.env.clock().now());
        if let Some(since) = self.reach_cache().residence(principal, residence.directory) {
            return Ok(since);
        }
        let mut waits = 0;
        for _ in 0..QUESTIONS_MAX {
            let Some(at) = residence.at else { break };
            let group = self.known_groups.slots().table.owner(at.slot());
            let question =
                ClimbQuestion { export: Some(export.into()), directory: 0, residence: residence.to_bytes() };
            let reply = self.ask_group(group, Question::Climb(question)).await;
            // The client must stay with this leader.
            let next = decode_residence(&reply.map_err(|status| Status::overloaded(&status.message))?.climb)?;
            if next == residence {
                waits += 1;
                if waits == ATTEMPTS_MAX {
                    return Err(changing());
                }
                sleep(&self.env, PAUSE).await;
            }
            residence = next;
        }
        self.reach_cache().add_residence(principal, &known, residence.directory, residence.since);
        Ok(residence.since)
    }

    /// Asks one group after another whether an export reaches a directory, and may search it.
    pub(crate) async fn climb_from(
        &self,
        export: &Export,
        mut at: InodeId,
        mut group: GroupId,
    ) -> Result<Result<(), Refusal>, Status> {
        let principal = PrincipalId::of(&export.principal);
        let known = self.reach_cache().of(principal, self.env.clock().now());
        let (mut passed, mut is_closed, mut waits) = (Vec::new(), false, 0);
        while !known.contains(at) {
            let question = Question::Climb(ClimbQuestion {
                export: Some(export.into()),
                directory: at.raw(),
                residence: Bytes::new(),
            });
            // The client must stay with this leader.
            let reply = self
                .ask_group(group, question)
                .await
                .map_err(|status| Status::overloaded(&status.message))?;
            let climb = Climb::from_bytes(&reply.climb)
                .map_err(|_| Status::new(Code::Internal, "climb: malformed"))?;
            let from = at;
            passed.push(at);
            is_closed |= climb.is_closed;
            match climb.end {
                ClimbEnd::ExportRoot => break,
                ClimbEnd::Undecided(Undecided::Border { directory, owner })
                    if passed.len() < QUESTIONS_MAX =>
                {
                    (at, group) = (directory, owner)
                }
                ClimbEnd::Undecided(Undecided::Locked) => {}
                _ => return Ok(Err(Refusal::Stale)),
            }
            if at == from {
                waits += 1;
                if waits == ATTEMPTS_MAX {
                    return Err(changing());
                }
                sleep(&self.env, PAUSE).await;
            }
        }
        if is_closed {
            return Ok(Err(Refusal::AccessDenied));
        }
        self.reach_cache().add(principal, &known, passed);
        Ok(Ok(()))
    }

    /// Looks up a name in the root group's state, or in the group that owns the directory.
    pub(crate) async fn look_up(
        &self,
        root: &State,
        directory: InodeId,
        name: &Name,
    ) -> Result<Option<InodeId>, Status> {
        let question = NameQuestion { directory: directory.raw(), name: name.as_bytes().to_vec().into() };
        let raw = match root.owner_of(directory) {
            GroupId::ROOT => look_up(root, &question)?,
            group => self.ask_group(group, Question::LookUp(question)).await?.inode,
        };
        Ok(InodeId::from_raw(raw).filter(|_| raw != 0))
    }
}
