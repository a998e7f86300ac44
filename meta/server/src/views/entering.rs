//! Decides in which snapshots a user reaches a directory. The ascents follow a snapshot's parents up to its root, and
//! the live ones from there. The ancestors of that time count, too. A root below an export must have been there since the snapshot.

use super::{PAUSE, PAUSES_MAX, ViewReader};
use crate::Result;
use crate::groups::{Leader, Question, question, stay};
use futures::future::try_join_all;
use mooseng_core::env::sleep;
use mooseng_core::export::Export;
use mooseng_core::history::{Snapshot, View};
use mooseng_core::id::{GroupId, IdKind, InodeId};
use mooseng_core::namespace::Caller;
use mooseng_core::{plant, probe};
use mooseng_meta_state::State;
use mooseng_meta_state::exports::residence::{MoveTime, Residence};
use mooseng_meta_state::views::{Ascent, Ascents};
use mooseng_net::rpc::Status;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Max rounds of questions for one call.
const ROUNDS_MAX: usize = 2_048;

pub(super) struct User {
    caller: Caller,
    /// `None` if the mount may read everything.
    export: Option<Export>,
    /// Where its mount begins, if it has no export.
    top: InodeId,
}

impl User {
    pub(super) fn new(caller: &Caller, export: Option<Export>, top: InodeId) -> Self {
        match export.filter(|export| !export.shows_everything()) {
            Some(export) => Self { caller: export.rule.squash_caller(caller), export: Some(export), top },
            None => Self { caller: caller.clone(), export: None, top },
        }
    }

    fn export_root(&self) -> Option<InodeId> {
        self.export.as_ref().map(|export| export.root)
    }

    /// The live ascents of which one must arrive before the user sees a root's snapshots. None if it always does.
    fn ways_to(&self, root: InodeId, directory: InodeId) -> Vec<Ascent> {
        let up_to = |top| Ascent::new(View::Live, root, top);
        match self.export_root() {
            Some(top) => vec![up_to(top)],
            None if self.caller.is_root() || root == directory => Vec::new(),
            // A mount may begin below a directory that its users cannot search.
            None => vec![Ascent::new(View::Live, directory, root), up_to(InodeId::ROOT)],
        }
    }
}

question!(120 => Ascend { ascents: Ascents } -> Ascents);

/// Continues one user's ascents as far as this group can.
impl Question for Ascend {
    async fn answer(mut self, leader: Leader<'_>) -> Result<Self::Answer> {
        self.ascents.advance(&leader.state);
        Ok(self.ascents)
    }
}

impl ViewReader {
    /// Those of the snapshots in which the user reaches the directory, each with its depth there.
    pub(super) async fn enter(
        &self,
        state: &State,
        user: &User,
        directory: InodeId,
        mut snapshots: Vec<Snapshot>,
    ) -> Result<Vec<(Snapshot, u32)>> {
        snapshots.retain(|snapshot| {
            directory.kind() == IdKind::Directory && snapshot.root.volume() == directory.volume()
        });
        let to_root =
            |snapshot: &Snapshot| Ascent::new(View::Snapshot(snapshot.number), directory, snapshot.root);
        let mut past = Vec::from_iter(snapshots.iter().map(to_root));
        self.finish_ascents(state, user, &mut past).await?;
        let mut roots = BTreeMap::new();
        let mut entered = Vec::new();
        for (mut snapshot, ascent) in snapshots.into_iter().zip(past) {
            if !ascent.has_arrived() {
                continue;
            }
            if !ascent.has_met_export && !self.could_reach(state, user, &snapshot).await? {
                probe!("a snapshot's root was below a closed directory");
                continue;
            }
            let since = match roots.entry(snapshot.root) {
                _ if ascent.has_met_export => {
                    snapshot.root = user.export_root().unwrap_or(snapshot.root);
                    Some(MoveTime::MIN)
                }
                Entry::Occupied(known) => *known.get(),
                Entry::Vacant(new) => {
                    *new.insert(self.open_since(state, user, snapshot.root, directory).await?)
                }
            };
            let was_inside = since.is_some_and(|since| since.precedes(&snapshot));
            if plant!("snapshot-root-may-be-outside", was_inside, true) {
                entered.push((snapshot, ascent.depth));
            }
        }
        Ok(entered)
    }

