//! With `--groups`, the operator adds groups: half of them to the first host alone. All must follow the root group.

use super::host::Host;
use super::{Checked, HostsRun, POLL_INTERVAL};
use mooseng_core::id::GroupId;
use mooseng_meta_raft::Members;
use mooseng_meta_raft::handle::GroupView;
use mooseng_net::proto::groups::{AddGroupRequest, LayoutClient};
use std::collections::BTreeMap;
use std::time::Duration;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const MOVES_PER_GROUP_MAX: u64 = 10;

impl HostsRun<'_, '_> {
    /// Adds the groups up to `last`.
    pub(super) fn add_groups(&mut self, last: u32) -> Checked {
        for group in 2..=last.into() {
            self.wait(|run| {
                let (mut leader, request) =
                    (run.route(&run.operator(), CALL_TIMEOUT), AddGroupRequest { group, nonce: 1 });
                let call = move |channel, end| async move {
                    LayoutClient::new(channel).add_group(&request, end).await
                };
                match run.finish(async move { leader.call(call).await }) {
                    Ok(Ok(reply)) if reply.ready => Ok(()),
                    other => Err(format!("group {group} is not ready: {other:?}")),
                }
            })?;
            self.own.groups = self.own.groups.max(group);
        }
        Ok(())
    }

    /// The view of each group other than the root, from a leader that has applied all that any replica has.
    pub(super) fn other_leaders(&mut self) -> BTreeMap<GroupId, GroupView> {
        let mut views = BTreeMap::new();
        for group in (2..=self.own.groups).map(GroupId) {
            let applied = self.cluster.record.judge(|judge| judge.log(group).last());
            let view = self.running_leader(group).and_then(|(node, handle)| {
                self.cluster.sim.run(node, POLL_INTERVAL, async move { handle.view().await })?.ok()
            });
            views.extend(view.filter(|view| view.applied >= applied).map(|view| (group, view)));
        }
        views
    }

    /// Replicas must keep moving until no metadata server has two more than another one in its rack.
    pub(super) fn wait_for_spread_groups(&mut self) -> Checked {
        // Other scenarios may pin groups, or fill the memory.
        if self.own.groups < 3 || self.cluster.plan.story != "hosts" {
            return Ok(());
        }
        let mut counts = Vec::new();
        for _ in 0..MOVES_PER_GROUP_MAX * self.own.groups {
            counts = self.wait(|run| match run.count_replicas()? {
                same if same == counts => Err(format!("the replicas stay uneven: {same:?}")),
                changed => Ok(changed),
            })?;
            if counts
                .iter()
                .all(|(rack, count)| counts.iter().all(|other| other.0 != *rack || other.1 < count + 2))
            {
                return Ok(());
            }
        }
        self.ensure(false, "progress", || format!("the replicas never stop moving: {counts:?}"))
    }

    /// The rack of each metadata server, and in how many groups other than the root it votes.
    fn count_replicas(&mut self) -> Result<Vec<(String, usize)>, String> {
        let views = self.other_leaders();
        let steady = views.values().filter(|view| !view.is_changing_voters);
        let voters = Vec::from_iter(steady.map(|view| view.answer.members.voting_servers()));
        if voters.len() as u64 != self.own.groups - 1 {
            return Err("a group has no leader, or is changing its voters".into());
        }
        let count = |host: &Host| voters.iter().filter(|servers| servers.contains(&host.number())).count();
        let hosts = self.members().into_iter().filter(Host::is_metadata_member);
        Ok(hosts.map(|host| (host.description().rack, count(&host))).collect())
    }

    /// Fails unless all groups have as many voters as the root group, among its members, and no learners.
    pub(super) fn compare_groups(&mut self, root: &Members) -> Result<(), String> {
        let places = |members: &Members| {
            let mut all: Vec<_> = members.iter().map(|(_, one)| (one.server, one.address.clone())).collect();
            all.sort();
            all
        };
        let views = self.other_leaders();
        (2..=self.own.groups).map(GroupId).try_for_each(|group| {
            let view = views
                .get(&group)
                .filter(|view| !view.is_changing_voters && view.answer.members.learners().is_empty());
            match view.map(|view| places(&view.answer.members)) {
                Some(own)
                    if own.len() == root.voters().len()
                        && own.iter().all(|one| places(root).contains(one)) =>
                {
                    Ok(())
                }
                own => Err(format!("{group} has {own:?}, and the root group {:?}", places(root))),
            }
        })
    }
}
