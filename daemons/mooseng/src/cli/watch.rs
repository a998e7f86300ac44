//! `mooseng file watch`: prints the changes below a path, or runs a hook for them.

use super::actions::flag;
use super::client::{self, run_client};
use super::failure::{CliError, Result};
use super::output::print_bytes;
use super::process::stop_signal;
use super::{credential, renewal, settings};
use crate::settings::{RoleSettings, Section, key};
use clap::{Arg, ArgMatches, Command, value_parser};
use futures::future::{Either, select};
use mooseng_admin::context::Admin;
use mooseng_admin::path::NsPath;
use mooseng_core::calendar::utc;
use mooseng_core::env::{Address, async_trait};
use mooseng_meta_logger::events::{Filter, check_name};
use mooseng_meta_logger::feed::event::Event;
use mooseng_meta_logger::watch::{self, HOLD_MAX, Outcome, Program, Source, WatchError, WatchOptions};
use mooseng_net::rpc::ChannelConfig;
use mooseng_net::rpc::route::MemberList;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, Signal, kill_process_group};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::pin::pin;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::process::Child;

pub(super) static SECTION: Section = Section {
    name: "watch",
    keys: &[
        key("path", "PATH", None, "The same as the argument, from the root of the cluster"),
        key("name", "NAME", None, "Keep the cursor at the metalogger under this name, and continue there"),
        key("on", "LIST", None, "Only these of create, link, remove, rename, write and attributes"),
        key("quiet", "TIME", Some("0s"), "Hold a file's write back until the file has rested this long"),
        key("exec", "COMMAND", None, "Run this shell command, with events as JSON lines on its input"),
        key("exec-timeout", "TIME", Some("60s"), "Kill the command after this long, and repeat its events"),
        key("metalogger", "HOST:PORT", None, "Use only this metalogger"),
    ],
};

pub(super) fn command() -> Command {
    let from = Arg::new("from").long("from").value_name("CURSOR");
    let command =
        Command::new("watch").about("Follow the changes below a path, or run a hook for them").args([
            Arg::new("top").value_name("PATH").value_parser(value_parser!(NsPath)).help("What to watch"),
            from.help("Begin after this cursor, or at `now` or `oldest`. Without a path, only move the name"),
            flag("json", "Print one JSON object for each event"),
            flag("forget", "End the name").conflicts_with("from"),
        ]);
    let of_clients = client::connection_flags().into_iter().filter(|flag| flag.get_id() != "config");
    SECTION.flags(command).args(of_clients)
}

pub(super) fn run(matches: &ArgMatches) -> Result<()> {
    let own = settings(&SECTION, matches)?;
    let options = read_options(&own, matches)?;
    let exec = own.find::<String>("exec")?;
    let metalogger = own.find::<Address>("metalogger")?;
    let forgotten = if matches.get_flag("forget") { Some(own.get::<String>("name")?) } else { None };
    let has_path = !options.filter.path.is_empty();
    let moves_name = options.name.is_some() && options.from.is_some() && exec.is_none();
    if !has_path && !moves_name && forgotten.is_none() {
        return Err(CliError::Usage("path: not set; specify what to watch, such as /".to_owned()));
    }
    run_client(client::read_settings(matches)?, async |Admin { env, settings, .. }| {
        let failed = |error: WatchError| CliError::Other(error.to_string());
        let mut source = match metalogger {
            Some(address) => Source::of(&env, vec![address], ChannelConfig::default()),
            None => Source::of_cluster(&env, settings.servers.clone(), ChannelConfig::default()),
        };
        if let Some(name) = forgotten {
            return source.forget(&name).await.map_err(failed);
        }
        if !has_path {
            return watch::begin(&mut source, &options).await.map(drop).map_err(failed);
        }
        let credential = credential::of_client(settings.credential, &settings.servers, &client::ROLES)?;
        renewal::keep(&env, &credential, &settings.servers, &MemberList::default())?;
        let Some(command) = exec else {
            let mut printer = Printer { is_json: matches.get_flag("json"), result: Ok(()) };
            watch::follow(&env, &mut source, &options, &mut printer).await.map_err(failed)?;
            return printer.result;
        };
        let mut hook = Hook { command };
        // A signal drops the run, which kills the command.
        match select(pin!(watch::follow(&env, &mut source, &options, &mut hook)), pin!(stop_signal()?)).await
        {
            Either::Left((result, _)) => result.map_err(failed),
            Either::Right(_) => Ok(()),
        }
    })
}

