//! Draws the file data workload: all clients write and read a few files of at most a few hundred KiB.

use super::{Pace, fsync_or_close, random_subset};
use crate::{Action, Step, StepPath, Weights};
use mooseng_core::namespace::{Op, RenameMode};
use mooseng_core::random::{self, Rng};
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

/// Files that exist for the whole run.
const FILES: [&str; 4] = ["f1", "f2", "f3", "f4"];
/// Max offset at which a write starts.
const OFFSET_MAX: u64 = 300 << 10;
/// Max files created in one storm.
const STORM_MAX: u64 = 8;

pub(super) fn draw(seed: u64, weights: &Weights) -> Vec<Vec<Step>> {
    let mut rng = random::stream(seed, "plan: files", 0, 0);
    let clients = rng.between(weights.clients_min, weights.clients_max) as usize;
    let actions = rng.between(weights.steps_min, weights.steps_max);
    let files = rng.between(1, FILES.len() as u64) as usize;
    let (kinds, kind_weights) = random_subset(&weights.operations, &mut rng);
    let large = *rng.pick(&[0, 50_000, 300_000]);
    let pace = Pace::draw(weights, actions, clients as u64, &mut rng);
    let interrupted = *rng.pick(&[0, 0, 10_000, 100_000]);
    let copies = *random::stream(seed, "plan: copying", 0, 0).pick(&[0, 50_000, 200_000]);
    let mut draw = FileDraw { clients: vec![Vec::new(); clients], labels: 0, large };
    draw.create_files(&mut rng, &FILES[..files]);
    for number in 0..actions {
        let mut rng = random::stream(seed, "plan: file step", 0, number);
        let client = rng.below(clients as u64) as usize;
        let micros = pace.wait_micros(&mut rng);
        let timeout = Duration::from_micros(*rng.pick(&[200, 5_000, 50_000]));
        let within = rng.chance(interrupted).then_some(timeout);
        let file = StepPath::in_root(rng.pick::<&str>(&FILES[..files]));
        let before = draw.clients[client].len();
        let kind = rng.weighted(&kind_weights);
        draw.action(kinds[kind], client, file, number, &mut rng);
        let steps = &mut draw.clients[client][before..];
        if let Some(first) = steps.first_mut() {
            first.wait = Duration::from_micros(micros);
        }
        if let [only] = steps {
            only.within = within;
        }
        let mut rng = random::stream(seed, "plan: copy", 0, number);
        if rng.chance(copies) {
            let mut file = || StepPath::in_root(rng.pick::<&str>(&FILES[..files]));
            let (source, target) = (file(), file());
            draw.copy(client, source, target, &mut rng);
        }
    }
    draw.clients
}

struct FileDraw {
    clients: Vec<Vec<Step>>,
    labels: u32,
    /// Probability in ppm that a write is long enough to be erasure coded.
    large: u32,
}

impl FileDraw {
    fn push(&mut self, client: usize, action: Action) -> StepPath {
        let creates = matches!(action, Action::Change(Op::Create { .. } | Op::Mkdir { .. }));
        let label = creates.then_some(self.labels);
        self.labels += u32::from(creates);
        self.clients[client].push(Step { label, ..Step::after(Duration::ZERO, action) });
        StepPath::labeled(self.labels.saturating_sub(1))
    }

    /// Creates the permanent files and draws a storage class for each.
    fn create_files(&mut self, rng: &mut ChaCha8Rng, files: &[&str]) {
        let classes = ["copies=2", "copies=2", "copies=3", "ec=2+1", "ec=3+1", "ec=2+2"];
        let root = classes[rng.below(3) as usize].parse().expect("the class is valid");
        self.push(0, Action::Change(Op::SetClass { inode: StepPath::root(), class: root }));
        for file in files {
            let inode = self.push(0, Action::create(StepPath::in_root(file)));
            if rng.chance(700_000) {
                let class = rng.pick(&classes).parse().expect("the class is valid");
                self.push(0, Action::Change(Op::SetClass { inode, class }));
            }
        }
    }

    fn length(&self, rng: &mut ChaCha8Rng) -> u32 {
        if rng.chance(self.large) {
            return rng.between(128 << 10, 260 << 10) as u32;
        }
        let max = *rng.pick(&[10, 5_000, 5_000, 20_000, 70_000]);
        rng.between(1, max) as u32
    }

    fn offset(&self, rng: &mut ChaCha8Rng) -> u64 {
        match rng.below(4) {
            0 => 0,
            1 => 4_096 * rng.below(16),
            2 => rng.below(20_000),
            _ => rng.below(OFFSET_MAX),
        }
    }

