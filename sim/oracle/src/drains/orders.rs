//! Checks that a round of repair respects drains and maintenance, given what its leader knew.

use super::in_rack;
use crate::repair_order::{AMPLE_BYTES, PlannedRound};
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::{PartId, ServerId};
use mooseng_core::setting::Drain;
use mooseng_meta_maintenance::registry::ServerLiveness;

pub(super) fn check(round: &PlannedRound) -> Result<(), String> {
    if round.modes.is_empty() {
        return Ok(());
    }
    for info in &round.slices {
        let orders = round.orders.iter().zip(&round.indexes).filter(|((slice, _), _)| *slice == info.slice);
        let orders: Vec<(u8, ServerId)> = orders.map(|((_, target), index)| (*index, *target)).collect();
        orders.iter().try_for_each(|order| check_order(round, info, *order, &orders))?;
        let cannot_wait = round.away(info).next().is_some() && !bears_a_loss(round, info);
        if round.batch == (None, None) && cannot_wait && round.can_repair(info) && orders.is_empty() {
            return Err(format!(
                "{} cannot bear another loss, but waits for the end of maintenance",
                info.slice
            ));
        }
    }
    Ok(())
}

fn bears_a_loss(round: &PlannedRound, info: &SliceInfo) -> bool {
    round.holders(info).count() > usize::from(info.class.data())
}

fn check_order(
    round: &PlannedRound,
    info: &SliceInfo,
    (index, target): (u8, ServerId),
    all: &[(u8, ServerId)],
) -> Result<(), String> {
    let (part, source) = (PartId { slice: info.slice, index }, info.parts[usize::from(index)]);
    let drain = |server| round.modes.get(&server).map_or(Drain::Off, |mode| mode.drain);
    // The part is intact and within reach, so this is a move and not a repair.
    let moved = source
        .filter(|source| round.liveness(*source) != ServerLiveness::Lost && !round.damaged.contains(&part));
    let mut spare = round.servers.iter().filter(|(server, (liveness, free))| {
        let is_used = info.parts.contains(&Some(**server)) || all.iter().any(|(_, target)| target == *server);
        *liveness == ServerLiveness::Alive
            && *free >= AMPLE_BYTES
            && drain(**server) == Drain::Off
            && !is_used
    });
    if drain(target) != Drain::Off && (moved.is_some() || spare.next().is_some()) {
        return Err(format!("{part:?} need not go to {target}, which is draining"));
    }
    if let Some(source) = moved.filter(|source| drain(*source) != Drain::IgnoreRacks)
        && in_rack(info, &round.racks, source, target) > in_rack(info, &round.racks, source, source)
    {
        return Err(format!("moving {part:?} from {source} to {target} crowds a rack"));
    }
    if round.away(info).any(|server| Some(server) == source) && bears_a_loss(round, info) {
        return Err(format!("{part:?} is rebuilt although its server is in maintenance"));
    }
    Ok(())
}
