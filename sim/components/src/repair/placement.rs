//! Places slices on random servers. Racks come first, then hosts, and then scores that follow the weights.

use super::{Checked, Trial, ensure, one_in, same};
use mooseng_core::class::StorageClass;
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::placement::{Candidate, Placement, host_of, place};
use mooseng_core::random::Rng;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeSet;

const SAMPLES: u64 = 2_000;
/// More than six standard deviations.
const DEVIATION_MAX: u64 = 140;

pub(super) fn play(Trial { rng, log, .. }: &mut Trial) -> Checked {
    for _ in 0..20 {
        let (slice, parts, servers) =
            (slice_id(rng.between(1, 1 << 40)), rng.between(1, 8) as u8, draw_servers(rng));
        // The last one is not a candidate.
        let taken = Vec::from_iter((1..=servers.len() as u64 + 1).map(ServerId).filter(|_| one_in(rng, 4)));
        let mut listed = servers.clone();
        listed.extend(servers.iter().filter(|_| one_in(rng, 4)).cloned());
        rng.shuffle(&mut listed);
        log.step(|| format!("{parts} parts, of which {taken:?} are placed, on {listed:?}"));
        let data = rng.between(1, parts.into()) as u8;
        let class = StorageClass::new(data, parts - data, false).expect("a valid class");
        let placement = place(slice, class, &listed, &taken);
        same("the placement is complete", placement.is_complete(), !placement.servers.contains(&None))?;
        same("the placement", placement, expected(slice, parts, &servers, &taken))?;
    }
    let host = *rng.pick(&["name", "10.0.0.1", "[fe80::1]"]);
    same("the hosts", [host_of(&format!("{host}:9422")), host_of("name")], [host, "name"])?;
    check_shares(rng)
}

fn draw_servers(rng: &mut ChaCha8Rng) -> Vec<Candidate> {
    let (racks, hosts) = (rng.between(1, 5), rng.between(1, 8));
    let servers = (1..=rng.below(12)).map(|number| Candidate {
        server: ServerId(number),
        rack: "r".repeat(rng.below(racks) as usize).into(),
        host: rng.below(hosts).to_string().into(),
        weight: *rng.pick(&[0, 1, 1 << 40, 1 << 40, 3 << 40, u64::MAX]),
        usable: !one_in(rng, 5),
    });
    servers.collect()
}

fn expected(slice: SliceId, parts: u8, all: &[Candidate], taken: &[ServerId]) -> Placement {
    let (mut holders, mut servers) =
        (Vec::from_iter(all.iter().filter(|one| taken.contains(&one.server))), Vec::new());
    for _ in taken.len()..parts.into() {
        let neighbours = |one: &Candidate| {
            let in_rack = holders.iter().filter(|other| other.rack == one.rack).count();
            (in_rack, holders.iter().filter(|other| other.host == one.host).count())
        };
        let free = all.iter().filter(|one| one.usable && one.weight > 0 && !holders.contains(one));
        let fewest = free.clone().map(neighbours).min();
        let best = best_score(
            slice,
            free.filter(|one| Some(neighbours(one)) == fewest).map(|one| (one.server, one.weight)),
        );
        holders.extend(all.iter().find(|one| Some(one.server) == best));
        servers.push(best);
    }
    let racks = BTreeSet::from_iter(holders.iter().map(|holder| &holder.rack));
    Placement { servers, racks_distinct: racks.len() == holders.len() }
}

/// Each server wins consecutive slices in proportion to its weight.
fn check_shares(rng: &mut ChaCha8Rng) -> Checked {
    let (first, unit) = (rng.between(1, 1 << 40), 1 << rng.below(56));
    let (weights, mut wins) = ([(); 3].map(|()| rng.between(1, 9)), [0u64; 3]);
    for slice in (first..first + SAMPLES).map(slice_id) {
        let best = best_score(slice, (1..).map(ServerId).zip(weights.map(|weight| weight * unit)));
        wins[best.ok_or("no server wins")?.0 as usize - 1] += 1;
    }
    let shares = weights.map(|weight| SAMPLES * weight / weights.iter().sum::<u64>());
    let is_fair = wins.iter().zip(shares).all(|(wins, share)| wins.abs_diff(share) <= DEVIATION_MAX);
    ensure!(is_fair, "servers with the weights {weights:?} get {wins:?} parts");
    Ok(())
}

/// The server that wins by its id and weight alone. The model does not prescribe the hash function.
pub(super) fn best_score(slice: SliceId, servers: impl Iterator<Item = (ServerId, u64)>) -> Option<ServerId> {
    let candidate = |(server, weight)| Candidate {
        server,
        rack: Default::default(),
        host: Default::default(),
        weight,
        usable: true,
    };
    place(slice, StorageClass::copies(1)?, &Vec::from_iter(servers.map(candidate)), &[]).servers[0]
}

pub(super) fn slice_id(number: u64) -> SliceId {
    SliceId::from_raw(number).expect("a positive counter")
}
