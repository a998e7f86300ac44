//! Random operations, checked against the naive model at every step.

use super::model::{Model, Node};
use super::script::{names, resolve, walk};
use super::{Shard, command};
use crate::apply::apply;
use crate::command::CommandKind;
use crate::query::query;
use crate::{State, StateConfig};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, AttrChange, Caller, Name, Op, Query, Refusal, RenameMode};
use mooseng_core::random::{self, Rng};
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};

fn config_of(seed: u64) -> StateConfig {
    StateConfig {
        name_hash_bits: [55, 3, 0, 1][seed as usize % 4],
        first_counter: [2, 1 << 32][seed as usize % 2],
        links_max: [65_000, 4][seed as usize / 2 % 2],
        ..Default::default()
    }
}

/// A random path in an existing directory. Uses few names, so that the path often exists.
fn path(rng: &mut ChaCha8Rng, model: &Model) -> String {
    let mut directories = vec![""];
    directories.extend(
        model.paths.iter().filter(|(_, node)| matches!(node, Node::Directory(_))).map(|(path, _)| &**path),
    );
    let directory = *rng.pick(&directories);
    format!("{directory}/{}", rng.pick(&["a", "b", "c", "d", "a name too long to lie in its entry"]))
}

/// Runs one operation on the shard and the model, checks that they agree, and returns any refusal.
fn step(rng: &mut ChaCha8Rng, shard: &mut Shard, model: &mut Model, time: i64) -> Option<Refusal> {
    let (one, other) = (path(rng, model), path(rng, model));
    let (parent, name) = resolve(shard, &one).unwrap();
    let (op, expected) = match rng.below(12) {
        0..3 => {
            (Op::Create { parent, name, mode: 0o640, umasked: 0, uid: 1, gid: 2 }, model.create(&one, false))
        }
        3..6 => {
            (Op::Mkdir { parent, name, mode: 0o750, umasked: 0, uid: 1, gid: 2 }, model.create(&one, true))
        }
        6 => (Op::Unlink { parent, name, expected: None }, model.unlink(&one)),
        7 => (Op::Rmdir { parent, name }, model.rmdir(&one)),
        8 => {
            let Ok(attr) = walk(shard, &other) else { return None };
            (Op::Link { inode: attr.inode, parent, name }, model.link(&other, &one))
        }
        _ => {
            let (target_parent, target_name) = resolve(shard, &other).unwrap();
            let mode = *rng.pick(&[RenameMode::Replace, RenameMode::Keep, RenameMode::Exchange]);
            let (source_parent, source_name) = (parent, name);
            let expected = model.rename(&one, &other, mode);
            (
                Op::Rename { source_parent, source_name, target_parent, target_name, mode, expected: None },
                expected,
            )
        }
    };
    let seen = shard.run(time, op.clone()).map(drop);
    assert_eq!(seen, expected, "{op:?} at {one} and {other}");
    expected.err()
}

/// Checks that every path has the same inode and link count in the shard and the model.
fn compare(shard: &Shard, model: &Model, inodes: &mut BTreeMap<u64, InodeId>) {
    let mut seen = BTreeSet::new();
    for (path, node) in &model.paths {
        let attr = walk(shard, path).unwrap();
        assert_eq!(attr.links, model.links(path), "{path}");
        let (Node::Directory(number) | Node::File(number)) = node;
        assert_eq!(*inodes.entry(*number).or_insert(attr.inode), attr.inode, "{path} is another inode now");
        seen.insert(attr.inode);
        if let Node::Directory(_) = node {
            let children = model.children(path).count();
            assert_eq!(names(shard, path).len(), children, "{path}");
        }
    }
    assert_eq!(shard.state.inodes_count(), seen.len() + 1 + shard.state.namespace.orphans_from(None).count());
}

#[test]
fn the_naive_model_agrees_at_every_step() {
    let mut refusals = BTreeMap::new();
    for seed in 0..12 {
        let mut rng = random::stream(seed, "apply", 0, 0);
        let config = config_of(seed);
        let mut shard = Shard::new(config);
        let mut model = Model { links_max: config.links_max, ..Default::default() };
        let mut inodes = BTreeMap::new();
        for time in 0..400 {
            if let Some(refusal) = step(&mut rng, &mut shard, &mut model, time) {
                *refusals.entry(refusal).or_insert(0) += 1;
            }
            if time % 16 == 0 {
                compare(&shard, &model, &mut inodes);
            }
        }
    }
    for refusal in [
        Refusal::NotFound,
        Refusal::Exists,
        Refusal::NotDirectory,
        Refusal::IsDirectory,
        Refusal::NotEmpty,
        Refusal::Invalid,
        Refusal::TooManyLinks,
        Refusal::NotPermitted,
    ] {
        assert!(
            refusals.get(&refusal).is_some_and(|count| *count > 5),
            "{refusal:?} was too rare: {refusals:?}"
        );
    }
}

