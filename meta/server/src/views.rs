//! The `Views` service. It reads a confirmed copy of a group's state, so it meets no lease, delegation or pause.

mod entering;

pub(crate) use entering::Ascend;

use crate::exports::{Reach, requester};
use crate::groups::Leaders;
use crate::sessions::Sessions;
use crate::volumes::VolumeSafety;
use crate::{Result, Service};
use entering::User;
use mooseng_core::env::sleep;
use mooseng_core::export::{Export, Operation, Operations};
use mooseng_core::history::{Snapshot, SnapshotNumber, View};
use mooseng_core::id::{GroupId, InodeId, SessionId};
use mooseng_core::namespace::{Access, Query};
use mooseng_core::{limit, probe};
use mooseng_meta_service::exports::{Gate, Requester, Separation, ViewAnswer, ViewQuery};
use mooseng_meta_state::State;
use mooseng_meta_state::query::{ENTRIES_MAX, intents_met};
use mooseng_meta_state::snapshots::Catalog;
use mooseng_net::convert;
use mooseng_net::proto::views::{
    LastEarlyPurgeReply, LastEarlyPurgeRequest, QueryViewReply, QueryViewRequest, ReachedSnapshot,
    SnapshotsOfReply, SnapshotsOfRequest, Views,
};
use mooseng_net::rpc::{Call, Status};
use mooseng_net::slot_map::wrong_group;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// A call waits this long, and this often, for the catalog, a transaction or a slot. Then its client repeats it.
const PAUSE: Duration = Duration::from_millis(2);
const PAUSES_MAX: usize = 32;
/// Max snapshots that one call examines.
const PAGE_SNAPSHOTS: usize = 512;
/// To try this many snapshots costs less than to ask which roots a directory has had.
const FEW_SNAPSHOTS: usize = 128;

/// Where a call comes from.
#[derive(Clone, Copy)]
struct Source<'a> {
    session: SessionId,
    requester: Option<&'a Requester>,
}

impl<'a> Source<'a> {
    fn gate(self, state: &'a State) -> Option<Gate<'a>> {
        Gate::of_session(state, self.requester?, self.session)
    }

    fn export(self) -> Option<Export> {
        self.requester?.export()
    }
}

pub(crate) struct ViewReader {
    pub(crate) leaders: Arc<Leaders>,
    pub(crate) reach: Reach,
    pub(crate) sessions: Sessions,
    pub(crate) safety: VolumeSafety,
}

impl ViewReader {
    /// The state of a group that this server leads. Fails unless the session is the caller's, so each mount has a gate.
    async fn state_for(&self, group: GroupId, source: Source<'_>) -> Result<State> {
        let (.., state) = self.confirmed(group).await?;
        if state.sessions.contains(source.session)
            && (source.requester.is_none() || source.gate(&state).is_some())
        {
            return Ok(state);
        }
        Err(self.sessions.refuse_session(source.session).await)
    }

    /// A state with all that was removed before the call, also by transactions of other groups.
    async fn state_to_read(&self, group: GroupId, source: Source<'_>, asked: &ViewQuery) -> Result<State> {
        let slot = asked.query.slot();
        let mut state = self.state_for(group, source).await?;
        let awaited = intents_met(&state, &Query::GetAttr { inode: asked.query.inode() });
        for _ in 0..PAUSES_MAX {
            if !state.layout.owns_slot(slot) {
                return Err(wrong_group(slot, state.layout.ownership(slot)));
            }
            if asked.view != View::Trash
                || awaited.iter().all(|intent| state.transactions.intent_items(*intent).is_empty())
            {
                return Ok(state);
            }
            probe!("a query of the trash waits for a transaction");
            sleep(&self.env, PAUSE).await;
            state = self.state_for(group, source).await?;
        }
        Err(Status::overloaded("a transaction of another group is changing the inode"))
    }

