//! Draws plans with one scene on a cluster that is otherwise idle. In a busy run, the next change, snapshot or
//! election often repairs a defect before an oracle can see it.

use super::steps::xattr_name;
use crate::{Action, Milestone, NodeName, OperationTrigger, Plan, PlannedFault, Step, StepPath, When};
use mooseng_core::namespace::{AttrChange, Op, Query, XattrMode};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::{Fault, MachineConfig, OperationKind, Spot, Timing};
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

const LEADER: &str = "leader";
const FOLLOWER: &str = "follower-1";
/// The directory of a server's snapshots.
const SNAPSHOTS: &str = "group-1/";

const SCENES: [fn(&mut Plan, &mut ChaCha8Rng); 8] = [
    spare_joins,
    spare_joins,
    deposed_leader,
    interrupted_fetch,
    lost_tail,
    lost_first_reply,
    abandoned_files,
    rereads,
];

impl Plan {
    /// Draws a plan of the scenario `idle`.
    pub fn idle(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: idle", 0, 0);
        let mut plan = Self { schedules: vec![rng.word()], ..Self::quiet("idle", seed) };
        plan.knobs.segment_bytes = 256 << 10;
        if rng.chance(250_000) {
            plan.machine = MachineConfig::draw(rng);
        }
        if seed % 16 == 7 {
            unknown_leader(&mut plan, rng);
        } else {
            rng.pick(&SCENES)(&mut plan, rng);
        }
        plan
    }

    fn inject(&mut self, when: When, fault: Fault) {
        self.faults.push(PlannedFault { when, fault });
    }
}

fn at(ms: u64) -> When {
    When::at(Duration::from_millis(ms))
}

/// The node's first write after `ms` to a file whose path begins with `prefix`.
fn at_write(ms: u64, node: &str, prefix: &str) -> When {
    let (node, prefix) = (node.to_owned(), prefix.to_owned());
    let trigger =
        OperationTrigger { node, kind: OperationKind::Write, count: 1, timing: Timing::Before, prefix };
    When { then: Some(trigger), ..at(ms) }
}

fn step(wait_ms: u64, action: Action) -> Step {
    Step::after(Duration::from_millis(wait_ms), action)
}

fn mkdir(prefix: &str, number: u64) -> Action {
    Action::mkdir(StepPath::in_root(&format!("{prefix}{number}")))
}

fn kill(node: &str, restart_ms: u64) -> Fault {
    Fault::Kill { node: node.to_owned(), restart_ms: Some(restart_ms) }
}

/// A spare starts while a voter is down. The spare may fail too, and the other voters may restart.
fn spare_joins(plan: &mut Plan, rng: &mut ChaCha8Rng) {
    let mut voters = [1, 2, 3].map(|one| NodeName::Server(one).to_string());
    rng.shuffle(&mut voters);
    let (down_ms, back_ms) = (rng.between(900, 1_500), rng.between(5_000, 9_800));
    let added_ms = down_ms + rng.between(100, 1_500);
    plan.topology.spares = 1;
    plan.clients = vec![vec![step(added_ms, Action::AddServer { server: 4 })]];
    plan.inject(at(down_ms), kill(&voters[0], back_ms - down_ms));
    if rng.chance(500_000) {
        plan.inject(at(added_ms + rng.between(300, 1_500)), kill("meta-4", rng.between(3_000, 7_000)));
    }
    if rng.chance(400_000) {
        let restart_ms = rng.between(down_ms, back_ms);
        voters[1..].iter().for_each(|voter| plan.inject(at(restart_ms), kill(voter, 20)));
    }
}

/// One of five voters is down while another loses its disk, rejoins as a new replica and is elected.
fn unknown_leader(plan: &mut Plan, rng: &mut ChaCha8Rng) {
    let mut voters = [1, 2, 3, 4, 5].map(|one| NodeName::Server(one).to_string());
    rng.shuffle(&mut voters);
    let (down_ms, back_ms) = (rng.between(900, 1_500), rng.between(8_500, 9_800));
    plan.topology.servers = 5;
    plan.clients = vec![(0..rng.between(1, 8)).map(|number| step(400, mkdir("d", number))).collect()];
    plan.inject(at(down_ms), kill(&voters[0], back_ms - down_ms));
    let empty = Fault::Empty { node: voters[1].clone(), restart_ms: Some(20) };
    plan.inject(at(down_ms + rng.between(100, 800)), empty);
    // The other three lose each other, so only the new replica reaches a majority.
    for one in [2, 3] {
        let (left, right) = (vec![voters[one].clone()], voters[one + 1..].to_vec());
        plan.inject(at(5_000), Fault::Partition { left, right, for_ms: Some(3_000) });
    }
}

/// A leader that is cut off appends more entries than its successor commits. It then needs a snapshot, and restarts.
fn deposed_leader(plan: &mut Plan, rng: &mut ChaCha8Rng) {
    const CUT_MS: u64 = 2_000;
    // Each step has a worker of its own, so its wait counts from the start of the run.
    (plan.knobs.concurrent_steps, plan.knobs.snapshot_entries) = (32, 4);
    let burst = (0..rng.between(8, 30)).map(|number| step(CUT_MS + 50, mkdir("a", number)));
    let burst = burst.chain([step(0, Action::getattr(StepPath::root()))]).collect();
    let others = (0..rng.between(6, 16)).map(|number| step(rng.between(4_000, 5_500), mkdir("b", number)));
    plan.clients = vec![burst, others.collect()];
    let left = [LEADER, "client-1"].map(str::to_owned).to_vec();
    let right = [FOLLOWER, "follower-2", "client-2"].map(str::to_owned).to_vec();
    plan.inject(at(CUT_MS), Fault::Partition { left, right, for_ms: Some(4_000) });
    let wait = Duration::from_millis(*rng.pick(&[0, 5, 50, 500]));
    plan.inject(When { wait, ..When::after(Milestone::SnapshotInstalled, 1) }, kill("there", 20));
}

