//! A route for each action: GET if it only reads, and else POST. The parser of its command reads the parameters.

use crate::console::Console;
use crate::error::{ConsoleError, Result};
use crate::sign_in::User;
use axum::extract::Query;
use axum::middleware::from_fn_with_state;
use axum::routing::{get, post};
use axum::{Json, Router};
use clap::{Arg, ArgAction, ArgMatches};
use mooseng_admin::action::{Effect, Entry, usage_line};
use mooseng_admin::actions::ACTIONS;
use mooseng_admin::actions::slot::SlotArgument;
use mooseng_admin::error::AdminError;
use mooseng_admin::path::{NsPath, PathOr};
use mooseng_admin::value::TokenText;
use mooseng_admin::words::escaped;
use mooseng_core::identity::Role;
use mooseng_core::namespace::{Name, parse_path_text};
use serde_json::Value;
use std::any::TypeId;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// These flags concern only a terminal.
const TERMINAL_ONLY: [&str; 3] = ["null", "verbose", "watch"];
const RUN_MAX: Duration = Duration::from_secs(100);
/// Each action has a thread. Those that only read cannot hold up a change.
static READING: Semaphore = Semaphore::const_new(16);
static CHANGING: Semaphore = Semaphore::const_new(16);

/// The values of each parameter.
type Parameters = BTreeMap<String, Vec<String>>;

#[derive(Clone, Copy)]
pub(super) struct Route {
    pub(super) action: &'static Entry,
    pub(super) is_post: bool,
}

pub(super) fn all() -> Vec<Route> {
    let mut routes = Vec::new();
    for action in ACTIONS.iter() {
        if action.effect != Effect::Changes {
            routes.push(Route { action, is_post: false });
        }
        if matches!(action.effect, Effect::Changes | Effect::ChangesWith(_)) {
            routes.push(Route { action, is_post: true });
        }
    }
    routes
}

pub(super) fn router() -> Router<Arc<Console>> {
    all().into_iter().fold(Router::new(), |router, route| {
        let handler = match route.is_post {
            true => post(move |user, Json(body)| async move { route.run(user, from_body(body)?).await }),
            false => get(move |user, Query(pairs)| route.run(user, from_query(pairs))),
        };
        router
            .route(&route.path(), handler.route_layer(from_fn_with_state(route.role(), super::require_role)))
    })
}

fn from_query(pairs: Vec<(String, String)>) -> Parameters {
    let mut parameters = Parameters::new();
    for (name, value) in pairs {
        parameters.entry(name).or_default().push(value);
    }
    parameters
}

fn from_body(body: BTreeMap<String, Value>) -> Result<Parameters> {
    let mut parameters = Parameters::new();
    for (name, value) in body {
        let values = match value {
            Value::Null => Vec::new(),
            Value::Array(values) => values,
            value => vec![value],
        };
        for value in values {
            let text = match value {
                Value::String(text) => text,
                Value::Bool(_) | Value::Number(_) => value.to_string(),
                _ => {
                    return Err(ConsoleError::Invalid(format!(
                        "{name}: use a text, a number, true or false"
                    )));
                }
            };
            parameters.entry(name.clone()).or_default().push(text);
        }
    }
    Ok(parameters)
}

pub(super) fn parameter_name(argument: &Arg) -> String {
    argument.get_long().unwrap_or(argument.get_id().as_str()).replace('-', "_")
}

fn names_a_file(argument: &Arg) -> bool {
    let types = [
        TypeId::of::<NsPath>(),
        TypeId::of::<Name>(),
        TypeId::of::<PathOr<u16>>(),
        TypeId::of::<SlotArgument>(),
    ];
    types.iter().any(|one| argument.get_value_parser().type_id() == *one)
}

/// The words for one argument on a command line.
fn words_of(argument: &Arg, values: &[String]) -> Result<Vec<OsString>> {
    let invalid = |remedy| ConsoleError::Invalid(format!("{}: {remedy}", parameter_name(argument)));
    let flag = argument.get_long().map(|long| format!("--{long}"));
    match (argument.get_action(), values) {
        (ArgAction::SetTrue, [value]) => {
            let is_set = value.parse::<bool>().map_err(|_| invalid("use true or false"))?;
            return Ok(if is_set { Vec::from_iter(flag.map(OsString::from)) } else { Vec::new() });
        }
        (ArgAction::Append, _) | (_, [_]) => {}
        _ => return Err(invalid("give it only once")),
    }
    let start = flag.map(|flag| flag + "=").unwrap_or_default();
    let word = |value: &String| {
        let bytes =
            if names_a_file(argument) { parse_path_text(value) } else { Some(value.clone().into_bytes()) };
        let bytes = bytes.ok_or_else(|| invalid("write a backslash as \\x5c"))?;
        Ok(OsString::from_vec([start.as_bytes(), &bytes].concat()))
    };
    values.iter().map(word).collect()
}