    /// Could the user reach the snapshot's root when it was taken?
    async fn could_reach(&self, state: &State, user: &User, snapshot: &Snapshot) -> Result<bool> {
        // The state of another group than the root group has no catalog.
        let catalogs = [state.snapshots.catalog(), self.known_groups.catalog()];
        let Some(record) = catalogs.iter().find_map(|catalog| catalog.record(snapshot.number)) else {
            return Ok(false);
        };
        let top = user.export_root().unwrap_or(user.top);
        let Some(closed) = record.ancestors.closed_to(&user.caller, Some(top)) else { return Ok(true) };
        if user.export.is_some() || top == InodeId::ROOT || top == closed {
            return Ok(false);
        }
        // The mount may begin at the snapshot's root, or below it.
        let mut above = [Ascent::new(View::Live, top, closed)];
        self.finish_ascents(state, &User::new(&Caller::ROOT, None, top), &mut above).await?;
        Ok(above[0].has_arrived() || top == snapshot.root)
    }

    /// From when on the user sees a root's snapshots, if at all.
    async fn open_since(
        &self,
        state: &State,
        user: &User,
        root: InodeId,
        directory: InodeId,
    ) -> Result<Option<MoveTime>> {
        let mut ways = user.ways_to(root, directory);
        self.finish_ascents(state, user, &mut ways).await?;
        if !ways.is_empty() && !ways.iter().any(Ascent::has_arrived) {
            return Ok(None);
        }
        let Some(export) = &user.export else { return Ok(Some(MoveTime::MIN)) };
        self.reach.finish_residence(export, Residence::of(root).advance(state, export)).await.map(Some)
    }

    /// Asks all groups at which an ascent stands, until each has ended.
    async fn finish_ascents(&self, state: &State, user: &User, ascents: &mut [Ascent]) -> Result<()> {
        let mut pauses = 0;
        for _ in 0..ROUNDS_MAX {
            let mut places: BTreeMap<GroupId, Vec<usize>> = BTreeMap::new();
            for (place, ascent) in ascents.iter().enumerate().filter(|(_, ascent)| ascent.end.is_none()) {
                places.entry(self.owner_of(ascent.at.slot())).or_default().push(place);
            }
            if places.is_empty() {
                return Ok(());
            }
            let mut calls = Vec::new();
            for (group, places) in &places {
                let ascents = places.iter().map(|place| ascents[*place]).collect();
                let question =
                    Ascents { caller: user.caller.clone(), export_root: user.export_root(), ascents };
                // After a pause, the state at hand is too old.
                calls.push(self.advance_in(*group, (pauses == 0).then_some(state), question));
            }
            let replies = try_join_all(calls).await?;
            let mut has_moved = false;
            for (places, reply) in places.values().zip(replies) {
                for (place, ascent) in places.iter().zip(reply.ascents) {
                    has_moved |= std::mem::replace(&mut ascents[*place], ascent) != ascent;
                }
            }
            if !has_moved {
                pauses += 1;
                if pauses == PAUSES_MAX {
                    break;
                }
                sleep(&self.env, PAUSE).await;
            }
        }
        Err(Status::overloaded("a directory on the path is being moved"))
    }

    async fn advance_in(
        &self,
        group: GroupId,
        state: Option<&State>,
        mut question: Ascents,
    ) -> Result<Ascents> {
        if let Some(state) = state.filter(|state| state.layout.group() == group) {
            question.advance(state);
            return Ok(question);
        }
        probe!("an ascent goes on in another group");
        self.ask(group, Ascend { ascents: question }).await.map_err(stay)
    }
}
