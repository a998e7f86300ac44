//! Places slices on random servers. Racks come first, then hosts, and then scores that follow the weights.

use super::{Checked, Trial, ensure, one_in, same};
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::placement::{Candidate, Placer, host_of};
use mooseng_core::random::Rng;
use rand_chacha::ChaCha8Rng;

const SAMPLES: u64 = 2_000;
/// More than six standard deviations.
const DEVIATION_MAX: u64 = 140;

pub(super) fn play(Trial { rng, log, .. }: &mut Trial) -> Checked {
    for _ in 0..20 {
        let slice = slice_id(rng.between(1, 1 << 40));
        let servers = draw_servers(rng);
        let usable = Vec::from_iter(servers.iter().map(|one| one.server).filter(|_| !one_in(rng, 5)));
        // The last one is not a candidate.
        let taken = Vec::from_iter((1..=servers.len() as u64 + 1).map(ServerId).filter(|_| one_in(rng, 4)));
        let mut listed = servers.clone();
        listed.extend(servers.iter().filter(|_| one_in(rng, 4)).cloned());
        rng.shuffle(&mut listed);
        log.step(|| format!("{taken:?} have parts, and {usable:?} are usable, of {listed:?}"));
        let placed =
            Vec::from_iter(Placer::new(listed).place(slice, &taken, |one| usable.contains(&one.server)));
        same("the placement", placed, expected(slice, &servers, &usable, &taken))?;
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
    });
    servers.collect()
}

fn expected(slice: SliceId, all: &[Candidate], usable: &[ServerId], taken: &[ServerId]) -> Vec<ServerId> {
    let placer = Placer::new(all.to_vec());
    let mut holders = Vec::from_iter(all.iter().filter(|one| taken.contains(&one.server)));
    let mut servers = Vec::new();
    loop {
        let neighbours = |one: &Candidate| {
            let in_rack = holders.iter().filter(|other| other.rack == one.rack).count();
            (in_rack, holders.iter().filter(|other| other.host == one.host).count())
        };
        let free =
            all.iter().filter(|one| usable.contains(&one.server) && one.weight > 0 && !holders.contains(one));
        let fewest = free.clone().map(neighbours).min();
        let tied = Vec::from_iter(free.filter(|one| Some(neighbours(one)) == fewest).map(|one| one.server));
        let Some(first) = tied.first() else { return servers };
        let best = best_score(&placer, slice, &tied).unwrap_or(*first);
        holders.extend(all.iter().find(|one| one.server == best));
        servers.push(best);
    }
}

/// Each usable server wins consecutive slices in proportion to its weight, whichever share a host.
fn check_shares(rng: &mut ChaCha8Rng) -> Checked {
    let (first, unit) = (rng.between(1, 1 << 40), 1 << rng.below(56));
    let (weights, mut wins) = ([(); 3].map(|()| rng.between(1, 9)), [0u64; 3]);
    // The fourth is not usable.
    let placer = Placer::new((1..).zip(weights.into_iter().chain([9])).map(|(number, weight)| Candidate {
        server: ServerId(number),
        rack: Default::default(),
        host: rng.below(3).to_string().into(),
        weight: weight * unit,
    }));
    for slice in (first..first + SAMPLES).map(slice_id) {
        let best = best_score(&placer, slice, &[1, 2, 3].map(ServerId));
        wins[best.ok_or("no server wins")?.0 as usize - 1] += 1;
    }
    let shares = weights.map(|weight| SAMPLES * weight / weights.iter().sum::<u64>());
    let is_fair = wins.iter().zip(shares).all(|(wins, share)| wins.abs_diff(share) <= DEVIATION_MAX);
    ensure!(is_fair, "servers with the weights {weights:?} get {wins:?} parts");
    Ok(())
}

/// The one of these servers that wins by its score alone. The model does not prescribe the hash function.
pub(super) fn best_score(placer: &Placer, slice: SliceId, servers: &[ServerId]) -> Option<ServerId> {
    placer.place(slice, &[], |one| servers.contains(&one.server)).next().filter(|best| servers.contains(best))
}

pub(super) fn slice_id(number: u64) -> SliceId {
    SliceId::from_raw(number).expect("a positive counter")
}
