//! Calls the `History` service of whichever metadata server leads.

use super::diff::Difference;
use super::question::{PastAnswer, PastQuestion};
use crate::convert::{self, Malformed};
use crate::hosts::{LeaderError, LeaderRoute};
use crate::proto::history::{
    CreateSnapshotRequest, HistoryClient, ListSnapshotsRequest, ReadPastRequest, RemoveSnapshotRequest,
    SnapshotInfo, SnapshotRefusal, SnapshotRoot,
};
use crate::rpc::{CallError, Code};
use bytes::Bytes;
use mooseng_core::calendar::utc;
use mooseng_core::codec::Field;
use mooseng_core::env::sleep;
use mooseng_core::history::{Snapshot, SnapshotNumber};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Name;
use mooseng_core::random::Rng;
use mooseng_core::time::{Instant, WallTime};
use std::time::Duration;

/// A creation may take this much longer than other calls, because the leader spaces its barriers.
const CREATE_WAIT: Duration = Duration::from_secs(12);
const POLL_PAUSE: Duration = Duration::from_millis(5);

/// Each displays as one line for an operator.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SnapshotError {
    /// A retry would fail, too.
    #[error("{1}")]
    Refused(SnapshotRefusal, String),
    /// No barrier has succeeded in time. One that is under way may still take the snapshot.
    #[error("no snapshot was taken in time: {0}")]
    Delayed(String),
    #[error(transparent)]
    Leader(LeaderError),
    #[error("the leader's reply is malformed: {0}")]
    Malformed(#[from] Malformed),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedSnapshot {
    pub snapshot: Snapshot,
    /// The path under which it was taken.
    pub path: Bytes,
    /// The file data that it is the newest to need. `None` while a group does not answer.
    pub bytes: Option<u64>,
}

impl TryFrom<SnapshotInfo> for ListedSnapshot {
    type Error = Malformed;

    fn try_from(info: SnapshotInfo) -> Result<Self, Malformed> {
        let snapshot = Snapshot {
            number: SnapshotNumber(info.number),
            root: convert::inode("root", info.root)?,
            name: Name::new(info.name).map_err(|refusal| Malformed::new("name", refusal.to_string()))?,
            time: WallTime(info.time),
            is_scheduled: info.scheduled,
        };
        Ok(Self { snapshot, path: info.path, bytes: info.bytes })
    }
}

impl SnapshotRoot {
    pub fn at(path: impl AsRef<[u8]>) -> Self {
        Self { path: Bytes::copy_from_slice(path.as_ref()), inode: 0 }
    }

    pub fn of(directory: InodeId) -> Self {
        Self { path: Bytes::new(), inode: directory.raw() }
    }
}

pub struct SnapshotClient {
    route: LeaderRoute,
}

impl SnapshotClient {
    pub fn new(route: LeaderRoute) -> Self {
        Self { route }
    }

    /// Takes one snapshot, also if the leader changes meanwhile.
    pub async fn create(&mut self, root: &SnapshotRoot, name: &Name) -> Result<Snapshot, SnapshotError> {
        let nonce = self.route.rng.word();
        self.create_once(root, name, nonce).await
    }

    /// All calls with one nonce take at most one snapshot.
    pub async fn create_once(
        &mut self,
        root: &SnapshotRoot,
        name: &Name,
        nonce: u64,
    ) -> Result<Snapshot, SnapshotError> {
        let env = self.route.env.clone();
        let end = env.clock().now() + self.route.timeout + CREATE_WAIT;
        let request =
            &CreateSnapshotRequest { root: Some(root.clone()), name: name.clone().into_bytes(), nonce };
        loop {
            let reply =
                self.call(|client, deadline| async move { client.create_snapshot(request, deadline).await });
            let reply = reply.await?;
            if let Some(info) = reply.snapshot {
                return Ok(ListedSnapshot::try_from(info)?.snapshot);
            }
            if reply.refusal != 0 {
                return Err(SnapshotError::Refused(reply.refusal(), reply.reason));
            }
            if env.clock().now() >= end {
                return Err(SnapshotError::Delayed(reply.reason));
            }
            sleep(&env, POLL_PAUSE).await;
        }
    }

    /// Prefers a snapshot of the directory that has the path now, and then the newest that was taken under it.
    pub async fn find(&mut self, root: &SnapshotRoot, name: &Name) -> Result<Snapshot, SnapshotError> {
        Ok(self.find_two(root, name).await?.0)
    }

    /// Refuses a name that several directories at the path have used. Otherwise a repeated removal would take the next.
    pub async fn find_only(&mut self, root: &SnapshotRoot, name: &Name) -> Result<Snapshot, SnapshotError> {
        let (best, other) = self.find_two(root, name).await?;
        let Some(other) = other else { return Ok(best) };
        let [best, other] =
            [best, other].map(|one| format!("{:?} (taken at {})", one.numbered_name(), utc(one.time)));
        let line = format!("name: several directories at this path have had it; use {best} or {other}");
        Err(SnapshotError::Refused(SnapshotRefusal::Invalid, line))
    }