    /// The snapshot with this number, or `None` if it has ended or never began.
    async fn await_snapshot(
        &self,
        state: &State,
        inode: InodeId,
        number: SnapshotNumber,
    ) -> Result<Option<Snapshot>> {
        let has_begun = [None, inode.volume()]
            .into_iter()
            .any(|scope| number <= state.undo.snapshot_numbers(scope).current);
        for _ in 0..PAUSES_MAX {
            let catalog = self.known_groups.catalog();
            if number <= catalog.decided() || !has_begun {
                return Ok(catalog.get(number));
            }
            probe!("a query waits for the catalog");
            sleep(&self.env, PAUSE).await;
        }
        Err(Status::overloaded("this server does not know the snapshot yet"))
    }

    /// Returns the answer, and the log index of the state.
    async fn read_view(
        &self,
        group: GroupId,
        source: Source<'_>,
        mut asked: ViewQuery,
    ) -> Result<(Result<ViewAnswer, Separation>, u64)> {
        let state = self.state_to_read(group, source, &asked).await?;
        let inode = asked.query.inode();
        if let View::Snapshot(number) = asked.view {
            asked.snapshot = self.await_snapshot(&state, inode, number).await?;
        }
        if asked.view == View::Trash {
            Box::pin(self.safety.await_safe_trash(&state, inode)).await?;
        }
        let needs_ascent = source.gate(&state).is_some_and(|gate| gate.needs_ascent(&asked));
        if needs_ascent {
            let user = User::new(&asked.caller, source.export(), InodeId::ROOT);
            let entered = self.enter(&state, &user, inode, Vec::from_iter(asked.snapshot.clone()));
            asked.is_entered = !Box::pin(entered).await?.is_empty();
        }
        let gate = source.gate(&state);
        Ok((asked.answer(&state, gate.as_ref()), state.applied()))
    }

    pub(crate) fn demand_separation(&self, group: GroupId, separation: Separation) -> Status {
        let now = self.now();
        let mut planner = self.tables(group).planner.lock();
        match separation {
            Separation::Mixed { file, offset } => planner.demand(file, offset, now),
            Separation::FromLaterBytes { file, extents } => planner.demand_extents(file, extents, now),
        }
        Status::overloaded("a chunk server must first copy the data out of a slice with other data")
    }
}

/// The snapshots of the next page that could have the directory, and the number after which the next one begins.
fn candidates(
    catalog: &Catalog,
    numbers: BTreeSet<SnapshotNumber>,
    directory: InodeId,
    after: u32,
    name: &[u8],
) -> (Vec<Snapshot>, u32) {
    // Whether a snapshot has a numbered name depends on the others that have its own.
    let stem = name.iter().rposition(|byte| *byte == b'@').map(|at| &name[..at]);
    let fits = |own: &[u8]| name.is_empty() || own == name || stem.is_some_and(|stem| own.starts_with(stem));
    let numbers = numbers.into_iter().filter(|number| number.0 > after);
    let mut records =
        numbers.filter_map(|number| Some((number, catalog.record(number)?))).filter(|(_, record)| {
            record.request.root.volume() == directory.volume() && fits(record.request.name.as_bytes())
        });
    let page = records.by_ref().take(limit!(PAGE_SNAPSHOTS, 2));
    let page = Vec::from_iter(page.map(|(number, record)| record.snapshot(number)));
    let next = records.next().and(page.last()).map_or(0, |last| last.number.0);
    (page, next)
}

impl Views for Service {
    async fn query_view(&self, call: Call, request: QueryViewRequest) -> Result<QueryViewReply> {
        let server = &self.server;
        let view = convert::view("view", request.view)?;
        if view == View::Live {
            return Err(Status::invalid("view: name the trash or a snapshot"));
        }
        let mut asked = ViewQuery {
            view,
            caller: convert::caller("caller", request.caller)?,
            query: Query::try_from(convert::required("query", request.query)?)?,
            access: if request.executes { Access::EXECUTE } else { Access::READ },
            attrs_wanted: request.attrs_wanted,
            siblings: convert::inodes("siblings", request.siblings)?,
            snapshot: None,
            is_entered: false,
            removed_since: None,
        };
        asked.siblings.truncate(ENTRIES_MAX as usize);
        let requester = requester(&call, request.proofs.as_ref())?;
        let session = convert::session("session", request.session)?;
        let source = Source { session, requester: requester.as_deref() };
        server.sessions.in_group(request.group, session).await?;
        let group = convert::group(request.group);
        let queried = asked.query.inode();
        let map_offset = if let Query::Map { offset, .. } = asked.query { Some(offset) } else { None };
        let read = |asked| Box::pin(server.views.read_view(group, source, asked));
        let (answer, index) = server.reach.until_decided(source.requester, asked, read).await?;
        if let Err(Separation::Mixed { file, .. } | Separation::FromLaterBytes { file, .. }) = &answer {
            Box::pin(server.locations.refuse_erased(group, *file, map_offset.unwrap_or(0))).await?;
        }
        let mut answer = answer.map_err(|separation| server.views.demand_separation(group, separation))?;
        server.notes.note_request(&call, source.requester, &answer.outcome);
        if let (Some(offset), Ok(map)) = (map_offset, &mut answer.outcome) {
            Box::pin(server.locations.complete_map(offset, map)).await?;
        }
        Ok(QueryViewReply {
            outcome: Some((&answer.outcome).into()),
            index,
            attrs: answer.attrs.iter().map(Into::into).collect(),
            names_only: answer.names_only,
            proofs: source.requester.and_then(|requester| answer.proofs(view, queried, requester)),
        })
    }

