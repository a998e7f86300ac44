//! `mooseng cluster slot`: the 4,096 slots into which the inodes are divided, and the groups that own them.

pub(crate) mod moving;

use super::client::{parse_subcommand, run_client, with_subcommands};
use super::failure::CliError;
use super::ns::path::{NsPath, PathOr};
use super::ns::{Namespace, with_namespace};
use super::output::{human_size, print_line, table};
use clap::{ArgMatches, Command, Subcommand};
use mooseng_core::id::{GroupId, SLOTS, Slot};
use mooseng_core::slot_table::SlotTable;
use mooseng_net::proto::slot_moves::SlotBalanceReply;
use moving::Mover;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Max ranges of one group in the table. JSON has all slots.
const RANGES_MAX: usize = 8;

#[derive(Subcommand)]
enum SlotCommand {
    /// List the slots of each group, or show the group of each SLOT or PATH
    Ls {
        /// Numbers, ranges such as 16-31, or paths
        #[arg(value_name = "SLOT|PATH", value_parser = parse_slots)]
        slots: Vec<SlotArgument>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Move slots to another group while clients work
    Move {
        /// Numbers, ranges such as 16-31, or paths
        #[arg(value_name = "SLOT|PATH", required = true, value_parser = parse_slots)]
        slots: Vec<SlotArgument>,
        /// The number of the group
        #[arg(long, value_name = "GROUP")]
        to: u64,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show the size and the load of each group, or switch the balancer that adds, fills and removes groups
    Balance {
        #[arg(value_parser = ["on", "off"])]
        switch: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

type SlotArgument = PathOr<Vec<Slot>>;

fn parse_slots(text: &str) -> Result<SlotArgument, String> {
    if text.contains('/') || !text.starts_with(|first: char| first.is_ascii_digit()) {
        return NsPath::from_argument(text.as_ref()).map(SlotArgument::Path);
    }
    let mut slots = Vec::new();
    for range in text.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        match (first.parse::<u16>(), last.parse()) {
            (Ok(first), Ok(last)) if first <= last && last < SLOTS => {
                slots.extend((first..=last).filter_map(Slot::new))
            }
            _ => {
                return Err(format!("use numbers from 0 to {}, a range such as 16-31, or a path", SLOTS - 1));
            }
        }
    }
    Ok(SlotArgument::Number(slots))
}

pub(super) fn command() -> Command {
    with_subcommands::<SlotCommand>("slot", "Manage which group has which inodes")
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, subcommand) = parse_subcommand(matches)?;
    match subcommand {
        SlotCommand::Move { slots, to, json } => with_namespace(settings, async |namespace| {
            let slots =
                resolve(namespace, slots).await?.into_iter().map(|(slot, _)| slot.get().into()).collect();
            let moved = Mover::new(&namespace.env, namespace.settings.clone()).move_all(slots, to).await?;
            moved.report(json)
        }),
        SlotCommand::Balance { switch, json } => run_client(settings, async |env, settings| {
            print_balance(
                &Mover::new(&env, settings).balance(switch.map(|switch| switch == "on")).await?,
                json,
            )
        }),
        SlotCommand::Ls { slots, json } => {
            with_namespace(settings, async |namespace| match slots.is_empty() {
                true => list(&namespace.session.slot_map().slots, json),
                false => locate(namespace, slots, json).await,
            })
        }
    }
}

/// Each slot, with the path that selects it.
async fn resolve(
    namespace: &Namespace,
    arguments: Vec<SlotArgument>,
) -> Result<Vec<(Slot, Option<String>)>, CliError> {
    let mut slots = Vec::new();
    for argument in arguments {
        match argument {
            SlotArgument::Number(numbers) => slots.extend(numbers.into_iter().map(|slot| (slot, None))),
            SlotArgument::Path(path) => {
                slots.push((namespace.find(&path).await?.inode.slot(), Some(path.to_string())))
            }
        }
    }
    Ok(slots)
}

fn print_balance(reply: &SlotBalanceReply, is_json: bool) -> Result<(), CliError> {
    if is_json {
        let groups = reply
            .groups
            .iter()
            .map(|size| json!({ "group": size.group, "memory_bytes": size.memory_bytes, "load": size.load }));
        return print_line(json!({ "on": reply.on, "groups": groups.collect::<Value>() }));
    }
    print_line(format_args!("the balancer is {}", if reply.on { "on" } else { "off" }))?;
    let rows = reply
        .groups
        .iter()
        .map(|size| [size.group.to_string(), human_size(size.memory_bytes), size.load.to_string()]);
    table(["GROUP", "MEMORY", "CHANGES/S"], rows).iter().try_for_each(print_line)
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

async fn locate(namespace: &Namespace, arguments: Vec<SlotArgument>, is_json: bool) -> Result<(), CliError> {
    let mut found = Vec::new();
    for (slot, path) in resolve(namespace, arguments).await? {
        found.push((slot.get(), namespace.session.slot_map().slots.owner(slot).0, path));
    }
    if is_json {
        let each =
            found.iter().map(|(slot, group, path)| json!({ "path": path, "slot": slot, "group": group }));
        return print_line(each.collect::<Value>());
    }
    let rows = found
        .into_iter()
        .map(|(slot, group, path)| [slot.to_string(), group.to_string(), path.unwrap_or_else(|| "-".into())]);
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
