//! Tests of the cache table.

mod names;
mod owner;
mod write_behind;

use super::cached_inode::ATTR_AGE_MAX;
use super::*;
use crate::Answered;
use mooseng_core::class::FileClass;
use mooseng_core::id::{GroupId, IdKind, InodeId, Slot};
use mooseng_core::namespace::{
    Access, AccessTime, Answer, Attr, AttrChange, Caller, DirEntry, DirPage, FileKind, Name, Op, Outcome,
    Query, Refusal, RenameMode, Target, XattrMode, XattrName,
};
use mooseng_core::time::{Instant, WallTime};
use std::collections::BTreeSet;
use std::time::Duration;

const EPOCH: u64 = 7;
const LEASE: Duration = Duration::from_secs(5);
const OWNER: u32 = 1_000;

fn at(ms: u64) -> Instant {
    Instant::from_nanos(1_000_000 * ms)
}

fn directory(counter: u64) -> InodeId {
    InodeId::new(0, IdKind::Directory, Slot::default(), counter).unwrap()
}

pub(crate) fn file(counter: u64) -> InodeId {
    InodeId::new(0, IdKind::File, Slot::default(), counter).unwrap()
}

fn name(name: &'static str) -> Name {
    Name::new(name).unwrap()
}

pub(crate) fn attr(inode: InodeId) -> Attr {
    let time = WallTime(5);
    let kind = if inode.kind() == IdKind::Directory { FileKind::Directory } else { FileKind::Regular };
    Attr {
        inode,
        kind,
        mode: 0o750,
        links: 1,
        uid: OWNER,
        gid: OWNER,
        size: 0,
        atime: time,
        mtime: time,
        ctime: time,
        version: 1,
        class: FileClass::default(),
        blocks: 0,
        rdev: 0,
        flags: Default::default(),
        acls: Default::default(),
        may_have_xattrs: true,
        replacements: 0,
    }
}

/// The epoch and the acknowledged recall number of the next poll.
fn poll_state(table: &CacheTable) -> (u64, u64) {
    let poll = table.poll(at(0));
    (poll.epoch, poll.acknowledged)
}

fn user(uid: u32) -> Caller {
    Caller { uid, gid: uid, groups: Vec::new() }
}

fn answered(outcome: Outcome, index: u64) -> Answered {
    Answered { outcome, group: GroupId::ROOT, index, cached: false }
}

fn granted(inodes: &[InodeId]) -> Granted {
    Granted { epoch: EPOCH, inodes: inodes.to_vec(), ..Granted::default() }
}

fn recalls(number: u64, inodes: &[InodeId]) -> PollReply {
    PollReply { epoch: EPOCH, claims_granted: false, number, inodes: inodes.to_vec(), lease: LEASE }
}

fn lookup(parent: InodeId, text: &'static str) -> Query {
    Query::Lookup { parent, name: name(text) }
}

/// A table whose leases start at time 0.
fn fresh() -> CacheTable {
    let mut table = CacheTable::new(GroupId::ROOT, CacheConfig::default());
    assert_eq!(poll_state(&table), (0, 0));
    assert_eq!(table.on_poll(at(0), at(0), 0, &recalls(3, &[])), Invalidation::Everything);
    assert_eq!(poll_state(&table), (EPOCH, 3));
    table
}

/// Caches an immediate reply to a query by root.
fn insert(table: &mut CacheTable, query: &Query, outcome: Outcome, leased: &[InodeId]) {
    let ticket = table.begin_query();
    table.insert(ticket, &Caller::ROOT, query, &answered(outcome, 10), &granted(leased));
}

fn cached_for(table: &mut CacheTable, caller: &Caller, query: &Query) -> Option<Outcome> {
    table.answer(caller, query, at(1_000)).map(|answered| answered.outcome)
}

fn cached(table: &mut CacheTable, query: &Query) -> Option<Outcome> {
    cached_for(table, &Caller::ROOT, query)
}

fn cached_attr(table: &mut CacheTable, inode: InodeId) -> Option<Outcome> {
    cached(table, &Query::GetAttr { inode })
}

fn found(inode: InodeId) -> Outcome {
    Ok(Answer::Attr(attr(inode)))
}

/// Delivers recall number 4.
fn recall(table: &mut CacheTable, ms: u64, inodes: &[InodeId]) -> Invalidation {
    table.on_poll(at(ms), at(ms), EPOCH, &recalls(4, inodes))
}

/// Caches a directory with one file and one negative entry.
fn with_a_file() -> (CacheTable, InodeId, InodeId) {
    let (mut table, parent, child) = (fresh(), directory(5), file(6));
    insert(&mut table, &Query::GetAttr { inode: parent }, found(parent), &[parent]);
    insert(&mut table, &lookup(parent, "a"), found(child), &[parent, child]);
    insert(&mut table, &lookup(parent, "none"), Err(Refusal::NotFound), &[parent]);
    (table, parent, child)
}

