//! What `restore` and `cluster recover` share: they build the new groups from files, and describe the result.

use crate::cli::actions::flag;
use crate::cli::backup;
use crate::cli::failure::{CliError, Result};
use crate::cli::output::{count, escaped, human_size, path_text, print_json, print_line, table};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use futures::future::join_all;
use mooseng_core::identity::Principal;
use mooseng_core::time::WallTime;
use mooseng_machine::RealEnv;
use mooseng_machine::calendar::utc;
use mooseng_meta_server::Sources;
use mooseng_meta_state::backup::regroup::{Regrouped, regroup};
use mooseng_meta_state::hosts::{self, HostCommand};
use mooseng_meta_state::image::image;
use mooseng_meta_state::{State, check};
use mooseng_storage::JournalConfig;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::TcpStream;

/// How long an old metadata server has to accept a connection.
const CONNECT_MAX: Duration = Duration::from_secs(2);
const OTHER_MASTER_KEY: &str = "from before or after a `security ca rotate`; unless master.key has the key of that time, their data are LOST";
pub(in crate::cli) const NEXT_STEPS: &str = "next: start this server and then the others, mount again, check your files, and run `mooseng cluster confirm`";

pub(in crate::cli) fn with_options(command: Command) -> Command {
    let files = Arg::new("file").value_name("FILE").num_args(1..).value_parser(value_parser!(PathBuf));
    let groups = Arg::new("groups").long("raft-groups").value_name("NUMBER").value_parser(value_parser!(u16));
    let revoke = Arg::new("revoke").long("revoke").value_name("CREDENTIAL").action(ArgAction::Append);
    let revoke = revoke.value_parser(str::parse::<Principal>);
    command
        .arg(files.help(
            "Files of `mooseng backup create` or `mooseng cluster recover --save`; the newest copies are used",
        ))
        .arg(groups.help("How many metadata groups the cluster gets [default: as many as it had]"))
        .arg(revoke.help("Refuse this credential from the start, such as operator/anna"))
        .arg(flag("allow-missing-slots", "Give up the directories and files of which there is no copy"))
        .arg(flag("dry-run", "Only describe the result"))
        .arg(flag("json", "Print JSON"))
}

pub(in crate::cli) fn add_files(sources: &mut Sources, matches: &ArgMatches) -> Result<()> {
    for path in matches.get_many::<PathBuf>("file").into_iter().flatten() {
        let (info, states) = backup::read(path)?;
        sources.add(&path.display().to_string(), &info, states)?;
    }
    Ok(())
}

/// The first of these addresses at which a program listens.
pub(in crate::cli) async fn find_listener(addresses: &BTreeSet<String>) -> Option<String> {
    let probes = addresses.iter().map(async |address| is_listening(address).await.then(|| escaped(address)));
    join_all(probes).await.into_iter().flatten().next()
}

pub(super) async fn is_listening(address: &str) -> bool {
    matches!(tokio::time::timeout(CONNECT_MAX, TcpStream::connect(address)).await, Ok(Ok(_)))
}

/// Builds the new groups. Writes nothing.
pub(in crate::cli) fn build(sources: Sources, matches: &ArgMatches, now: WallTime) -> Result<Regrouped> {
    let mut plan =
        regroup(sources.copies, matches.get_one("groups").copied(), now).map_err(CliError::Other)?;
    if plan.missing_slots > 0 && !matches.get_flag("allow-missing-slots") {
        return Err(CliError::Other(format!(
            "there is no copy of {}; add the files of other servers or a backup, or pass --allow-missing-slots",
            count(plan.missing_slots as u64, "slot")
        )));
    }
    for principal in matches.get_many::<Principal>("revoke").into_iter().flatten() {
        let command = HostCommand::Revoke { principal: principal.clone() };
        let revoked = hosts::execute(&mut plan.states[0], now, &command);
        revoked.map_err(|refusal| CliError::Other(format!("revoke {principal}: {refusal}")))?;
    }
    if let Err(why) = plan.states.iter().try_for_each(check) {
        mooseng_machine::stderr::log(format_args!(
            "warning: inconsistent metadata ({why}); run `mooseng cluster fsck` afterwards"
        ));
    }
    Ok(plan)
}

/// Refuses a disk on which the new groups could not start, or would refuse all new files.
pub(in crate::cli) async fn check_space(
    env: &RealEnv,
    data: &Path,
    plan: &Regrouped,
    journal: &JournalConfig,
) -> Result<()> {
    let images: u64 = plan.states.iter().flat_map(image).map(|chunk| chunk.len() as u64).sum();
    // The journal has a current and a prepared segment. The reserve is a third, and a larger second snapshot.
    let needed = 3 * journal.segment_bytes + images * 9 / 4 + (1 << 20);
    let data = data.display();
    let free = env.disk().space().await.map_err(|error| CliError::Other(format!("{data}: {error}")))?.free;
    if free >= needed {
        return Ok(());
    }
    Err(CliError::Other(format!(
        "data: {data} has {} free, and the server needs {}; add space, or use another disk",
        human_size(free),
        human_size(needed)
    )))
}

