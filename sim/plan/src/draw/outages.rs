//! Draws short plans on a calm machine, each with a few files and one scene on the data path. Classes need all chunk
//! servers or nearly all, so no spare server hides how a client or a repair treats the one that failed.

use super::super::budget::LARGE_PARTS;
use crate::{Action, NodeName, Plan, PlannedFault, Step, StepPath, When};
use mooseng_core::class::{LEAF_BYTES, StorageClass};
use mooseng_core::namespace::Op;
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::{Fault, Spot};
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

/// All chunk servers have registered by then, and all clients know them.
pub(super) const START_MS: u64 = 4_000;
/// The files that a scene writes at the start are durable by then.
pub(super) const WRITTEN_MS: u64 = START_MS + 500;
/// Min bytes per data part of an erasure-coded slice.
const PART_BYTES_MIN: u64 = 64 << 10;
const CLASSES: [&str; 5] = ["copies=2", "copies=3,strict", "ec=2+1", "ec=3+1", "ec=2+2"];

impl Plan {
    /// Draws a plan of the scenario `outages`.
    pub fn outages(seed: u64) -> Self {
        let mut scene = Scene::new("outages", seed);
        scene.vary_placement();
        let faults_end_ms = match scene.rng.weighted(&[3, 3, 3, 3, 3, 3, 3, 3, 3, 1]) {
            _ if seed % 30 == 5 => scene.writes_into_a_cut(),
            _ if seed % 30 == 15 => scene.unlink_after_a_reopen(),
            _ if seed % 30 == 25 => scene.slow_write_back(),
            0 => scene.crowded_racks(),
            1 => scene.write_in_an_outage(),
            2 => scene.read_in_an_outage(),
            3 => scene.lost_disk(),
            4 => scene.failed_syncs(),
            5 => scene.scattered_rot(),
            6 => scene.repair_without_sources(),
            7 => scene.reads_beside_commits(),
            8 => scene.follow_through_an_election(),
            _ => scene.failed_move(),
        };
        scene.finish(faults_end_ms)
    }
}

/// Each scene returns the end of its safety phase, in milliseconds.
pub(super) struct Scene {
    pub(super) plan: Plan,
    pub(super) rng: ChaCha8Rng,
    /// Where `write` creates its files.
    directory: StepPath,
}

impl Scene {
    pub(super) fn new(story: &str, seed: u64) -> Self {
        let mut plan = Plan::quiet(story, seed);
        plan.schedules = vec![random::once(seed, "plan: schedule", 0, 0)];
        plan.clients = vec![Vec::new()];
        plan.knobs.segment_bytes = 256 << 10;
        let data = &mut plan.knobs.data;
        (data.segment_bytes, data.grace_ms, data.compaction_busy_permille) = (512 << 10, 100, 0);
        // Longer than any outage. The leader also keeps a moved part for this long.
        data.lost_after_ms = 15_000;
        let mut scene =
            Self { plan, rng: random::stream(seed, "plan: outages", 0, 0), directory: StepPath::root() };
        scene.wait_until(0, START_MS);
        scene
    }

    pub(super) fn finish(self, faults_end_ms: u64) -> Plan {
        let faults_end = Duration::from_millis(faults_end_ms);
        Plan { faults_end, end: faults_end, ..self.plan }
    }

    /// Writes into a directory with a random number. That selects the slot in each slice's id, which decides its
    /// placement. In the root directory, all seeds would place their few slices alike.
    fn vary_placement(&mut self) {
        self.plan.knobs.inode_start = 2 + random::once(self.plan.seed, "plan: first inode", 0, 0) % (1 << 40);
        self.directory = StepPath::in_root("d");
        self.plan.clients[0].insert(0, at_once(Action::mkdir(self.directory.clone())));
    }

    /// No fault, but each rack must take several parts of a slice.
    fn crowded_racks(&mut self) -> u64 {
        let (class, racks) =
            *self.rng.pick(&[("copies=4", 2), ("ec=2+2", 2), ("ec=4+2", 3), ("copies=5", 3)]);
        (self.plan.topology.chunk_servers, self.plan.topology.racks) = (3 * racks, racks);
        // `needless-repair` exempts slices that are granted soon after a registration.
        self.wait_until(0, 2 * START_MS);
        for name in ["f1", "f2", "f3"] {
            self.write(name, class);
        }
        START_MS + WRITTEN_MS
    }