/// A follower needs a snapshot. The leader fails during the transfer, or its copy is damaged.
fn interrupted_fetch(plan: &mut Plan, rng: &mut ChaCha8Rng) {
    const BACK_MS: u64 = 5_000;
    plan.knobs.snapshot_entries = *rng.pick(&[4, 7, 16]);
    plan.clients = vec![(0..rng.between(36, 90)).map(|number| step(100, mkdir("d", number))).collect()];
    plan.inject(at(1_000), Fault::Isolate { node: FOLLOWER.to_owned(), for_ms: Some(BACK_MS - 1_000) });
    let (node, for_ms) = (LEADER.to_owned(), Some(rng.between(500, 4_000)));
    let fault = match rng.below(4) {
        0 => Fault::Pause { node, for_ms },
        1 => Fault::Isolate { node, for_ms },
        2 => Fault::Crash { node, restart_ms: for_ms },
        _ => {
            Fault::BitRot { node, spot: Spot { prefix: SNAPSHOTS.to_owned(), ..Spot::default() }, sectors: 4 }
        }
    };
    plan.inject(at_write(BACK_MS - 100, FOLLOWER, SNAPSHOTS), fault);
}

/// A server loses the end of its journal after the last change of the run.
fn lost_tail(plan: &mut Plan, rng: &mut ChaCha8Rng) {
    let changes = rng.between(1, 8);
    plan.clients = vec![(0..changes).map(|number| step(200, mkdir("d", number))).collect()];
    let wait = Duration::from_millis(*rng.pick(&[0, 1, 5, 300]));
    let when = When { wait, ..When::after(Milestone::Answered, changes as u32) };
    let node = NodeName::Server(rng.between(1, 3) as u32).to_string();
    let spot = Spot { prefix: "journal/".to_owned(), newest: true, ..Spot::default() };
    plan.inject(when.clone(), Fault::BitRot { node: node.clone(), spot, sectors: 1 });
    plan.inject(when, kill(&node, 20));
}

/// A client is cut off for much of a lifetime just as the leader opens its session.
fn lost_first_reply(plan: &mut Plan, rng: &mut ChaCha8Rng) {
    let lifetime_ms = *rng.pick(&[2_000, 5_000]);
    plan.knobs.session_lifetime_ms = lifetime_ms;
    plan.clients = vec![vec![step(2_000, mkdir("d", 0)), step(lifetime_ms, mkdir("d", 1))]];
    let for_ms = Some(rng.between(lifetime_ms / 2, lifetime_ms));
    plan.inject(at_write(1_900, LEADER, "journal/"), Fault::Isolate { node: "client-1".to_owned(), for_ms });
}

/// A client dies or leaves with open files. Another one unlinks them, before or afterwards.
fn abandoned_files(plan: &mut Plan, rng: &mut ChaCha8Rng) {
    plan.knobs.session_lifetime_ms = 2_000;
    plan.knobs.clients_caching = rng.below(3) as u32;
    let files = ["f", "g", "h"].map(StepPath::in_root);
    let open = |file: &StepPath| [Action::create(file.clone()), Action::Open { inode: file.clone() }];
    let mut holder: Vec<Step> = files.iter().flat_map(open).map(|action| step(100, action)).collect();
    if rng.chance(500_000) {
        holder.push(step(rng.below(4_000), Action::Leave));
    } else {
        plan.inject(at(rng.between(2_000, 5_000)), kill("client-1", 100));
    }
    plan.clients =
        vec![holder, files.map(|file| step(rng.between(1_500, 3_000), Action::unlink(file))).into()];
}

/// A caching client changes one file again and again, and reads its properties in between.
fn rereads(plan: &mut Plan, rng: &mut ChaCha8Rng) {
    plan.knobs.clients_caching = 1;
    let (file, link) = (StepPath::in_root("f"), StepPath::in_root("g"));
    let mut steps = vec![step(0, Action::create(file.clone()))];
    for number in 0..80 {
        let (inode, name) = (file.clone(), xattr_name(2, rng));
        let (value, mode) = (format!("v{number}").into(), Some(*rng.pick(&[0o600, 0o644, 0o755])));
        let action = match rng.below(11) {
            0 => Action::Change(Op::SetXattr { inode, name, value, mode: XattrMode::Set }),
            1 => Action::Change(Op::RemoveXattr { inode, name }),
            2 => Action::setattr(inode, AttrChange { mode, ..AttrChange::default() }),
            3 => Action::link(inode, link.clone()),
            4 => Action::unlink(link.clone()),
            5 => Action::Write { file: inode, offset: number, length: 1 },
            6 => Action::Query(Query::GetXattr { inode, name }),
            7 => Action::Query(Query::ListXattr { inode }),
            8 => Action::lookup(link.clone()),
            9 => Action::ReadDir { directory: StepPath::root(), page: 64 },
            _ => Action::getattr(inode),
        };
        steps.push(step(rng.below(50), action));
    }
    plan.clients = vec![steps];
}
