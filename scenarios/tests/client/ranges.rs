//! `fallocate` and `copy_file_range` on files that several mounts have open. There are no chunk servers and
//! no data.

use crate::locks::{Host, MountWorld, READ_AND_WRITE};
use futures::future::join;
use mooseng_client::mount::Reserve;
use mooseng_core::env::sleep;

use mooseng_core::namespace::{AttrChange, Caller};
use std::time::Duration;

async fn reserve(host: &Host, length: u64, mode: Reserve) {
    host.mount.reserve(&Caller::ROOT, host.files[0], 0, length, mode).await.unwrap();
}

/// Two mounts call fallocate(2) concurrently. Both read the size before either changes it.
#[test]
fn a_file_keeps_the_length_that_another_mount_has_reserved() {
    let mut world = MountWorld::new(9, 2);
    for round in 1..=20 {
        let mode = if round % 2 == 0 { Reserve::Grow } else { Reserve::Zero };
        let longer = round * 1_000 + 500;
        let lengths = if round % 3 == 0 { [longer - 500, longer] } else { [longer, longer - 500] };
        let size = world.run(0, move |hosts| async move {
            join(reserve(&hosts[0], lengths[0], mode), reserve(&hosts[1], lengths[1], mode)).await;
            hosts[0].lookup("0").await.size
        });
        assert_eq!(size, longer, "round {round}, {mode:?} {lengths:?}");
    }
}

/// Both mounts hold a lease on the file. Each must return it while its own change is in flight, because that
/// change waits for the other mount's lease.
#[test]
fn two_mounts_that_change_a_file_do_not_wait_for_each_other() {
    let mut world = MountWorld::new(12, 2);
    let took = world.run(0, |hosts| async move {
        // The second mount's open recalled the leases. The leader grants no new one for a second.
        hosts[0].pause(1_500).await;
        for host in &hosts {
            host.lookup("0").await;
        }
        let start = hosts[0].env.clock().now();
        join(reserve(&hosts[0], 1_000, Reserve::Grow), reserve(&hosts[1], 2_000, Reserve::Grow)).await;
        hosts[0].env.clock().now().since(start)
    });
    assert!(took < Duration::from_secs(1), "{took:?}");
}

/// The copy is by reference, so no data are read or written.
#[test]
fn a_range_is_copied_up_to_the_end_of_its_source() {
    let mut world = MountWorld::new(10, 2);
    let (copied, size) = world.run(0, |hosts| async move {
        reserve(&hosts[0], 5 << 20, Reserve::Grow).await;
        let [source, target] = hosts[0].files;
        let copied = hosts[0].mount.copy_range(&Caller::ROOT, (source, 1 << 20), (target, 7), 1 << 30).await;
        (copied, hosts[1].lookup("1").await.size)
    });
    assert_eq!((copied, size), (Ok(4 << 20), (4 << 20) + 7));
}

/// The copying process may be killed before the kernel invalidates the target's pages, while another process
/// opens the target.
#[test]
fn a_copy_invalidates_the_page_cache_of_its_target() {
    let mut world = MountWorld::new(11, 1);
    let keeps_cache = world.run(0, |hosts| async move {
        reserve(&hosts[0], 5 << 20, Reserve::Grow).await;
        let (mount, [source, target]) = (&hosts[0].mount, hosts[0].files);
        let inode = hosts[0].lookup("1").await.inode;
        let open =
            || async move { mount.open_file(&Caller::ROOT, inode, READ_AND_WRITE).await.unwrap().keep_cache };
        let copy = async { mount.copy_range(&Caller::ROOT, (source, 0), (target, 0), 1 << 30).await };
        let (copied, keeps_cache) = join(copy, open()).await;
        assert_eq!(copied, Ok(5 << 20));
        [keeps_cache, open().await]
    });
    assert_eq!(keeps_cache, [false, false]);
}

/// A user truncates, extends, punches and overwrites a set-uid file. Another mount looks at the file all the time, and
/// sees every state that a crash could leave.
fn set_id_bits_end_with_the_old_contents() -> bool {
    const USER: Caller = Caller { uid: 7, gid: 7, groups: Vec::new() };
    let mut world = MountWorld::new(13, 2);
    (0..4).all(|call| {
        let before = world.run(0, |hosts| async move {
            reserve(&hosts[0], 5 << 20, Reserve::Grow).await;
            let change = AttrChange { mode: Some(0o4777), ..AttrChange::default() };
            let inode = hosts[0].lookup("1").await.inode;
            hosts[0].mount.setattr(&Caller::ROOT, inode, None, change).await.unwrap()
        });
        world.spawn(0, move |host| async move {
            let (mount, [source, target]) = (&host.mount, host.files);
            let resize = AttrChange { size: Some(100), ..AttrChange::default() };
            match call {
                0 => _ = mount.setattr(&USER, before.inode, Some(target), resize).await.unwrap(),
                1 => mount.reserve(&USER, target, 0, 200, Reserve::Grow).await.unwrap(),
                2 => mount.reserve(&USER, target, 0, 200, Reserve::Punch).await.unwrap(),
                _ => _ = mount.copy_range(&USER, (source, 0), (target, 0), 1 << 30).await.unwrap(),
            }
        });
        world.run(1, |hosts| async move {
            loop {
                let seen = hosts[1].lookup("1").await;
                if seen.version > before.version {
                    hosts[1].pause(50).await;
                    return seen.mode == 0o777;
                }
                sleep(&hosts[1].env, Duration::from_micros(20)).await;
            }
        })
    })
}

#[test]
fn no_mount_sees_set_id_bits_on_the_contents_of_a_user() {
    assert!(set_id_bits_end_with_the_old_contents());
}
