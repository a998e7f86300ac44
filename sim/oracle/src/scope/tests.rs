//! Hand-written runs of two groups, judged by all oracles. The root is in group 1, and `/far` in group 2.

use super::super::{Judge, RunSettings};
use super::*;
use crate::history::{CallInput, Committed, Ending, RequestId};
use crate::testing::*;
use mooseng_core::id::{IdKind, InodeId, ReplicaId, SessionId};
use mooseng_core::namespace::{Answer, Attr, Caller, FileKind, Op, Outcome, Query, Refusal};
use mooseng_core::time::{Instant, Stamp, WallTime};
use mooseng_meta_state::command::{Applied, Command, Reply};
use mooseng_sim_model::TreeDump;
use mooseng_sim_model::testing::*;
use mooseng_sim_plan::NodeName;
use std::time::Duration;

const ROOT: InodeId = InodeId::ROOT;
const GROUPS: [GroupId; 2] = [GroupId(1), GroupId(2)];
const LEADER: ReplicaId = ReplicaId(1);
const NODE: NodeName = NodeName::Server(1);
const MISSING: Outcome = Err(Refusal::NotFound);

fn far() -> InodeId {
    (2..99).map(directory).find(|id| Owners::new(2).of_inode(*id) == GROUPS[1]).unwrap()
}

/// The file that starts as `/far/f`.
fn far_file() -> InodeId {
    InodeId::new(0, IdKind::File, far().slot(), 7).unwrap()
}

fn settings() -> RunSettings {
    RunSettings { groups: 2, calm: true, only_chunk_outages: true, ..RunSettings::default() }
}

struct Run {
    judge: Judge,
    now: Instant,
    found: Vec<Violation>,
}

impl Run {
    fn new() -> Self {
        let mut run = Self { judge: Judge::new(&settings()), now: Instant::ZERO, found: Vec::new() };
        for group in GROUPS {
            run.event(&Event::Elected { group, replica: LEADER, term: 1 });
        }
        run.change(mkdir_in(ROOT, "far"), attr_reply(far(), 2, 1));
        run.change(create_in(far(), "f"), attr_reply(far_file(), 1, 1));
        run
    }

    fn tick(&mut self) -> Instant {
        self.now = self.now + Duration::from_micros(1);
        self.now
    }

    fn event(&mut self, event: &Event) {
        let at = self.tick();
        self.found.extend(self.judge.event(at, NODE, event).err());
    }

    fn call(&mut self, input: CallInput) -> usize {
        let at = self.tick();
        let number = self.judge.call(at, 0, Caller::ROOT, input);
        let request = RequestId { session: SessionId(1), sequence: number as u64 + 1 };
        self.judge.set_request(at, number, request).unwrap();
        number
    }

    fn group(&self, number: usize) -> GroupId {
        self.judge.history().operations()[number].group
    }

    fn apply(&mut self, group: GroupId, replica: ReplicaId, index: u64, number: usize) {
        let request = self.judge.history().operations()[number].request;
        let entry = Committed { term: 1, request, outcome: None };
        self.found.extend(self.judge.committed(self.now, group, index, &entry).err());
        self.event(&Event::Applied { group, replica, index, term: 1, hash: 0, request: None, stamp: None });
    }

    fn commit(&mut self, number: usize) {
        let group = self.group(number);
        self.apply(group, LEADER, self.judge.log(group).last() + 1, number);
    }

    fn answer_at(&mut self, number: usize, outcome: Outcome, index: u64) {
        let at = self.tick();
        let ending = Ending::Answered { at, outcome, index, cached: false };
        self.found.extend(self.judge.end(at, number, ending).err());
    }

    fn answer(&mut self, number: usize, outcome: Outcome) {
        self.answer_at(number, outcome, self.judge.log(self.group(number)).last());
    }

    fn change(&mut self, change: Op, outcome: Outcome) {
        let number = self.call(CallInput::Change(change));
        self.commit(number);
        self.answer(number, outcome);
    }

    fn call_lookup(&mut self, parent: InodeId, child: &str) -> usize {
        self.call(CallInput::Query(Query::Lookup { parent, name: name(child) }))
    }

    fn lookup(&mut self, parent: InodeId, child: &str, outcome: Outcome) {
        let number = self.call_lookup(parent, child);
        self.answer(number, outcome);
    }

