//! Queries in the trash and in snapshots. They bypass the cache.

use super::link::Target;
use super::{Answered, Session, TimedReply, answered, malformed};
use crate::error::ClientError;
use futures::future::try_join_all;
use mooseng_core::capability::Tagged;
use mooseng_core::history::{Snapshot, SnapshotNumber, View};
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::{Access, Answer, Attr, Caller, DirEntry, DirPage, Name, Query, Refusal};
use mooseng_core::probe;
use mooseng_core::time::WallTime;
use mooseng_net::convert::{self, put_group, write_caller};
use mooseng_net::proto::views::{LastEarlyPurgeRequest, QueryViewRequest, SnapshotsOfRequest, ViewsClient};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Max queries in flight for the attributes of single entries.
const QUERIES_MAX: usize = 16;
/// The further time of an attempt in which a server asks other groups, once for each level of a path.
const ASCENT_MAX: Duration = Duration::from_secs(1);

/// A page of a listing. It is empty only at the end.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ViewPage {
    /// Entries lack their attributes in the live view, and if the caller may not search the directory.
    pub entries: Vec<(DirEntry, Option<Attr>)>,
    pub end: bool,
}

/// What a query asks for besides its answer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extra<'a> {
    Nothing,
    Execution,
    Attributes,
    Siblings(&'a [InodeId]),
}

struct ViewReply {
    answered: Answered,
    attrs: BTreeMap<InodeId, Attr>,
    names_only: bool,
}

/// One user's queries in one view.
#[derive(Clone, Copy)]
struct Viewer<'a> {
    session: &'a Session,
    caller: &'a Caller,
    view: View,
}

impl Session {
    /// Runs a query in any view. Never returns [`Answer::Elsewhere`], or a removed name whose inode is gone.
    pub async fn query_view(
        &self,
        caller: &Caller,
        view: View,
        query: &Query,
    ) -> Result<Answered, ClientError> {
        if view == View::Live {
            return self.query_as(caller, query).await;
        }
        let viewer = Viewer { session: self, caller, view };
        if let Query::ReadDir { directory, cookie, limit } = *query {
            let extra = if view == View::Trash { Extra::Attributes } else { Extra::Nothing };
            return Ok(Box::pin(viewer.list(directory, cookie, limit, extra)).await?.answered);
        }
        let answered = viewer.send(query, Extra::Nothing).await?.answered;
        let Ok(Answer::Elsewhere { inode, .. }) = answered.outcome else { return Ok(answered) };
        let mut found = viewer.send(&Query::GetAttr { inode }, Extra::Nothing).await?.answered;
        if view == View::Trash && found.outcome == Err(Refusal::Stale) {
            found.outcome = Err(Refusal::NotFound);
        }
        Ok(found)
    }

    /// One page of a trash as the server has sent it, with the entries that listings drop.
    pub(super) async fn unfiltered_trash_page(&self, query: &Query) -> Result<Answered, ClientError> {
        let viewer = Viewer { session: self, caller: &Caller::ROOT, view: View::Trash };
        Ok(viewer.send(query, Extra::Nothing).await?.answered)
    }

    /// Queries a map for a caller that has opened the file with `access`.
    pub(crate) async fn map_view(
        &self,
        caller: &Caller,
        view: View,
        access: Access,
        query: &Query,
    ) -> Result<Answered, ClientError> {
        let extra = if access.contains(Access::EXECUTE) { Extra::Execution } else { Extra::Nothing };
        Ok(Viewer { session: self, caller, view }.send(query, extra).await?.answered)
    }