#[test]
fn replies_are_cached_until_the_leases_expire() {
    let (mut table, parent, child) = with_a_file();
    let answer = table.answer(&Caller::ROOT, &lookup(parent, "a"), at(1)).unwrap();
    assert_eq!(answer, Answered { outcome: found(child), group: GroupId::ROOT, index: 10, cached: true });
    assert_eq!(cached(&mut table, &lookup(parent, "none")), Some(Err(Refusal::NotFound)));
    assert_eq!(cached(&mut table, &lookup(parent, "other")), None);
    // Each clock may drift by 1%.
    assert!(table.answer(&Caller::ROOT, &Query::GetAttr { inode: child }, at(4_899)).is_some());
    assert!(table.answer(&Caller::ROOT, &Query::GetAttr { inode: child }, at(4_900)).is_none());
    table.on_poll(at(3_000), at(3_000), EPOCH, &recalls(3, &[]));
    assert!(table.answer(&Caller::ROOT, &Query::GetAttr { inode: child }, at(7_899)).is_some(), "renewed");
    assert_eq!(table.attr_ttl(&attr(child), at(7_800)), Duration::from_millis(100));
    assert_eq!(table.attr_ttl(&Attr { size: 1, ..attr(child) }, at(7_800)), Duration::ZERO);
    assert_eq!(table.entry_ttl(parent, &name("a"), Some(child), at(7_800)), Duration::from_millis(100));
    assert_eq!(table.entry_ttl(parent, &name("none"), None, at(7_800)), Duration::from_millis(100));
    assert_eq!(table.entry_ttl(parent, &name("a"), None, at(7_800)), Duration::ZERO);
}

/// No lease is recalled when another client reads something.
#[test]
fn old_attributes_are_fetched_again() {
    let (mut table, parent, child) = with_a_file();
    let later = Instant::ZERO + ATTR_AGE_MAX;
    let mut hits = |query: &Query, now: Instant| {
        table.on_poll(now, now, EPOCH, &recalls(3, &[]));
        table.answer(&Caller::ROOT, query, now).is_some()
    };
    for query in [Query::GetAttr { inode: child }, lookup(parent, "a")] {
        assert!(hits(&query, later - Duration::from_secs(1)));
        assert!(!hits(&query, later), "{query:?}");
    }
    assert!(hits(&Query::Access { inode: child, access: Access::READ }, later), "permissions are leased");
    insert(&mut table, &Query::GetAttr { inode: child }, found(child), &[child]);
    assert!(table.answer(&Caller::ROOT, &Query::GetAttr { inode: child }, later).is_some());
}

#[test]
fn local_reads_update_the_cached_access_time() {
    let (mut table, _, child) = with_a_file();
    let read = Attr { atime: WallTime(9), ..attr(child) };
    assert!(table.attr_ttl(&read, at(1_000)) > Duration::ZERO, "the service does not know yet");
    let (seen_version, seen_atime) = (attr(child).version, attr(child).atime);
    table.update_atimes(&[AccessTime { inode: child, atime: read.atime, seen_version, seen_atime }]);
    let shown = cached_attr(&mut table, child);
    assert_eq!(shown, Some(Ok(Answer::Attr(read))));
}

#[test]
fn a_reply_without_a_lease_is_not_cached() {
    let (parent, child) = (directory(5), file(6));
    let mut table = fresh();
    insert(&mut table, &lookup(parent, "a"), found(child), &[child]);
    assert_eq!(cached(&mut table, &lookup(parent, "a")), None);
    assert!(cached_attr(&mut table, child).is_some());
    let ticket = table.begin_query();
    let foreign = Granted { epoch: EPOCH + 1, ..granted(&[parent]) };
    let reply = answered(found(parent), 10);
    table.insert(ticket, &Caller::ROOT, &Query::GetAttr { inode: parent }, &reply, &foreign);
    assert_eq!(cached_attr(&mut table, parent), None, "another epoch");
    let mut without = CacheTable::new(GroupId::ROOT, CacheConfig::default());
    insert(&mut without, &Query::GetAttr { inode: child }, found(child), &[child]);
    assert_eq!(cached_for(&mut without, &Caller::ROOT, &Query::GetAttr { inode: child }), None, "no epoch");
}

#[test]
fn a_recall_drops_the_inode_before_it_is_acknowledged() {
    let (mut table, parent, child) = with_a_file();
    assert_eq!(recall(&mut table, 10, &[parent]), Invalidation::Inodes(vec![parent]));
    assert_eq!(poll_state(&table), (EPOCH, 3), "not acknowledged yet");
    assert_eq!(cached(&mut table, &lookup(parent, "a")), None);
    assert!(cached_attr(&mut table, child).is_some());
    table.acknowledge(EPOCH, 4);
    table.acknowledge(EPOCH - 1, 9);
    assert_eq!(poll_state(&table), (EPOCH, 4));
}

#[test]
fn a_reply_that_raced_with_a_recall_is_not_cached() {
    let (mut table, parent, child) = with_a_file();
    let before = table.begin_query();
    recall(&mut table, 10, &[parent]);
    let after = table.begin_query();
    let known = answered(found(child), 12);
    let both = granted(&[parent, child]);
    table.insert(before, &Caller::ROOT, &lookup(parent, "a"), &known, &both);
    assert_eq!(cached(&mut table, &lookup(parent, "a")), None);
    table.insert(after, &Caller::ROOT, &lookup(parent, "a"), &known, &both);
    assert_eq!(cached(&mut table, &lookup(parent, "a")), Some(known.outcome));
}

