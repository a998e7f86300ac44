//! Replays the logs of all groups from one backup on, and compares the hashes of restore points on the way.

use super::{ListedPoint, RestoreError};
use crate::archive::{Backup, Gap, Reader, Record};
use crate::replay::{CommittedEntry, GroupReplay, NEW_GROUP_POSITION, ReplayError};
use mooseng_core::env::Env;
use mooseng_core::id::{ClusterId, GroupId};
use mooseng_core::time::WallTime;
use mooseng_meta_server::Sources;
use mooseng_meta_state::State;
use mooseng_meta_state::backup::regroup::GroupCopy;
use mooseng_net::proto::backup::ImageInfo;
use std::collections::{BTreeMap, BTreeSet};

/// A log index for each group.
pub(crate) type Positions = BTreeMap<GroupId, u64>;

pub(crate) struct Playback {
    info: ImageInfo,
    reader: Reader,
    /// Only these groups are replayed, up to these entries.
    ends: Option<Positions>,
    /// Each with the term of its last entry.
    groups: BTreeMap<GroupId, (GroupReplay, u64)>,
    /// The entries of new groups that came before the root group's entry about them.
    early: BTreeMap<GroupId, Vec<CommittedEntry>>,
    /// The hashes of points by group and index, and those that the replay has had.
    expected: BTreeMap<(GroupId, u64), u128>,
    confirmed: BTreeSet<(GroupId, u64)>,
    /// How many entries were applied.
    pub(crate) entries: u64,
}

impl Playback {
    pub(crate) const ALL_GROUPS: Option<Positions> = None;

    pub(crate) async fn open(
        env: &Env,
        backup: &Backup,
        ends: Option<Positions>,
    ) -> Result<Self, RestoreError> {
        let states = backup.load(env).await?.into_iter().zip(&backup.info.terms);
        let groups = states
            .filter(|(state, _)| ends.as_ref().is_none_or(|ends| ends.contains_key(&state.layout.group())))
            .map(|(state, term)| (state.layout.group(), (GroupReplay::new(state), *term)))
            .collect();
        Ok(Self {
            info: backup.info.clone(),
            reader: Reader::new(backup),
            ends,
            groups,
            early: BTreeMap::new(),
            expected: BTreeMap::new(),
            confirmed: BTreeSet::new(),
            entries: 0,
        })
    }

    /// The replay fails if it reaches a mark of this point with another hash.
    pub(crate) fn expect(&mut self, listed: &ListedPoint) {
        self.expected
            .extend(listed.point.marks.iter().map(|(group, mark)| ((*group, mark.index), mark.hash)));
    }

    pub(crate) fn has_confirmed(&self, listed: &ListedPoint) -> bool {
        listed.positions().into_iter().all(|mark| self.confirmed.contains(&mark))
    }

    pub(crate) fn root(&self) -> Option<&State> {
        self.groups.get(&GroupId::ROOT).map(|(replay, _)| replay.state())
    }

    pub(crate) fn torn_end(&self) -> Option<String> {
        self.reader.torn_end().map(ToString::to_string)
    }

    /// Goes on until all groups have reached the `goal`, or the logs end. Returns the gap at which they end, if any.
    pub(crate) async fn run(
        &mut self,
        env: &Env,
        goal: Option<&Positions>,
    ) -> Result<Option<Gap>, RestoreError> {
        while goal.is_none_or(|goal| !self.has_reached(goal)) {
            match self.reader.next(env, None).await? {
                None => break,
                Some(Record::Gap(gap)) => return Ok(Some(gap)),
                Some(Record::Entries { group, entries }) => {
                    let applied = self.take(group, entries);
                    applied.map_err(|error| RestoreError::Replay {
                        file: self.reader.path().to_owned(),
                        error,
                    })?;
                }
                Some(_) => {}
            }
        }
        Ok(None)
    }

    fn has_reached(&self, goal: &Positions) -> bool {
        goal.iter().all(|(group, index)| {
            self.groups.get(group).is_some_and(|(replay, _)| replay.position() >= *index)
        })
    }

    fn take(&mut self, group: GroupId, mut entries: Vec<CommittedEntry>) -> Result<(), ReplayError> {
        if let Some(ends) = &self.ends {
            entries.retain(|entry| ends.get(&group).is_some_and(|end| entry.index <= *end));
        }
        if self.groups.contains_key(&group) {
            self.apply(group, &entries)?;
        } else if !entries.is_empty() {
            self.early.entry(group).or_default().append(&mut entries);
        }
        self.start_new_groups()
    }

    fn start_new_groups(&mut self) -> Result<(), ReplayError> {
        for (group, entries) in std::mem::take(&mut self.early) {
            let Some(root) = self.root() else { break };
            // The backup is from after its removal, and the archive had not fetched its last entries by then.
            if root.layout.is_removed(group)
                && entries.first().is_some_and(|first| first.index > NEW_GROUP_POSITION + 1)
            {
                continue;
            }
            match root.first_state(group) {
                Some(state) => {
                    self.groups.insert(group, (GroupReplay::new(state), 0));
                    self.apply(group, &entries)?;
                }
                None => drop(self.early.insert(group, entries)),
            }
        }
        Ok(())
    }

    fn apply(&mut self, group: GroupId, entries: &[CommittedEntry]) -> Result<(), ReplayError> {
        let Some((replay, term)) = self.groups.get_mut(&group) else { return Ok(()) };
        for entry in entries {
            if entry.index <= replay.position() {
                continue;
            }
            replay.apply(entry)?;
            *term = entry.term;
            self.entries += 1;
            if let Some(hash) = self.expected.get(&(group, entry.index)) {
                if *hash != replay.state().hash() {
                    return Err(ReplayError::Diverged { group, index: entry.index });
                }
                self.confirmed.insert((group, entry.index));
            }
        }
        Ok(())
    }

    /// `point` is the number and the time of the point that the states show.
    pub(crate) fn into_sources(self, point: Option<(u64, WallTime)>) -> Sources {
        let copies = self.groups.into_values().map(|(replay, term)| GroupCopy {
            state: replay.into_state(),
            term,
            backup: point,
            source: "the archive".to_owned(),
        });
        let cluster = Some(ClusterId(self.info.cluster));
        Sources { cluster, members: self.info.members.into_iter().collect(), copies: copies.collect() }
    }
}
