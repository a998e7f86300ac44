//! Helpers for the oracles' tests: build a correct history step by step, and inject errors into it.

#![allow(clippy::unwrap_used, reason = "only tests call this")]

use crate::history::{CallInput, CommitLog, Committed, Ending, History, RequestId};
use crate::{Fact, FinalChunkServer, FinalReplica, FinalState, Observation, Oracle, Violation};
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, InodeId, ReplicaId, SessionId};
use mooseng_core::namespace::{Attr, Caller, Name, Op, Outcome, Query};
use mooseng_core::time::{Instant, Stamp, WallTime};
use mooseng_meta_state::command::{Applied, Command, CommandKind, Effect, Reply};
use mooseng_sim_model::contents::{
    ChangeId, ContentModel, DataChange, ReadVerdict, SeenRead, Tick, bytes_of,
};
use mooseng_sim_model::testing::{attr, attr_reply, directory, file, mkdir_in, name, root_tree};
use mooseng_sim_model::{TreeDump, TreeEntry};
use mooseng_sim_plan::NodeName;
use std::time::Duration;

pub const GROUP: GroupId = GroupId(1);
const STEP: Duration = Duration::from_micros(1);

pub fn elected(replica: u64, term: u64) -> Event {
    Event::Elected { group: GROUP, replica: ReplicaId(replica), term }
}

/// A history under construction, with its clock and commit log.
#[derive(Default)]
pub struct Script {
    pub history: History,
    pub log: CommitLog,
    pub now: Instant,
    sequence: u64,
}

/// A directory created in the root.
pub struct CreatedDir {
    pub number: usize,
    id: InodeId,
    name: Name,
}

impl CreatedDir {
    /// A tree with only the root and this directory.
    pub fn tree(&self) -> TreeDump {
        let mut tree = root_tree();
        tree.inodes[0].links = 3;
        tree.inodes.push(attr(self.id, 2, 1));
        tree.entries.push(TreeEntry { parent: InodeId::ROOT, name: self.name.clone(), inode: self.id });
        tree
    }
}

impl Script {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn wait(&mut self, span: Duration) {
        self.now = self.now + span;
    }

    /// Starts a call and advances the clock.
    pub fn call(&mut self, client: usize, input: CallInput) -> usize {
        let number = self.history.call(client, Caller::ROOT, input, self.now);
        if self.history.operations()[number].change().is_some() {
            self.sequence += 1;
            let request = RequestId { session: SessionId(client as u64 + 1), sequence: self.sequence };
            assert_eq!(self.history.set_request(number, request), None);
        }
        self.wait(STEP);
        number
    }

    /// Commits the change and returns its log index.
    pub fn commit(&mut self, number: usize) -> u64 {
        let request = self.history.operations()[number].request;
        let index = self.log.last() + 1;
        self.log.record(index, &Committed { term: 1, request, outcome: None }).unwrap();
        index
    }

    pub fn answer(&mut self, number: usize, outcome: Outcome, index: u64) {
        self.history.end(number, Ending::Answered { at: self.now, outcome, index, cached: false });
        self.wait(STEP);
    }

    /// Ends the call with a cached result, claimed to be valid since `index`.
    pub fn answer_from_cache(&mut self, number: usize, outcome: Outcome, index: u64) {
        self.history.end(number, Ending::Answered { at: self.now, outcome, index, cached: true });
        self.wait(STEP);
    }

    pub fn give_up(&mut self, number: usize) {
        self.history.end(number, Ending::Unknown { at: self.now });
        self.wait(STEP);
    }

    /// Starts, commits and completes a change.
    pub fn change(&mut self, client: usize, operation: Op, outcome: Outcome) -> usize {
        let number = self.call(client, CallInput::Change(operation));
        let index = self.commit(number);
        self.answer(number, outcome, index);
        number
    }

    /// Starts and completes a query that saw the state at `index`.
    pub fn query(&mut self, client: usize, query: Query, outcome: Outcome, index: u64) -> usize {
        let number = self.call(client, CallInput::Query(query));
        self.answer(number, outcome, index);
        number
    }

    pub fn call_mkdir(&mut self, client: usize, child: &str) -> usize {
        self.call(client, CallInput::Change(mkdir_in(InodeId::ROOT, child)))
    }

    pub fn answer_mkdir(&mut self, number: usize) -> InodeId {
        let id = directory(number as u64 + 2);
        let index = self.commit(number);
        self.answer(number, attr_reply(id, 2, 1), index);
        id
    }

    /// Creates a directory in the root.
    pub fn mkdir(&mut self, client: usize, child: &str) -> CreatedDir {
        let number = self.call_mkdir(client, child);
        let id = self.answer_mkdir(number);
        CreatedDir { number, id, name: name(child) }
    }

    /// Drops the operation from the commit log, to simulate a lost commit.
    pub fn forget(&mut self, number: usize) {
        let gone = self.history.operations()[number].request;
        let mut log = CommitLog::default();
        for (index, entry) in self.log.iter() {
            let request = entry.request.filter(|request| Some(*request) != gone);
            log.record(index, &Committed { request, ..entry.clone() }).unwrap();
        }
        self.log = log;
    }

