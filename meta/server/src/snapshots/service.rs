//! The `History` service.

use super::attempts::{known_result, open_groups};
use super::{Failure, ScheduledAttempts, SnapshotQueue, Step, take_step};
use crate::Result;
use crate::backup::STATE_COST_BYTES;
use crate::groups::{Leader, Leaders, question};
use bytes::Bytes;
use futures::future::try_join_all;
use mooseng_core::env::timeout;
use mooseng_core::history::{Snapshot, SnapshotNumber};
use mooseng_core::id::{GroupId, IdKind, InodeId};
use mooseng_core::namespace::Name;
use mooseng_core::sync::Mutex;
use mooseng_core::{limit, plant};
use mooseng_meta_maintenance::snapshots::ANSWER_BYTES_MAX;
use mooseng_meta_state::snapshots::{Catalog, SnapshotCommand, SnapshotRequest};
use mooseng_meta_state::undo::Verdict;
use mooseng_meta_state::{Field, State};
use mooseng_net::convert;
use mooseng_net::history::question::{PastAnswer, PastQuestion, QUESTIONS_MAX};
use mooseng_net::proto::history::{
    CreateSnapshotReply, CreateSnapshotRequest, History, ListSchedulesReply, ListSchedulesRequest,
    ListSnapshotsReply, ListSnapshotsRequest, ReadPastReply, ReadPastRequest, RemoveSnapshotReply,
    RemoveSnapshotRequest, SetScheduleReply, SetScheduleRequest, SnapshotInfo, SnapshotRoot,
};
use mooseng_net::rpc::{Call, Status};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A page of snapshots ends once it has this size. Each takes at most `INFO_BYTES`, besides its name and path.
const SNAPSHOT_PAGE_BYTES: usize = 256 << 10;
const INFO_BYTES: usize = 64;
/// Max time for which a call waits for an attempt, or for other groups.
const WAIT_MAX: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub(crate) struct HistoryService {
    pub(crate) leaders: Arc<Leaders>,
    pub(crate) snapshot_queue: Arc<Mutex<SnapshotQueue>>,
    pub(crate) scheduled_attempts: Arc<Mutex<ScheduledAttempts>>,
}

/// The path in the form that the catalog has, and its names.
pub(super) fn parse_path(path: &[u8]) -> Result<(Bytes, Vec<Name>)> {
    crate::exports::check_path(path)?;
    let parts = Vec::from_iter(path.split(|byte| *byte == b'/').filter(|part| !matches!(*part, b"" | b".")));
    let names = parts.iter().map(|part| Name::new(part.to_vec())).collect::<Result<_, _>>();
    let names = names.map_err(|_| Status::invalid("path: use no `..`, and no name of over 255 bytes"))?;
    Ok(([&b"/"[..], &parts.join(&b'/')].concat().into(), names))
}

fn info(Snapshot { number, root, name, time, is_scheduled }: Snapshot, path: Bytes) -> SnapshotInfo {
    SnapshotInfo {
        number: number.0,
        root: root.raw(),
        name: name.into_bytes(),
        time: time.0,
        scheduled: is_scheduled,
        path,
        bytes: None,
    }
}

/// The snapshot that an earlier copy of the request has taken. Its path may lead elsewhere by now.
fn taken_before(catalog: &Catalog, root: &SnapshotRoot, name: &Name, nonce: u64) -> Option<SnapshotInfo> {
    let has_root = |taken: &SnapshotRequest| match root.inode {
        0 => nonce != 0 && parse_path(&root.path).is_ok_and(|(path, _)| path == taken.path),
        inode => inode == taken.root.raw(),
    };
    let is_same = |taken: &SnapshotRequest| taken.nonce == nonce && taken.name == *name && has_root(taken);
    let (number, record) = catalog.after(SnapshotNumber(0)).find(|(_, record)| is_same(&record.request))?;
    Some(info(record.snapshot(number), record.request.path.clone()))
}

fn page(catalog: &Catalog, after: u32, is_wanted: impl Fn(&SnapshotRequest) -> bool) -> ListSnapshotsReply {
    let mut reply = ListSnapshotsReply::default();
    let mut bytes = 0;
    for (number, record) in
        catalog.after(SnapshotNumber(after)).filter(|(_, record)| is_wanted(&record.request))
    {
        if bytes >= limit!(SNAPSHOT_PAGE_BYTES, 100) {
            reply.more = true;
            break;
        }
        bytes += INFO_BYTES + record.request.path.len() + record.request.name.as_bytes().len();
        reply.snapshots.push(info(record.snapshot(number), record.request.path.clone()));
    }
    reply
}

