//! What a mount caches while a program walks a directory.

use crate::locks::MountWorld;
use futures::FutureExt;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Name, Op};

#[test]
fn lookups_after_a_plain_listing_fetch_the_attributes_of_the_other_files() {
    let name = |number: u32| Name::new(format!("file-{number}")).unwrap();
    let parent = InodeId::ROOT;
    let mut world = MountWorld::leased(2);
    world.run(1, |hosts| async move {
        for number in 0..30 {
            let op = Op::Create { parent, name: name(number), mode: 0o644, umasked: 0, uid: 0, gid: 0 };
            hosts[1].mount.change(&Caller::ROOT, &op).await.unwrap();
        }
        hosts[1].pause(2_000).await;
    });
    world.run(0, |hosts| async move {
        let mount = &hosts[0].mount;
        let directory = mount.opendir(&Caller::ROOT, parent, true).await.unwrap();
        mount.readdir(directory, 0, 100).await.unwrap();
        for number in 0..8 {
            mount.lookup(&Caller::ROOT, parent, name(number)).await.unwrap();
        }
        for number in 8..30 {
            assert!(matches!(mount.lookup(&Caller::ROOT, parent, name(number)).now_or_never(), Some(Ok(_))));
        }
    });
}