    /// The final state as of now, with one replica required to serve.
    pub fn end<'a>(
        &'a self,
        replicas: &'a [FinalReplica],
        chunk_servers: &'a [FinalChunkServer],
    ) -> FinalState<'a> {
        let (history, log) = (&self.history, &self.log);
        FinalState { at: self.now, history, log, replicas, chunk_servers, serving: 1, quorum: 1 }
    }

    /// A serving replica that has applied the whole log and holds this tree.
    pub fn replica(&self, server: u32, tree: TreeDump) -> FinalReplica {
        FinalReplica {
            node: NodeName::Server(server),
            group: GROUP,
            replica: ReplicaId(u64::from(server)),
            applied: self.log.last(),
            hash: 0,
            serving: true,
            members: Default::default(),
            tree,
            slices: Vec::new(),
            referred: Vec::new(),
        }
    }
}

pub fn feed(oracle: &mut impl Oracle, script: &Script, fact: Fact<'_>) -> Result<(), Violation> {
    oracle.observe(&Observation { at: script.now, fact, source: Some(GROUP), history: &script.history })
}

/// Feeds a command that was applied at the script's time and left these inodes.
pub fn apply(
    oracle: &mut impl Oracle,
    script: &Script,
    (kind, reply): (CommandKind, Reply),
    inodes: &[Attr],
) -> Result<(), Violation> {
    let time = WallTime(script.now.as_nanos().cast_signed());
    let command =
        Command { time, elapsed: Default::default(), stamp: Stamp(0), region: 0, deleted_max: 1, kind };
    let effects = match (&command.kind, &reply) {
        (_, Reply::Session { session }) => vec![Effect::SessionOpened(*session)],
        (CommandKind::ExpireSessions { sessions }, _) => {
            sessions.iter().copied().map(Effect::SessionEnded).collect()
        }
        _ => Vec::new(),
    };
    feed(
        oracle,
        script,
        Fact::Command {
            index: 0,
            command: &command,
            applied: &Applied { reply, effects },
            inodes,
            batch: &[],
        },
    )
}

/// The command and the reply of a session's request.
pub fn request(sequence: u64, op: Op, outcome: Outcome) -> (CommandKind, Reply) {
    let (session, slot, caller) = (SessionId(1), op.slot(), Caller::ROOT);
    let kind = CommandKind::Mutate { session, sequence, low_water: 1, slot, op, caller, plan: None };
    (kind, Reply::Outcome { outcome, index: sequence })
}

pub fn observe(oracle: &mut impl Oracle, script: &Script, event: &Event) -> Result<(), Violation> {
    feed(oracle, script, Fact::Event { node: NodeName::Server(1), event })
}

/// Runs the oracle's final check, with one replica required to serve.
pub fn verdict(oracle: impl Oracle, script: &Script, replicas: &[FinalReplica]) -> Option<Violation> {
    verdict_on(oracle, script, replicas, &[])
}

/// Like `verdict`, with chunk servers.
pub fn verdict_on(
    mut oracle: impl Oracle,
    script: &Script,
    replicas: &[FinalReplica],
    chunk_servers: &[FinalChunkServer],
) -> Option<Violation> {
    oracle.finish(&script.end(replicas, chunk_servers)).err()
}

/// A file that one client wrote and closed, and that another client then reads.
pub struct SyncedFile {
    pub file: InodeId,
    contents: ContentModel,
    change_id: ChangeId,
    length: u64,
    /// When the reader opens the file, and when its read ends.
    read_times: [Tick; 2],
}

impl SyncedFile {
    pub fn new(length: u64) -> Self {
        let (file, mut contents) = (file(1), ContentModel::default());
        let change = DataChange::Write { offset: 0, length };
        let begun = contents.tick();
        let change_id = contents.begin(file, 0, 1, change, begun);
        contents.returned(file, change_id, begun);
        let synced = contents.tick();
        contents.synced(file, 1, synced, synced);
        let read_times = [contents.tick(), contents.tick()];
        Self { file, contents, change_id, length, read_times }
    }

    pub fn bytes(&self) -> Vec<u8> {
        bytes_of(self.change_id, 0, self.length as usize)
    }

    /// Checks a read of the whole file that returned these bytes.
    pub fn read(&self, bytes: &[u8]) -> ReadVerdict {
        let [opened, ended] = self.read_times;
        let (file, wanted, began) = (self.file, self.length, opened);
        self.contents.check_read(&SeenRead {
            file,
            client: 1,
            opened,
            began,
            ended,
            offset: 0,
            wanted,
            bytes,
        })
    }

    pub fn fact<'a>(&self, verdict: &'a ReadVerdict, last: bool) -> Fact<'a> {
        Fact::Read { client: 0, file: self.file, verdict, last }
    }
}