    fn action(&mut self, kind: &str, client: usize, file: StepPath, number: u64, rng: &mut ChaCha8Rng) {
        match kind {
            "put" => {
                let (mut offset, length) = (self.offset(rng), self.length(rng));
                // Sequential writes, as most programs do.
                for _ in 0..*rng.pick(&[1, 1, 1, 3]) {
                    self.push(client, Action::Put { file: file.clone(), offset, length });
                    offset += u64::from(length);
                }
            }
            "get" => {
                let (offset, length) = (self.offset(rng), *rng.pick(&[100, 10_000, 600_000]));
                let offset = if length == 600_000 { 0 } else { offset };
                self.push(client, Action::Get { file, offset, length });
            }
            "fsync" => drop(self.push(client, Action::Fsync { file })),
            "close" => drop(self.push(client, Action::CloseFile { file })),
            "open" => drop(self.push(client, Action::OpenFile { file })),
            "hand-over" => self.close_to_open(client, file, rng),
            "cut" => {
                let size = *rng.pick(&[0, 1, 4_096, 10_000, 100_000]);
                self.push(client, Action::Cut { file, size });
            }
            "save" => self.save(client, file, number, rng),
            "storm" => self.storm(client, rng),
            "append" => self.append(client, file, rng),
            "update" => self.update(client, file, rng),
            "rewrite" => self.rewrite(client, file, rng),
            _ => drop(self.push(client, Action::unlink(StepPath::in_root(&format!("s{}", rng.below(20)))))),
        }
    }

    /// Close-to-open: one client writes and closes, then another reopens and reads.
    fn close_to_open(&mut self, client: usize, file: StepPath, rng: &mut ChaCha8Rng) {
        let (offset, length) = (self.offset(rng), self.length(rng));
        self.push(client, Action::Put { file: file.clone(), offset, length });
        self.push(client, Action::CloseFile { file: file.clone() });
        let others = self.clients.len() as u64 - 1;
        let other = (client + 1 + rng.below(others.max(1)) as usize) % self.clients.len();
        for _ in 0..rng.between(1, 3) {
            self.push(other, Action::OpenFile { file: file.clone() });
            self.push(other, Action::Get { file: file.clone(), offset, length });
        }
    }

    /// Like an editor: writes a temporary file, makes it durable, and renames it over the original.
    fn save(&mut self, client: usize, file: StepPath, number: u64, rng: &mut ChaCha8Rng) {
        let other = StepPath::in_root(&format!("t{number}"));
        let created = self.push(client, Action::create(other.clone()));
        let length = self.length(rng);
        self.push(client, Action::Put { file: created.clone(), offset: 0, length });
        self.push(client, fsync_or_close(&created, 700_000, rng));
        let rename = Action::rename(other, file.clone(), RenameMode::Replace);
        self.push(client, rename);
        self.push(client, Action::CloseFile { file: created });
        self.push(client, Action::Get { file, offset: 0, length: length + 1 });
    }

    /// Like a log: sequential writes, with an fsync after each or every third one.
    fn append(&mut self, client: usize, file: StepPath, rng: &mut ChaCha8Rng) {
        let mut offset = self.offset(rng);
        let each = rng.chance(500_000);
        for number in 0..rng.between(3, 8) {
            let length = rng.between(1, 6_000) as u32;
            self.push(client, Action::Put { file: file.clone(), offset, length });
            offset += u64::from(length);
            if each || number % 3 == 2 {
                self.push(client, Action::Fsync { file: file.clone() });
            }
        }
    }

    /// Like a database: overwrites random pages, mostly with an fsync after each.
    fn update(&mut self, client: usize, file: StepPath, rng: &mut ChaCha8Rng) {
        let page = *rng.pick(&[512, 4_096, 16_384]);
        for _ in 0..rng.between(2, 6) {
            let offset = page * rng.below(12);
            self.push(client, Action::Put { file: file.clone(), offset, length: page as u32 });
            if rng.chance(700_000) {
                self.push(client, Action::Fsync { file: file.clone() });
            }
        }
        self.push(client, Action::Get { file, offset: 0, length: 600_000 });
    }

    /// Like a shell redirection: truncates, writes from the start, and closes.
    fn rewrite(&mut self, client: usize, file: StepPath, rng: &mut ChaCha8Rng) {
        self.push(client, Action::Cut { file: file.clone(), size: 0 });
        let length = self.length(rng);
        self.push(client, Action::Put { file: file.clone(), offset: 0, length });
        self.push(client, Action::CloseFile { file: file.clone() });
        self.push(client, Action::Get { file, offset: 0, length: length + 1 });
    }

    /// Copies a range by reference over any existing data. Often overwrites or truncates the source
    /// afterwards.
    fn copy(&mut self, client: usize, source: StepPath, file: StepPath, rng: &mut ChaCha8Rng) {
        let (from, length) = (self.offset(rng), self.length(rng));
        self.push(client, Action::Put { file: source.clone(), offset: from, length });
        // The range also covers earlier bytes. The target starts after it, because it may be in the same
        // file.
        let (first, offset) = (from / 2, from + u64::from(length));
        self.push(client, Action::copy(source.clone(), first, file.clone(), offset, offset - first));
        match rng.below(3) {
            0 => drop(self.push(client, Action::Cut { file: source, size: 0 })),
            1 => drop(self.push(client, Action::Put { file: source, offset: from, length })),
            _ => {}
        }
        self.push(client, Action::Get { file, offset: 0, length: 600_000 });
    }

    fn storm(&mut self, client: usize, rng: &mut ChaCha8Rng) {
        for _ in 0..rng.between(2, STORM_MAX) {
            let at = StepPath::in_root(&format!("s{}", rng.below(20)));
            let created = self.push(client, Action::create(at));
            let length = rng.between(1, 3_000) as u32;
            self.push(client, Action::Put { file: created.clone(), offset: 0, length });
            self.push(client, Action::CloseFile { file: created });
        }
    }
}