fn creation_reply(result: Result<SnapshotInfo, Failure>) -> CreateSnapshotReply {
    match result {
        Ok(info) => CreateSnapshotReply { snapshot: Some(info), ..CreateSnapshotReply::default() },
        Err(failure) => CreateSnapshotReply {
            snapshot: None,
            refusal: failure.refusal().into(),
            reason: failure.to_string(),
        },
    }
}

impl HistoryService {
    /// The directory that a request names, and the path for its snapshots. One that is named by its ID may not exist.
    pub(super) async fn resolve_root(
        &self,
        state: &State,
        root: &SnapshotRoot,
    ) -> Result<Option<(InodeId, Bytes)>> {
        if root.inode != 0 {
            let directory = convert::inode("root.inode", root.inode)?;
            let catalog = state.snapshots.catalog();
            let newest_number = catalog.numbers_of(directory, catalog.last()).next();
            let newest = newest_number.and_then(|number| catalog.record(number));
            let path = match root.path.is_empty() {
                true => newest.map(|record| record.request.path.clone()).unwrap_or_default(),
                false => parse_path(&root.path)?.0,
            };
            return Ok((directory.kind() == IdKind::Directory).then_some((directory, path)));
        }
        let (path, names) = parse_path(&root.path)?;
        let mut directory = InodeId::ROOT;
        for name in names {
            match self.look_up(state, directory, &name).await? {
                Some(inode) if inode.kind() == IdKind::Directory => directory = inode,
                _ => return Ok(None),
            }
        }
        Ok(Some((directory, path)))
    }

    /// Answers at least one question. `None` if one of the snapshots is gone, so that answers may be incomplete.
    async fn gather_past(
        &self,
        questions: &[PastQuestion],
        snapshots: &[u32],
    ) -> Result<Option<Vec<Option<PastAnswer>>>> {
        let mut failed = BTreeMap::new();
        let answers = self.ask_about_past(questions, &mut failed).await;
        if let Some((_, failure)) = failed.pop_first() {
            return Err(Status::unavailable(failure.to_string()));
        }
        if answers.iter().all(Option::is_none) {
            return Err(Status::overloaded("slots are moving between groups"));
        }
        // The sweep drops no record of a snapshot that still exists after the answers.
        let catalog = self.confirmed(GroupId::ROOT).await?.2.snapshots.catalog();
        let all_exist = snapshots.iter().all(|number| catalog.record(SnapshotNumber(*number)).is_some());
        Ok(all_exist.then_some(answers))
    }

    /// Leaves time for the reply, so that the caller stays with this server.
    fn wait_max(&self, call: &Call) -> Duration {
        WAIT_MAX.min(call.deadline.since(self.now()) / 2)
    }

    /// Leaves the bytes out if a group does not answer.
    async fn count_bytes(&self, call: &Call, groups: &[GroupId], snapshots: &mut [SnapshotInfo]) {
        let numbers = BTreeSet::from_iter(snapshots.iter().map(|info| SnapshotNumber(info.number)));
        let step = CountBytes { numbers };
        let calls =
            try_join_all(Vec::from_iter(groups.iter().map(|group| take_step(&self.leaders, *group, &step))));
        let Ok(Ok(shares)) = timeout(&self.env, self.wait_max(call), calls).await else { return };
        for info in snapshots {
            let bytes = shares.iter().filter_map(|share| share.get(&SnapshotNumber(info.number)));
            info.bytes = Some(bytes.copied().fold(0, u64::saturating_add));
        }
    }
}

