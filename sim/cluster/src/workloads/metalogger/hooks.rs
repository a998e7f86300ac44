//! The oracle `hooks`: each stored event reaches a successful run of a hook, in order. The hook's program fails and
//! hangs, and its `watch` is killed.

use super::Loggers;
use crate::ClusterRun;
use crate::workloads::{Selected, Workload};
use mooseng_core::env::{Env, async_trait, sleep, timeout};
use mooseng_core::random::{self, Rng};
use mooseng_meta_logger::events::{Cursor, EVENTS_MAX};
use mooseng_meta_logger::feed::event::{Event, EventOp};
use mooseng_meta_logger::watch::{Outcome, Program, Source, WatchOptions, follow};
use mooseng_sim_machine::lock;
use mooseng_sim_oracle::Promise;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The watch is killed only this often, so that it catches up in the end.
const KILLS: usize = 12;

struct Hooks {
    loggers: Arc<Loggers>,
    is_quiet: bool,
    /// The events of all successful runs.
    handled: Arc<Mutex<Vec<Event>>>,
}

pub(crate) fn select(run: &mut ClusterRun<'_>) -> Selected {
    let is_quiet = random::stream(run.plan.seed, "quiet hook", 0, 0).chance(500_000);
    Some(Box::new(Hooks { loggers: run.loggers.clone()?, is_quiet, handled: Arc::default() }))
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
        let options = WatchOptions {
            name: Some("hook".to_owned()),
            quiet: Duration::from_millis(if self.is_quiet { 1_500 } else { 0 }),
            timeout: Duration::from_millis(300),
            pause: Duration::from_millis(10),
            ..WatchOptions::default()
        };
        let address = self.loggers.all[0].address.clone();
        let channel = self.loggers.channel;
        run.sim.spawn(self.loggers.watcher, "hook", async move {
            for life in 0.. {
                let life_ms = if life < KILLS { program.rng.between(200, 4_000) } else { u32::MAX.into() };
                let mut source = Source::of(&env, vec![address.clone()], channel);
                let watch = follow(&env, &mut source, &options, &mut program);
                let _ = timeout(&env, Duration::from_millis(life_ms), watch).await;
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
            judge(stored.collect(), &lock(&self.handled), self.is_quiet)
        });
        if let Err(what) = judged {
            run.record.fail("hooks", Promise(14), what);
        }
    }
}

fn cursor(event: &Event) -> Option<Cursor> {
    event.cursor.as_ref()?.parse().ok()
}

/// A new name begins with a gap. No later gap excuses the loss of an event that is still stored.
fn judge(mut stored: Vec<Event>, handled: &[Event], is_quiet: bool) -> Result<(), String> {
    let first_gaps = handled.iter().take_while(|event| event.op == EventOp::Gap && event.id.is_empty());
    let start = first_gaps.last().and_then(cursor).ok_or("the hook has not begun with a gap")?;
    stored.retain(|event| cursor(event) > Some(start));
    let is_in_order = |event: &&Event| !is_quiet || event.op != EventOp::Write;
    let mut awaited = BTreeSet::from_iter(stored.iter().map(|event| &event.id));
    let first_times = Vec::from_iter(handled.iter().filter(|event| awaited.remove(&event.id)));
    let mut first_times = first_times.into_iter().filter(is_in_order);
    for event in stored.iter().filter(is_in_order) {
        let found = first_times.next();
        if found.map(|found| Event { cursor: event.cursor.clone(), ..found.clone() }).as_ref() != Some(event)
        {
            let found = found.map_or("nothing".to_owned(), Event::to_json);
            return Err(format!("the hook got {found} instead of {}", event.to_json()));
        }
    }
    // `--quiet` drops a write only for a later one, or for the file's removal.
    let mut superseded = BTreeSet::new();
    for event in stored.iter().rev() {
        let is_write = event.op == EventOp::Write;
        let is_last = (is_write || event.op == EventOp::Remove) && superseded.insert(event.inode);
        if is_last && is_write && awaited.contains(&event.id) {
            return Err(format!("the hook never got {}", event.to_json()));
        }
    }
    Ok(())
}
