//! A few seeds of each driver, and proof that the model's checks can fail.

use crate::operation::Operation;
use crate::replica::{Replica, volume};
use crate::{Archive, CutLoad, home, long_cut, name, ring};
use mooseng_core::random;
use mooseng_volume::{ByteRange, Mode, Place};
use std::collections::BTreeSet;

#[test]
fn the_work_after_a_cut_grows_in_step_with_its_changes() {
    for load in CutLoad::ALL {
        let [short, long] = [90, 360].map(|changes| long_cut(load, changes).unwrap());
        assert!(short.work > 0 && long.work <= 5 * short.work, "{load:?}: {short:?}, {long:?}");
    }
}

#[test]
fn no_pass_grows_with_a_united_directory() {
    let replay = long_cut(CutLoad::UnitedDirectory, 2_000).unwrap();
    assert!(replay.work_max < mooseng_meta_merge::PASS_WORK_MAX + 100, "{replay:?}");
}

#[test]
fn members_match_the_model() {
    for seed in 0..10 {
        let rng = &mut random::stream(seed, "volumes", 0, 0);
        assert_eq!(ring::play_merges(rng, &|_| ()), Ok(()), "seed {seed}");
        assert_eq!(ring::play_members(rng, &|_| ()), Ok(()), "seed {seed}");
        assert_eq!(home::play(rng, &|_| ()), Ok(()), "seed {seed}");
    }
}

#[test]
fn the_model_demands_both_of_two_concurrent_writes() {
    let place = Place { directory: volume().root(), name: name("f") };
    let mut archive = Archive::new(volume());
    let mut replicas = Replica::federate(Mode::Convergent, 2).unwrap();
    let [left, right] = &mut replicas[..] else { unreachable!() };
    left.operate(&Operation::Create(place.clone())).unwrap();
    right.pull(left).unwrap();
    for (replica, length) in [(&mut *left, 3), (&mut *right, 5)] {
        replica.clock_ms = length as i64;
        replica.operate(&Operation::Write(place.clone(), ByteRange { offset: 0, length })).unwrap();
        replica.check(&mut archive).unwrap();
    }
    left.pull(right).unwrap();
    let view = archive.view(&left.progress()).unwrap();
    let sizes =
        Vec::from_iter(view.tree().iter().map(|(place, file)| (place.name.clone(), view.size(*file))));
    assert_eq!(sizes, [(name("f"), 5), (name("f.conflict-r1-3"), 3)]);
    assert!(view.check_tree(&right.store.tree).is_err());
    assert!(view.check_nothing_lost(&BTreeSet::from([view.version(view.tree()[&place])])).is_err());
    assert!(view.check_listed(&[]).is_err());
}
