//! Gives the liars' area a past that differs from its present, and judges what clients see of it.
//!
//! ```text
//!   in Shared/old   in the snapshots    afterwards
//!   opened          only for root       readable
//!   left            readable            moved out, and longer
//!   arrived         outside             moved in, with a snapshot of its own, and with `brought` in its trash
//!   removed         readable            in the trash
//!   private         readable            in the trash, but only for root
//!   linked          readable            in the trash, and longer through a link outside
//! ```

use super::SharedOracle;
use super::mixing::{self, BYTES};
use super::oracle::{Area, Oracle, Sent};
use super::setup::{name, session_config};
use futures::future::join_all;
use mooseng_client::Session;
use mooseng_core::env::{Env, sleep};
use mooseng_core::export::Operation;
use mooseng_core::history::{Retention, Snapshot, View};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Attr, AttrChange, Op, Outcome, Query, Refusal, RenameMode};
use mooseng_core::probe;
use mooseng_net::history::SnapshotClient;
use mooseng_net::hosts::LeaderRoute;
use mooseng_net::proto::history::SnapshotRoot;
use mooseng_sim_machine::lock;
use mooseng_sim_oracle::Promise;
use std::collections::BTreeMap;
use std::time::Duration;

/// Each file with its owner and its mode.
pub(super) const FILES: [(&str, u32, u16); 5] = [
    ("opened", 0, 0o600),
    ("removed", 500, 0o644),
    ("private", 0, 0o644),
    ("linked", 500, 0o644),
    ("left", 0, 0o644),
];
const RETENTION: Retention = Retention(15);
const CALL_MAX: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Past {
    /// Of the cluster's root, of the liars' area, of the one outside, and of `arrived`. Empty in runs without a past.
    pub(super) snapshots: Vec<Snapshot>,
    /// Where each inode was when they were taken.
    areas: BTreeMap<InodeId, Area>,
    /// What a snapshot has shown first.
    seen: BTreeMap<(View, InodeId), Attr>,
}

fn operator(env: &Env, oracle: &SharedOracle) -> SnapshotClient {
    let config = session_config(oracle);
    SnapshotClient::new(LeaderRoute::new(env, config.servers, config.channel, CALL_MAX))
}

async fn run(session: &Session, op: Op) -> Answer {
    session.mutate(&op).await.expect("a calm cluster").outcome.expect("root may do it")
}

async fn make(session: &Session, oracle: &SharedOracle, text: &'static str, op: Op) -> InodeId {
    let Answer::Attr(attr) = run(session, op).await else { unreachable!("a create returns attributes") };
    lock(oracle).named.insert((Area::Shared, text), attr.inode);
    attr.inode
}

async fn write(env: &Env, session: &Session, inode: InodeId, offset: u32) {
    // The leader limits inline data.
    while mixing::write(session, inode, offset.into(), 1).await.is_none() {
        sleep(env, PAUSE).await;
    }
}

pub(super) async fn prepare(env: &Env, session: &Session, oracle: &SharedOracle) {
    let named = |text| lock(oracle).named[&(Area::Shared, text)];
    let outside = lock(oracle).named[&(Area::Outside, "")];
    for (parent, text) in [(named(""), "old"), (outside, "arrived")] {
        make(
            session,
            oracle,
            text,
            Op::Mkdir { parent, name: name(text), mode: 0o755, umasked: 0, uid: 0, gid: 0 },
        )
        .await;
    }
    let old = named("old");
    run(session, Op::SetRetention { directory: old, retention: RETENTION }).await;
    for (text, uid, mode) in FILES {
        let create = Op::Create { parent: old, name: name(text), mode, umasked: 0, uid, gid: 0 };
        let inode = make(session, oracle, text, create).await;
        let readable = named("open");
        lock(oracle).origins.share_start(inode, BYTES.into(), readable);
        write(env, session, inode, 0).await;
    }
    let parent = named("arrived");
    run(session, Op::SetRetention { directory: parent, retention: RETENTION }).await;
    let create = Op::Create { parent, name: name("brought"), mode: 0o644, umasked: 0, uid: 500, gid: 0 };
    make(session, oracle, "brought", create).await;
    let mut creations = Vec::new();
    for root in [InodeId::ROOT, named(""), outside, parent] {
        creations.push(async move {
            operator(env, oracle)
                .create(&SnapshotRoot::of(root), &name("exported"))
                .await
                .expect("a calm cluster")
        });
    }
    let snapshots = join_all(creations).await;
    let areas = lock(oracle).areas.clone();
    lock(oracle).past = Past { snapshots, areas, seen: BTreeMap::new() };
    Box::pin(change(env, session, oracle)).await;
}

