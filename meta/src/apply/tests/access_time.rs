//! Access times that clients report, some time after they have read something.

use super::Shard;
use super::data::attr;
use crate::state::StateConfig;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    ACCESS_TIMES_MAX, AccessTime, Answer, Attr, AttrChange, NewTime, Op, Outcome, Refusal,
};
use mooseng_core::plant;
use mooseng_core::time::WallTime;

/// A client that knows these attributes has read the inode at this time.
fn read(known: &Attr, at: i64) -> AccessTime {
    let Attr { inode, version: seen_version, atime: seen_atime, .. } = *known;
    AccessTime { inode, atime: WallTime(at), seen_version, seen_atime }
}

impl Shard {
    fn report(&mut self, times: Vec<AccessTime>) -> Outcome {
        self.ask(90, Op::SetAccessTimes { times })
    }

    fn known(&self, inode: InodeId) -> Attr {
        self.state.attr(inode).unwrap()
    }

    fn set_atime(&mut self, inode: InodeId, to: i64) -> Attr {
        let change = AttrChange { atime: Some(NewTime::At(WallTime(to))), ..AttrChange::default() };
        attr(self.ask(80, Op::SetAttr { inode, change }))
    }
}

#[test]
fn a_read_changes_the_access_time_and_nothing_else() {
    let mut shard = Shard::new(StateConfig::default());
    let (file, root) = (shard.file("f"), InodeId::ROOT);
    let before = [file, root].map(|inode| shard.known(inode));
    let gone = InodeId::from_raw(file.raw() + 5).unwrap();
    let times =
        vec![read(&before[0], 50), AccessTime { inode: gone, ..read(&before[0], 50) }, read(&before[1], 60)];
    assert_eq!(shard.report(times), Ok(Answer::Done));
    assert_eq!(shard.known(file), Attr { atime: WallTime(50), ..before[0] });
    assert_eq!(shard.known(root), Attr { atime: WallTime(60), ..before[1] });
    assert_eq!(shard.report(vec![read(&before[0], 40)]), Ok(Answer::Done));
    assert_eq!(shard.known(file).atime, WallTime(50), "another client has read it later");
}

#[test]
fn a_report_has_a_limit() {
    let mut shard = Shard::new(StateConfig::default());
    let root = shard.known(InodeId::ROOT);
    assert_eq!(shard.report(vec![read(&root, 50); ACCESS_TIMES_MAX]), Ok(Answer::Done));
    for count in [0, ACCESS_TIMES_MAX + 1] {
        assert_eq!(shard.report(vec![read(&root, 60); count]), Err(Refusal::Invalid));
    }
}

/// A file was read, then somebody sets its access time back, and only then the read is reported.
fn atime_after_a_late_report() -> i64 {
    let mut shard = Shard::new(StateConfig::default());
    let file = shard.file("f");
    let late = read(&shard.known(file), 50);
    shard.set_atime(file, -7);
    assert_eq!(shard.report(vec![late]), Ok(Answer::Done));
    shard.known(file).atime.0
}

#[test]
fn a_time_that_was_set_stays() {
    assert_eq!(atime_after_a_late_report(), -7);
    plant::activate(Some("late-access-time-undoes-a-set-one"));
    let undone = atime_after_a_late_report();
    plant::activate(None);
    assert_eq!(undone, 50);
}

#[test]
fn a_file_that_is_written_to_meanwhile_was_read_all_the_same() {
    let mut shard = Shard::new(StateConfig::default());
    let file = shard.file("f");
    let late = read(&shard.known(file), 50);
    assert!(shard.truncate(file, 9).is_ok());
    assert_eq!(shard.report(vec![late]), Ok(Answer::Done));
    assert_eq!(shard.known(file).atime, WallTime(50));
}