    /// A fragmented file is truncated. While its extents are being deleted, commits of several extents use up the
    /// deletion limit, and then overwrite new data within the cut.
    fn writes_into_a_cut(&mut self) -> u64 {
        const STRIDE: u64 = 100;
        // Also the limit of cuts per file, at which a commit would wait.
        let limit = self.rng.between(4, 6);
        (self.plan.topology.chunk_servers, self.plan.knobs.deleted_extents_max) = (2, limit as u32);
        let file = self.directory.clone().join("f1");
        let put = |offset, length: u64| Action::Put { file: file.clone(), offset, length: length as u32 };
        let fsync = || Action::Fsync { file: file.clone() };
        let size = STRIDE * (limit + self.rng.below(3));
        let inside = STRIDE * self.rng.between(150, 190) + self.rng.below(STRIDE);
        let around = put(inside - self.rng.below(STRIDE), self.rng.between(STRIDE, 3 * STRIDE));
        let mut actions = vec![Action::create(file.clone())];
        actions.extend((0..200).map(|number| put(number * STRIDE, STRIDE / 2)));
        actions.extend([fsync(), Action::Cut { file: file.clone(), size }, put(inside, 30), fsync()]);
        actions.extend([put(0, size), around, fsync(), read_all(&file)]);
        actions.push(Action::CloseFile { file });
        self.plan.clients[0].extend(actions.into_iter().map(at_once));
        WRITTEN_MS + 500
    }

    /// A server that a write needs is away, briefly or for longer than the write's timeout.
    fn write_in_an_outage(&mut self) -> u64 {
        let class = self.class_on_all_servers();
        let (node, for_ms) = (self.shuffled_servers().remove(0), *self.rng.pick(&[300, 1_000, 12_000]));
        self.outage(START_MS - 10, node, for_ms);
        self.write("f1", class);
        START_MS + for_ms
    }

    /// Any number of servers is away while a client reads.
    fn read_in_an_outage(&mut self) -> u64 {
        let class = self.class_on_all_servers();
        let file = self.write("f1", class);
        let servers = self.shuffled_servers();
        let count = self.rng.between(1, servers.len() as u64) as usize;
        for node in servers.into_iter().take(count) {
            let for_ms = self.rng.between(200, 2_000);
            self.outage(WRITTEN_MS, node, for_ms);
        }
        self.wait_until(0, WRITTEN_MS + 10);
        self.push(0, read_all(&file));
        WRITTEN_MS + 2_000
    }

    /// A file is recalled repeatedly. The last write-back takes hundreds of commits, and so outlasts a poll.
    fn slow_write_back(&mut self) -> u64 {
        const ROUND_MS: u64 = 1_000;
        let topology = &mut self.plan.topology;
        // Only concurrent mounts without faults must see each other's writes at once.
        (topology.chunk_servers, topology.mounts, topology.concurrent) = (2, true, true);
        (self.plan.knobs.clients_caching, self.plan.knobs.uncacheable_ms) = (2, 0);
        self.plan.knobs.data.commit_extents_max = 1;
        self.plan.clients.push(Vec::new());
        let file = StepPath::in_root("f1");
        self.push(0, Action::create(file.clone()));
        for (at_ms, writes) in [(WRITTEN_MS, 2), (WRITTEN_MS + ROUND_MS, self.rng.between(350, 450))] {
            self.wait_until(0, at_ms);
            self.push(0, Action::OpenFile { file: file.clone() });
            for number in 0..writes {
                self.push(0, Action::Put { file: file.clone(), offset: 100 * number, length: 50 });
            }
            let read_ms = at_ms + self.rng.between(5, 30);
            self.wait_until(1, read_ms);
            self.push(1, read_all(&file));
            self.push(1, Action::CloseFile { file: file.clone() });
            self.wait_until(0, at_ms + ROUND_MS / 2);
            self.push(0, Action::CloseFile { file: file.clone() });
        }
        WRITTEN_MS + 2 * ROUND_MS
    }

    /// A server loses its disk, with parts of all indexes and lengths.
    fn lost_disk(&mut self) -> u64 {
        let class = self.class_on_all_servers();
        for name in ["f1", "f2", "f3"] {
            self.write(name, class);
        }
        let node = self.shuffled_servers().remove(0);
        self.fault(WRITTEN_MS, Fault::Empty { node, restart_ms: Some(20) });
        WRITTEN_MS + 100
    }

    /// The sync of a write fails on every server. They restart with their page caches, and later lose power.
    fn failed_syncs(&mut self) -> u64 {
        let class = self.class_on_all_servers();
        self.write("f1", class);
        for node in self.shuffled_servers() {
            self.fault(START_MS - 10, Fault::SyncFails { node: node.clone(), prefix: "store/".to_owned() });
            self.fault(START_MS + 200, Fault::Kill { node: node.clone(), restart_ms: Some(5) });
            self.fault(START_MS + 2_000, Fault::Crash { node, restart_ms: Some(20) });
        }
        START_MS + 2_100
    }

