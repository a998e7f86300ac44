//! The oracle `hooks`: each stored event reaches a successful run of a hook, in order. The hook's program fails and
//! hangs, and its `watch` is killed.

use super::Loggers;
use crate::ClusterRun;
use crate::workloads::{Selected, Workload};
use mooseng_core::env::{Env, async_trait, sleep, timeout};
use mooseng_core::random::{self, Rng};
use mooseng_core::sync::Mutex;
use mooseng_meta_logger::events::{Cursor, EVENTS_MAX, Filter, OLDEST};
use mooseng_meta_logger::feed::event::{Event, EventOp};
use mooseng_meta_logger::watch::{Outcome, Program, Source, WatchOptions, follow};
use mooseng_sim_machine::lock;
use mooseng_sim_oracle::Promise;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The watch is killed only this often, so that it catches up in the end.
const KILLS: usize = 12;
/// Directories of the other workloads.
const PATHS: [&str; 5] = ["/a", "/b", "/a/b", "/trees/1", "/copies/in"];
const OPERATIONS: [EventOp; 6] =
    [EventOp::Create, EventOp::Link, EventOp::Remove, EventOp::Rename, EventOp::Write, EventOp::Attributes];

struct Hooks {
    loggers: Arc<Loggers>,
    is_quiet: bool,
    filter: Filter,
    /// It begins at the oldest stored event, and not with a gap.
    is_from_oldest: bool,
    /// The events of all successful runs.
    handled: Arc<Mutex<Vec<Event>>>,
}

pub(crate) fn select(run: &mut ClusterRun<'_>) -> Selected {
    let rng = &mut random::stream(run.plan.seed, "quiet hook", 0, 0);
    let is_quiet = rng.chance(500_000);
    let mut filter = Filter::default();
    if rng.chance(400_000) {
        filter.path = rng.pick::<&str>(&PATHS).as_bytes().to_vec();
    }
    if rng.chance(400_000) {
        filter.operations = OPERATIONS.to_vec();
        filter.operations.retain(|_| rng.chance(500_000));
    }
    let is_from_oldest = rng.chance(300_000);
    Some(Box::new(Hooks {
        loggers: run.loggers.clone()?,
        is_quiet,
        filter,
        is_from_oldest,
        handled: Arc::default(),
    }))
}

struct FlakyProgram {
    env: Env,
    rng: ChaCha8Rng,
    handled: Arc<Mutex<Vec<Event>>>,
}

#[async_trait]
impl Program for FlakyProgram {
    async fn run(&mut self, events: &[Event]) -> Outcome {
        assert!((1..=EVENTS_MAX).contains(&events.len()));
        sleep(&self.env, Duration::from_millis(self.rng.below(50))).await;
        match self.rng.below(8) {
            0 => Outcome::Failed("has failed".to_owned()),
            1 => std::future::pending().await,
            _ => {
                lock(&self.handled).extend_from_slice(events);
                // A kill may come before the cursor is saved.
                sleep(&self.env, Duration::from_millis(self.rng.below(50))).await;
                Outcome::Done
            }
        }
    }
}

impl Workload for Hooks {
    fn start(&mut self, run: &mut ClusterRun<'_>) {
        let env = run.sim.env(self.loggers.watcher);
        let rng = random::stream(run.plan.seed, "hook", 0, 0);
        let mut program = FlakyProgram { env: env.clone(), rng, handled: self.handled.clone() };
        let mut options = WatchOptions {
            filter: self.filter.clone(),
            from: self.is_from_oldest.then(|| OLDEST.to_owned()),
            name: Some("hook".to_owned()),
            quiet: Duration::from_millis(if self.is_quiet { 1_500 } else { 0 }),
            timeout: Duration::from_millis(300),
            pause: Duration::from_millis(10),
        };
        let address = self.loggers.all[0].address.clone();
        let channel = self.loggers.channel;
        run.sim.spawn(self.loggers.watcher, "hook", async move {
            for life in 0.. {
                let life_ms = if life < KILLS { program.rng.between(200, 4_000) } else { u32::MAX.into() };
                let mut source = Source::of(&env, vec![address.clone()], channel);
                let watch = follow(&env, &mut source, &options, &mut program);
                let _ = timeout(&env, Duration::from_millis(life_ms), watch).await;
                if !lock(&program.handled).is_empty() {
                    options.from = None;
                }
                sleep(&env, Duration::from_millis(100)).await;
            }
        });
    }

