//! A schedule keeps the snapshots that its rule names, while clocks jump and leaders die. The rule is modelled here.

use super::history::{snapshot_client, take};
use super::region::{Region, node};
use super::{Judged, Regions, eventually};
use crate::ClusterRun;
use mooseng_core::history::Snapshot;
use mooseng_core::id::InodeId;
use mooseng_core::random::{self, Rng};
use mooseng_core::schedule::Schedule;
use mooseng_core::time::WallTime;
use mooseng_meta_state::State;
use mooseng_meta_state::command::{Command, CommandKind, GroupCommand};
use mooseng_meta_state::snapshots::SnapshotCommand;
use mooseng_net::history::SnapshotRoot;
use mooseng_sim_machine::Fault;
use mooseng_sim_plan::NodeRole;
use std::time::Duration;

const SCHEDULE: &str = "schedule";
const SCHEDULES: [&str; 4] = ["10s=1", "10s=3", "10s=2,1m=2", "20s=1,30s=2"];
const JUMPS: usize = 6;
const JUMPS_MS: [i64; 7] = [10_000, 10_000, 25_000, 60_000, 600_000, -20_000, -600_000];

fn share_period(period: Duration, one: WallTime, other: WallTime) -> bool {
    let nanos = period.as_nanos() as i64;
    one.0.div_euclid(nanos) == other.0.div_euclid(nanos)
}

/// Is a snapshot the first of its period, with fewer than `count` such after it? `own` is in the order of creation.
fn is_kept(schedule: &Schedule, own: &[&Snapshot], at: usize) -> bool {
    schedule.periods().any(|(period, count)| {
        let is_first =
            |at: &usize| !own[..*at].iter().any(|older| share_period(period, older.time, own[*at].time));
        is_first(&at) && (at + 1..own.len()).filter(is_first).count() < count as usize
    })
}

/// Apart from an operator's removal, only a new scheduled snapshot removes any: those that the rule no longer keeps.
pub(super) fn check_kept(before: &State, command: &Command, after: &State) -> Judged {
    let catalog = before.snapshots.catalog();
    let mut expected = Vec::from_iter(catalog.all());
    let found = Vec::from_iter(after.snapshots.catalog().all());
    if let CommandKind::Groups(GroupCommand::Snapshots(SnapshotCommand::Remove(number))) = &command.kind {
        expected.retain(|snapshot| snapshot.number != *number);
    } else if let Some(new) = found.iter().find(|snapshot| !expected.contains(snapshot)) {
        expected.push(new.clone());
        expected.sort_by_key(|snapshot| snapshot.number);
        if new.is_scheduled {
            let Some((_, record)) = catalog.schedules().find(|(root, _)| *root == new.root) else {
                return Err((SCHEDULE, format!("{new:?} has no schedule")));
            };
            let own = Vec::from_iter(expected.iter().filter(|one| one.is_scheduled && one.root == new.root));
            let surplus = (0..own.len()).filter(|at| !is_kept(&record.schedule, &own, *at));
            let surplus = Vec::from_iter(surplus.map(|at| own[at].number));
            expected.retain(|snapshot| !surplus.contains(&snapshot.number));
        }
    }
    if found == expected {
        Ok(())
    } else {
        Err((SCHEDULE, format!("the catalog has {found:?}, not {expected:?}")))
    }
}

fn set_schedule(
    run: &mut ClusterRun<'_>,
    region: &Region,
    root: InodeId,
    schedule: Option<Schedule>,
) -> Judged {
    let mut client = snapshot_client(region, &run.sim.env(region.client));
    region.finish(run, SCHEDULE, async move {
        let set = client.set_schedule(&SnapshotRoot::of(root), schedule.as_ref()).await;
        let listed = set.and(client.schedules(None).await).map_err(|error| error.to_string())?;
        let is_right = listed.iter().map(|listed| &listed.schedule).eq(&schedule);
        if is_right { Ok(()) } else { Err(format!("the schedules are {listed:?}")) }
    })
}

impl Regions {
    /// One seed in four does this, in the first region, which has the most servers.
    pub(super) fn check_schedule(&self, run: &mut ClusterRun<'_>) -> Judged {
        let mut rng = random::stream(run.plan.seed, "schedule", 0, 0);
        if !rng.chance(250_000) {
            return Ok(());
        }
        let region = &self.regions[0];
        let servers = region.nodes(&[NodeRole::Meta]);
        let root = *rng.pick(&[InodeId::ROOT, self.volumes[0].id.root()]);
        let schedule: Schedule = rng.pick(&SCHEDULES).parse().expect("a valid schedule");
        let manual = take(region.clone(), run.sim.env(region.client), root);
        region.finish(run, SCHEDULE, manual)?;
        set_schedule(run, region, root, Some(schedule.clone()))?;
        for _ in 0..JUMPS {
            let by_ms = *rng.pick(&JUMPS_MS);
            for node in servers.iter().filter(|_| rng.chance(800_000)).cloned() {
                run.inject(&Fault::WallStep { node, by_ms });
            }
            if rng.chance(150_000) {
                run.run_for(Duration::from_millis(rng.below(200)));
                run.inject(&Fault::Kill { node: rng.pick(&servers).clone(), restart_ms: None });
                region.start(run, &[NodeRole::Meta]);
                run.run_for(Duration::from_millis(1));
            }
            eventually(run, |run| self.check_served(run, &servers, &schedule))?;
        }
        set_schedule(run, region, root, None)
    }

    /// By the clock of some server, each current period has its snapshot.
    fn check_served(&self, run: &ClusterRun<'_>, servers: &[String], schedule: &Schedule) -> Judged {
        let snapshots = self.observer.snapshots(self.regions[0].site);
        let has_snapshot =
            |period, now| snapshots.iter().any(|one| one.is_scheduled && share_period(period, one.time, now));
        let mut clocks = servers.iter().map(|server| run.sim.env(node(run, server)).clock().wall());
        let is_served = clocks.any(|now| schedule.periods().all(|(period, _)| has_snapshot(period, now)));
        if is_served {
            Ok(())
        } else {
            Err((SCHEDULE, format!("{schedule} gets no snapshot after {snapshots:?}")))
        }
    }
}
