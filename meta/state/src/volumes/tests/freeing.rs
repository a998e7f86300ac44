//! Members whose backlog or disks are full.

use super::*;
use mooseng_volume::{Control, LocalLimits, Settings};

fn unlink(text: &str) -> Op {
    Op::Unlink { parent: root(), name: name(text) }
}

#[test]
fn held_data_refuse_only_writes_and_only_once_others_have_taken_their_place() {
    for truncates in [false, true] {
        let (mut first, mut second, file) = pair(Mode::Convergent, 1);
        first.order(MemberCommand::SetLimits(LocalLimits { cache_bytes_max: None, held_bytes_max: 2 }));
        first.run(&if truncates { truncate(file, 0) } else { unlink("f") }).unwrap();
        assert_eq!(first.state.volume_status(volume()).unwrap().held_bytes, 8);
        let new = first.create(root(), "g", b"new");
        let write = first.commit(new, 3, b"+", CommitTerms::default());
        assert_eq!(first.run(&write), Err(Refusal::NoSpace));
        first.run(&mkdir(root(), "d")).unwrap();
        first.sync(&mut second);
        first.write(new, 3, b"+");
    }
}

#[test]
fn a_full_backlog_takes_only_removals_until_it_is_acknowledged() {
    let (mut first, mut second, file) = pair(Mode::Convergent, 1);
    let settings = Settings { backlog_bytes_max: 1, ..first.member().settings };
    first.order(MemberCommand::Control(Control::Configure(settings)));
    assert_eq!(first.run(&mkdir(root(), "d")), Err(Refusal::NoSpace));
    first.run(&truncate(file, 0)).unwrap();
    assert_eq!(first.run(&truncate(file, 0)), Err(Refusal::NoSpace));
    first.run(&unlink("f")).unwrap();
    first.sync(&mut second);
    first.run(&mkdir(root(), "d")).unwrap();
}
