//! Requests that outlast a cut, a home or the contents of their file.

use super::region::{MOUNT, Region, mkdir, root, volume};
use super::{pair, truncate};
use crate::command::{CommandKind, Plan, Reply};
use crate::volumes::Volume;
use crate::volumes::locks::ENDS_PER_ROUND;
use crate::volumes::records::Table;
use mooseng_core::history::View;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{CommitTerms, Op, Refusal};
use mooseng_net::convert::FailureDomain;
use mooseng_volume::{Epoch, MemberCommand, Mode, Stored, VolumeCommand, VolumeError};
use std::collections::BTreeSet;

fn first_sequence() -> u64 {
    FailureDomain::Volume(volume()).range_start() + 1
}

fn depose(home: &mut Region, successor: &mut Region) {
    let epoch = Epoch { number: 2, home: successor.member().region };
    successor.order(MemberCommand::TakeOver { epoch, removed: BTreeSet::new() });
    home.order(MemberCommand::Follow(epoch));
}

#[test]
fn the_window_of_the_group_moves_past_a_forwarded_request() {
    let (mut home, mut other, _) = pair(Mode::Home, 1);
    let op = mkdir(root(), "d");
    assert_eq!(other.request(MOUNT, first_sequence(), &op, Plan::default()), Reply::Forwarded);
    other.run(&mkdir(InodeId::ROOT, "local")).unwrap();
    other.deliver(&mut home);
    other.pull(&home);
    other.run_as(MOUNT, first_sequence(), &op).unwrap();
    other.apply(CommandKind::CloseSession { session: MOUNT });
    assert_eq!(other.state.sessions.windows_of(MOUNT).count(), 0);
}

#[test]
fn the_first_of_a_refusal_for_space_and_an_execution_is_the_reply() {
    for has_space_at_first in [false, true] {
        let (mut home, mut other, _) = pair(Mode::Home, 1);
        let op = mkdir(root(), "d");
        other.request(MOUNT, first_sequence(), &op, Plan::default());
        let epoch = home.member().promised;
        for has_space in [has_space_at_first, !has_space_at_first] {
            let forwarded = Box::new(other.state.forwarded(volume(), 1).remove(0));
            let stored = has_space.then(Stored::default);
            home.command(VolumeCommand::Execute { epoch, forwarded, stored }).unwrap();
        }
        other.pull(&home);
        let refusal = other.run_as(MOUNT, first_sequence(), &op).err();
        assert_eq!(refusal, (!has_space_at_first).then_some(Refusal::NoSpace));
        assert_eq!(home.run(&op).is_err(), has_space_at_first);
    }
}

#[test]
fn a_resync_keeps_a_cached_reply_only_with_its_change() {
    for is_sent in [false, true] {
        let (mut home, mut other, _) = pair(Mode::Strong, 1);
        let op = mkdir(root(), "d");
        let first = home.request(MOUNT, first_sequence(), &op, Plan::default());
        assert!(matches!(first, Reply::Outcome { outcome: Ok(_), .. }));
        if is_sent {
            other.pull(&home);
        }
        depose(&mut home, &mut other);
        home.load_from(&mut other);
        home.fill_from(&other);
        let expected = if is_sent { first } else { Reply::AnswerGone };
        assert_eq!(home.request(MOUNT, first_sequence(), &op, Plan::default()), expected);
    }
}

#[test]
fn a_deposed_home_forwards_no_data_that_were_buffered_before() {
    let (mut home, mut other, file) = pair(Mode::Strong, 1);
    let terms =
        |region: &Region| CommitTerms { delegated_since: region.state.applied(), ..CommitTerms::default() };
    let buffered = home.commit(file, 0, b"old", terms(&home));
    depose(&mut home, &mut other);
    assert_eq!(home.run(&buffered), Err(Refusal::Conflict));
    let mapped = home.commit(file, 0, b"new", terms(&home));
    assert_eq!(home.request(MOUNT, first_sequence(), &mapped, Plan::default()), Reply::Forwarded);
}

#[test]
fn a_handle_of_replaced_contents_changes_nothing() {
    let (mut first, mut second, inode) = pair(Mode::Convergent, 1);
    let old = second.state.attr(inode).unwrap().replacements;
    second.load_from(&mut first);
    second.fill_from(&first);
    let new = second.state.attr(inode).unwrap().replacements;
    let copy = Op::CopyRange {
        source: inode,
        source_view: View::Live,
        source_offset: 0,
        inode,
        offset: 8,
        length: 1,
    };
    for (op, replacements, refusal) in [
        (truncate(inode, 0), vec![old], Some(Refusal::Stale)),
        (copy.clone(), vec![new, old], Some(Refusal::Stale)),
        (copy, vec![new, new], None),
    ] {
        let reply =
            second.request(MOUNT, second.next_sequence(), &op, Plan { replacements, ..Plan::default() });
        let Reply::Outcome { outcome, .. } = reply else { panic!("{reply:?}") };
        assert_eq!(outcome.err(), refusal);
    }
    assert_eq!(second.read(inode), b"originalo");
}

