//! Tests of the flags that chattr sets.

use super::script::{run, run_with};
use crate::StateConfig;
use crate::image::{image, restore};

#[test]
fn only_root_changes_flags() {
    run("create /f
         mknod /n fifo
         as 7 chattr /f 1 => NotPermitted
         as 9 chattr /f 0 => NotPermitted
         as 7 chattr /f 0
         chattr /n 1 => Unsupported
         chattr /f 1
         stat /f ctime=6
         chattr /f 3 => NotPermitted
         as 7 chattr /f 0 => NotPermitted
         chattr /f 2");
}

#[test]
fn flags_protect_a_file_even_from_root() {
    for (bits, unless_appending) in [(1, " => NotPermitted"), (2, "")] {
        run(&format!(
            "create /f
             create /g
             chattr /f {bits}
             unlink /f => NotPermitted
             rename /f /h => NotPermitted
             rename /g /f => NotPermitted
             link /f /g => Exists
             link /f /h => NotPermitted
             chmod /f 600 => NotPermitted
             chown /f 1:1 => NotPermitted
             write /f 0 => NotPermitted
             touch /f 7 => NotPermitted
             touch /f now{unless_appending}
             access /f 2{unless_appending}
             access /f 4
             chattr /f 0
             unlink /f"
        ));
    }
}

#[test]
fn flags_protect_the_names_in_a_directory_but_not_their_inodes() {
    for (bits, unless_appending) in [(1, " => NotPermitted"), (2, "")] {
        run(&format!(
            "mkdir /d
             create /d/f
             create /g
             chattr /d {bits}
             create /d/f => Exists
             unlink /d/f => NotPermitted
             rename /d/f /d/h => NotPermitted
             rename /d /e => NotPermitted
             create /d/new{unless_appending}
             rename /g /d/g{unless_appending}
             chmod /d/f 600"
        ));
    }
}

/// The reply to the last request is cached, and has the flags, too.
#[test]
fn flags_survive_an_image() {
    let shard = run_with(StateConfig::default(), "create /f\nchattr /f 3");
    let restored = restore(image(&shard.state)).unwrap();
    assert_eq!(restored.hash(), shard.state.hash());
    assert_eq!(
        super::script::walk(&super::Shard { state: restored, ..shard }, "/f").unwrap().flags.bits(),
        3
    );
}
