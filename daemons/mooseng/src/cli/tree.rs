//! The tree of commands. Its words and flags are frozen, except below `debug` and `bench`.

use super::failure::CliError;
use super::node::{add_disk, bucket, disks, drain, join, label, maintenance, ok_to_stop, replace, retire};
use super::{
    access, audit, backup, bench, ca, cache, capacity, chunk, class, client, cluster, conflict, console,
    copy, credential, du, events, file, fsck, gateway, group, help, import, key, meta, metalogger, mount,
    node, ns, profile, quota, rebalance, region, report, restore, session, set, slot, snapshot, status, top,
    trace, trash, up, upgrade, volume, wan, watch,
};
use clap::{ArgMatches, Command};

/// The words of a command, its arguments, and what it does. It may have verbs of its own.
pub(super) type Entry = (&'static str, fn() -> Command, fn(&ArgMatches) -> Result<(), CliError>);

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
    ("token", "Admit hosts, regions, users and services"),
    ("security", "Manage credentials, the CA, encryption keys and the audit log"),
    ("server", "Run a server"),
    ("debug", "Find the cause of a problem; these commands may change"),
];

/// A parent comes before its children.
const COMMANDS: &[Entry] = &[
    ("up", up::command, up::run),
    ("mount", mount::command, mount::run),
    ("status", status::command, status::run),
    ("file show", client::command::<file::ShowOptions>, file::show),
    ("file holders", client::command::<file::holders::HoldersOptions>, file::holders::run),
    ("file find", client::command::<file::find::FindOptions>, file::find::run),
    ("file du", client::command::<du::DuOptions>, du::run),
    ("file clone", copy::clone::command, copy::clone::run),
    ("file watch", watch::command, watch::run),
    ("file import", client::command::<import::ImportOptions>, import::run),
    ("file cache", cache::command, cache::run),
    ("snapshot", snapshot::command, snapshot::run),
    ("trash", trash::command, trash::run),
    ("quota", quota::command, quota::run),
    ("class", class::command, class::run),
    ("cluster init", cluster::init::command, cluster::init::run),
    ("cluster recover", cluster::recover::command, cluster::recover::run),
    ("cluster confirm", client::command::<cluster::confirm::ConfirmOptions>, cluster::confirm::run),
    ("cluster restore", restore::command, restore::run),
    ("cluster fsck", fsck::command, fsck::run),
    ("cluster capacity", capacity::command, capacity::run),
    ("cluster top", top::command, top::run),
    ("cluster events", events::command, events::run),
    ("cluster upgrade", upgrade::command, upgrade::run),
    ("cluster session", session::command, session::run),
    ("cluster group", group::command, group::run),
    ("cluster slot", slot::command, slot::run),
    ("host join", client::command::<join::JoinOptions>, join::run),
    ("host ls", client::command::<node::ls::ListOptions>, node::ls::run),
    ("host rm", client::command::<node::remove::RemoveOptions>, node::remove::run),
    ("host replace", client::command::<replace::ReplaceOptions>, replace::run),
    ("host drain", client::command::<drain::HostDrain>, drain::of_host),
    ("host maintenance", client::command::<maintenance::HostMaintenance>, maintenance::of_host),
    ("host label", client::command::<label::HostLabel>, label::of_host),
    ("host ok-to-stop", client::command::<ok_to_stop::HostOkToStop>, ok_to_stop::of_hosts),
    ("disk add", client::command::<add_disk::AddDiskOptions>, add_disk::run),
    ("disk ls", client::command::<disks::ListOptions>, disks::run),
    ("disk rm", client::command::<retire::RetireOptions>, retire::run),
    ("disk drain", client::command::<drain::DiskDrain>, drain::of_disk),
    ("disk maintenance", client::command::<maintenance::DiskMaintenance>, maintenance::of_disk),
    ("disk label", client::command::<label::DiskLabel>, label::of_disk),
    ("disk ok-to-stop", client::command::<ok_to_stop::DiskOkToStop>, ok_to_stop::of_disks),
    ("disk bucket add", client::command::<bucket::AddBucketOptions>, bucket::add),
    ("disk bucket rm", client::command::<bucket::BucketOptions>, bucket::remove),
    ("disk rebalance", rebalance::command, rebalance::run),
    ("config ls", client::command::<set::ConfigLs>, set::list),
    ("config set", client::command::<set::ConfigSet>, set::set),
    ("config reset", client::command::<set::ConfigReset>, set::reset),
    ("backup create", client::command::<backup::CreateOptions>, backup::create),
    ("backup ls", client::command::<backup::held::ListOptions>, backup::held::list),
    ("backup show", client::local_command::<backup::ShowOptions>, backup::show),
    ("backup verify", client::local_command::<backup::VerifyOptions>, backup::verify),
    ("backup release", client::command::<backup::held::ReleaseOptions>, backup::held::release),
    ("region", region::command, region::run),
    ("volume", volume::command, volume::run),
    ("volume conflict", conflict::command, conflict::run),
    ("export", access::command, access::run),
    ("token create", credential::tokens::create_command, credential::tokens::create),
    ("token create host", client::command::<node::token::TokenOptions>, node::token::run),
    ("token create region", client::command::<region::TokenOptions>, region::create_token),
    ("token create console", console::link_command, console::print_links),
    ("token ls", client::command::<credential::ls::TokenLs>, credential::ls::tokens),
    ("token rm", client::command::<credential::tokens::RemoveOptions>, credential::tokens::remove),
    ("token redeem", client::command::<credential::tokens::RedeemOptions>, credential::tokens::fetch),
    ("security credential", credential::command, credential::run),
    ("security ca", ca::command, ca::run),
    ("security key", key::command, key::run),
    ("security audit", audit::command, audit::run),
    ("server meta", meta::command, meta::run),
    ("server chunk", chunk::command, chunk::run),
    ("server gateway", gateway::command, gateway::run),
    ("server metalogger", metalogger::command, metalogger::run),
    ("server console", console::command, console::run),
    ("server all", client::command::<node::supervised::RunOptions>, node::supervised::run),
    ("debug report", report::command, report::run),
    ("debug profile", profile::command, profile::run),
    ("debug trace", client::command::<trace::TraceOptions>, trace::run),
    ("debug ns", ns::command, ns::run),
    ("debug wan", wan::command, wan::run),
    ("bench", bench::command, bench::run),
    ("help", help::command, help::run),
];