#[test]
fn a_new_epoch_or_a_reset_clears_the_cache() {
    let (mut table, _, child) = with_a_file();
    let ticket = table.begin_query();
    let renewed = PollReply { epoch: EPOCH + 1, ..recalls(1, &[]) };
    assert_eq!(table.on_poll(at(10), at(10), EPOCH, &renewed), Invalidation::AllBut(BTreeSet::new()));
    assert_eq!(poll_state(&table), (EPOCH + 1, 1));
    assert_eq!(cached_attr(&mut table, child), None);
    let reply = answered(found(child), 12);
    let leased = Granted { epoch: EPOCH + 1, ..granted(&[child]) };
    let query = Query::GetAttr { inode: child };
    table.insert(ticket, &Caller::ROOT, &query, &reply, &leased);
    assert_eq!(cached(&mut table, &query), None, "sent before the new epoch");
    let ticket = table.begin_query();
    table.insert(ticket, &Caller::ROOT, &query, &reply, &leased);
    assert!(cached(&mut table, &query).is_some());
    assert_eq!(table.reset(), Invalidation::Everything);
    assert_eq!((poll_state(&table).0, cached(&mut table, &query)), (0, None));
    // The reply to a poll from before the reset is ignored.
    table.on_poll(at(20), at(20), EPOCH + 1, &renewed);
    assert_eq!(poll_state(&table).0, 0);
}

/// The log index at which files are opened here.
const DELEGATED_AT: u64 = 12;

/// Opens the file with a delegation.
fn delegate(table: &mut CacheTable, inode: InodeId) {
    delegate_at(table, inode, DELEGATED_AT);
}

fn delegate_at(table: &mut CacheTable, inode: InodeId, index: u64) {
    let ticket = table.begin_query();
    let reply = answered(found(inode), index);
    let delegated = Granted { delegation: Some(true), ..granted(&[inode]) };
    let open = Query::Access { inode, access: Access::READ };
    table.insert(ticket, &Caller::ROOT, &open, &reply, &delegated);
}

/// Claims a delegation from a new leader, which replies at `answered_at`. Returns whether the delegation
/// survives, and whether the lease generation is unchanged.
fn claimed(claims_granted: bool, answered_at: u64) -> (bool, bool) {
    let (mut table, _, child) = with_a_file();
    delegate(&mut table, child);
    let lease_generation = table.lease_generation(at(9));
    let renewed = PollReply { epoch: EPOCH + 1, ..recalls(0, &[]) };
    // The old leases last until 4,900.
    assert_eq!(table.on_poll(at(3_000), at(3_010), EPOCH, &renewed), Invalidation::AllBut([child].into()));
    assert_eq!(table.poll(at(4_000)).claims, Some([(child, DELEGATED_AT)].into()));
    assert_eq!(table.poll(at(4_900)).claims, None);
    assert_eq!([4_899, 4_900].map(|now| table.delegated_at(child, at(now))), [Some(DELEGATED_AT), None]);
    let answer = PollReply { epoch: EPOCH + 1, claims_granted, ..recalls(0, &[]) };
    let dropped = table.on_poll(at(4_000), at(answered_at), EPOCH + 1, &answer);
    let kept = table.delegated_at(child, at(5_000)).is_some();
    assert_eq!(dropped, Invalidation::Inodes(if kept { vec![] } else { vec![child] }));
    (kept, table.lease_generation(at(5_000)) == lease_generation)
}

/// The leader changes twice during the write-back after a recall.
#[test]
fn a_recalled_delegation_is_claimed_until_its_data_are_stored() {
    let (mut table, _, child) = with_a_file();
    delegate(&mut table, child);
    recall(&mut table, 20, &[child]);
    assert_eq!(table.delegated_at(child, at(30)), None);
    for leader in 1..3 {
        let renewed = PollReply { epoch: EPOCH + leader, ..recalls(0, &[]) };
        table.on_poll(at(30 * leader), at(30 * leader), EPOCH + leader - 1, &renewed);
        let claims = table.poll(at(100)).claims;
        assert_eq!(claims, Some([(child, DELEGATED_AT)].into()), "leader {leader}");
        let granted = PollReply { epoch: EPOCH + leader, claims_granted: true, ..recalls(0, &[]) };
        table.on_poll(at(40 * leader), at(40 * leader), EPOCH + leader, &granted);
    }
    table.returned(EPOCH + 2, child);
    let renewed = PollReply { epoch: EPOCH + 3, ..recalls(0, &[]) };
    table.on_poll(at(200), at(200), EPOCH + 2, &renewed);
    assert_eq!(table.poll(at(210)).claims.map(|claims| claims.len()), Some(0));
}

#[test]
fn a_delegation_keeps_the_index_of_the_first_open() {
    let (mut table, _, child) = with_a_file();
    for (index, delegated_at) in [(20, 20), (30, 20)] {
        delegate_at(&mut table, child, index);
        assert_eq!(table.delegated_at(child, at(10)), Some(delegated_at));
    }
    recall(&mut table, 20, &[child]);
    table.returned(EPOCH, child);
    delegate_at(&mut table, child, 40);
    assert_eq!(table.delegated_at(child, at(30)), Some(40), "another client may have changed it in between");
}