    fn check(&mut self, run: &mut ClusterRun<'_>) {
        if self.loggers.catch_up(run).is_none() {
            return;
        }
        let judged = self.loggers.eventually(run, |run| {
            let files = run.sim.files(self.loggers.all[0].node, "events");
            let lines = files.values().flat_map(|file| file.bytes.split(|byte| *byte == b'\n'));
            let stored =
                lines.filter_map(Event::parse).filter(|event| event.op.is_in_feed() && event.is_below(b"/"));
            self.judge(stored.collect(), &lock(&self.handled))
        });
        if let Err(what) = judged {
            run.record.fail("hooks", Promise(14), what);
        }
    }
}

fn is_within(path: &[u8], top: &[u8]) -> bool {
    path == top || top == b"/" || path.strip_prefix(top).is_some_and(|rest| rest.starts_with(b"/"))
}

fn cursor(event: &Event) -> Option<Cursor> {
    event.cursor.as_ref()?.parse().ok()
}

impl Hooks {
    /// A gap or a rename above the path concerns all that is below it.
    fn wants(&self, event: &Event) -> bool {
        let Filter { path: top, operations } = &self.filter;
        let covers_tree = matches!(event.op, EventOp::Gap | EventOp::Rename);
        let mut paths = event.path.iter().chain(&event.from).peekable();
        let is_near = paths.peek().is_none()
            || paths.any(|path| is_within(path, top) || covers_tree && is_within(top, path));
        is_near && (event.op == EventOp::Gap || operations.is_empty() || operations.contains(&event.op))
    }

    /// A new name begins with a gap. No later gap excuses the loss of an event that is still stored.
    fn judge(&self, mut stored: Vec<Event>, handled: &[Event]) -> Result<(), String> {
        let first_gaps = handled.iter().take_while(|event| event.op == EventOp::Gap && event.id.is_empty());
        let start = first_gaps.last().and_then(cursor);
        if start.is_none() && !self.is_from_oldest {
            return Err("the hook has not begun with a gap".to_owned());
        }
        if let Some(unwanted) = handled.iter().find(|event| !self.wants(event)) {
            return Err(format!("the hook got {} despite {:?}", unwanted.to_json(), self.filter));
        }
        stored.retain(|event| cursor(event) > start);
        let all = stored.clone();
        stored.retain(|event| self.wants(event));
        let is_in_order = |event: &&Event| !self.is_quiet || event.op != EventOp::Write;
        let mut awaited = BTreeSet::from_iter(stored.iter().map(|event| &event.id));
        let first_times = Vec::from_iter(handled.iter().filter(|event| awaited.remove(&event.id)));
        let mut first_times = first_times.into_iter().filter(is_in_order);
        for event in stored.iter().filter(is_in_order) {
            let found = first_times.next();
            if found.map(|found| Event { cursor: event.cursor.clone(), ..found.clone() }).as_ref()
                != Some(event)
            {
                let found = found.map_or("nothing".to_owned(), Event::to_json);
                return Err(format!("the hook got {found} instead of {}", event.to_json()));
            }
        }
        // `--quiet` drops a write only for a later one, for the file's removal, or for a rename that
        // may take it out of the watched path.
        let mut superseded = BTreeSet::new();
        let mut moved = Vec::new();
        for event in all.iter().rev() {
            if event.op == EventOp::Rename && !self.filter.path.is_empty() {
                moved.extend(event.from.iter().chain(event.path.iter().filter(|_| event.is_exchange)));
            }
            let has_moved = || event.path.iter().any(|path| moved.iter().any(|top| is_within(path, top)));
            let is_write = event.op == EventOp::Write;
            let is_last = (is_write || event.op == EventOp::Remove) && superseded.insert(event.inode);
            if is_last && is_write && awaited.contains(&event.id) && !(self.is_quiet && has_moved()) {
                return Err(format!("the hook never got {}", event.to_json()));
            }
        }
        Ok(())
    }
}
