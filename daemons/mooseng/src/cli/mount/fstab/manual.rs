//! The sections of mount.mooseng(8) that follow its flags. The options come from the tables that parse them.

use super::options::{IGNORED, keys};
use super::{EXIT_MOUNT_FAILED, EXIT_SYSTEM, EXIT_USAGE};
use crate::cli::manual::{item, see_also};
use crate::cli::reload;
use crate::settings::SWITCH;
use clap_mangen::roff::{Roff, roman};
use mooseng_fuse::KernelOptions;

const NOTES: [&str; 3] = [
    "The command returns when the file system serves, or has failed. A process stays in the background, and logs to \
     syslog or to log-file. umount(8) waits until it has stored its buffered data.",
    "A subdirectory and ro restrict programs on this computer, not its root user. The servers enforce neither.",
    reload::HELP,
];
const EXAMPLES: [(&str, &str); 2] = [
    ("mount -t mooseng node1,node2,node3:/ /mnt/data", "Mounts the whole file system."),
    (
        "mooseng:/photos /photos mooseng ro,nosuid,nodev,_netdev 0 0",
        "A line of /etc/fstab that mounts a subdirectory read-only.",
    ),
];

pub(in crate::cli) fn manual_sections() -> Roff {
    let mut page = Roff::new();
    page.control("SH", ["MOUNT OPTIONS"]);
    option_meanings().iter().for_each(|(option, meaning)| item(&mut page, option, meaning));
    page.control("SH", ["NOTES"]);
    for note in NOTES {
        page.control("PP", []).text([roman(note)]);
    }
    page.control("SH", ["EXIT STATUS"]);
    for (code, meaning) in [
        (0, "Success"),
        (EXIT_USAGE, "A wrong source, option or setting"),
        (EXIT_SYSTEM, "The mount process could not be started"),
        (EXIT_MOUNT_FAILED, "Mounting failed"),
    ] {
        item(&mut page, &code.to_string(), meaning);
    }
    page.control("SH", ["EXAMPLES"]);
    EXAMPLES.iter().for_each(|(example, meaning)| item(&mut page, example, meaning));
    see_also(&mut page, "mooseng(1), mooseng-mount(1), fstab(5), mount(8), umount(8)");
    page
}

pub(in crate::cli) fn option_meanings() -> Vec<(String, String)> {
    let mut all = Vec::new();
    let mut add = |option: &str, meaning: &str| all.push((option.to_owned(), meaning.to_owned()));
    let meaning = "As in mount(8). Set nosuid,nodev unless you trust every host that can reach the servers";
    add(&KernelOptions::names().collect::<Vec<_>>().join(", "), meaning);
    add("remount", "Change the options above, except strictatime and dirsync. Ignores those below");
    add("config=FILE", "The settings file; by default /etc/mooseng/host.toml for a mooseng:/PATH source");
    add("hard", "The default: without servers, calls wait. The opposite of soft");
    for key in keys() {
        match (key.value_name, key.default) {
            (SWITCH, _) => add(key.name, key.help),
            (value, None) => add(&format!("{}={value}", key.name), key.help),
            (value, Some(default)) => {
                add(&format!("{}={value}", key.name), &format!("{} [default: {default}]", key.help));
            }
        }
    }
    add(&format!("{}, x-*", IGNORED.join(", ")), "For mount(8) and systemd, or always in force");
    all
}