/// A delegation is recalled at 20 and never written back. The leader changes at `now`. Returns the claimed
/// log index.
fn claimed_after_a_recall(now: u64) -> Option<u64> {
    let (mut table, _, child) = with_a_file();
    delegate(&mut table, child);
    recall(&mut table, 20, &[child]);
    table.on_poll(at(now - 10), at(now - 10), EPOCH, &recalls(4, &[child]));
    let renewed = PollReply { epoch: EPOCH + 1, ..recalls(0, &[]) };
    table.on_poll(at(now), at(now), EPOCH, &renewed);
    table.poll(at(now)).claims.unwrap().get(&child).copied()
}

#[test]
fn a_lease_returned_by_timeout_is_not_claimed() {
    assert_eq!(claimed_after_a_recall(10_019), Some(DELEGATED_AT));
    assert_eq!(claimed_after_a_recall(10_020), None, "another client may have changed the file");
}

/// The leader changes twice. The first new leader refuses the claims and lets another client change the file.
#[test]
fn refused_claims_prove_nothing_to_the_next_leader() {
    let (mut table, _, child) = with_a_file();
    delegate(&mut table, child);
    let reply_from = |leader: u64| PollReply { epoch: EPOCH + leader, ..recalls(0, &[]) };
    table.on_poll(at(20), at(20), EPOCH, &reply_from(1));
    assert_eq!(table.on_poll(at(30), at(30), EPOCH + 1, &reply_from(1)), Invalidation::Inodes(vec![child]));
    table.on_poll(at(40), at(40), EPOCH + 1, &reply_from(2));
    assert_eq!(table.poll(at(50)).claims, Some([(child, u64::MAX)].into()));
}

#[test]
fn a_lease_is_kept_while_its_write_back_moves() {
    let (mut table, _, child) = with_a_file();
    delegate(&mut table, child);
    recall(&mut table, 0, &[child]);
    for (stored_at, returned_at) in [(60_000, 70_000), (305_000, 310_000)] {
        table.stored_at = Some(at(stored_at));
        assert!(table.poll(at(stored_at)).is_storing && table.poll(at(returned_at - 1)).returned.is_empty());
        assert_eq!(table.poll(at(returned_at)).returned, [child]);
    }
}

#[test]
fn leases_are_returned_individually_or_by_timeout() {
    let (mut table, parent, child) = with_a_file();
    delegate(&mut table, child);
    recall(&mut table, 20, &[parent, child]);
    let returned = |table: &CacheTable, now| (table.poll(at(now)).received, table.poll(at(now)).returned);
    assert_eq!(returned(&table, 30), (4, vec![]));
    table.returned(EPOCH, parent);
    assert_eq!(returned(&table, 30), (4, vec![parent]));
    // The leader has received the return and repeats the remaining recall.
    recall(&mut table, 40, &[child]);
    assert_eq!(returned(&table, 10_019), (4, vec![]));
    assert_eq!(
        returned(&table, 10_020),
        (4, vec![child]),
        "others wait no longer for data that cannot be stored"
    );
}

#[test]
fn lease_expiry_is_reported_once() {
    let mut table = fresh();
    assert!(!table.take_expiry(at(4_899)));
    assert!(table.take_expiry(at(4_901)) && !table.take_expiry(at(9_000)));
    table.on_poll(at(5_000), at(5_000), EPOCH, &recalls(0, &[]));
    assert!(!table.take_expiry(at(9_000)) && table.take_expiry(at(9_901)));
}

#[test]
fn delegations_are_claimed_from_another_leader() {
    assert_eq!(claimed(true, 4_010), (true, true));
    assert_eq!(claimed(false, 4_010), (false, false));
    assert_eq!(claimed(true, 4_900), (false, false), "another client may hold the lease by now");
}

#[test]
fn cache_hits_check_the_callers_permissions() {
    let (mut table, parent, child) = with_a_file();
    let (owner, other_user) = (user(OWNER), user(7));
    assert!(cached_for(&mut table, &owner, &lookup(parent, "a")).unwrap().is_ok());
    assert_eq!(cached_for(&mut table, &other_user, &lookup(parent, "a")), Some(Err(Refusal::AccessDenied)));
    assert_eq!(
        cached_for(&mut table, &other_user, &lookup(parent, "none")),
        Some(Err(Refusal::AccessDenied))
    );
    let read = Query::Access { inode: child, access: Access::READ };
    assert_eq!(cached_for(&mut table, &other_user, &read), Some(Err(Refusal::AccessDenied)));
    assert_eq!(cached_for(&mut table, &owner, &read), Some(found(child)));
    let page = Query::ReadDir { directory: parent, cookie: 0, limit: 10 };
    insert(&mut table, &page, Ok(Answer::Entries { entries: DirPage::default(), end: true }), &[parent]);
    assert_eq!(cached_for(&mut table, &other_user, &page), Some(Err(Refusal::AccessDenied)));
    // The directory's permissions are not cached, so only root gets a hit.
    let unknown = directory(50);
    insert(&mut table, &lookup(unknown, "a"), found(child), &[unknown]);
    assert_eq!(cached_for(&mut table, &owner, &lookup(unknown, "a")), None);
    assert!(cached(&mut table, &lookup(unknown, "a")).is_some());
}