    /// All copies of a slice rot, each in another leaf. The servers are cut off until their scrubbers have found it.
    fn scattered_rot(&mut self) -> u64 {
        let data = &mut self.plan.knobs.data;
        (data.small_bytes_max, data.scrub_pause_ms, data.silent_after_ms) = (4 << 10, 500, 1_000);
        data.rebuild_window_leaves = *self.rng.pick(&[1, 4, data.rebuild_window_leaves]);
        self.plan.topology.chunk_servers = self.rng.between(3, 4) as u32;
        self.write("f1", "copies=2");
        for (node, leaf) in self.shuffled_servers().into_iter().zip(0..) {
            let (from, to) = (Some(leaf * u64::from(LEAF_BYTES)), Some((leaf + 1) * u64::from(LEAF_BYTES)));
            let spot = Spot { prefix: LARGE_PARTS.to_owned(), from, to, newest: false };
            self.fault(WRITTEN_MS, Fault::Isolate { node: node.clone(), for_ms: Some(2_000) });
            self.fault(WRITTEN_MS, Fault::BitRot { node, spot, sectors: 1 });
        }
        WRITTEN_MS + 2_000
    }

    /// A server loses its disk while the others are down but not yet silent, so all repairs fail for a while.
    fn repair_without_sources(&mut self) -> u64 {
        let data = &mut self.plan.knobs.data;
        (data.maintenance_pause_ms, data.repair_slices_max, data.silent_after_ms) = (100, 1, 10_000);
        self.plan.topology.chunk_servers = 3;
        let mut classes = ["ec=2+1", "copies=3", "copies=2"];
        self.rng.shuffle(&mut classes);
        for (name, class) in ["f1", "f2", "f3"].into_iter().zip(classes) {
            self.write(name, class);
        }
        let mut servers = self.shuffled_servers();
        self.fault(WRITTEN_MS, Fault::Empty { node: servers.remove(0), restart_ms: Some(20) });
        for node in servers {
            self.fault(WRITTEN_MS, Fault::Kill { node, restart_ms: Some(6_000) });
        }
        WRITTEN_MS + 6_000
    }

    /// A client reads while its writes are committed. Its tasks are preempted, so either reply may be handled first.
    fn reads_beside_commits(&mut self) -> u64 {
        (self.plan.topology.chunk_servers, self.plan.knobs.data.dirty_age_ms) = (2, 1);
        let file = self.write("f1", "copies=2");
        let node = NodeName::Client(1).to_string();
        self.fault(WRITTEN_MS, Fault::Preempt { node, wait_us: 3_000, for_ms: None });
        self.wait_until(0, WRITTEN_MS);
        for _ in 0..30 {
            let (offset, length) = (self.rng.below(30_000), self.rng.between(1, 5_000) as u32);
            let (put, fsync) =
                (Action::Put { file: file.clone(), offset, length }, Action::Fsync { file: file.clone() });
            let read = Step::after(Duration::from_micros(self.rng.below(3_000)), read_all(&file));
            // The first commit drops the cached maps. The last read must show the second one.
            let steps = &mut self.plan.clients[0];
            steps.extend([put.clone(), fsync.clone(), put].map(at_once));
            steps.extend([read, at_once(fsync), at_once(read_all(&file))]);
        }
        WRITTEN_MS + 2_000
    }

    /// One mount follows a log that another appends to, while the leader changes.
    fn follow_through_an_election(&mut self) -> u64 {
        const ROUNDS: u64 = 4;
        const ROUND_MS: u64 = 1_500;
        (self.plan.topology.chunk_servers, self.plan.topology.mounts) = (2, true);
        (self.plan.knobs.clients_caching, self.plan.knobs.uncacheable_ms) = (2, *self.rng.pick(&[0, 50]));
        self.plan.clients.push(Vec::new());
        let file = StepPath::in_root("log");
        self.push(0, Action::create(file.clone()));
        for at_ms in (0..ROUNDS).map(|round| START_MS + round * ROUND_MS) {
            let length = self.rng.between(1, 500) as u32;
            self.wait_until(0, at_ms);
            self.push(0, Action::Append { file: file.clone(), length });
            for after_ms in [100, 200] {
                self.wait_until(1, at_ms + after_ms);
                self.push(1, Action::Follow { file: file.clone() });
            }
        }
        let at_ms = START_MS + self.rng.below((ROUNDS - 1) * ROUND_MS);
        self.outage(at_ms, "leader".to_owned(), 1_000);
        START_MS + ROUNDS * ROUND_MS
    }

