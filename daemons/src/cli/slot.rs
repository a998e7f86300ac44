//! `mooseng slot`: the 4,096 slots into which the inodes are divided, and the groups that own them.

use super::client::{parse_subcommand, with_subcommands};
use super::failure::CliError;
use super::ns::path::NsPath;
use super::ns::{Namespace, with_namespace};
use super::output::{print_line, table};
use clap::{ArgMatches, Command, Subcommand};
use mooseng_core::id::{GroupId, SLOTS, Slot};
use mooseng_core::slot_table::SlotTable;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Max ranges of one group in the table. JSON has all slots.
const RANGES_MAX: usize = 8;

#[derive(Subcommand)]
enum SlotCommand {
    /// List the slots of each group, or show the slot and the group of each PATH
    Ls {
        /// Files or directories, from the root of the file system
        #[arg(value_name = "PATH")]
        paths: Vec<NsPath>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

pub(super) fn command() -> Command {
    with_subcommands::<SlotCommand>("slot", "Manage which group has which inodes (preview)")
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, subcommand) = parse_subcommand(matches)?;
    match subcommand {
        SlotCommand::Ls { paths, json } => {
            with_namespace(settings, async |namespace| match paths.is_empty() {
                true => list(&namespace.session.slot_map().slots, json),
                false => locate(namespace, &paths, json).await,
            })
        }
    }
}

fn list(slots: &SlotTable, is_json: bool) -> Result<(), CliError> {
    let mut owned = BTreeMap::<GroupId, Vec<u16>>::new();
    for slot in (0..SLOTS).filter_map(Slot::new) {
        owned.entry(slots.owner(slot)).or_default().push(slot.get());
    }
    if is_json {
        let groups = owned.iter().map(|(group, slots)| json!({ "group": group.0, "slots": slots }));
        return print_line(groups.collect::<Value>());
    }
    let rows =
        owned.iter().map(|(group, slots)| [group.0.to_string(), slots.len().to_string(), ranges(slots)]);
    table(["GROUP", "COUNT", "SLOTS"], rows).iter().try_for_each(print_line)
}

/// Formats the first ranges of ascending numbers, such as `0-3,8`.
fn ranges(slots: &[u16]) -> String {
    let ranges = slots.chunk_by(|slot, next| slot + 1 == *next).enumerate().take(RANGES_MAX + 1);
    let texts = ranges.map(|(index, range)| match range {
        [first, .., last] if index < RANGES_MAX => format!("{first}-{last}"),
        [only] if index < RANGES_MAX => only.to_string(),
        _ => "…".to_owned(),
    });
    texts.collect::<Vec<_>>().join(",")
}

async fn locate(namespace: &Namespace, paths: &[NsPath], is_json: bool) -> Result<(), CliError> {
    let mut found = Vec::new();
    for path in paths {
        let slot = namespace.find(path).await?.inode.slot();
        found.push((slot.get(), namespace.session.slot_map().slots.owner(slot).0, path.to_string()));
    }
    if is_json {
        let each =
            found.iter().map(|(slot, group, path)| json!({ "path": path, "slot": slot, "group": group }));
        return print_line(each.collect::<Value>());
    }
    let rows = found.into_iter().map(|(slot, group, path)| [slot.to_string(), group.to_string(), path]);
    table(["SLOT", "GROUP", "PATH"], rows).iter().try_for_each(print_line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_listed_as_a_few_ranges() {
        assert_eq!(ranges(&[0, 1, 2, 3, 8, 10, 11]), "0-3,8,10-11");
        assert_eq!(ranges(&(0..SLOTS).step_by(4).collect::<Vec<_>>()), "0,4,8,12,16,20,24,28,…");
    }
}