fn entries(cookies: std::ops::Range<u64>) -> DirPage {
    let entry = |cookie: u64| DirEntry {
        cookie,
        name: Name::new(cookie.to_string()).unwrap(),
        inode: file(cookie),
        kind: FileKind::Regular,
    };
    cookies.map(entry).collect()
}

#[test]
fn listings_are_cached_by_page_and_serve_negative_lookups_when_complete() {
    let (mut table, parent) = (fresh(), directory(5));
    let page = |cookie, limit| Query::ReadDir { directory: parent, cookie, limit };
    let listed = |range, end| Ok(Answer::Entries { entries: entries(range), end });
    insert(&mut table, &page(0, 3), listed(1..4, false), &[parent]);
    insert(&mut table, &page(6, 3), listed(7..9, true), &[parent]);
    assert_eq!(cached(&mut table, &page(0, 9)), Some(listed(1..4, false)));
    assert_eq!(cached(&mut table, &page(1, 1)), Some(listed(2..3, false)));
    assert_eq!(cached(&mut table, &page(3, 9)), None, "a gap");
    assert_eq!(cached(&mut table, &lookup(parent, "no")), None);
    insert(&mut table, &page(3, 3), listed(4..7, false), &[parent]);
    insert(&mut table, &page(6, 3), listed(7..9, true), &[parent]);
    assert_eq!(cached(&mut table, &page(2, 99)), Some(listed(3..9, true)));
    assert_eq!(cached(&mut table, &page(8, 99)), Some(listed(0..0, true)));
    assert_eq!(cached(&mut table, &lookup(parent, "no")), Some(Err(Refusal::NotFound)));
    assert_eq!(cached(&mut table, &lookup(parent, "4")), None, "its attributes are not known");
    let child = Query::GetAttr { inode: file(4) };
    insert(&mut table, &child, found(file(4)), &[file(4)]);
    assert!(cached(&mut table, &lookup(parent, "4")).is_some());
}

#[test]
fn a_local_change_invalidates_only_affected_entries() {
    let (mut table, parent, child) = with_a_file();
    insert(&mut table, &lookup(parent, "b"), found(file(9)), &[parent, file(9)]);
    let op = Op::Unlink { parent, name: name("a"), expected: None };
    let changing = table.begin(&op);
    assert_eq!((changing.epoch, &changing.touched[..]), (EPOCH, &[child, parent][..]));
    for query in [lookup(parent, "a"), Query::GetAttr { inode: parent }, Query::GetAttr { inode: child }] {
        assert_eq!(cached(&mut table, &query), None, "{query:?} may change");
    }
    let owner = user(OWNER);
    assert!(
        cached_for(&mut table, &owner, &lookup(parent, "b")).is_some(),
        "it stays, and so do permissions"
    );
    table.finish_change(changing, &op, &answered(Ok(Answer::Done), 20), &granted(&[]));
    assert_eq!(cached_for(&mut table, &owner, &lookup(parent, "a")), Some(Err(Refusal::NotFound)));
    assert_eq!(cached_attr(&mut table, parent), None);
    let known = table.answer(&owner, &lookup(parent, "b"), at(1)).unwrap();
    assert_eq!(known.index, 20, "still valid at the index of the change");
}

/// A directory's cached attributes after a change whose reply piggybacks them. `recalled`: a recall races
/// with the reply.
fn piggybacked_attr(recalled: bool) -> Option<Outcome> {
    let (mut table, parent, _) = with_a_file();
    let op = Op::Unlink { parent, name: name("a"), expected: None };
    let changing = table.begin(&op);
    if recalled {
        recall(&mut table, 10, &[parent]);
    }
    let now = Granted { attrs: vec![Attr { version: 7, ..attr(parent) }], ..granted(&[parent]) };
    table.finish_change(changing, &op, &answered(Ok(Answer::Done), 20), &now);
    cached_attr(&mut table, parent)
}

#[test]
fn attributes_piggybacked_on_a_change_are_cached_if_leased() {
    let now = Attr { version: 7, ..attr(directory(5)) };
    assert_eq!(piggybacked_attr(false), Some(Ok(Answer::Attr(now))));
    assert_eq!(piggybacked_attr(true), None, "the lease may be the one that was recalled");
}

#[test]
fn attributes_piggybacked_on_a_listing_are_cached_if_leased() {
    let (mut table, parent, _) = with_a_file();
    let [still, recalled, unleased] = [21, 22, 23].map(file);
    let page = Query::ReadDir { directory: parent, cookie: 0, limit: 10 };
    let ticket = table.begin_query();
    recall(&mut table, 10, &[recalled]);
    let all = Granted {
        attrs: [still, recalled, unleased].map(attr).to_vec(),
        ..granted(&[parent, still, recalled])
    };
    let entries = Ok(Answer::Entries { entries: DirPage::default(), end: true });
    table.insert(ticket, &Caller::ROOT, &page, &answered(entries, 10), &all);
    let known = [still, recalled, unleased].map(|inode| cached_attr(&mut table, inode).is_some());
    assert_eq!(known, [true, false, false]);
}

