//! Tests of access times, which clients report some time after a read.

use super::Shard;
use super::data::attr;
use crate::StateConfig;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    ACCESS_TIMES_MAX, AccessTime, Answer, Attr, AttrChange, NewTime, Op, Outcome, Refusal,
};
use mooseng_core::time::WallTime;

/// The report of a read at time `at` by a client that has these attributes cached.
fn read(cached: &Attr, at: i64) -> AccessTime {
    let Attr { inode, version: seen_version, atime: seen_atime, .. } = *cached;
    AccessTime { inode, atime: WallTime(at), seen_version, seen_atime }
}

impl Shard {
    fn report(&mut self, times: Vec<AccessTime>) -> Outcome {
        self.run(90, Op::SetAccessTimes { times })
    }

    fn stat(&self, inode: InodeId) -> Attr {
        self.state.attr(inode).unwrap()
    }

    fn set_atime(&mut self, inode: InodeId, to: i64) -> Attr {
        let change = AttrChange { atime: Some(NewTime::At(WallTime(to))), ..AttrChange::default() };
        attr(self.run(80, Op::SetAttr { inode, change }))
    }
}

#[test]
fn a_read_changes_the_access_time_and_nothing_else() {
    let mut shard = Shard::new(StateConfig::default());
    let (file, root) = (shard.file("f"), InodeId::ROOT);
    let before = [file, root].map(|inode| shard.stat(inode));
    let gone = InodeId::from_raw(file.raw() + 5).unwrap();
    let times =
        vec![read(&before[0], 50), AccessTime { inode: gone, ..read(&before[0], 50) }, read(&before[1], 60)];
    assert_eq!(shard.report(times), Ok(Answer::Done));
    assert_eq!(shard.stat(file), Attr { atime: WallTime(50), ..before[0] });
    assert_eq!(shard.stat(root), Attr { atime: WallTime(60), ..before[1] });
    assert_eq!(shard.report(vec![read(&before[0], 40)]), Ok(Answer::Done));
    assert_eq!(shard.stat(file).atime, WallTime(50), "another client has read it later");
}

#[test]
fn a_report_has_a_limit() {
    let mut shard = Shard::new(StateConfig::default());
    let root = shard.stat(InodeId::ROOT);
    assert_eq!(shard.report(vec![read(&root, 50); ACCESS_TIMES_MAX]), Ok(Answer::Done));
    for count in [0, ACCESS_TIMES_MAX + 1] {
        assert_eq!(shard.report(vec![read(&root, 60); count]), Err(Refusal::Invalid));
    }
}

/// A file is read, setattr then sets its access time back, and only then is the read reported.
fn atime_after_a_late_report() -> i64 {
    let (mut shard, file) = Shard::with_file();
    let late = read(&shard.stat(file), 50);
    shard.set_atime(file, -7);
    assert_eq!(shard.report(vec![late]), Ok(Answer::Done));
    shard.stat(file).atime.0
}

#[test]
fn a_late_report_does_not_overwrite_setattr() {
    assert_eq!(atime_after_a_late_report(), -7);
}

#[test]
fn a_late_report_still_applies_after_a_write() {
    let (mut shard, file) = Shard::with_file();
    let late = read(&shard.stat(file), 50);
    assert!(shard.truncate(file, 9).is_ok());
    assert_eq!(shard.report(vec![late]), Ok(Answer::Done));
    assert_eq!(shard.stat(file).atime, WallTime(50));
}
