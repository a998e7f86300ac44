//! Abandoned changes, as the session that owns the cache reports them.

use super::*;

fn change() -> Op {
    Op::SetAttr { inode: file(7), change: AttrChange::default() }
}

fn begin_epoch(owner: &CacheOwner, given_up: u64) {
    let sent = SentPoll { at: at(0), epoch: 0, given_up };
    drop(owner.on_poll(sent, at(0), &recalls(3, &[]), Default::default()));
}

fn gets_lease(cache: &Cache, owner: &CacheOwner) -> bool {
    let inode = file(7);
    let granted = Granted { delegation: Some(true), ..granted(&[inode]) };
    let query = Query::GetAttr { inode };
    owner.begin_query().insert(&Caller::ROOT, &query, &answered(found(inode), 10), &granted);
    cache.may_cache(inode, at(0))
}

#[test]
fn a_change_of_a_lost_session_does_not_block_later_leases() {
    let cache = Cache::new(CacheConfig::default(), Default::default());
    let (lost, _) = cache.new_owner();
    let old_change = lost.begin(&change()).unwrap();
    let (owner, _) = cache.new_owner();
    begin_epoch(&owner, 0);
    let new_change = owner.begin(&change()).unwrap();
    drop(lost.abandon_change(old_change));
    assert!(!gets_lease(&cache, &owner), "the new session's change is still in flight");
    owner.not_sent(new_change);
    assert!(gets_lease(&cache, &owner));
}

#[test]
fn only_a_poll_that_reports_all_abandoned_changes_begins_an_epoch() {
    let cache = Cache::new(CacheConfig::default(), Default::default());
    let (owner, _) = cache.new_owner();
    drop(owner.abandon_change(owner.begin(&change()).unwrap()));
    begin_epoch(&owner, 0);
    assert!(!gets_lease(&cache, &owner));
    begin_epoch(&owner, 1);
    assert!(gets_lease(&cache, &owner));
}