#[test]
fn a_reply_that_raced_with_a_local_change_is_not_cached() {
    let (mut table, parent, child) = with_a_file();
    let op = Op::SetAttr { inode: child, change: AttrChange { mode: Some(0o600), ..AttrChange::default() } };
    let query = Query::GetAttr { inode: child };
    let (old, new) = (attr(child), Attr { mode: 0o600, version: 2, ..attr(child) });
    let before = table.begin_query();
    let changing = table.begin(&op);
    let meanwhile = table.begin_query();
    let old = answered(Ok(Answer::Attr(old)), 12);
    table.insert(before, &Caller::ROOT, &query, &old, &granted(&[child]));
    assert_eq!(cached(&mut table, &query), None, "the reply arrived during the change");
    table.finish_change(changing, &op, &answered(Ok(Answer::Attr(new)), 13), &granted(&[]));
    assert_eq!(cached(&mut table, &query), Some(Ok(Answer::Attr(new))), "the lease stayed");
    table.insert(meanwhile, &Caller::ROOT, &query, &old, &granted(&[child]));
    assert_eq!(cached(&mut table, &query), Some(Ok(Answer::Attr(new))), "sent during the change");
    assert!(cached(&mut table, &lookup(parent, "none")).is_some());
}

#[test]
fn an_inode_recalled_during_a_change_is_not_cached() {
    let (mut table, parent, child) = with_a_file();
    let op = Op::Create { parent, name: name("new"), mode: 0o600, umasked: 0, uid: 0, gid: 0 };
    let changing = table.begin(&op);
    recall(&mut table, 10, &[parent]);
    let created = file(20);
    let outcome = found(created);
    table.finish_change(changing, &op, &answered(outcome.clone(), 20), &granted(&[parent, created]));
    assert_eq!(cached(&mut table, &lookup(parent, "new")), None);
    assert_eq!(cached_attr(&mut table, created), Some(outcome));
    assert!(cached_attr(&mut table, child).is_some());
}

#[test]
fn replies_to_concurrent_changes_are_not_cached() {
    let (mut table, parent, _) = with_a_file();
    let make = Op::Create { parent, name: name("new"), mode: 0o600, umasked: 0, uid: 0, gid: 0 };
    let remove = Op::Unlink { parent, name: name("new"), expected: None };
    let (making, removing) = (table.begin(&make), table.begin(&remove));
    let created = answered(found(file(20)), 20);
    table.finish_change(removing, &remove, &answered(Ok(Answer::Done), 21), &granted(&[]));
    table.finish_change(making, &make, &created, &granted(&[parent]));
    assert_eq!(cached(&mut table, &lookup(parent, "new")), None);
    assert!(cached(&mut table, &lookup(parent, "none")).is_some(), "other names stay cached");
}

#[test]
fn a_new_inode_is_fully_cached() {
    let (mut table, parent, _) = with_a_file();
    let created = directory(30);
    let op = Op::Mkdir { parent, name: name("d"), mode: 0o700, umasked: 0, uid: 0, gid: 0 };
    let changing = table.begin(&op);
    table.finish_change(changing, &op, &answered(found(created), 20), &granted(&[created]));
    assert_eq!(cached(&mut table, &lookup(parent, "d")), Some(found(created)));
    assert_eq!(cached(&mut table, &lookup(created, "x")), Some(Err(Refusal::NotFound)));
    let page = Query::ReadDir { directory: created, cookie: 0, limit: 5 };
    assert_eq!(
        cached(&mut table, &page),
        Some(Ok(Answer::Entries { entries: DirPage::default(), end: true }))
    );
    let parent_of = Query::Parent { directory: created };
    assert_eq!(cached(&mut table, &parent_of), Some(Ok(Answer::Parent(parent))));
    let names = Query::ListXattr { inode: created };
    assert_eq!(cached_for(&mut table, &user(9), &names), Some(Ok(Answer::XattrNames(vec![]))));
    // Negative lookups still hit while entries are created in it.
    let op =
        Op::Symlink { parent: created, name: name("l"), target: Target::new("a").unwrap(), uid: 0, gid: 0 };
    let changing = table.begin(&op);
    assert_eq!(cached(&mut table, &lookup(created, "l")), None);
    assert_eq!(cached(&mut table, &lookup(created, "x")), Some(Err(Refusal::NotFound)));
    table.finish_change(changing, &op, &answered(found(file(31)), 21), &granted(&[file(31)]));
    assert_eq!(cached(&mut table, &page), None, "the listing has changed");
    let read_link = Query::ReadLink { inode: file(31) };
    assert_eq!(cached(&mut table, &read_link), Some(Ok(Answer::Target(Target::new("a").unwrap()))));
}

