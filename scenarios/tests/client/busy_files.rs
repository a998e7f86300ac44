//! A file that several mounts write at once.

use crate::locks::MountWorld;
use futures::future::join;
use mooseng_client::mount::WriteMode;
use mooseng_core::env::timeout;
use mooseng_core::namespace::Refusal;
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
        // The leader refuses for 500 ms, and the turn then lasts up to 500 ms.
        let leased = timeout(&host.env, Duration::from_secs(1), host.mount.wait_for_lease(host.files[0]));
        matches!(leased.await, Ok(Ok(())))
    })
}

#[test]
fn writers_do_not_keep_the_lease_from_a_reader() {
    assert!(reader_gets_a_lease());
    assert!(!plant::with_bug("reader-gets-no-turn", reader_gets_a_lease));
}

#[test]
fn a_write_that_keeps_data_fills_only_holes() {
    let mut world = MountWorld::leased(2);
    world.run(1, |hosts| async move { hosts[1].write(hosts[1].files[0], 2, b"cd").await.unwrap() });
    world.run(0, |hosts| async move {
        let mount = &hosts[0].mount;
        let file = hosts[0].files[0];
        let mode = WriteMode { keeps_data: true, ..WriteMode::default() };
        let written = join(mount.write(file, 3, b"xx", mode), mount.write(file, 0, b"ab", mode)).await;
        assert_eq!(written, (Err(Refusal::Exists.into()), Ok(0)));
        mount.fsync(file).await.unwrap();
        assert_eq!(mount.read(file, 0, 9).await.unwrap(), "abcd");
    });
}
