//! Exports across groups: follows paths through the groups, and passes revocations on.
//!
//! A group gets its copy of an export when it registers a session of it.

use crate::Result;
use crate::groups::{Leader, Leaders, Question, question, stay};
use futures::future::try_join_all;
use mooseng_core::capability::PrincipalId;
use mooseng_core::delegation::BATCH_DIRECTORIES_MAX;
use mooseng_core::env::{sleep, timeout_at};
use mooseng_core::export::Export;
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::{Name, Refusal};
use mooseng_core::sync::Mutex;
use mooseng_meta_service::exports::Requester;
use mooseng_meta_state::State;
use mooseng_meta_state::command::{CommandKind, GroupCommand};
use mooseng_meta_state::exports::reach::{Climb, ClimbEnd, REACH_LIFETIME, ReachCache, Undecided};
use mooseng_meta_state::exports::residence::{MoveTime, Residence};
use std::sync::Arc;

use mooseng_net::rpc::Status;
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

question!(20 => ClimbToRoot { export: Export, directory: InodeId } -> Climb);

/// How far does the way from a directory to the root of an export lead in this group?
impl Question for ClimbToRoot {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        Ok(Climb::through(&leader.state, &self.export, self.directory))
    }
}

question!(21 => FindResidence { export: Export, residence: Residence } -> Residence);

/// Continues a [`Residence`] as far as this group can.
impl Question for FindResidence {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        Ok(self.residence.advance(&leader.state, &self.export))
    }
}

question!(22 => LookUp { directory: InodeId, name: Name } -> Option<InodeId>);

/// The inode of a name, if that exists.
impl Question for LookUp {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        self.find_in(&leader.state)
    }
}

impl LookUp {
    fn find_in(&self, state: &State) -> Result<Option<InodeId>> {
        if !state.layout.owns(self.directory) {
            return Err(changing());
        }
        Ok(state.find(self.directory, &self.name).ok().map(|(_, inode)| inode))
    }
}

question!(23 => RevokeExport { id: PrincipalId, map_index: u64 } -> bool);

/// The root group has revoked the export by `map_index`. Does this group still have a session of it?
impl Question for RevokeExport {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        leader.refuse_root()?;
        let Self { id, map_index } = self;
        // A copy from an older state of the root group may be on its way.
        if leader.state.exports.get(id).is_some() || leader.state.layout.map_index() < map_index {
            let command = GroupCommand::RevokeExport { principal: id.0, map_index };
            leader.handle.propose(CommandKind::Groups(command)).await?;
        }
        Ok(leader.state.sessions.of_principal(id).next().is_some())
    }
}

/// Finds out what an export reaches in other groups.
#[derive(Clone)]
pub(crate) struct Reach {
    pub(crate) leaders: Arc<Leaders>,
    pub(crate) reach_cache: Arc<Mutex<ReachCache>>,
}

impl Reach {
    /// Sends a request to a group. Repeats it until the gate knows enough of the other groups to decide.
    pub(crate) async fn until_decided<R: Clone, T, F: Future<Output = Result<T>>>(
        &self,
        requester: Option<&Requester>,
        request: R,
        send: impl Fn(R) -> F,
    ) -> Result<T> {
        let Some(requester) = requester.filter(|requester| !requester.is_worker) else {
            return send(request).await;
        };
        let now = self.now();
        requester.verdicts().remembered = Some(self.reach_cache.lock().of(requester.id, now));
        requester.verdicts().until = Some(now + REACH_LIFETIME);
        for attempts_left in (0..ATTEMPTS_MAX).rev() {
            let reply = send(request.clone()).await;
            let undecided = requester.take_undecided();
            if undecided.is_empty() {
                return reply;
            }
            // One after another, the first verdicts for a batch could expire before the last.
            let batch = undecided.into_iter().take(BATCH_DIRECTORIES_MAX);
            let climbs = Vec::from_iter(batch.map(|why| Box::pin(self.decide(requester, why))));
            if requester.may_skip_verdicts() {
                let decided = timeout_at(&self.env, now + BATCH_WAIT_MAX, try_join_all(climbs)).await;
                requester.verdicts().is_complete = attempts_left == 1 || !matches!(decided, Ok(Ok(_)));
            } else {
                try_join_all(climbs).await?;
            }
        }
        Err(changing())
    }

    async fn decide(&self, requester: &Requester, why: Undecided) -> Result<()> {
        match (why, requester.export()) {
            (Undecided::Border { directory, owner }, Some(export)) => {
                let verdict = self.climb_from(&export, directory, owner).await?;
                let mut verdicts = requester.verdicts();
                verdicts.found.push((directory, verdict));
                verdicts.until.get_or_insert(self.now() + REACH_LIFETIME);
            }
            (Undecided::Residence(directory), Some(export)) => {
                let since = Box::pin(self.finish_residence(&export, Residence::of(directory))).await?;
                let mut verdicts = requester.verdicts();
                verdicts.residences.insert(directory, since);
                verdicts.until.get_or_insert(self.now() + REACH_LIFETIME);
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
    ) -> Result<MoveTime> {
        let principal = PrincipalId::of(&export.principal);
        let known = self.reach_cache.lock().of(principal, self.now());
        if let Some(since) = self.reach_cache.lock().residence(principal, residence.directory) {
            return Ok(since);
        }
        let mut waits = 0;
        for _ in 0..QUESTIONS_MAX {
            let Some(at) = residence.at else { break };
            let group = self.owner_of(at.slot());
            let next =
                self.ask(group, FindResidence { export: export.clone(), residence }).await.map_err(stay)?;
            if next == residence {
                waits += 1;
                if waits == ATTEMPTS_MAX {
                    return Err(changing());
                }
                sleep(&self.env, PAUSE).await;
            }
            residence = next;
        }
        self.reach_cache.lock().add_residence(principal, &known, residence.directory, residence.since);
        Ok(residence.since)
    }

    /// Asks one group after another whether an export reaches a directory, and may search it.
    pub(crate) async fn climb_from(
        &self,
        export: &Export,
        mut at: InodeId,
        mut group: GroupId,
    ) -> Result<Result<(), Refusal>> {
        let principal = PrincipalId::of(&export.principal);
        let known = self.reach_cache.lock().of(principal, self.now());
        let (mut passed, mut is_closed, mut waits) = (Vec::new(), false, 0);
        while !known.contains(at) {
            let climb =
                self.ask(group, ClimbToRoot { export: export.clone(), directory: at }).await.map_err(stay)?;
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
        self.reach_cache.lock().add(principal, &known, passed);
        Ok(Ok(()))
    }
}

impl Leaders {
    /// Looks up a name in the root group's state, or in the group that owns the directory.
    pub(crate) async fn look_up(
        &self,
        root: &State,
        directory: InodeId,
        name: &Name,
    ) -> Result<Option<InodeId>> {
        let question = LookUp { directory, name: name.clone() };
        match root.layout.owner_of(directory) {
            GroupId::ROOT => question.find_in(root),
            group => self.ask(group, question).await,
        }
    }
}