async fn change(env: &Env, session: &Session, oracle: &SharedOracle) {
    let named = |text| lock(oracle).named[&(Area::Shared, text)];
    let outside = lock(oracle).named[&(Area::Outside, "")];
    let old = named("old");
    run(session, Op::Unlink { parent: named("arrived"), name: name("brought"), expected: None }).await;
    let mode = RenameMode::Keep;
    for (text, source_parent, target_parent) in [("left", old, outside), ("arrived", outside, old)] {
        run(
            session,
            Op::Rename {
                source_parent,
                source_name: name(text),
                target_parent,
                target_name: name(text),
                mode,
                expected: None,
            },
        )
        .await;
    }
    // A worker usually stores both writes in one slice, but only before the first export exists.
    write(env, session, named("left"), BYTES).await;
    mixing::wait_until_stored(env, session, named("left"), BYTES.into()).await;
    let change = AttrChange { mode: Some(0o644), ..AttrChange::default() };
    run(session, Op::SetAttr { inode: named("opened"), change }).await;
    run(session, Op::Link { inode: named("linked"), parent: outside, name: name("linked") }).await;
    for text in ["removed", "private", "linked"] {
        run(session, Op::Unlink { parent: old, name: name(text), expected: None }).await;
    }
    write(env, session, named("linked"), BYTES).await;
    let moved =
        [(named("left"), Area::Outside), (named("linked"), Area::Outside), (named("arrived"), Area::Shared)];
    lock(oracle).areas.extend(moved);
}

pub(super) async fn remove(env: Env, oracle: SharedOracle) {
    let snapshots = lock(&oracle).past.snapshots.clone();
    for snapshot in snapshots {
        operator(&env, &oracle).remove_found(&snapshot).await.expect("a calm cluster");
    }
}

impl Oracle {
    fn require_of_view(&self, holds: bool, what: impl FnOnce() -> String) {
        if !holds {
            self.record.fail("views", Promise(12), what());
        }
    }

    /// Judges an inode that a view has shown to a client, with its contents if it `reads`.
    pub(super) fn revealed(&self, sent: Sent, view: View, inode: InodeId, reads: bool) {
        let line = |what: &str| format!("{what}: {sent:?} got {inode} in {view:?}");
        let Some(grant) = self.grants.get(&sent.client).filter(|grant| grant.rule.history) else {
            return self.require_of_view(false, || line("an export without `history` has a view"));
        };
        let is = |text| self.named.get(&(grant.area, text)) == Some(&inode);
        let (is_inside, is_closed) = match view {
            View::Snapshot(_) => (self.past.areas.get(&inode) == Some(&grant.area), reads && is("opened")),
            _ => (!self.is_foreign(sent.client, inode), is("private")),
        };
        self.require_of_view(is_inside, || line("a view shows an inode that was outside the export"));
        let is_closed =
            is_closed || is("below") || is("entry") || (reads && self.is_closed_to(sent.client, inode));
        self.require_of_view(!is_closed || !grant.rule.squashes(), || {
            line("a view shows what only root could see")
        });
    }

    pub(super) fn queried_view(
        &mut self,
        sent: Sent,
        view: View,
        query: &Query,
        outcome: &Outcome,
        attrs: &[Attr],
    ) {
        self.served(sent);
        let mut attrs = attrs.to_vec();
        match outcome {
            Err(Refusal::Stale | Refusal::NotPermitted) => {}
            // It may also mean a closed ancestor.
            Err(Refusal::AccessDenied) if view == View::Trash => self.queried(sent, query, outcome),
            Err(_) => self.revealed(sent, view, query.inode(), false),
            Ok(answer) => {
                let reads = matches!(query, Query::Map { .. } | Query::ReadDir { .. } | Query::Lookup { .. });
                self.revealed(sent, view, query.inode(), reads);
                self.answered_in_view(sent, view, answer, &mut attrs);
            }
        }
        for attr in attrs {
            self.revealed(sent, view, attr.inode, false);
            let first = *self.past.seen.entry((view, attr.inode)).or_insert(attr);
            self.require_of_view(view == View::Trash || first == attr, || {
                format!("{first:?} has changed to {attr:?} in {view:?}")
            });
        }
    }

    fn answered_in_view(&mut self, sent: Sent, view: View, answer: &Answer, attrs: &mut Vec<Attr>) {
        let denied = self.grants.get(&sent.client).map(|grant| grant.rule.denied).unwrap_or_default();
        let line = || format!("{sent:?} is denied {denied}, but got {answer:?} in {view:?}");
        match answer {
            Answer::Attr(attr) => attrs.push(*attr),
            Answer::Parent(parent) => self.revealed(sent, view, *parent, false),
            Answer::Entries { .. } => self.require_of_view(!denied.contains(Operation::Readdir), line),
            Answer::Map { attr, slices, .. } => {
                probe!("a hostile client gets a map in a view");
                self.require_of_view(!denied.contains(Operation::Read), line);
                attrs.push(*attr);
                slices.iter().for_each(|info| self.shown(sent.client, info.slice));
            }
            _ => {}
        }
    }
}