/// A client may send ids that never existed, from any slot and region.
#[test]
fn unknown_inode_ids_are_stale() {
    let mut shard = Shard::new(StateConfig::default());
    let mut rng = random::stream(5, "stale", 0, 0);
    let name = Name::new(&b"x"[..]).unwrap();
    for _ in 0..200 {
        let Some(inode) = InodeId::from_raw(rng.word()) else { continue };
        let ops = [
            Op::Create { parent: inode, name: name.clone(), mode: 0, umasked: 0, uid: 0, gid: 0 },
            Op::Unlink { parent: inode, name: name.clone(), expected: None },
            Op::Link { inode, parent: InodeId::ROOT, name: name.clone() },
            Op::SetAttr { inode, change: AttrChange::default() },
        ];
        for op in ops {
            // The ids alone show the border of a volume.
            let crosses = inode.volume().is_some() && matches!(op, Op::Link { .. });
            assert_eq!(shard.run(1, op), Err(if crosses { Refusal::CrossesVolumes } else { Refusal::Stale }));
        }
        let queries = [
            Query::GetAttr { inode },
            Query::Lookup { parent: inode, name: name.clone() },
            Query::ReadDir { directory: inode, cookie: rng.word(), limit: 9 },
            Query::Parent { directory: inode },
        ];
        for request in queries {
            assert_eq!(query(&shard.state, &Caller::ROOT, &request), Err(Refusal::Stale));
        }
    }
}

/// A paginated listing returns every unchanged entry exactly once, despite concurrent creates and unlinks.
#[test]
fn a_listing_returns_unchanged_entries_exactly_once() {
    for seed in 0..16 {
        let mut rng = random::stream(seed, "listing", 0, 0);
        let mut shard = Shard::new(config_of(seed));
        let name = |kind: &str, number: u64| Name::new(format!("{kind}{number}").into_bytes()).unwrap();
        let parent = InodeId::ROOT;
        let create = |name| Op::Create { parent, name, mode: 0, umasked: 0, uid: 0, gid: 0 };
        for number in 0..60 {
            shard.run(0, create(name("stays", number))).unwrap();
            shard.run(0, create(name("goes", number))).unwrap();
        }
        let (mut seen, mut cookie, mut round) = (Vec::new(), 0, 0);
        loop {
            let limit = rng.between(1, 7) as u32;
            let page =
                query(&shard.state, &Caller::ROOT, &Query::ReadDir { directory: parent, cookie, limit });
            let Ok(Answer::Entries { entries, end }) = page else { panic!("expected a page: {page:?}") };
            cookie = entries.last().map_or(cookie, |entry| entry.cookie);
            seen.extend(entries.owned().map(|entry| entry.name));
            if end {
                break;
            }
            for _ in 0..3 {
                round += 1;
                _ = shard.run(1, Op::Unlink { parent, name: name("goes", rng.below(60)), expected: None });
                shard.run(1, create(name("comes", round))).unwrap();
            }
        }
        for number in 0..60 {
            let stays = name("stays", number);
            assert_eq!(seen.iter().filter(|seen| **seen == stays).count(), 1, "{stays:?}");
        }
        assert_eq!(seen.len(), seen.iter().collect::<BTreeSet<_>>().len(), "no entry is listed twice");
    }
}

/// Replicas that apply the same commands have the same hash, and any further command changes it.
#[test]
fn the_hash_depends_only_on_the_state() {
    let create = |number: u32| {
        let name = Name::new(number.to_string().into_bytes()).unwrap();
        Op::Create { parent: InodeId::ROOT, name, mode: 0, umasked: 0, uid: 0, gid: 0 }
    };
    let (mut one, mut other) = (Shard::new(StateConfig::default()), Shard::new(StateConfig::default()));
    for number in 0..50 {
        one.run(1, create(number)).unwrap();
        other.run(1, create(number)).unwrap();
        assert_eq!(one.state.hash(), other.state.hash());
    }
    let clone: State = one.state.clone();
    one.run(2, create(50)).unwrap();
    assert_ne!(one.state.hash(), other.state.hash());
    assert_eq!(clone.hash(), other.state.hash());
    let index = other.state.applied() + 1;
    apply(&mut other.state, index, &command(9, CommandKind::Noop));
    assert_ne!(clone.hash(), other.state.hash(), "even a no-op changes the hash");
}

#[test]
fn a_page_of_long_names_has_fewer_entries() {
    for (length, expected) in [(10, (1_100, true)), (255, (1_000, false))] {
        let mut shard = Shard::new(StateConfig::default());
        for number in 0..1_100 {
            let name = Name::new(format!("{number:0length$}")).unwrap();
            let op = Op::Create { parent: InodeId::ROOT, name, mode: 0o644, umasked: 0, uid: 0, gid: 0 };
            shard.run_unchecked(1, op);
        }
        let listing = Query::ReadDir { directory: InodeId::ROOT, cookie: 0, limit: u32::MAX };
        let Ok(Answer::Entries { entries, end }) = query(&shard.state, &Caller::ROOT, &listing) else {
            panic!()
        };
        assert_eq!((entries.len(), end), expected);
    }
}