pub(in crate::cli) fn describe(plan: &Regrouped, matches: &ArgMatches) -> Result<()> {
    let description = Description::of(plan);
    match matches.get_flag("json") {
        true => print_json(&description),
        false => lines(&description, &plan.relinked.found).iter().try_for_each(print_line),
    }
}

/// Prints advice, unless the output is JSON.
pub(in crate::cli) fn advise(line: &str, matches: &ArgMatches) -> Result<()> {
    if matches.get_flag("json") { Ok(()) } else { print_line(line) }
}

/// Unlike the map of the description, `found` keeps the order of the directories.
fn lines(plan: &Description, found: &[(String, usize)]) -> Vec<String> {
    let rows = plan.copies.iter().map(|copy| {
        [copy.group.to_string(), copy.slots.to_string(), copy.time.clone(), escaped(&copy.source)]
    });
    let mut lines = table(["OLD GROUP", "SLOTS", "LAST CHANGE", "FROM"], rows);
    lines.push(format!("result: {} in {}", count(plan.inodes, "inode"), count(plan.groups as u64, "group")));
    for (number, noun, what) in [
        (plan.missing_slots as u64, "slot", "given up"),
        (plan.keyless_slices, "slice", "unreadable: their key is destroyed"),
        (plan.keys_of_other_masters, "key version", OTHER_MASTER_KEY),
        (plan.dropped_names, "name", "dropped"),
        (plan.corrected_inodes, "inode", "given another link count or parent"),
    ] {
        lines.extend((number > 0).then(|| format!("  {} {what}", count(number, noun))));
    }
    lines.extend(plan.dropped_snapshots.iter().map(|DroppedSnapshot { path, name }| {
        format!("  snapshot {} of {} dropped: the copies lack a part of it", escaped(name), escaped(path))
    }));
    for (directory, inodes) in found {
        lines.push(format!("  {} put into /{directory}", count(*inodes as u64, "inode")));
    }
    if !plan.valid_credentials.is_empty() {
        lines.push("these credentials become valid, until a chunk server reports a later revocation:".into());
        lines.extend(plan.valid_credentials.chunks(6).map(|names| format!("  {}", names.join(" "))));
    }
    if !plan.exports.is_empty() {
        lines.push("these exports are valid until a chunk server reports a later revocation:".into());
        lines
            .extend(plan.exports.iter().map(|(name, path)| format!("  {} {}", escaped(name), escaped(path))));
    }
    lines
}

#[derive(Serialize)]
struct Description {
    copies: Vec<UsedCopy>,
    groups: usize,
    inodes: u64,
    missing_slots: usize,
    /// Their key version is destroyed in all copies.
    keyless_slices: u64,
    keys_of_other_masters: u64,
    dropped_names: u64,
    corrected_inodes: u64,
    dropped_snapshots: Vec<DroppedSnapshot>,
    found: BTreeMap<String, usize>,
    /// Includes those that have expired since the root group's copy, because the lost history may have renewed them.
    valid_credentials: Vec<String>,
    /// The path of each export, by its name.
    exports: BTreeMap<String, String>,
}

impl Description {
    fn of(plan: &Regrouped) -> Self {
        let used = plan.used.iter().map(|copy| UsedCopy {
            group: copy.group.0,
            slots: copy.slots,
            time: utc(copy.time),
            source: copy.source.clone(),
        });
        let Regrouped { states, relinked, .. } = plan;
        let root = &states[0];
        let uses = Vec::from_iter(states.iter().map(|state| state.key_use()));
        let erased = root.class_keys().report(&uses, true).erased.unwrap_or_default();
        let dropped = plan.dropped_snapshots.iter().map(|record| DroppedSnapshot {
            path: path_text(&record.request.path),
            name: path_text(record.request.name.as_bytes()),
        });
        let credentials = root.valid_credentials(plan.used[0].time);
        let exports = root.exports.records().iter().filter(|(_, record)| record.revoked.is_none());
        let exports = exports.map(|(_, record)| &record.export);
        Self {
            copies: used.collect(),
            groups: states.len(),
            inodes: states.iter().map(State::inodes_count).sum::<usize>() as u64,
            missing_slots: plan.missing_slots,
            keyless_slices: erased.slices - erased.held_slices,
            keys_of_other_masters: plan.keys_of_other_masters,
            dropped_names: relinked.dropped_names,
            corrected_inodes: relinked.corrected_inodes,
            dropped_snapshots: dropped.collect(),
            found: relinked.found.iter().map(|(name, inodes)| (format!("/{name}"), *inodes)).collect(),
            valid_credentials: credentials.into_iter().map(|credential| credential.principal).collect(),
            exports: exports.map(|export| (export.name().to_owned(), path_text(&export.path))).collect(),
        }
    }
}

#[derive(Serialize)]
struct UsedCopy {
    group: u64,
    slots: usize,
    time: String,
    source: String,
}

#[derive(Serialize)]
struct DroppedSnapshot {
    path: String,
    name: String,
}
