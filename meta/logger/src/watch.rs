//! Follows the change feed, and passes its events to a program, at least once and in order.

mod quiet;
mod source;

pub use quiet::HOLD_MAX;
pub use source::{Source, WatchError};

use crate::events::{Cursor, EVENTS_MAX, Filter, NOW, OLDEST};
use crate::feed::event::{Event, EventOp};
use mooseng_core::env::{Env, async_trait, sleep, timeout};
use mooseng_core::event::Event as LogLine;
use mooseng_core::plant;
use mooseng_net::proto::feed::ReadEventsRequest;
use quiet::Quiet;
use std::ops::ControlFlow;
use std::time::Duration;

/// A named cursor passes unwanted events about this often, so that its hook does not seem to lag.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The pause after a failure doubles up to this multiple of the first.
const PAUSE_FACTOR_MAX: u32 = 300;

#[derive(Clone, Debug)]
pub struct WatchOptions {
    pub filter: Filter,
    /// The metalogger keeps the cursor under this name. A new name begins with a gap, unless `from` is set.
    pub name: Option<String>,
    /// A cursor, [`NOW`] or [`OLDEST`]. It replaces the name's cursor.
    pub from: Option<String>,
    /// How long a file must rest before its `write` is passed on. Zero holds nothing back.
    pub quiet: Duration,
    /// A longer run of the program is a failure.
    pub timeout: Duration,
    /// The pause after a first failure.
    pub pause: Duration,
}

impl Default for WatchOptions {
    fn default() -> Self {
        Self {
            filter: Filter::default(),
            name: None,
            from: None,
            quiet: Duration::ZERO,
            timeout: Duration::from_secs(60),
            pause: Duration::from_secs(1),
        }
    }
}

/// How a run of a program has ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    Done,
    /// It gets the same events again.
    Failed(String),
    /// It can take no further events.
    Closed,
}

#[async_trait]
pub trait Program: Send {
    /// Takes 1 to [`EVENTS_MAX`] events. Dropping the future must end the run.
    async fn run(&mut self, events: &[Event]) -> Outcome;
}

/// Runs until the program is closed, or a metalogger refuses. Once it has begun, it outlasts any outage.
pub async fn follow(
    env: &Env,
    source: &mut Source,
    options: &WatchOptions,
    program: &mut dyn Program,
) -> Result<(), WatchError> {
    let mut cursor = begin(source, options).await?;
    while let Some(moved) = follow_from(env, source, options, program, cursor).await? {
        cursor = moved;
    }
    Ok(())
}

/// Returns the name's new cursor if an operator has moved it past a failing run.
async fn follow_from(
    env: &Env,
    source: &mut Source,
    options: &WatchOptions,
    program: &mut dyn Program,
    start: String,
) -> Result<Option<String>, WatchError> {
    let mut saved_at = env.clock().now();
    let mut quiet = Quiet::new(options.quiet, options.filter.clone(), start);
    let operations = Vec::from_iter(quiet.operations().iter().map(EventOp::to_string));
    loop {
        let wait = quiet.next_release().map_or(WAIT_MAX, |due| due.since(env.clock().now()).min(WAIT_MAX));
        let request = ReadEventsRequest {
            cursor: quiet.position.clone(),
            path: options.filter.path.clone().into(),
            operations: operations.clone(),
            wait_ms: wait.as_nanos().div_ceil(1_000_000) as u32,
        };
        let reply = source.read(&request).await?;
        let events = reply.events.iter().map(|line| Event::parse(line.as_bytes()));
        let events = events.collect::<Option<_>>().ok_or(WatchError::Unreadable)?;
        let events = quiet.take(events, reply.cursor, !reply.has_more, env.clock().now());
        let mut runs = events.chunks(EVENTS_MAX).peekable();
        while let Some(run) = runs.next() {
            if let ControlFlow::Break(moved) = deliver(env, source, options, program, run).await {
                return Ok(moved);
            }
            if let Some(name) = &options.name
                && let Some(cursor) = &run[run.len() - 1].cursor
                && runs.peek().is_some()
            {
                source.save(name, cursor).await?;
            }
        }
        let is_due = !events.is_empty() || env.clock().now() >= saved_at + WAIT_MAX;
        if let Some(name) = &options.name
            && is_due
            && quiet.cursor().parse().ok() != source.saved
        {
            source.save(name, quiet.cursor()).await?;
            saved_at = env.clock().now();
        }
    }
}

/// Chooses the metalogger, and returns the first cursor. A name has that cursor afterwards.
pub async fn begin(source: &mut Source, options: &WatchOptions) -> Result<String, WatchError> {
    let from = options.from.as_deref();
    let name = options.name.as_deref();
    let listed = source.choose(from.and_then(|from| from.parse().ok()), name).await?;
    let Some(name) = name else {
        return Ok(from.filter(|from| *from != NOW).map_or(listed.newest, str::to_owned));
    };
    let kept = listed.cursors.into_iter().find(|kept| kept.name == name);
    let cursor = match (from, kept) {
        (None, Some(kept)) => {
            source.saved = kept.cursor.parse().ok();
            return Ok(kept.cursor);
        }
        // The name may be at a metalogger that is lost.
        (None, None) => Cursor::NEW.to_string(),
        (Some(NOW), _) => listed.newest,
        (Some(from), _) => from.to_owned(),
    };
    source.save(name, &cursor).await?;
    Ok(cursor)
}

/// Says what is wrong with a value for [`WatchOptions::from`].
pub fn check_from(from: &str) -> Result<(), String> {
    if [NOW, OLDEST].contains(&from) { Ok(()) } else { from.parse::<Cursor>().map(drop) }
}

/// Repeats a run until it succeeds. Breaks if the program is closed, or with the cursor to which an operator has moved
/// the name.
async fn deliver(
    env: &Env,
    source: &mut Source,
    options: &WatchOptions,
    program: &mut dyn Program,
    events: &[Event],
) -> ControlFlow<Option<String>> {
    let mut pause = options.pause;
    loop {
        let late = || Outcome::Failed(format!("has not ended within {:?}", options.timeout));
        let outcome = timeout(env, options.timeout, program.run(events)).await;
        match outcome.unwrap_or_else(|_| plant!("hook-timeout-skips-events", late(), Outcome::Done)) {
            Outcome::Done => return ControlFlow::Continue(()),
            Outcome::Closed => return ControlFlow::Break(None),
            Outcome::Failed(why) => {
                env.note(LogLine::Note(format!(
                    "the program {why}; it gets the same events again in {pause:?}"
                )));
            }
        }
        sleep(env, pause).await;
        if let Some(name) = &options.name
            && let Some(cursor) = source.moved_cursor(name).await
        {
            return ControlFlow::Break(Some(cursor));
        }
        pause = (pause * 2).min(options.pause * PAUSE_FACTOR_MAX);
    }
}