    /// Reports a command of `group` at `time` that leaves these inodes.
    fn command(&mut self, group: GroupId, change: (u64, Op, Outcome), time: i64, inodes: &[Attr]) {
        let (kind, reply): (_, Reply) = request(change.0, change.1, change.2);
        let command = Command {
            time: WallTime(time),
            elapsed: Default::default(),
            stamp: Stamp(0),
            region: 0,
            deleted_max: 1,
            kind,
        };
        let fact = Fact::Command {
            index: 0,
            command: &command,
            applied: &Applied { reply, effects: Vec::new() },
            inodes,
            batch: &[],
        };
        self.found.extend(self.judge.observe_in(self.now, group, fact).err());
    }

    /// The oracles that object, if the groups end with these states.
    fn objections(mut self, trees: &[TreeDump]) -> Vec<&'static str> {
        let replica = |(group, tree): (GroupId, &TreeDump)| {
            let applied = self.judge.log(group).last();
            FinalReplica { group, applied, ..Script::new().replica(1, tree.clone()) }
        };
        let replicas: Vec<_> = GROUPS.into_iter().zip(trees).map(replica).collect();
        self.found.extend(self.judge.finish(self.now, &replicas, &[], 0));
        // These replicas have no list of members.
        self.found.iter().map(|violation| violation.oracle).filter(|oracle| *oracle != "members").collect()
    }
}

fn verdict_of(is_legal: bool) -> Vec<&'static str> {
    if is_legal { vec![] } else { vec!["linearizable"] }
}

fn moving() -> Op {
    replace((far(), "f"), (ROOT, "f"))
}

#[test]
fn every_listed_oracle_exists() {
    let settings = RunSettings { old_level: Some(mooseng_core::level::Level::TEST), ..settings() };
    let names: Vec<_> = super::super::judge::oracles(&settings, &Default::default())
        .iter()
        .map(|oracle| oracle.identity().0)
        .collect();
    assert_eq!(PER_GROUP.iter().chain(OF_ROOT_GROUP).find(|name| !names.contains(name)), None);
}

#[test]
fn a_moving_file_is_never_at_both_names_or_at_neither() {
    for (first, is_first_there, is_second_there, is_legal) in [
        (far(), true, true, true),
        (ROOT, true, false, true),
        (ROOT, true, true, false),
        (far(), false, false, false),
    ] {
        let mut run = Run::new();
        let rename = run.call(CallInput::Change(moving()));
        let seen = |parent, is_there| match is_there {
            true if parent == ROOT => Ok(Answer::Elsewhere { inode: far_file(), kind: FileKind::Regular }),
            true => attr_reply(far_file(), 1, 1),
            false => MISSING,
        };
        let second = if first == ROOT { far() } else { ROOT };
        let early = run.call_lookup(first, "f");
        run.commit(rename);
        run.answer(early, seen(first, is_first_there));
        run.lookup(second, "f", seen(second, is_second_there));
        run.answer(rename, Ok(Answer::Done));
        assert_eq!(run.objections(&[]), verdict_of(is_legal), "{first:?} {is_first_there} {is_second_there}");
    }
}

#[test]
fn a_participant_must_show_an_acknowledged_change() {
    for (outcome, is_legal) in [(MISSING, true), (attr_reply(far_file(), 1, 1), false)] {
        let mut run = Run::new();
        run.change(moving(), Ok(Answer::Done));
        run.lookup(far(), "f", outcome);
        assert_eq!(run.objections(&[]), verdict_of(is_legal));
    }
}

#[test]
fn indexes_are_compared_only_within_a_group() {
    for (index, is_legal) in [(1, true), (0, false)] {
        let mut run = Run::new();
        run.change(mkdir_in(ROOT, "far"), Err(Refusal::Exists));
        run.event(&Event::LeaseRead { group: GROUPS[1], replica: LEADER, term: 1, applied: 1 });
        let lookup = run.call_lookup(far(), "other");
        run.answer_at(lookup, MISSING, index);
        assert_eq!(run.objections(&[]), verdict_of(is_legal));
    }
    let mut run = Run::new();
    run.event(&Event::LeaseRead { group: GROUPS[1], replica: LEADER, term: 1, applied: 0 });
    assert_eq!(run.objections(&[]), ["leaders"]);
}

