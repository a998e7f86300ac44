//! No client may hold attributes under a valid lease once a replica has applied a change to them, whether or not a
//! program asks for them.

use mooseng_client::cache::Cache;
use mooseng_core::env::Env;
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::Attr;
use mooseng_core::time::Instant;
use mooseng_sim_machine::Simulated;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// For how long a delayed reply is expected to bring replaced attributes back into a cache.
const WATCHED_FOR: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct CacheAudit {
    /// By client number.
    caches: BTreeMap<usize, (Env, Cache)>,
    /// Each group's inodes after its last command, sorted by id.
    inodes: BTreeMap<GroupId, Vec<Attr>>,
    /// Attributes that were replaced lately, and when.
    replaced: VecDeque<(Instant, Attr)>,
    removed: BTreeSet<InodeId>,
}

impl CacheAudit {
    /// Sets the cache that a client uses from now on.
    pub(crate) fn watch(&mut self, client: usize, env: &Env, cache: Option<&Cache>) {
        self.forget(client);
        self.caches.extend(cache.map(|cache| (client, (env.clone(), cache.clone()))));
    }

    pub(crate) fn forget(&mut self, client: usize) {
        self.caches.remove(&client);
    }

    pub(crate) fn is_removed(&self, inode: InodeId) -> bool {
        self.removed.contains(&inode)
    }

    /// `inodes`: the group's inodes after a command, sorted by id.
    pub(crate) fn on_command(
        &mut self,
        at: Instant,
        group: GroupId,
        inodes: Vec<Attr>,
        is_move: bool,
    ) -> Result<(), String> {
        let (before, known) = (self.inodes.insert(group, inodes).unwrap_or_default(), self.replaced.len());
        let mut after = self.inodes[&group].iter().peekable();
        for old in before {
            while after.next_if(|new| new.inode < old.inode).is_some() {}
            let new = after.next_if(|new| new.inode == old.inode);
            if is_move {
                // The new owner knows of no lease.
                new.map_or_else(|| self.check(&old), |_| Ok(()))?;
                continue;
            }
            if new.is_none() {
                self.removed.insert(old.inode);
            }
            if new.is_none_or(|new| new.version != old.version) {
                self.replaced.push_back((at, old));
            }
        }
        self.replaced.range(known..).try_for_each(|(_, old)| self.check(old))
    }

    /// Checks the attributes that were replaced lately once more.
    pub(crate) fn check_again(&mut self, now: Instant) -> Result<(), String> {
        while self.replaced.pop_front_if(|(at, _)| *at + WATCHED_FOR < now).is_some() {}
        self.replaced.iter().try_for_each(|(_, old)| self.check(old))
    }

    fn check(&self, old: &Attr) -> Result<(), String> {
        let holds = |(env, cache): &(Env, Cache)| {
            !cache.attr_ttl(old, env.clock().now()).is_zero() && env.is_clock_valid()
        };
        let Some((client, _)) = self.caches.iter().find(|(_, watched)| holds(watched)) else { return Ok(()) };
        Err(format!(
            "client-{} caches version {} of {:?}, which is replaced",
            client + 1,
            old.version,
            old.inode
        ))
    }
}
