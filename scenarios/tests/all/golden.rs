//! Images that earlier builds wrote in simulated clusters and unit tests. Together they have records of every table.

use bytes::Bytes;
use mooseng_meta_state::image::{image, restore, tables_in_use};
use mooseng_meta_state::{State, check};
use mooseng_scenarios::draw;
use mooseng_sim_cluster::run::{RunOptions, run, watch_states};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;

const IMAGE_BYTES_MAX: usize = 64 << 10;
const SEEDS_MAX: u64 = 100;
const SCENARIOS: &str =
    "combined drains group-backup history hosts layout metalogger regions slots tiers write-behind";

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("golden")
}

/// Each file is an image of one chunk. Restoring it checks the hash that its writer has computed.
fn golden_images() -> Vec<(Bytes, State)> {
    let paths = fs::read_dir(folder()).expect("the folder").map(|entry| entry.expect("an entry").path());
    let read = |path: PathBuf| {
        let chunk = Bytes::from(fs::read(&path).expect("a readable file"));
        let state = restore([chunk.clone()]).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        (chunk, state)
    };
    paths.map(read).collect()
}

fn used_tables(state: &State) -> BTreeSet<u8> {
    tables_in_use(state).into_iter().filter(|(_, is_used)| *is_used).map(|(number, _)| number).collect()
}

fn missing_tables() -> BTreeSet<u8> {
    let all = tables_in_use(&State::new(Default::default())).into_keys();
    let used = BTreeSet::from_iter(golden_images().iter().flat_map(|(_, state)| used_tables(state)));
    all.filter(|number| !used.contains(number)).collect()
}

#[test]
fn each_golden_image_is_read_and_written_as_it_was() {
    for (chunk, state) in golden_images() {
        assert_eq!(check(&state), Ok(()));
        assert!(image(&state).eq([chunk]), "a record's bytes have changed; add a later field instead");
    }
}

#[test]
fn every_table_is_in_a_golden_image() {
    let advice = "cargo test -p mooseng-scenarios --test all -- --ignored add_golden_images";
    assert_eq!(missing_tables(), BTreeSet::new(), "for these tables, run `{advice}`");
}

#[test]
#[ignore = "it writes to the checkout"]
fn add_golden_images() {
    let missing = Rc::new(RefCell::new(missing_tables()));
    let watched = missing.clone();
    watch_states(move |state| {
        let mut missing = watched.borrow_mut();
        let found = &used_tables(state) & &missing;
        let Some(first) = found.first() else { return };
        if let [chunk] = &Vec::from_iter(image(state))[..]
            && chunk.len() <= IMAGE_BYTES_MAX
        {
            fs::write(folder().join(format!("table-{first}.image")), chunk).expect("a writable folder");
            missing.retain(|number| !found.contains(number));
        }
    });
    for seed in (0..SEEDS_MAX).take_while(|_| !missing.borrow().is_empty()) {
        for scenario in SCENARIOS.split(' ') {
            run(&draw(scenario, seed), &RunOptions::default());
        }
    }
    assert_eq!(missing.take(), BTreeSet::new(), "no seed fills these tables; save the image of a unit test");
}