pub(super) fn is_first_word(word: &str) -> bool {
    HEADINGS.iter().any(|(_, words)| words.contains(&word))
}

pub(super) fn command() -> Command {
    let program = Command::new("mooseng")
        .about("A distributed POSIX file system")
        .version(upgrade::version())
        .disable_help_subcommand(true);
    let program = with_children(program, "");
    let template =
        format!("{{about}}\n\n{{usage-heading}} {{usage}}\n\n{}Options:\n{{options}}\n", overview(&program));
    program.help_template(template)
}

/// Adds the commands whose words begin with `prefix`.
fn with_children(mut parent: Command, prefix: &str) -> Command {
    for (name, ..) in COMMANDS {
        let Some(word) = name.strip_prefix(prefix).and_then(|rest| rest.split(' ').next()) else { continue };
        if parent.find_subcommand(word).is_none() {
            let words = format!("{prefix}{word}");
            parent = parent.subcommand(with_children(node_of(&words).name(word), &format!("{words} ")));
        }
    }
    let needs_verb = parent.has_subcommands() && parent.get_positionals().next().is_none();
    if needs_verb { parent.subcommand_required(true).arg_required_else_help(true) } else { parent }
}

fn node_of(words: &str) -> Command {
    if let Some((_, command, _)) = COMMANDS.iter().find(|(name, ..)| *name == words) {
        return command();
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
pub(super) fn run(mut matches: &ArgMatches) -> Result<(), CliError> {
    let mut words = Vec::new();
    let mut chosen = None;
    while let Some((word, inner)) = matches.subcommand() {
        words.push(word);
        matches = inner;
        if let Some((.., run)) = COMMANDS.iter().find(|(name, ..)| *name == words.join(" ")) {
            chosen = Some((run, inner));
        }
    }
    let (run, matches) = chosen.expect("clap accepts only known commands");
    run(matches)
}
