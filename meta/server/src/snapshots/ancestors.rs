//! Climbs from directories through the groups, one level in each round of calls.

use crate::Result;
use crate::groups::{Leader, question};
use crate::snapshots::{Failure, HistoryService, Step, take_step};
use futures::future::join_all;
use mooseng_core::history::{SnapshotNumber, View};
use mooseng_core::id::{GroupId, InodeId};
use mooseng_meta_maintenance::snapshots::Ancestry;
use mooseng_meta_state::snapshots::{Ancestors, Catalog, Level};
use std::collections::{BTreeMap, BTreeSet};

/// Max directories in one call.
const LEVELS_MAX: usize = 256;

type Place = (View, InodeId);

impl HistoryService {
    /// What is above each root at this number.
    pub(super) async fn ancestors_of(
        &self,
        roots: &BTreeSet<InodeId>,
        number: SnapshotNumber,
    ) -> BTreeMap<InodeId, Result<Ancestors, Failure>> {
        let start = |root: &InodeId| (View::Snapshot(number), *root);
        let mut levels: BTreeMap<Place, Result<Level, Failure>> = BTreeMap::new();
        let mut open = BTreeSet::from_iter(roots.iter().filter(|root| **root != InodeId::ROOT).map(start));
        for _ in 0..=Ancestors::LEVELS_MAX {
            if open.is_empty() {
                break;
            }
            let found = self.fetch_levels(open).await;
            open = found.iter().filter_map(|(_, level)| level.as_ref().ok()?.parent).collect();
            levels.extend(found);
            open.retain(|place| !levels.contains_key(place));
        }
        let ancestors = |root| {
            let above = |level: &&Result<Level, Failure>| levels.get(&level.as_ref().ok()?.parent?);
            let way = std::iter::successors(levels.get(&start(root)), above).take(1 + Ancestors::LEVELS_MAX);
            let way: Result<Vec<Level>, Failure> = way.cloned().collect();
            way.map(|way| Ancestors::new(way.into_iter().skip(1).map(|level| level.directory)))
        };
        roots.iter().map(|root| (*root, ancestors(root))).collect()
    }

    async fn fetch_levels(&self, places: BTreeSet<Place>) -> Vec<(Place, Result<Level, Failure>)> {
        let mut by_group: BTreeMap<GroupId, Vec<Place>> = BTreeMap::new();
        for place in places {
            by_group.entry(self.owner_of(place.1.slot())).or_default().push(place);
        }
        let mut calls = Vec::new();
        for (group, places) in &by_group {
            for places in places.chunks(LEVELS_MAX) {
                calls.push(self.fetch_levels_in(*group, places.to_vec()));
            }
        }
        join_all(calls).await.concat()
    }

    async fn fetch_levels_in(
        &self,
        group: GroupId,
        places: Vec<Place>,
    ) -> Vec<(Place, Result<Level, Failure>)> {
        let reply = take_step(&self.leaders, group, &ListLevels { places: places.clone() }).await;
        let level = |at: usize| {
            let level = reply.as_ref().map_err(Failure::clone)?.get(at).cloned().flatten();
            level.ok_or_else(|| Failure::Delayed("a directory on the path is being moved".into()))
        };
        places.into_iter().enumerate().map(|(at, place)| (place, level(at))).collect()
    }

    /// Takes one round of calls for each level of the wanted directories that the cache lacks.
    pub(super) async fn learn_parents(
        &self,
        ancestry: &mut Ancestry,
        failed: &mut BTreeMap<GroupId, Failure>,
    ) {
        loop {
            let questions = ancestry.take_questions();
            if questions.is_empty() {
                return;
            }
            let answers = self.ask_about_past(&questions, failed).await;
            if answers.iter().any(Option::is_some) {
                for (question, answer) in questions.into_iter().zip(answers) {
                    ancestry.learn(question, answer);
                }
            } else {
                mooseng_core::probe!("the sweep waits for another group");
            }
        }
    }

    /// The snapshots that may contain the directory. `None` if a group does not answer.
    pub(crate) async fn snapshots_above(
        &self,
        catalog: Catalog,
        directory: InodeId,
    ) -> Option<BTreeSet<SnapshotNumber>> {
        let mut ancestry = Ancestry::new(catalog);
        ancestry.want(directory);
        self.learn_parents(&mut ancestry, &mut BTreeMap::new()).await;
        ancestry.snapshots_above(directory)
    }
}

question!(132 => ListLevels { places: Vec<Place> } -> Vec<Option<Level>>);

/// The level of each directory, if this group has it.
impl Step for ListLevels {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        let state = leader.confirm().await?;
        Ok(self.places.into_iter().map(|(view, directory)| state.level_of(view, directory)).collect())
    }
}
