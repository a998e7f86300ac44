//! Replaces every metadata server while programs write and sync files on a mount.

use super::Host;
use super::site::{CHUNKS, METADATA, Site};
use super::writers::Writers;
use crate::mount::can_mount;
use crate::support::wait_until;
use std::fs;
use std::path::Path;

#[test]
fn mounts_and_chunk_servers_outlive_all_configured_metadata_servers() {
    replace_all("mounts_and_chunk_servers_outlive_all_configured_metadata_servers", super::default_groups());
}

#[test]
fn several_groups_outlive_all_configured_metadata_servers() {
    replace_all("several_groups_outlive_all_configured_metadata_servers", 4);
}

fn replace_all(case: &str, groups: u16) {
    if !can_mount(case) {
        return;
    }
    let mut site = Site::with_groups("3s", groups);
    let mount = site.mount();
    let mut writers = Writers::start(mount.point.path());
    for (index, number) in METADATA.zip(4..) {
        site.wait_for_groups();
        writers.wait_for_more(5);
        site.hosts[index] = Host::with_forgetful_disk(number);
        site.start_host(index);
        wait_until("the new server takes the place of the old one", || {
            let groups: Vec<_> = site.hosts[METADATA].iter().map(Host::group).collect();
            let mut voters = groups.iter().filter_map(|group| group["voters"].as_array());
            assert!(voters.clone().all(|voters| voters.len() <= 3), "too many voters: {groups:#?}");
            voters.any(|voters| voters.contains(&groups[index]["replica"]))
        });
        site.wait_for_voters();
    }
    writers.wait_for_more(5);
    writers.stop();

    let chunks = site.hosts[CHUNKS].iter().map(Host::data);
    for directory in chunks.chain([site.state.path().to_owned()]) {
        wait_until("a new address is saved", || has_saved(&directory, &site.hosts[0].address));
    }
    drop(mount);
    site.hosts[CHUNKS].iter_mut().for_each(Host::stop);
    site.wait_for_chunk_servers(false);
    CHUNKS.for_each(|index| site.start_host(index));
    site.wait_for_chunk_servers(true);
    let mount = site.mount();
    writers.check(mount.point.path());
    let mut file = fs::File::create_new(mount.point.path().join("after")).expect("create");
    std::io::Write::write_all(&mut file, &vec![7; 1 << 20]).and_then(|()| file.sync_all()).expect("write");
}

/// Whether a file of saved metadata servers in `directory` lists `address`. Temporary files have an extension.
fn has_saved(directory: &Path, address: &str) -> bool {
    let paths = fs::read_dir(directory).expect("readdir").flatten().map(|entry| entry.path());
    let mut texts = paths.filter(|path| path.extension().is_none()).flat_map(fs::read_to_string);
    texts.any(|text| text.lines().any(|line| line == address))
}