    /// A mount reads and closes a file, and opens it for writing. It goes on using it after another mount's unlink.
    fn unlink_after_a_reopen(&mut self) -> u64 {
        self.two_concurrent_mounts();
        let (file, link) = (StepPath::in_root("f1"), StepPath::in_root("f2"));
        let length = self.rng.between(1, 5_000) as u32;
        self.push(0, Action::create(file.clone()));
        self.push(0, Action::Put { file: file.clone(), offset: 0, length });
        // A mount's `create` sets no label.
        self.plan.clients[0]
            .push(Step { label: Some(0), ..at_once(Action::link(file.clone(), link.clone())) });
        self.push(0, Action::unlink(link));
        self.push(0, Action::CloseFile { file: file.clone() });
        self.wait_until(1, WRITTEN_MS);
        for _ in 0..self.rng.between(1, 2) {
            self.push(1, Action::Follow { file: file.clone() });
            self.push(1, Action::CloseFile { file: file.clone() });
        }
        self.push(1, Action::OpenFile { file: file.clone() });
        self.wait_until(0, WRITTEN_MS + 1_000);
        self.push(0, Action::unlink(file));
        let file = StepPath::labeled(0);
        self.wait_until(1, WRITTEN_MS + 4_000);
        self.push(1, Action::Put { file: file.clone(), offset: 100, length });
        self.push(1, Action::Fsync { file: file.clone() });
        self.push(1, read_all(&file));
        self.push(1, Action::CloseFile { file });
        WRITTEN_MS + 4_500
    }

    /// Without faults, no call of these mounts may fail, and each must see the other's writes at once.
    fn two_concurrent_mounts(&mut self) {
        let topology = &mut self.plan.topology;
        (topology.chunk_servers, topology.mounts, topology.concurrent) = (2, true, true);
        (self.plan.knobs.clients_caching, self.plan.knobs.uncacheable_ms) = (2, *self.rng.pick(&[0, 50]));
        self.plan.clients.push(Vec::new());
    }

    /// The only server of a rack is down but not yet silent, so a write and then a move to it fail.
    fn failed_move(&mut self) -> u64 {
        (self.plan.topology.chunk_servers, self.plan.topology.racks) = (3, 2);
        self.fault(
            START_MS - 10,
            Fault::Kill { node: NodeName::Chunk(2).to_string(), restart_ms: Some(2_000) },
        );
        self.write("f1", "copies=2");
        START_MS + 2_000
    }

    /// Draws a class, and starts one chunk server per part.
    fn class_on_all_servers(&mut self) -> &'static str {
        let class = *self.rng.pick(&CLASSES);
        self.plan.topology.chunk_servers = parsed(class).parts().into();
        class
    }

    fn shuffled_servers(&mut self) -> Vec<String> {
        let numbers = 1..=self.plan.topology.chunk_servers;
        let mut servers: Vec<String> = numbers.map(|number| NodeName::Chunk(number).to_string()).collect();
        self.rng.shuffle(&mut servers);
        servers
    }

    /// The first client writes and closes a file of one slice that is long enough to be striped.
    pub(super) fn write(&mut self, name: &str, class: &str) -> StepPath {
        let (file, class) = (self.directory.clone().join(name), parsed(class));
        let length = (PART_BYTES_MIN * u64::from(class.data()) + self.rng.below(20_000)) as u32;
        self.push(0, Action::create(file.clone()));
        self.push(0, Action::Change(Op::SetClass { inode: file.clone(), class: class.into() }));
        self.push(0, Action::Put { file: file.clone(), offset: 0, length });
        self.push(0, Action::CloseFile { file: file.clone() });
        file
    }

    pub(super) fn outage(&mut self, at_ms: u64, node: String, for_ms: u64) {
        let fault = match self.rng.below(3) {
            0 => Fault::Kill { node, restart_ms: Some(for_ms) },
            1 => Fault::Crash { node, restart_ms: Some(for_ms) },
            _ => Fault::Isolate { node, for_ms: Some(for_ms) },
        };
        self.fault(at_ms, fault);
    }

    pub(super) fn fault(&mut self, at_ms: u64, fault: Fault) {
        self.plan.faults.push(PlannedFault { when: When::at(Duration::from_millis(at_ms)), fault });
    }

    pub(super) fn wait_until(&mut self, client: usize, ms: u64) {
        self.push(client, Action::WaitUntil { ms: ms as u32 });
    }

    pub(super) fn push(&mut self, client: usize, action: Action) {
        self.plan.clients[client].push(at_once(action));
    }
}

fn at_once(action: Action) -> Step {
    Step::after(Duration::ZERO, action)
}

pub(super) fn read_all(file: &StepPath) -> Action {
    Action::Get { file: file.clone(), offset: 0, length: 600_000 }
}

fn parsed(class: &str) -> StorageClass {
    class.parse().expect("the class is valid")
}
