//! `mooseng cluster slot`: the 4,096 slots into which the inodes are divided, and the groups that own them.

pub mod moving;

use crate::action::Outcome;
use crate::context::Admin;
use crate::error::Result;
use crate::namespace::Namespace;
use crate::path::{NsPath, PathOr, PathReader};
use crate::words::{human_size, or_dash, table};
use clap::Args;
use mooseng_core::id::{GroupId, SLOTS, Slot};
use mooseng_core::slot_table::SlotTable;
use mooseng_net::proto::slot_moves::SlotBalanceReply;
use moving::{Moved, Mover};
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Max ranges of one group in the table. JSON has all slots.
const RANGES_MAX: usize = 8;

/// List the slots of each group, or show the group of each SLOT or PATH
#[derive(Args)]
pub struct SlotLs {
    /// Numbers, ranges such as 16-31, or paths
    #[arg(value_name = "SLOT|PATH", value_parser = parse_slots)]
    slots: Vec<SlotArgument>,
}

pub(crate) async fn ls(admin: &Admin, options: SlotLs) -> Result<Outcome<SlotOwners>> {
    let namespace = &admin.namespace().await?;
    if options.slots.is_empty() {
        Ok(list(&namespace.session.slot_map().slots))
    } else {
        locate(namespace, options.slots).await
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct SlotOwners {
    /// Empty if slots or paths are named.
    groups: Vec<GroupSlots>,
    /// Those that are named.
    slots: Vec<SlotOwner>,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct GroupSlots {
    group: u64,
    slots: Vec<u16>,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct SlotOwner {
    slot: u16,
    group: u64,
    path: Option<String>,
}

/// Move slots to another group while clients work
#[derive(Args)]
pub struct SlotMove {
    /// Numbers, ranges such as 16-31, or paths
    #[arg(value_name = "SLOT|PATH", required = true, value_parser = parse_slots)]
    slots: Vec<SlotArgument>,
    /// The number of the group
    #[arg(long, value_name = "GROUP")]
    to: u64,
}

pub(crate) async fn move_slots(admin: &Admin, options: SlotMove) -> Result<Outcome<Moved>> {
    let slots = resolve(&admin.namespace().await?, options.slots).await?;
    let slots = slots.into_iter().map(|(slot, _)| slot.get().into()).collect();
    Ok(Mover::new(admin).move_all(slots, options.to).await?.outcome())
}

/// Show the size and the load of each group, or switch the balancer that adds, fills and removes groups
#[derive(Args)]
pub struct SlotBalance {
    /// Without it, the balancer stays as it is
    #[arg(value_parser = ["on", "off"])]
    switch: Option<String>,
}

pub(crate) async fn balance(admin: &Admin, options: SlotBalance) -> Result<Outcome<Balancer>> {
    let SlotBalanceReply { on, groups, .. } =
        Mover::new(admin).balance(options.switch.map(|switch| switch == "on")).await?;
    let rows = groups
        .iter()
        .map(|size| [size.group.to_string(), human_size(size.memory_bytes), size.load.to_string()]);
    let mut lines = vec![format!("the balancer is {}", if on { "on" } else { "off" })];
    lines.extend(table(["GROUP", "MEMORY", "CHANGES/S"], rows));
    let groups = groups.iter().map(|size| GroupLoad {
        group: size.group,
        memory_bytes: size.memory_bytes,
        changes_per_second: size.load,
    });
    Ok(Outcome::new(Balancer { on, groups: groups.collect() }, lines))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct Balancer {
    on: bool,
    groups: Vec<GroupLoad>,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct GroupLoad {
    group: u64,
    memory_bytes: u64,
    changes_per_second: u64,
}

pub type SlotArgument = PathOr<Vec<Slot>>;

fn parse_slots(text: &str) -> Result<SlotArgument, String> {
    parse_slots_with(text, NsPath::from_argument)
}

pub fn parse_slots_with(text: &str, read_path: PathReader) -> Result<SlotArgument, String> {
    if text.contains('/') || !text.starts_with(|first: char| first.is_ascii_digit()) {
        return read_path(text.as_ref()).map(SlotArgument::Path);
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

/// Each slot, with the path that selects it.
async fn resolve(namespace: &Namespace, arguments: Vec<SlotArgument>) -> Result<Vec<(Slot, Option<String>)>> {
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

fn list(slots: &SlotTable) -> Outcome<SlotOwners> {
    let mut owned = BTreeMap::<GroupId, Vec<u16>>::new();
    for slot in (0..SLOTS).filter_map(Slot::new) {
        owned.entry(slots.owner(slot)).or_default().push(slot.get());
    }

    let rows =
        owned.iter().map(|(group, slots)| [group.0.to_string(), slots.len().to_string(), ranges(slots)]);
    let lines = table(["GROUP", "COUNT", "SLOTS"], rows);
    let groups = owned.into_iter().map(|(group, slots)| GroupSlots { group: group.0, slots }).collect();
    Outcome::new(SlotOwners { groups, slots: Vec::new() }, lines)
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

async fn locate(namespace: &Namespace, arguments: Vec<SlotArgument>) -> Result<Outcome<SlotOwners>> {
    let mut slots = Vec::new();
    for (slot, path) in resolve(namespace, arguments).await? {
        slots.push(SlotOwner {
            slot: slot.get(),
            group: namespace.session.slot_map().slots.owner(slot).0,
            path,
        });
    }
    let rows =
        slots.iter().map(|one| [one.slot.to_string(), one.group.to_string(), or_dash(one.path.as_ref())]);
    let lines = table(["SLOT", "GROUP", "PATH"], rows);
    Ok(Outcome::new(SlotOwners { groups: Vec::new(), slots }, lines))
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