#[test]
fn a_parent_is_cached_until_the_directory_may_have_moved() {
    let (mut table, parent, _) = with_a_file();
    let [known, queried] = [40, 41].map(directory);
    let parent_of = |table: &mut CacheTable, caller: &Caller, directory| {
        cached_for(table, caller, &Query::Parent { directory })
    };
    insert(&mut table, &lookup(parent, "found"), found(known), &[parent, known]);
    assert_eq!(parent_of(&mut table, &Caller::ROOT, known), Some(Ok(Answer::Parent(parent))));
    assert_eq!(parent_of(&mut table, &user(7), known), Some(Err(Refusal::AccessDenied)));
    insert(&mut table, &lookup(parent, "asked"), found(queried), &[parent]);
    assert_eq!(parent_of(&mut table, &Caller::ROOT, queried), None, "it came without a lease");
    insert(&mut table, &Query::Parent { directory: queried }, Ok(Answer::Parent(parent)), &[queried]);
    assert_eq!(parent_of(&mut table, &Caller::ROOT, queried), Some(Ok(Answer::Parent(parent))));
    recall(&mut table, 10, &[known]);
    assert_eq!(parent_of(&mut table, &Caller::ROOT, known), None, "another client may move it");
    table.begin(&Op::Rename {
        source_parent: parent,
        source_name: name("asked"),
        target_parent: directory(50),
        target_name: name("moved"),
        mode: RenameMode::Replace,
        expected: None,
    });
    assert_eq!(parent_of(&mut table, &Caller::ROOT, queried), None, "this client moves it");
}

#[test]
fn a_rename_invalidates_both_names() {
    let (mut table, parent, child) = with_a_file();
    insert(&mut table, &lookup(parent, "b"), found(file(9)), &[parent, file(9)]);
    let op = Op::Rename {
        source_parent: parent,
        source_name: name("a"),
        target_parent: parent,
        target_name: name("b"),
        mode: RenameMode::Replace,
        expected: None,
    };
    let changing = table.begin(&op);
    assert_eq!(changing.touched, [child, file(9), parent]);
    table.finish_change(changing, &op, &answered(Ok(Answer::Done), 20), &granted(&[]));
    for query in [lookup(parent, "a"), lookup(parent, "b"), Query::GetAttr { inode: child }] {
        assert_eq!(cached(&mut table, &query), None, "{query:?}");
    }
    assert!(cached(&mut table, &lookup(parent, "none")).is_some());
}

#[test]
fn an_abandoned_change_ends_the_epoch() {
    let (mut table, parent, child) = with_a_file();
    let op = Op::Unlink { parent, name: name("a"), expected: None };
    let changing = table.begin(&op);
    table.not_sent(changing);
    assert_eq!(poll_state(&table).0, EPOCH, "nothing was sent");
    let changing = table.begin(&Op::GrantSlices { inode: child, count: 1 });
    assert_eq!(table.abandon_change(changing), Invalidation::Inodes(vec![]), "it changes nothing");
    let changing = table.begin(&op);
    assert_eq!(table.abandon_change(changing), Invalidation::Everything);
    assert_eq!((poll_state(&table).0, cached(&mut table, &lookup(parent, "none"))), (0, None));
}

#[test]
fn xattr_values_and_name_lists_are_cached() {
    let (mut table, _, child) = with_a_file();
    let xattr = |text: &'static str| XattrName::new(text).unwrap();
    let get = |text| Query::GetXattr { inode: child, name: xattr(text) };
    insert(&mut table, &get("user.a"), Ok(Answer::Value("one".into())), &[child]);
    insert(&mut table, &get("user.b"), Err(Refusal::NoAttribute), &[child]);
    assert_eq!(cached(&mut table, &get("user.a")), Some(Ok(Answer::Value("one".into()))));
    assert_eq!(cached_for(&mut table, &user(7), &get("user.a")), Some(Err(Refusal::AccessDenied)));
    assert_eq!(cached(&mut table, &get("user.b")), Some(Err(Refusal::NoAttribute)));
    assert_eq!(cached(&mut table, &get("user.c")), None);
    let names = vec![xattr("trusted.t"), xattr("user.a")];
    let list = Query::ListXattr { inode: child };
    insert(&mut table, &list, Ok(Answer::XattrNames(names.clone())), &[child]);
    assert_eq!(cached(&mut table, &get("user.c")), Some(Err(Refusal::NoAttribute)));
    assert_eq!(cached(&mut table, &list), Some(Ok(Answer::XattrNames(names))));
    let shown = vec![xattr("user.a")];
    assert_eq!(cached_for(&mut table, &user(OWNER), &list), Some(Ok(Answer::XattrNames(shown))));
    // A negative reply to a non-root caller proves nothing about a trusted attribute.
    let ticket = table.begin_query();
    let none = answered(Err(Refusal::NoAttribute), 10);
    table.insert(ticket, &user(OWNER), &get("trusted.t"), &none, &granted(&[child]));
    assert_eq!(cached(&mut table, &get("trusted.t")), None, "the attribute exists");
    let op = Op::SetXattr { inode: child, name: xattr("user.a"), value: "two".into(), mode: XattrMode::Set };
    let changing = table.begin(&op);
    table.finish_change(changing, &op, &answered(Ok(Answer::Done), 20), &granted(&[]));
    assert_eq!(cached(&mut table, &get("user.a")), None);
}

