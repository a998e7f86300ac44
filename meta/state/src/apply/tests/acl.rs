//! Tests of ACLs. The simulator's model checks their rules on random histories.

use super::Shard;
use super::script::{run, run_with, walk};
use crate::image::{image, restore};
use crate::{StateConfig, check};
use bytes::Bytes;
use mooseng_core::namespace::{AclKind, AclSummary, Op};

/// Encodes entries such as `u::6,u:5:7,g::4,m::7,o::0`.
pub(super) fn value(text: &str) -> Bytes {
    let entry = |entry: &str| {
        let [tag, id, bits] = entry.split(':').collect::<Vec<_>>()[..] else { panic!("{entry}") };
        let tag = 1 << ("uUgGmo".find(tag).unwrap() + usize::from(!id.is_empty()));
        [[tag, 0, bits.parse().unwrap(), 0], id.parse().unwrap_or(u32::MAX).to_le_bytes()].concat()
    };
    [2, 0, 0, 0].into_iter().chain(text.split(',').flat_map(entry)).collect()
}

#[test]
fn the_first_matching_class_decides_under_the_mask() {
    run("create /f
         setfacl /f u::6,u:5:7,u:6:0,g::4,g:20:2,g:21:0,m::6,o::5
         stat /f mode=665 ctime=1
         as 5 access /f 6
         as 5 access /f 1 => AccessDenied
         as 6:8 access /f 4 => AccessDenied
         as 9:8,20 access /f 4
         as 9:8,20 access /f 2
         as 9:8,20 access /f 6 => AccessDenied
         as 9:9,21 access /f 4 => AccessDenied
         as 9:9,9 access /f 5
         as 9 access /f 4 => AccessDenied
         chmod /f 645
         as 5 truncate /f 0 => AccessDenied
         chmod /f 604
         as 6 access /f 4");
}

#[test]
fn only_the_owner_sets_valid_acls() {
    run("create /f 2755
         symlink /l f
         as 9 setfacl /f u::7,g::7,o::7 => NotPermitted
         setfacl /f u::7,u:5:7,g::7,o::7 => Invalid
         setfacl /l u::7,g::7,o::7 => Unsupported
         setfacl -d /f u::7,g::7,o::7 => AccessDenied
         as 7:1,8 setfacl /f u::7,g::5,o::0
         stat /f mode=2750
         as 7:1 setfacl /f u::7,g::5,o::1
         stat /f mode=751
         chattr /f 2
         setfacl /f u::7,g::7,o::7 => NotPermitted");
}

#[test]
fn acls_are_inherited_survive_an_image_and_go_with_their_inodes() {
    let mut shard = run_with(
        StateConfig::default(),
        "mkdir /d
         setfacl -d /d u::7,u:5:7,g::5,m::7,o::0
         mkdir /d/e
         symlink /d/e/l f
         create /d/e/f 666
         stat /d/e mode=750
         stat /d/e/f mode=660
         as 5 truncate /d/e/f 1",
    );
    let acls = |shard: &Shard, path| walk(shard, path).unwrap().acls.kinds().collect::<Vec<_>>();
    let restored = restore(image(&shard.state)).unwrap();
    assert_eq!((restored.hash(), check(&restored)), (shard.state.hash(), Ok(())));
    shard.state = restored;
    assert_eq!(acls(&shard, "/d/e"), AclKind::ALL);
    assert_eq!((acls(&shard, "/d/e/f"), acls(&shard, "/d/e/l")), (vec![AclKind::Access], vec![]));
    let (parent, name) = super::script::resolve(&shard, "/d/e/f").unwrap();
    shard.run(9, Op::Unlink { parent, name, expected: None }).unwrap();
    shard.collect();
    assert_eq!(shard.state.namespace.acls.len(), 3);
}

#[test]
fn an_acl_that_equals_a_mode_is_not_stored() {
    let script =
        "create /f\nsetfacl /f u::6,u:5:7,g::4,m::7,o::0\nsetfacl /f u::6,g::4,o::0\nstat /f mode=640";
    let shard = run_with(StateConfig::default(), script);
    assert_eq!((shard.state.namespace.acls.len(), walk(&shard, "/f").unwrap().acls), (0, AclSummary::NONE));
}
