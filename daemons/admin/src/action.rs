//! An action is one operation on a cluster. The command line and the REST API run the same code, and show the same reply.

use crate::context::{Admin, Surface, write_output};
use crate::error::{AdminError, Result};
use crate::words::escaped;
use clap::{ArgMatches, Args, Command};
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use mooseng_core::time::Instant;
use serde::Serialize;
use serde_json::Value;
use std::fmt::Display;
use std::time::Duration;
use utoipa::ToSchema;
use utoipa::openapi::{RefOr, Schema};

/// Max items of a stream in a reply of the REST API, and the time after which it ends anyway.
const PAGE_ITEMS_MAX: usize = 2_000;
const PAGE_TIME_MAX: Duration = Duration::from_secs(15);

/// A reply, and how a terminal shows it.
pub struct Outcome<R> {
    pub reply: R,
    pub lines: Vec<String>,
    pub exit_code: u8,
    /// A line for standard error.
    pub problem: Option<String>,
    /// The items of a stream are printed already.
    pub is_printed: bool,
}

impl<R> Outcome<R> {
    pub fn new(reply: R, lines: Vec<String>) -> Self {
        Self { reply, lines, exit_code: 0, problem: None, is_printed: false }
    }

    pub(crate) fn line(reply: R, line: impl Display) -> Self {
        Self::new(reply, vec![escaped(&line.to_string())])
    }

    pub(crate) fn failing(self, exit_code: u8, problem: Option<String>) -> Self {
        if problem.is_some() { Self { exit_code, problem, ..self } } else { self }
    }
}

/// The reply to a change that has no data to return.
#[derive(Clone, Serialize, ToSchema)]
pub struct Done {
    pub message: String,
}

pub(crate) fn done(line: impl Display) -> Result<Outcome<Done>> {
    all_done(vec![escaped(&line.to_string())])
}

pub(crate) fn all_done(lines: Vec<String>) -> Result<Outcome<Done>> {
    Ok(Outcome::new(Done { message: lines.join("; ") }, lines))
}

/// The reply to `dry_run`.
#[derive(Clone, Serialize, ToSchema)]
pub struct DryRun {
    /// What the action would do.
    pub effect: String,
}

/// A list of any length. A command prints each item at once, and the REST API returns the first ones.
#[derive(Serialize, ToSchema)]
pub struct Stream<T> {
    #[schema(inline)]
    items: Vec<T>,
    /// If false, the list has ended early.
    pub(crate) complete: bool,
    #[serde(skip)]
    end: Instant,
}

impl<T: Serialize> Stream<T> {
    pub(crate) fn new(admin: &Admin) -> Self {
        Self { items: Vec::new(), complete: true, end: admin.env.clock().now() + PAGE_TIME_MAX }
    }

    pub(crate) fn push(&mut self, admin: &Admin, item: T, text: &[u8]) -> Result<()> {
        match admin.surface {
            Surface::Text => write_output(text)?,
            Surface::Json => write_output(format!("{}\n", to_json(&item)).as_bytes())?,
            Surface::Rest if self.items.len() < PAGE_ITEMS_MAX => self.items.push(item),
            Surface::Rest => self.complete = false,
        }
        Ok(())
    }

    /// Call this only if further items may follow. `waiting` items are found, but not pushed yet.
    pub(crate) fn wants_more(&mut self, admin: &Admin, waiting: usize) -> bool {
        let is_full = self.items.len() + waiting > PAGE_ITEMS_MAX || admin.env.clock().now() >= self.end;
        let must_end = admin.surface == Surface::Rest && is_full;
        self.complete &= !must_end;
        !must_end
    }

    pub(crate) fn finish(self) -> Outcome<Self> {
        Outcome { is_printed: true, ..Outcome::new(self, Vec::new()) }
    }
}

pub fn to_json(value: &impl Serialize) -> Value {
    serde_json::to_value(value).expect("all keys are strings")
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// It names no file, so a reader of the console may run it.
    Shows,
    Reads,
    Changes,
    /// It only reads, unless one of these arguments is given.
    ChangesWith(&'static [&'static str]),
}

pub type Schemas = Vec<(String, RefOr<Schema>)>;

type Runner =
    dyn for<'a> Fn(&'a Admin, &'a ArgMatches) -> LocalBoxFuture<'a, Result<Outcome<Value>>> + Send + Sync;

/// An action without its types.
pub struct Entry {
    /// The words of its command, which are also those of its route.
    pub name: &'static str,
    pub effect: Effect,
    pub command: fn() -> Command,
    pub run: Box<Runner>,
    /// Returns the schema of the reply, and adds those to which it refers.
    pub schema: fn(&mut Schemas) -> RefOr<Schema>,
}

/// The fields of `A` are the arguments, and their comments are the help. `R` is the reply.
pub(crate) fn entry<A: Args + 'static, R: Serialize + ToSchema + 'static>(
    name: &'static str,
    effect: Effect,
    action: impl AsyncFn(&Admin, A) -> Result<Outcome<R>> + Copy + Send + Sync + 'static,
) -> Entry {
    let run: Box<Runner> = Box::new(move |admin, matches| run(action, admin, matches).boxed_local());
    Entry { name, effect, command: || A::augment_args(Command::new("")), run, schema: schema::<R> }
}

async fn run<A: Args, R: Serialize>(
    action: impl AsyncFn(&Admin, A) -> Result<Outcome<R>>,
    admin: &Admin,
    matches: &ArgMatches,
) -> Result<Outcome<Value>> {
    let options = A::from_arg_matches(matches).map_err(|error| AdminError::Usage(error.to_string()))?;
    let result = action(admin, options).await;
    admin.close().await;
    match result {
        Ok(Outcome { reply, lines, exit_code, problem, is_printed }) => {
            Ok(Outcome { reply: to_json(&reply), lines, exit_code, problem, is_printed })
        }
        Err(AdminError::DryRun(effect)) => {
            Ok(Outcome::line(to_json(&DryRun { effect: effect.clone() }), effect))
        }
        Err(error) => Err(error),
    }
}

fn schema<R: ToSchema>(schemas: &mut Schemas) -> RefOr<Schema> {
    R::schemas(schemas);
    R::schema()
}

/// Clap's message without its tips and usage text.
pub fn usage_line(message: &str) -> String {
    let lines = message.lines().map(str::trim);
    let advice = ["tip:", "Usage:", "For more information"];
    let text = lines.take_while(|line| !advice.iter().any(|advice| line.starts_with(advice)));
    let text = text.filter(|line| !line.is_empty()).collect::<Vec<_>>().join(" ");
    text.trim_start_matches("error: ").to_owned()
}
