//! The tree of commands. Its words and flags are frozen, except below `debug` and `bench`.

use super::failure::Result;
use super::host::{add_disk, bucket, join, supervised};
use super::{
    actions, audit, backup, bench, ca, cache, capacity, chunk, client, cluster, console, copy, credential,
    events, fsck, gateway, help, import, meta, metalogger, mount, ns, output, profile, report, restore, top,
    trace, up, version, wan, watch,
};
use clap::{ArgMatches, Command};
use mooseng_admin::actions::ACTIONS;
use std::collections::BTreeSet;

/// The words of a command, its arguments, and what it does. It may have verbs of its own.
pub(super) type Entry = (&'static str, fn() -> Command, fn(&ArgMatches) -> Result<()>);

const HEADINGS: [(&str, &[&str]); 5] = [
    ("Start", &["up", "mount", "status"]),
    ("Users of files", &["file", "snapshot", "trash", "quota", "class"]),
    ("Operators", &["cluster", "host", "disk", "config", "backup", "region", "volume"]),
    ("Access", &["export", "token", "security"]),
    ("Services and tools", &["server", "debug", "bench", "help"]),
];

/// The words that only lead to further ones.
const NOUNS: &[(&str, &str)] = &[
    ("file", "Inspect, find, measure, copy and watch files"),
    ("cluster", "Create, check, upgrade and recover the cluster"),
    ("host", "Add, list, drain and remove hosts"),
    ("disk", "Add, list, drain and remove disks and buckets"),
    ("disk bucket", "Keep cold data in an S3 bucket"),
    ("config", "List and change the settings of the whole cluster"),
    ("backup", "Save the metadata, and check backups and archives"),
    ("snapshot", "Create, schedule, compare or remove snapshots of directories"),
    ("trash", "Restore removed files, or set how long they are kept"),
    ("quota", "Limit the bytes and inodes of directories, users and groups"),
    ("class", "Choose redundancy, tiers and compression with storage classes"),
    ("cluster upgrade", "Follow and finish an upgrade of the servers"),
    ("cluster session", "List, inspect or evict mounts and other clients"),
    ("cluster group", "Manage the Raft groups that share the metadata"),
    ("cluster slot", "Manage which group has which inodes"),
    ("disk rebalance", "Move parts from full disks to emptier ones"),
    ("region", "Join clusters, so that they can share volumes"),
    ("volume", "Manage the directory trees that regions share"),
    ("volume conflict", "List and resolve the conflicts between regions"),
    ("export", "Give a client access to one directory, or end that"),
    ("security credential", "List or revoke credentials"),
    ("security ca", "Show or replace the cluster's certificate authority"),
    ("security key", "Create, rotate and destroy the keys that encrypt file data"),
    ("token", "Admit hosts, regions, users and services"),
    ("security", "Manage credentials, the CA, encryption keys and the audit log"),
    ("server", "Run a server"),
    ("debug", "Find the cause of a problem; these commands may change"),
];

/// The commands that are no actions: they need this computer's files, mounts or terminal, or a server's code.
const COMMANDS: &[Entry] = &[
    ("up", up::command, up::run),
    ("mount", mount::command, mount::run),
    ("file clone", client::local_command::<copy::clone::CloneOptions>, copy::clone::run),
    ("file watch", watch::command, watch::run),
    ("file import", client::command::<import::ImportOptions>, import::run),
    ("file cache", cache::command, cache::run),
    ("cluster init", client::local_command::<cluster::init::InitOptions>, cluster::init::run),
    ("cluster recover", cluster::recover::command, cluster::recover::run),
    ("cluster confirm", client::command::<cluster::confirm::ConfirmOptions>, cluster::confirm::run),
    ("cluster restore", restore::command, restore::run),
    ("cluster fsck", fsck::command, fsck::run),
    ("cluster capacity", client::command::<capacity::CapacityOptions>, |matches| {
        client::run(matches, capacity::run)
    }),
    ("cluster top", client::command::<top::TopOptions>, |matches| client::run(matches, top::run)),
    ("cluster events", client::command::<events::EventsOptions>, |matches| client::run(matches, events::run)),
    ("host join", client::command::<join::JoinOptions>, join::run),
    ("disk add", client::command::<add_disk::AddDiskOptions>, add_disk::run),
    ("disk bucket add", client::command::<bucket::AddBucketOptions>, bucket::add),
    ("disk bucket rm", client::command::<bucket::BucketOptions>, bucket::remove),
    ("backup create", client::command::<backup::CreateOptions>, backup::create),
    ("backup show", client::local_command::<backup::ShowOptions>, backup::show),
    ("backup verify", client::local_command::<backup::VerifyOptions>, backup::verify),
    ("backup release", client::command::<backup::held::ReleaseOptions>, backup::held::release),
    ("token create console", console::link_command, console::print_links),
    ("token redeem", client::command::<credential::tokens::RedeemOptions>, credential::tokens::fetch),
    ("security audit", audit::command, |matches| client::run(matches, audit::run)),
    ("server meta", meta::command, meta::run),
    ("server chunk", chunk::command, chunk::run),
    ("server gateway", gateway::command, gateway::run),
    ("server metalogger", metalogger::command, metalogger::run),
    ("server console", console::command, console::run),
    ("server all", client::command::<supervised::RunOptions>, supervised::run),
    ("debug report", client::command::<report::ReportOptions>, report::run),
    ("debug profile", profile::command, profile::run),
    ("debug trace", client::command::<trace::TraceOptions>, |matches| client::run(matches, trace::run)),
    ("debug ns", ns::command, ns::run),
    ("debug wan", wan::command, wan::run),
    ("bench", bench::command, bench::run),
    ("help", client::local_command::<help::HelpOptions>, help::run),
    ("snapshot rollback", client::command::<copy::rollback::RollbackOptions>, copy::rollback::run),
    ("trash restore", client::command::<copy::restore::RestoreOptions>, copy::restore::run),
    ("security ca rotate", client::command::<ca::RotateOptions>, |matches| client::run(matches, ca::run)),
];

/// The commands that report their progress in sentences. With `--json`, each is the `message` of an object on one line.
const REPORT_IN_SENTENCES: &[&str] = &[
    "backup release",
    "cluster init",
    "disk add",
    "disk bucket add",
    "disk bucket rm",
    "file clone",
    "file import",
    "host join",
    "security audit verify",
    "security ca rotate",
    "snapshot rollback",
    "token create console",
    "token redeem",
    "trash restore",
];

pub(super) fn is_first_word(word: &str) -> bool {
    HEADINGS.iter().any(|(_, words)| words.contains(&word))
}

pub(super) fn command() -> Command {
    let program = command_among(|_| true);
    let template =
        format!("{{about}}\n\n{{usage-heading}} {{usage}}\n\n{}Options:\n{{options}}\n", overview(&program));
    program.help_template(template)
}

/// The parser for a command line with this first word. Building all other branches would take most of a command's time.
pub(super) fn command_for(first_word: &str) -> Command {
    if !is_first_word(first_word) {
        return command();
    }
    command_among(|name| name.split(' ').next() == Some(first_word))
}

fn command_among(is_wanted: impl Fn(&str) -> bool) -> Command {
    let program = Command::new("mooseng")
        .about("A distributed POSIX file system")
        .version(version::version())
        .disable_help_subcommand(true);
    let all = COMMANDS.iter().map(|(name, ..)| *name).chain(ACTIONS.iter().map(|action| action.name));
    let names = all.filter(|name| is_wanted(name)).collect();
    with_json_flags(with_local_parsers(with_children(program, &names, "")), "")
}

fn with_local_parsers(command: Command) -> Command {
    command.mut_args(actions::with_local_parser).mut_subcommands(with_local_parsers)
}

fn with_json_flags(command: Command, words: &str) -> Command {
    if REPORT_IN_SENTENCES.contains(&words) {
        return command.arg(actions::json_flag());
    }
    command.mut_subcommands(|inner| {
        let words = format!("{words} {}", inner.get_name());
        with_json_flags(inner, words.trim_start())
    })
}

/// Adds the commands whose words begin with `prefix`.
fn with_children(mut parent: Command, names: &BTreeSet<&'static str>, prefix: &str) -> Command {
    for name in names {
        let Some(word) = name.strip_prefix(prefix).and_then(|rest| rest.split(' ').next()) else { continue };
        if parent.find_subcommand(word).is_none() {
            let words = format!("{prefix}{word}");
            parent =
                parent.subcommand(with_children(node_of(&words).name(word), names, &format!("{words} ")));
        }
    }
    let needs_verb = parent.has_subcommands() && parent.get_positionals().next().is_none();
    if needs_verb { parent.subcommand_required(true).arg_required_else_help(true) } else { parent }
}

fn node_of(words: &str) -> Command {
    if let Some((_, command, _)) = COMMANDS.iter().find(|(name, ..)| *name == words) {
        return command();
    }
    if let Some(action) = ACTIONS.iter().find(|action| action.name == words) {
        return actions::command(action);
    }
    let (name, about) = NOUNS.iter().find(|(name, _)| *name == words).expect("each noun has a description");
    Command::new(name).about(about)
}

/// The first words under their headings. Clap has no headings for subcommands.
fn overview(program: &Command) -> String {
    let mut text = String::new();
    for (heading, words) in HEADINGS {
        text += &format!("{heading}:\n");
        for word in words {
            let about = program.find_subcommand(word).and_then(Command::get_about).expect("a described word");
            text += &format!("  {word:9} {about}\n");
        }
        text += "\n";
    }
    text
}

/// Runs the entry that has most of the command line's words.
pub(super) fn run(mut matches: &ArgMatches) -> Result<()> {
    let mut words = Vec::new();
    let mut chosen = None;
    while let Some((word, inner)) = matches.subcommand() {
        words.push(word);
        matches = inner;
        if let Some((.., run)) = COMMANDS.iter().find(|(name, ..)| *name == words.join(" ")) {
            chosen = Some((run, inner));
        }
    }
    if let Some(action) = ACTIONS.iter().find(|action| action.name == words.join(" ")) {
        return actions::run(action, matches);
    }
    if REPORT_IN_SENTENCES.contains(&words.join(" ").as_str()) && matches.get_flag("json") {
        output::wrap_lines_in_json();
    }
    let (run, matches) = chosen.expect("clap accepts only known commands");
    run(matches)
}

pub(super) fn wants_json(matches: &ArgMatches) -> bool {
    matches
        .subcommand()
        .map_or_else(|| matches!(matches.try_get_one("json"), Ok(Some(true))), |(_, inner)| wants_json(inner))
}
