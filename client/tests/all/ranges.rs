//! Ranges of files that several mounts have open: a cluster without chunk servers, files without data.

use crate::locks::{READ_AND_WRITE, Seat, World};
use futures::future::join;
use mooseng_client::mount::Reserve;
use mooseng_core::env::{Clock, Env};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Name};
use std::time::Duration;

async fn reserve(seat: &Seat, length: u64, what: Reserve) {
    seat.mount.reserve(&Caller::ROOT, seat.files[0], 0, length, what).await.unwrap();
}

/// Two mounts call fallocate(2) at the same time: both look at the length before either changes it.
#[test]
fn a_file_keeps_the_length_that_another_mount_has_reserved() {
    let mut world = World::new(9, 2);
    for round in 1..=20 {
        let what = if round % 2 == 0 { Reserve::Grow } else { Reserve::Zero };
        let longer = round * 1_000 + 500;
        let lengths = if round % 3 == 0 { [longer - 500, longer] } else { [longer, longer - 500] };
        let size = world.run(0, move |seats| async move {
            join(reserve(&seats[0], lengths[0], what), reserve(&seats[1], lengths[1], what)).await;
            let name = Name::new("0").unwrap();
            seats[0].mount.lookup(&Caller::ROOT, InodeId::ROOT, name).await.unwrap().size
        });
        assert_eq!(size, longer, "round {round}, {what:?} {lengths:?}");
    }
}

/// Both mounts hold a lease on the file. Each gives it back though its own change is under way, which waits for that of the
/// other one.
#[test]
fn two_mounts_that_change_a_file_do_not_wait_for_each_other() {
    let mut world = World::new(12, 2);
    let took = world.run(0, |seats| async move {
        // The leases were recalled when the second mount opened the file: nobody is given one for a second.
        seats[0].pause(1_500).await;
        for seat in &seats {
            let name = Name::new("0").unwrap();
            seat.mount.lookup(&Caller::ROOT, InodeId::ROOT, name).await.unwrap();
        }
        let begun = seats[0].env.clock().now();
        join(reserve(&seats[0], 1_000, Reserve::Grow), reserve(&seats[1], 2_000, Reserve::Grow)).await;
        seats[0].env.clock().now().since(begun)
    });
    assert!(took < Duration::from_secs(1), "{took:?}");
}

/// Files of one directory, so that nothing is read or written.
#[test]
fn a_range_is_copied_up_to_the_end_of_its_source() {
    let mut world = World::new(10, 2);
    let (copied, size) = world.run(0, |seats| async move {
        reserve(&seats[0], 5 << 20, Reserve::Grow).await;
        let [source, target] = seats[0].files;
        let copied = seats[0].mount.copy_range(&Caller::ROOT, (source, 1 << 20), (target, 7), 1 << 30).await;
        let name = Name::new("1").unwrap();
        (copied, seats[1].mount.lookup(&Caller::ROOT, InodeId::ROOT, name).await.unwrap().size)
    });
    assert_eq!((copied, size), (Ok(4 << 20), (4 << 20) + 7));
}

/// The program that copies may be ended before the kernel has dropped what it has cached of the target. Another program has
/// opened the target meanwhile.
#[test]
fn what_is_cached_of_a_file_ends_with_a_copy_to_it() {
    let mut world = World::new(11, 1);
    let kept = world.run(0, |seats| async move {
        reserve(&seats[0], 5 << 20, Reserve::Grow).await;
        let (mount, [source, target]) = (&seats[0].mount, seats[0].files);
        let name = Name::new("1").unwrap();
        let inode = mount.lookup(&Caller::ROOT, InodeId::ROOT, name).await.unwrap().inode;
        let open = || async move {
            mount.open_file(&Caller::ROOT, inode, READ_AND_WRITE).await.unwrap().keeps_bytes
        };
        let copy = async { mount.copy_range(&Caller::ROOT, (source, 0), (target, 0), 1 << 30).await };
        let (copied, kept) = join(copy, open()).await;
        assert_eq!(copied, Ok(5 << 20));
        [kept, open().await]
    });
    assert_eq!(kept, [false, false]);
}
