//! A file that several mounts write at once.

use crate::locks::MountWorld;
use mooseng_core::env::timeout;
use mooseng_core::plant;
use std::time::Duration;

/// Mount 0 wants to read through its page cache, while all mounts keep commits in flight.
fn reader_gets_a_lease() -> bool {
    const MOUNTS: usize = 8;
    let mut world = MountWorld::leased(MOUNTS);
    for writer in 0..2 * MOUNTS {
        world.spawn(writer % MOUNTS, |host| async move {
            loop {
                host.write(host.files[0], 0, b"x").await.unwrap();
            }
        });
    }
    world.run(0, |hosts| async move {
        let host = &hosts[0];
        host.pause(100).await;
        let leased = timeout(&host.env, Duration::from_millis(700), host.mount.wait_for_lease(host.files[0]));
        matches!(leased.await, Ok(Ok(())))
    })
}

#[test]
fn writers_do_not_keep_the_lease_from_a_reader() {
    assert!(reader_gets_a_lease());
    assert!(!plant::with_bug("reader-gets-no-turn", reader_gets_a_lease));
}