impl History for HistoryService {
    async fn create_snapshot(
        &self,
        call: Call,
        request: CreateSnapshotRequest,
    ) -> Result<CreateSnapshotReply> {
        let CreateSnapshotRequest { root, name, nonce } = request;
        let root = convert::required("root", root)?;
        let name = Name::new(name)
            .map_err(|_| Status::invalid("name: use 1 to 255 bytes without /, and not . or .."))?;
        let nonce = plant!("retried-snapshot-is-refused", nonce, call.deadline.as_nanos());
        let (_, _, state) = self.confirmed(GroupId::ROOT).await?;
        let catalog = state.snapshots.catalog();
        if let Some(info) = taken_before(&catalog, &root, &name, nonce) {
            return Ok(creation_reply(Ok(info)));
        }
        let (root, path) = match self.resolve_root(&state, &root).await {
            Ok(Some(found)) => found,
            // The attempt that is under way may serve an earlier copy of the request.
            Ok(None) if catalog.decided() < catalog.last() => {
                return Ok(creation_reply(Err(Failure::Delayed(Failure::NoDirectory.to_string()))));
            }
            Ok(None) => return Ok(creation_reply(Err(Failure::NoDirectory))),
            Err(status) => return Ok(creation_reply(Err(status.into()))),
        };
        drop(state);
        let request = SnapshotRequest { root, name, path: path.clone(), is_scheduled: false, nonce };
        let result = match known_result(&catalog, &request) {
            Some(result) => result,
            None => timeout(&self.env, self.wait_max(&call), self.take_snapshot(request))
                .await
                .unwrap_or_else(|_| Err(self.snapshot_queue.lock().delay(root.volume()))),
        };
        Ok(creation_reply(result.map(|snapshot| info(snapshot, path))))
    }

    async fn remove_snapshot(&self, _: Call, request: RemoveSnapshotRequest) -> Result<RemoveSnapshotReply> {
        let (handle, _, state) = self.confirmed(GroupId::ROOT).await?;
        let number = SnapshotNumber(request.number);
        if state.snapshots.catalog().record(number).is_some_and(|record| record.time.0 == request.time) {
            handle.propose(SnapshotCommand::Remove(number).into()).await?;
        }
        Ok(RemoveSnapshotReply {})
    }

    async fn list_snapshots(&self, call: Call, request: ListSnapshotsRequest) -> Result<ListSnapshotsReply> {
        let (_, _, state) = self.confirmed(GroupId::ROOT).await?;
        let mut directory = None;
        let mut path = None;
        if let Some(root) = &request.root {
            directory = self.resolve_root(&state, root).await?.map(|(directory, _)| directory);
            path = (root.inode == 0).then(|| parse_path(&root.path)).transpose()?.map(|(path, _)| path);
        }
        let mut reply = page(&state.snapshots.catalog(), request.after, |taken| {
            let has_root =
                request.root.is_none() || directory == Some(taken.root) || path.as_ref() == Some(&taken.path);
            has_root && (request.name.is_empty() || request.name == taken.name.as_bytes())
        });
        reply.directory = directory.map_or(0, InodeId::raw);
        if request.with_bytes && !reply.snapshots.is_empty() {
            self.count_bytes(&call, &open_groups(&state), &mut reply.snapshots).await;
        }
        Ok(reply)
    }

    async fn set_schedule(&self, _: Call, request: SetScheduleRequest) -> Result<SetScheduleReply> {
        self.set_schedule(request).await.map(|()| SetScheduleReply {})
    }

    async fn list_schedules(&self, _: Call, request: ListSchedulesRequest) -> Result<ListSchedulesReply> {
        self.list_schedules(request).await
    }

    async fn read_past(&self, _: Call, request: ReadPastRequest) -> Result<ReadPastReply> {
        let questions = Vec::<PastQuestion>::from_bytes(&request.questions).unwrap_or_default();
        if !(1..=QUESTIONS_MAX).contains(&questions.iter().map(PastQuestion::weight).sum()) {
            return Err(Status::invalid(format!("questions: send 1 to {QUESTIONS_MAX} valid ones")));
        }
        self.leading().await?;
        let Some(mut answers) = self.gather_past(&questions, &request.snapshots).await? else {
            return Ok(ReadPastReply { answers: Bytes::new(), removed: true });
        };
        let mut bytes = 0;
        for answer in &mut answers {
            answer.take_if(|_| bytes > ANSWER_BYTES_MAX);
            bytes += answer.to_bytes().len();
        }
        Ok(ReadPastReply { answers: answers.to_bytes(), removed: false })
    }
}

question!(133 => CountBytes { numbers: BTreeSet<SnapshotNumber> } -> BTreeMap<SnapshotNumber, u64>);

/// The bytes that each snapshot is the newest to need.
impl Step for CountBytes {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        let Leader { leaders, state, .. } = leader;
        let bytes_by_snapshot = move || {
            let needed = state.undo.totals().filter_map(|(_, verdict, total)| match verdict {
                Verdict::NeededBy(number) if self.numbers.contains(&number) => Some((number, total.bytes)),
                _ => None,
            });
            needed.collect()
        };
        Ok(leaders.env.compute(STATE_COST_BYTES, bytes_by_snapshot).await)
    }
}