    async fn last_early_purge(
        &self,
        call: Call,
        request: LastEarlyPurgeRequest,
    ) -> Result<LastEarlyPurgeReply> {
        let requester = requester(&call, None)?;
        let session = convert::session("session", request.session)?;
        let source = Source { session, requester: requester.as_deref() };
        self.server.sessions.in_group(request.group, session).await?;
        let state = self.server.views.state_for(convert::group(request.group), source).await?;
        Ok(LastEarlyPurgeReply { time: state.trash.early_purge().map(|purge| purge.time.0) })
    }

    async fn snapshots_of(&self, call: Call, request: SnapshotsOfRequest) -> Result<SnapshotsOfReply> {
        let directory = convert::inode("directory", request.directory)?;
        let caller = convert::caller("caller", request.caller)?;
        let requester = requester(&call, None)?;
        let session = convert::session("session", request.session)?;
        let source = Source { session, requester: requester.as_deref() };
        let state = self.server.views.state_for(GroupId::ROOT, source).await?;
        let export = source.export();
        let listing = Operations::those([(request.name.is_empty(), Operation::Readdir)]);
        if export.as_ref().is_some_and(|export| !export.rule.history || export.rule.permit(listing).is_err())
        {
            return Ok(SnapshotsOfReply { not_permitted: true, ..SnapshotsOfReply::default() });
        }
        let catalog = state.snapshots.catalog();
        let above = match catalog.count() > limit!(FEW_SNAPSHOTS, 3) {
            true => Box::pin(self.server.history.snapshots_above(catalog.clone(), directory)).await,
            false => None,
        };
        let all = || catalog.after(SnapshotNumber(0)).map(|(number, _)| number).collect();
        let (page, next) =
            candidates(&catalog, above.unwrap_or_else(all), directory, request.after, &request.name);
        let user = User::new(&caller, export, convert::inode("top", request.top)?);
        let entered = Box::pin(self.server.views.enter(&state, &user, directory, page)).await?;
        let shown = entered.iter().map(|(snapshot, _)| (View::Snapshot(snapshot.number), directory));
        let proofs = source.requester.and_then(|requester| requester.prove_past(shown, &[]));
        let snapshots = entered.into_iter().map(|(snapshot, depth)| ReachedSnapshot {
            number: snapshot.number.0,
            root: snapshot.root.raw(),
            name: snapshot.name.into_bytes(),
            time: snapshot.time.0,
            is_scheduled: snapshot.is_scheduled,
            depth,
        });
        Ok(SnapshotsOfReply { snapshots: snapshots.collect(), next, proofs, not_permitted: false })
    }
}