#[test]
fn the_leader_can_end_a_request_in_the_place_of_its_client() {
    let (mut home, mut other, _) = pair(Mode::Home, 1);
    let op = mkdir(root(), "d");
    other.request(MOUNT, first_sequence(), &op, Plan::default());
    assert!(other.state.first_unclaimed_reply(volume()).is_none());
    other.deliver(&mut home);
    other.pull(&home);
    let reply = other.apply(other.state.first_unclaimed_reply(volume()).unwrap());
    assert!(!other.state.has_outbox(volume().slot()));
    assert_eq!(other.request(MOUNT, first_sequence(), &op, Plan::default()), reply);
}

#[test]
fn ended_sessions_are_forgotten_and_requests_from_their_time_must_be_sent_again() {
    let (mut home, mut other, _) = pair(Mode::Home, 1);
    let region = other.member().region;
    let op = mkdir(root(), "d");
    other.request(MOUNT, first_sequence(), &op, Plan::default());
    let forwarded = Box::new(other.state.forwarded(volume(), 1).remove(0));
    for replica in [&mut home, &mut other] {
        let member = replica.member();
        let time = replica.state.time();
        let mut volume = Volume::new(&mut replica.state, &member, time);
        for number in 0..2 * ENDS_PER_ROUND {
            volume.end_session(region, SessionId(100 + number)).unwrap();
        }
        let kept = volume.view().scan::<u64>(Table::Ended, &[region.get().into()], 0).count();
        assert_eq!(kept as u64, ENDS_PER_ROUND);
    }
    let late =
        VolumeCommand::Execute { epoch: home.member().promised, forwarded, stored: Some(Stored::default()) };
    assert_eq!(home.command(late), Err(VolumeError::Busy));
    other.deliver(&mut home);
    other.pull(&home);
    other.run_as(MOUNT, first_sequence(), &op).unwrap();
}

#[test]
fn a_mapped_page_undoes_no_write_of_the_home() {
    for is_merged_first in [false, true] {
        for (offset, refusal, contents) in [(0, Some(Refusal::Conflict), b"oHiginal"), (4, None, b"oHigPAGE")]
        {
            let (mut home, mut other, file) = pair(Mode::Home, 1);
            let delegated_since = other.state.applied();
            let terms = CommitTerms { delegated_since, has_pages: true, ..CommitTerms::default() };
            let page = other.commit(file, offset, b"PAGE", terms);
            assert_eq!(other.request(MOUNT, first_sequence(), &page, Plan::default()), Reply::Forwarded);
            home.write(file, 1, b"H");
            if is_merged_first {
                home.sync(&mut other);
            }
            other.deliver(&mut home);
            other.pull(&home);
            assert_eq!(other.run_as(MOUNT, first_sequence(), &page).err(), refusal);
            let of_same_lease = other.commit(file, 0, b"PAGE", terms);
            assert_eq!(other.forward(&mut home, &of_same_lease), Err(Refusal::Conflict));
            assert_eq!(home.read(file), contents);
            if is_merged_first {
                depose(&mut home, &mut other);
                let as_home = other.commit(file, 0, b"PAGE", terms);
                assert_eq!(other.run(&as_home), Err(Refusal::Conflict));
                continue;
            }

            let terms = CommitTerms { delegated_since: other.state.applied(), ..terms };
            let of_next_lease = other.commit(file, 0, b"PAGE", terms);
            other.forward(&mut home, &of_next_lease).unwrap();
            assert!(!other.state.view(volume()).has(Table::MissedWrites, &[]));
        }
    }
}

#[test]
fn buffered_data_follow_a_write_of_the_home_but_later_pages_do_not() {
    let (mut home, mut other, file) = pair(Mode::Home, 1);
    let terms = CommitTerms { delegated_since: other.state.applied(), ..CommitTerms::default() };
    let buffered = other.commit(file, 0, b"DATA", terms);
    assert_eq!(other.request(MOUNT, first_sequence(), &buffered, Plan::default()), Reply::Forwarded);
    home.write(file, 3, b"HH");
    home.sync(&mut other);
    other.deliver(&mut home);
    other.pull(&home);
    other.run_as(MOUNT, first_sequence(), &buffered).unwrap();
    let page = other.commit(file, 4, b"PAGE", CommitTerms { has_pages: true, ..terms });
    assert_eq!(other.forward(&mut home, &page), Err(Refusal::Conflict));
    assert_eq!(home.read(file), b"DATAHnal");
}