impl Route {
    pub(super) fn path(self) -> String {
        format!("/{}", self.action.name.replace(' ', "/"))
    }

    pub(super) fn role(self) -> Role {
        if self.action.effect == Effect::Shows { Role::Reader } else { Role::Operator }
    }

    pub(super) fn arguments(self) -> Vec<Arg> {
        let changing = match self.action.effect {
            Effect::ChangesWith(changing) if !self.is_post => changing,
            _ => &[],
        };
        let is_excluded = |id| TERMINAL_ONLY.contains(&id) || changing.contains(&id);
        let command = (self.action.command)();
        command.get_arguments().filter(|argument| !is_excluded(argument.get_id().as_str())).cloned().collect()
    }

    /// A GET ignores unknown parameters. A POST refuses them, except `yes`.
    fn parse(self, mut parameters: Parameters) -> Result<ArgMatches> {
        let mut flags = Vec::new();
        let mut positionals = vec![OsString::from("--")];
        let mut missing = None;
        for argument in self.arguments() {
            let name = parameter_name(&argument);
            match (parameters.remove(&name), argument.is_positional(), &missing) {
                (Some(values), false, _) => flags.extend(words_of(&argument, &values)?),
                (Some(values), true, None) => positionals.extend(words_of(&argument, &values)?),
                (Some(_), true, Some(earlier)) => {
                    return Err(ConsoleError::Invalid(format!("{name}: needs {earlier}")));
                }
                (None, true, _) => missing = Some(name),
                (None, false, _) => {}
            }
        }
        if self.is_post
            && let Some(name) = parameters.keys().find(|name| *name != "yes")
        {
            return Err(ConsoleError::Invalid(format!(
                "{name}: is unknown; /api/v1/openapi.json lists the parameters"
            )));
        }
        let command = (self.action.command)().no_binary_name(true).disable_help_flag(true);
        command
            .try_get_matches_from([flags, positionals].concat())
            .map_err(|error| ConsoleError::Invalid(usage_line(&error.to_string())))
    }

    /// Readers see this text, so it has neither the name of a file nor a token.
    fn describe(self, parameters: &Parameters) -> String {
        let mut text = self.action.name.to_owned();
        for argument in self.arguments() {
            let name = parameter_name(&argument);
            let is_private =
                names_a_file(&argument) || argument.get_value_parser().type_id() == TypeId::of::<TokenText>();
            if !is_private
                && name != "yes"
                && let Some(values) = parameters.get(&name)
                && values != &["false"]
            {
                text += &format!(" {name}={}", escaped(&values.join(",")));
            }
        }
        text
    }

    /// The thread ends its action even if the caller leaves.
    async fn run(self, user: User, parameters: Parameters) -> Result<Json<Value>> {
        let permit = if self.is_post { CHANGING.acquire().await } else { READING.acquire().await };
        let runtime = Handle::current();
        let running = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            runtime.block_on(self.execute(&user, parameters))
        });
        running.await.map_err(|error| ConsoleError::Unavailable(error.to_string()))?.map(Json)
    }

    async fn execute(self, user: &User, parameters: Parameters) -> Result<Value> {
        let description = self.describe(&parameters);
        let matches = self.parse(parameters)?;
        let admin = user.admin();
        let late = |_| {
            AdminError::Unanswered(format!(
                "this takes too long, and a part may be done; run `mooseng {}`",
                self.action.name
            ))
        };
        let result =
            tokio::time::timeout(RUN_MAX, (self.action.run)(&admin, &matches)).await.map_err(late).flatten();
        // An action that fails may have changed something, too.
        if self.is_post && !matches!(result, Err(AdminError::Unconfirmed(_))) {
            let verb = if result.is_ok() { "ran" } else { "tried" };
            let subject =
                admin.subject().map(|inode| format!(" on inode {}", inode.raw())).unwrap_or_default();
            user.record(&format!("{verb} {description}{subject}"));
        }
        Ok(result?.reply)
    }
}