    /// Lists up to `limit` entries after `cookie` with their attributes, usually in one call to each group.
    pub async fn list_view(
        &self,
        caller: &Caller,
        view: View,
        directory: InodeId,
        cookie: u64,
        limit: u32,
    ) -> Result<Result<ViewPage, Refusal>, ClientError> {
        let (answered, attrs) = if view == View::Live {
            (self.list_as(caller, &Query::ReadDir { directory, cookie, limit }).await?, BTreeMap::new())
        } else {
            let viewer = Viewer { session: self, caller, view };
            let reply = viewer.list(directory, cookie, limit, Extra::Attributes).await?;
            (reply.answered, reply.attrs)
        };
        let with_attr = |entry: DirEntry| {
            let attr = attrs.get(&entry.inode).copied();
            (entry, attr)
        };
        match answered.outcome {
            Ok(Answer::Entries { entries, end }) => {
                Ok(Ok(ViewPage { entries: entries.owned().map(with_attr).collect(), end }))
            }
            Ok(_) => Err(malformed("a listing has no entries")),
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    /// The last early purge of any group. A name and its inode may be in different ones, and their slots may have moved.
    pub async fn last_early_purge(&self) -> Result<Option<WallTime>, ClientError> {
        let map = self.slots().map();
        let mut groups = BTreeSet::from_iter(map.slots.counts().into_keys());
        groups.extend(map.servers.keys().filter(|group| !map.closed.contains(group)));
        let mut calls = Vec::new();
        for group in groups {
            let request = LastEarlyPurgeRequest { session: self.shared.id.0, group: put_group(group) };
            calls.push(self.shared.call_at(Target::Group(group), move |client, deadline, _| async move {
                ViewsClient::new(client.channel().clone()).last_early_purge(&request, deadline).await
            }));
        }
        Ok(try_join_all(calls).await?.into_iter().filter_map(|timed| timed.reply.time).max().map(WallTime))
    }

    /// The snapshots in which the caller could reach the directory from `top`, oldest first, under distinct names. With
    /// a `name`, only those that could have it.
    pub(crate) async fn snapshots_of(
        &self,
        caller: &Caller,
        top: InodeId,
        directory: InodeId,
        name: Option<&Name>,
    ) -> Result<Result<Vec<Snapshot>, Refusal>, ClientError> {
        let mut after = 0;
        let mut found = Vec::new();
        loop {
            let request = &SnapshotsOfRequest {
                session: self.shared.id.0,
                directory: directory.raw(),
                caller: write_caller(caller),
                name: name.cloned().map(Name::into_bytes).unwrap_or_default(),
                after,
                top: top.raw(),
            };
            let call = self.shared.call_at(Target::Group(GroupId::ROOT), |client, deadline, _| async move {
                ViewsClient::new(client.channel().clone()).snapshots_of(request, deadline + ASCENT_MAX).await
            });
            let reply = call.await?.reply;
            if reply.not_permitted {
                return Ok(Err(Refusal::NotPermitted));
            }
            self.shared.keep_proofs(reply.proofs);
            for listed in reply.snapshots {
                let snapshot = Snapshot {
                    number: SnapshotNumber(listed.number),
                    root: convert::inode("root", listed.root).map_err(malformed)?,
                    name: Name::new(listed.name).map_err(malformed)?,
                    time: WallTime(listed.time),
                    is_scheduled: listed.is_scheduled,
                };
                found.push((listed.depth, snapshot));
            }
            if reply.next <= after {
                return Ok(Ok(with_distinct_names(found)));
            }
            after = reply.next;
        }
    }
}

/// Of equal names, the one with the nearest root stays. A name that an operator has chosen hides a numbered one.
fn with_distinct_names(mut found: Vec<(u32, Snapshot)>) -> Vec<Snapshot> {
    found.sort_by_key(|(depth, snapshot)| (*depth, snapshot.number));
    let mut taken = BTreeSet::new();
    let (mut shown, others): (Vec<_>, Vec<_>) = found
        .into_iter()
        .map(|(_, snapshot)| snapshot)
        .partition(|snapshot| taken.insert(snapshot.name.clone()));
    let numbered = others.into_iter().map(|snapshot| Snapshot { name: snapshot.numbered_name(), ..snapshot });
    shown.extend(numbered.filter(|snapshot| !taken.contains(&snapshot.name)));
    shown.sort_by_key(|snapshot| snapshot.number);
    shown
}

impl Viewer<'_> {
    async fn send(self, query: &Query, extra: Extra<'_>) -> Result<ViewReply, ClientError> {
        let shared = &self.session.shared;
        let siblings = if let Extra::Siblings(inodes) = extra { inodes } else { &[] };
        let mut named = vec![Tagged::Past(self.view, query.inode())];
        named.extend(siblings.iter().map(|inode| Tagged::Past(self.view, *inode)));
        let request = QueryViewRequest {
            session: shared.id.0,
            view: self.view.raw(),
            query: Some(query.into()),
            caller: write_caller(self.caller),
            executes: extra == Extra::Execution,
            attrs_wanted: extra == Extra::Attributes,
            siblings: siblings.iter().map(|inode| inode.raw()).collect(),
            proofs: shared.proofs.tags(named),
            group: 0,
        };
        let call = shared.call_at(Target::Slot(query.slot()), |client, deadline, owner| {
            let request = QueryViewRequest { group: put_group(owner.group), ..request.clone() };
            async move { ViewsClient::new(client.channel().clone()).query_view(&request, deadline).await }
        });
        let TimedReply { reply, group, .. } = Box::pin(call).await?;
        shared.keep_proofs(reply.proofs);
        let answered = answered(reply.outcome, group, reply.index)?;
        let mut attrs = BTreeMap::new();
        for attr in reply.attrs {
            let attr = Attr::try_from(attr).map_err(malformed)?;
            attrs.insert(attr.inode, attr);
        }
        if let Ok(Answer::Attr(attr)) = answered.outcome {
            attrs.insert(attr.inode, attr);
        }
        Ok(ViewReply { answered, attrs, names_only: reply.names_only })
    }

    /// Lists pages until one has an entry to show, or is the last.
    async fn list(
        self,
        directory: InodeId,
        mut cookie: u64,
        limit: u32,
        extra: Extra<'_>,
    ) -> Result<ViewReply, ClientError> {
        loop {
            let mut reply = self.send(&Query::ReadDir { directory, cookie, limit }, extra).await?;
            let Ok(Answer::Entries { entries, end }) = &mut reply.answered.outcome else { return Ok(reply) };
            let last = entries.last().map_or(cookie, |entry| entry.cookie);
            entries.retain(|entry| entry.inode != InodeId::UNUSED);
            if extra == Extra::Attributes && !reply.names_only {
                self.fetch_attrs(entries, &mut reply.attrs).await?;
                let count = entries.len();
                entries.retain(|entry| reply.attrs.contains_key(&entry.inode));
                if entries.len() < count && self.view != View::Trash {
                    // The snapshot has ended. A shorter listing would look complete.
                    reply.answered.outcome = Err(Refusal::Stale);
                    return Ok(reply);
                }
            }
            if !entries.is_empty() || *end || last == cookie {
                return Ok(reply);
            }
            cookie = last;
        }
    }

    /// Adds the attributes of all entries whose inodes the view has.
    async fn fetch_attrs(
        self,
        entries: &DirPage,
        attrs: &mut BTreeMap<InodeId, Attr>,
    ) -> Result<(), ClientError> {
        let mut by_group: BTreeMap<GroupId, Vec<InodeId>> = BTreeMap::new();
        for entry in entries.iter().filter(|entry| !attrs.contains_key(&entry.inode)) {
            probe!("a listing of a view asks for attributes");
            by_group.entry(self.session.slots().owner_of(entry.inode)).or_default().push(entry.inode);
        }
        let batches = Vec::from_iter(by_group.into_values());
        self.fetch_batches(&batches, attrs).await?;
        // Only the first inode of a batch follows its slot, and waits for its transaction.
        let mut singles = Vec::new();
        for batch in &batches {
            singles.extend(
                batch[1..].iter().filter(|inode| !attrs.contains_key(inode)).map(|inode| vec![*inode]),
            );
        }
        self.fetch_batches(&singles, attrs).await
    }

    async fn fetch_batches(
        self,
        batches: &[Vec<InodeId>],
        attrs: &mut BTreeMap<InodeId, Attr>,
    ) -> Result<(), ClientError> {
        for batches in batches.chunks(QUERIES_MAX) {
            let mut calls = Vec::new();
            for batch in batches {
                calls.push(async move {
                    self.send(&Query::GetAttr { inode: batch[0] }, Extra::Siblings(&batch[1..])).await
                });
            }
            let replies = try_join_all(calls).await?;
            attrs.extend(replies.into_iter().flat_map(|reply| reply.attrs));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_root_keeps_a_name() {
        let long = "x".repeat(255);
        let found = [(2, "a"), (0, "a"), (1, "a"), (5, "a@3"), (0, &long), (1, &long)].into_iter().zip(1..);
        let found = found.map(|((depth, name), number)| {
            let name = Name::new(name.to_owned()).unwrap();
            let number = SnapshotNumber(number);
            (depth, Snapshot { number, root: InodeId::ROOT, name, time: WallTime(0), is_scheduled: false })
        });
        let shown = with_distinct_names(found.collect());
        let shown =
            Vec::from_iter(shown.iter().map(|snapshot| (snapshot.number.0, snapshot.name.as_bytes())));
        let cut = format!("{}@6", &long[..253]);
        let expected = [(1, "a@1"), (2, "a"), (4, "a@3"), (5, &long), (6, &cut)];
        assert_eq!(shown, expected.map(|(number, name)| (number, name.as_bytes())));
    }
}