#[test]
fn a_change_is_invisible_until_its_leader_applies_it() {
    for (replica, is_legal) in [(ReplicaId(2), true), (LEADER, false)] {
        let mut run = Run::new();
        let removal = run.call(CallInput::Change(unlink(far(), "f")));
        run.apply(GROUPS[1], replica, 2, removal);
        run.change(mkdir_in(ROOT, "far"), Err(Refusal::Exists));
        let lookup = run.call_lookup(far(), "f");
        run.answer_at(lookup, attr_reply(far_file(), 1, 1), 1);
        assert_eq!(run.objections(&[]), verdict_of(is_legal));
    }
}

#[test]
fn a_request_takes_effect_in_one_group() {
    let mut run = Run::new();
    let rename = run.call(CallInput::Change(moving()));
    run.commit(rename);
    run.apply(GROUPS[1], LEADER, 2, rename);
    assert_eq!(run.objections(&[])[..2], ["exactly-once", "exactly-once"], "at once, and in the merged log");
}

#[test]
fn a_lookup_names_only_the_right_inode_of_another_group() {
    for (parent, child, inode, kind, is_legal) in [
        (ROOT, "far", far(), FileKind::Directory, true),
        (ROOT, "far", far(), FileKind::Regular, false),
        (ROOT, "far", far_file(), FileKind::Directory, false),
        (far(), "f", far_file(), FileKind::Regular, false),
    ] {
        let mut run = Run::new();
        run.lookup(parent, child, Ok(Answer::Elsewhere { inode, kind }));
        assert_eq!(run.objections(&[]), verdict_of(is_legal), "{child} {inode:?} {kind:?}");
    }
}

#[test]
fn only_a_participant_may_refuse_by_an_earlier_state_of_the_call() {
    for (target, is_concurrent, is_legal) in [(ROOT, true, true), (ROOT, false, false), (far(), true, false)]
    {
        let mut run = Run::new();
        let rename = CallInput::Change(replace((far(), "new"), (target, "moved")));
        let early = is_concurrent.then(|| run.call(rename.clone()));
        run.change(replace((far(), "f"), (far(), "new")), Ok(Answer::Done));
        let rename = early.unwrap_or_else(|| run.call(rename));
        run.commit(rename);
        run.answer(rename, MISSING);
        assert_eq!(run.objections(&[]), verdict_of(is_legal), "{target:?} {is_concurrent}");
    }
}

#[test]
fn the_union_of_the_final_states_is_the_tree_of_the_model() {
    for is_resolved in [true, false] {
        let mut run = Run::new();
        run.change(moving(), Ok(Answer::Done));
        let entries = vec![entry(ROOT, "far", far()), entry(ROOT, "f", far_file())];
        let near = TreeDump { inodes: vec![attr(ROOT, 3, 3)], entries, ..TreeDump::default() };
        let inodes = vec![attr(far(), 2, 3), attr(far_file(), 1, 2)];
        let entries = if is_resolved { vec![] } else { vec![entry(far(), "f", far_file())] };
        let found = run.objections(&[near, TreeDump { inodes, entries, ..TreeDump::default() }]);
        assert_eq!(found, if is_resolved { vec![] } else { vec!["tree", "durable"] });
    }
}

#[test]
fn a_participant_takes_the_time_of_the_coordinator_but_never_goes_back() {
    for (time, ctime, is_legal) in [(9, 9, true), (3, 5, true), (3, 3, false), (9, 8, false), (9, 5, false)] {
        let mut run = Run::new();
        let inodes = |ctime| [Attr { ctime: WallTime(ctime), ..attr(far_file(), 1, 1) }];
        let other = |sequence| (sequence, unlink(far(), "other"), MISSING);
        run.command(GROUPS[1], other(1), 5, &inodes(5));
        let link = Op::Link { inode: far_file(), parent: ROOT, name: name("g") };
        run.command(GROUPS[0], (1, link, Ok(Answer::Done)), time, &[]);
        run.command(GROUPS[1], other(2), 8, &inodes(5));
        run.command(GROUPS[1], other(3), 8, &inodes(ctime));
        assert_eq!(
            run.objections(&[root_tree(), root_tree()]).contains(&"times"),
            !is_legal,
            "{time} {ctime}"
        );
    }
}