/// The filter's path is empty if none is given.
fn read_options(own: &RoleSettings, matches: &ArgMatches) -> Result<WatchOptions> {
    let usage = |key: &str, text: &str, why: String| CliError::Usage(format!("{key}: {text:?} {why}"));
    let path = match (matches.get_one::<NsPath>("top"), own.text("path")) {
        (Some(path), _) => path.to_bytes(),
        (None, Some(text)) => {
            let path = text.parse::<NsPath>();
            path.map_err(|_| own.invalid("path", "is not a path of the cluster", "one like /in"))?.to_bytes()
        }
        (None, None) => Vec::new(),
    };
    let names = own.text("on").into_iter().flat_map(|list| list.split(',')).map(str::trim);
    let operations = Filter::parse_operations(names)
        .map_err(|why| own.invalid("on", &why, "create, link, remove, rename, write or attributes"))?;
    let name = own.find::<String>("name")?;
    if let Some(name) = &name {
        check_name(name).map_err(|why| usage("name", name, why))?;
    }
    let from = matches.get_one::<String>("from").cloned();
    if let Some(from) = &from {
        watch::check_from(from).map_err(|why| usage("from", from, why))?;
    }
    let quiet = own.get("quiet")?;
    if quiet > HOLD_MAX {
        return Err(own.invalid("quiet", "is too long", "10m or less").into());
    }
    let timeout = own.at_least("exec-timeout", Duration::from_millis(1))?;
    Ok(WatchOptions { filter: Filter { path, operations }, name, from, quiet, timeout, ..Default::default() })
}

struct Printer {
    is_json: bool,
    result: Result<()>,
}

#[async_trait]
impl Program for Printer {
    async fn run(&mut self, events: &[Event]) -> Outcome {
        self.result = print_bytes(lines(events, if self.is_json { Event::to_json } else { text }).as_bytes());
        if self.result.is_ok() { Outcome::Done } else { Outcome::Closed }
    }
}

fn lines(events: &[Event], line: fn(&Event) -> String) -> String {
    events.iter().map(|event| line(event) + "\n").collect()
}

fn text(event: &Event) -> String {
    let mut line = format!("{}  {:10}  ", utc(event.time), event.op);
    if let Some(from) = &event.from {
        line.extend([quoted(from).as_str(), if event.is_exchange { " <-> " } else { " -> " }]);
    }
    line.push_str(&quoted(event.path.as_deref().unwrap_or_default()));
    line.extend(event.detail.iter().map(|detail| format!("  ({})", detail.escape_debug())));
    line
}

/// Quotes a path that could pass for more than a path. Different paths never look the same.
fn quoted(path: &[u8]) -> String {
    let mut escaped = String::new();
    for chunk in path.utf8_chunks() {
        escaped.extend(chunk.valid().escape_debug());
        escaped.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    if escaped.contains(['\\', ' ']) { format!("\"{escaped}\"") } else { escaped }
}

struct Hook {
    command: String,
}

#[async_trait]
impl Program for Hook {
    async fn run(&mut self, events: &[Event]) -> Outcome {
        match self.execute(lines(events, Event::to_json)).await {
            Ok(status) if status.success() => Outcome::Done,
            Ok(status) => Outcome::Failed(format!("has ended with {status}")),
            Err(error) => Outcome::Failed(format!("cannot be started: {error}")),
        }
    }
}

impl Hook {
    /// The input is a file, so the command never reads half a line, even if this process is killed.
    async fn execute(&self, input: String) -> io::Result<ExitStatus> {
        let file = File::from(memfd_create("events", MemfdFlags::CLOEXEC)?);
        file.write_all_at(input.as_bytes(), 0)?;
        let mut shell = tokio::process::Command::new("/bin/sh");
        let mut group = ProcessGroup(shell.args(["-c", &self.command]).stdin(file).process_group(0).spawn()?);
        group.0.wait().await
    }
}

/// Kills a command and its children, unless the command has ended.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(leader) = self.0.id().and_then(|id| Pid::from_raw(id as i32)) {
            let _ = kill_process_group(leader, Signal::KILL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_forges_no_line_and_no_rename() {
        for (path, expected) in [
            ("/in/bär.jpg".as_bytes(), "/in/bär.jpg"),
            (b"/a -> /b", r#""/a -> /b""#),
            (b"/a\n\x1b[2J\"", r#""/a\n\u{1b}[2J\"""#),
            (b"/\xff\\xff", r#""/\xff\\xff""#),
            ("/\u{202e}\u{2028}".as_bytes(), r#""/\u{202e}\u{2028}""#),
        ] {
            assert_eq!(quoted(path), expected);
        }
    }
}