    /// The two best snapshots that have this name, or have it as their [`Snapshot::numbered_name`].
    async fn find_two(
        &mut self,
        root: &SnapshotRoot,
        name: &Name,
    ) -> Result<(Snapshot, Option<Snapshot>), SnapshotError> {
        let request = ListSnapshotsRequest {
            root: Some(root.clone()),
            name: if name.as_bytes().contains(&b'@') { Bytes::new() } else { name.clone().into_bytes() },
            ..ListSnapshotsRequest::default()
        };
        let (listed, directory) = self.list_pages(request).await?;
        let mut found = Vec::from_iter(listed.into_iter().map(|listed| listed.snapshot));
        found.retain(|snapshot| snapshot.name == *name || snapshot.numbered_name() == *name);
        found.sort_by_key(|snapshot| {
            (snapshot.name == *name, snapshot.root.raw() == directory, snapshot.number)
        });
        let Some(best) = found.pop() else {
            let line = format!("name: the directory has no snapshot {name:?}; see `mooseng snapshot ls`");
            return Err(SnapshotError::Refused(SnapshotRefusal::NoSnapshot, line));
        };
        Ok((best, found.pop()))
    }

    /// Removes the snapshot that [`Self::find_only`] returns.
    pub async fn remove(&mut self, root: &SnapshotRoot, name: &Name) -> Result<Snapshot, SnapshotError> {
        let snapshot = self.find_only(root, name).await?;
        self.remove_found(&snapshot).await?;
        Ok(snapshot)
    }

    /// Also succeeds if the snapshot is gone.
    pub async fn remove_found(&mut self, snapshot: &Snapshot) -> Result<(), SnapshotError> {
        let request = &RemoveSnapshotRequest { number: snapshot.number.0, time: snapshot.time.0 };
        self.call(|client, deadline| async move { client.remove_snapshot(request, deadline).await }).await?;
        Ok(())
    }

    /// The snapshots of one root or of all, oldest first.
    pub async fn list(&mut self, root: Option<&SnapshotRoot>) -> Result<Vec<ListedSnapshot>, SnapshotError> {
        let request =
            ListSnapshotsRequest { root: root.cloned(), with_bytes: true, ..ListSnapshotsRequest::default() };
        Ok(self.list_pages(request).await?.0)
    }

    /// All pages of [`Self::diff`], sorted by path. A removal precedes the addition of the same path.
    pub async fn whole_diff(
        &mut self,
        first: &Snapshot,
        second: &Snapshot,
    ) -> Result<Vec<Difference>, SnapshotError> {
        let mut diff = self.diff(first, second).await?;
        let mut all = Vec::new();
        while let Some(page) = diff.next_page().await? {
            all.extend(page);
        }
        all.sort_by(|one, other| (&one.path, one.kind).cmp(&(&other.path, other.kind)));
        Ok(all)
    }

    /// Also returns the directory that the request's root names now, or 0.
    async fn list_pages(
        &mut self,
        mut next: ListSnapshotsRequest,
    ) -> Result<(Vec<ListedSnapshot>, u64), SnapshotError> {
        let mut listed = Vec::new();
        loop {
            let request = &next;
            let reply =
                self.call(|client, deadline| async move { client.list_snapshots(request, deadline).await });
            let reply = reply.await?;
            for info in reply.snapshots {
                next.after = info.number;
                // A group that does not answer would delay each page.
                next.with_bytes &= info.bytes.is_some();
                listed.push(info.try_into()?);
            }
            if reply.more {
                continue;
            }
            if next.root.is_some() && reply.directory == 0 && listed.is_empty() {
                let line = "path: no such directory; see `mooseng snapshot ls`";
                return Err(SnapshotError::Refused(SnapshotRefusal::NoDirectory, line.into()));
            }
            return Ok((listed, reply.directory));
        }
    }

    /// The leader answers at least one question.
    pub(super) async fn read_past(
        &mut self,
        snapshots: [SnapshotNumber; 2],
        questions: Vec<PastQuestion>,
    ) -> Result<Vec<Option<PastAnswer>>, SnapshotError> {
        let snapshots = snapshots.map(|number| number.0).to_vec();
        let request = &ReadPastRequest { questions: questions.to_bytes(), snapshots };
        let reply = self.call(|client, deadline| async move { client.read_past(request, deadline).await });
        let reply = reply.await?;
        if reply.removed {
            let line = "one of the snapshots was removed meanwhile; see `mooseng snapshot ls`";
            return Err(SnapshotError::Refused(SnapshotRefusal::NoSnapshot, line.into()));
        }
        match Vec::from_report(&reply.answers) {
            Ok(answers) if answers.len() == questions.len() => Ok(answers),
            _ => Err(Malformed::new("answers", "it needs one for each question").into()),
        }
    }

    pub(super) async fn call<T, F: Future<Output = Result<T, CallError>>>(
        &mut self,
        call: impl Fn(HistoryClient, Instant) -> F,
    ) -> Result<T, SnapshotError> {
        match self.route.call(move |channel, deadline| call(HistoryClient::new(channel), deadline)).await {
            Err(LeaderError::Refused(status)) if status.code == Code::Invalid => {
                Err(SnapshotError::Refused(SnapshotRefusal::Invalid, status.message))
            }
            result => result.map_err(SnapshotError::Leader),
        }
    }
}