#[test]
fn a_full_cache_evicts_the_oldest_unused_inode() {
    let config = CacheConfig { bytes_max: 1_200 };
    let mut table = CacheTable::new(GroupId::ROOT, config);
    table.on_poll(at(0), at(0), 0, &recalls(0, &[]));
    let query = |counter| Query::GetAttr { inode: file(counter) };
    let put = |table: &mut CacheTable, counter| {
        insert(table, &query(counter), found(file(counter)), &[file(counter)]);
    };
    (1..4).for_each(|counter| put(&mut table, counter));
    assert!(cached(&mut table, &query(1)).is_some());
    put(&mut table, 4);
    let kept: Vec<bool> = (1..5).map(|counter| cached(&mut table, &query(counter)).is_some()).collect();
    assert_eq!(kept, [true, false, true, true]);
    assert_eq!(table.offer_unused(), [file(2)]);
    assert_eq!(table.offer_unused(), [file(2)], "the poll may be lost");
    recall(&mut table, 1, &[file(2)]);
    assert_eq!(table.entries(), 3);
    // An oversized directory is not cached.
    let large = directory(9);
    let page = Query::ReadDir { directory: large, cookie: 0, limit: 1_000 };
    insert(&mut table, &page, Ok(Answer::Entries { entries: entries(1..500), end: true }), &[large]);
    assert_eq!(cached(&mut table, &page), None);
}

/// Returns true if the behaviour is correct.
type Check = fn() -> bool;

const PLANTED: &[(&str, Check)] = &[
    ("cache-outlives-its-leases", || {
        let (mut table, _, child) = with_a_file();
        table.answer(&Caller::ROOT, &Query::GetAttr { inode: child }, at(6_000)).is_none()
    }),
    ("returned-leases-never-cleared", || {
        let (mut table, _, child) = with_a_file();
        delegate(&mut table, child);
        recall(&mut table, 20, &[child]);
        table.returned(EPOCH, child);
        delegate(&mut table, child);
        table.on_poll(at(30), at(30), EPOCH, &recalls(5, &[child]));
        table.poll(at(130)).returned.is_empty()
    }),
    ("recalled-lease-kept", || {
        let (mut table, _, child) = with_a_file();
        recall(&mut table, 10, &[child]);
        cached_attr(&mut table, child).is_none()
    }),
];

#[test]
fn every_planted_bug_is_detected() {
    for (bug, check) in PLANTED {
        assert!(check(), "{bug}: check fails without the bug");
        mooseng_core::plant::activate(Some(*bug));
        let passed = check();
        let reached = mooseng_core::plant::reached();
        mooseng_core::plant::activate(None);
        assert!(reached > 0 && !passed, "{bug} not detected");
    }
}

#[test]
fn a_cached_listing_checks_permissions() {
    let (mut table, parent, _) = with_a_file();
    let page = Query::ReadDir { directory: parent, cookie: 0, limit: 10 };
    insert(&mut table, &page, Ok(Answer::Entries { entries: DirPage::default(), end: true }), &[parent]);
    assert_eq!(cached_for(&mut table, &user(7), &page), Some(Err(Refusal::AccessDenied)));
}

#[test]
fn a_reply_from_before_a_recall_is_not_cached() {
    let (mut table, _, child) = with_a_file();
    let (ticket, query) = (table.begin_query(), Query::GetAttr { inode: child });
    recall(&mut table, 10, &[child]);
    let old = answered(found(child), 10);
    table.insert(ticket, &Caller::ROOT, &query, &old, &granted(&[child]));
    assert!(cached(&mut table, &query).is_none());
}

#[test]
fn an_unlink_drops_its_name_when_it_begins() {
    let (mut table, parent, _) = with_a_file();
    table.begin(&Op::Unlink { parent, name: name("a"), expected: None });
    assert!(cached(&mut table, &lookup(parent, "a")).is_none());
}

#[test]
fn a_recalled_file_is_claimed() {
    assert_eq!(claimed_after_a_recall(1_000), Some(DELEGATED_AT));
}

#[test]
fn a_delegation_ends_with_its_lease() {
    let (mut table, file, now) = (fresh(), file(7), at(0));
    let query = Query::GetAttr { inode: file };
    let open = |table: &mut CacheTable, leased: &[InodeId], delegated| {
        let ticket = table.begin_query();
        let granted = Granted { delegation: Some(delegated), ..granted(leased) };
        table.insert(ticket, &Caller::ROOT, &query, &answered(found(file), 10), &granted);
    };
    open(&mut table, &[], true);
    assert_eq!(table.delegated_at(file, now), None, "no lease came with it");
    open(&mut table, &[file], true);
    assert_eq!([now, at(60_000)].map(|now| table.delegated_at(file, now)), [Some(10), None]);
    table.on_poll(now, now, EPOCH, &recalls(4, &[file]));
    assert_eq!(table.delegated_at(file, now), None);
    open(&mut table, &[file], true);
    open(&mut table, &[file], false);
    assert_eq!(table.delegated_at(file, now), None, "another client has opened it since");
}
