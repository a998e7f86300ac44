//! Tests the verdict and its text on made-up replies.

mod history;
mod hosts;
mod keys;
mod metaloggers;
mod regions;
mod stores;

use mooseng_admin::action::to_json;
use mooseng_admin::status::ClusterStatus;
use mooseng_admin::status::text;
use mooseng_admin::survey::{IncompleteFile, MetaReplies, Survey};
use mooseng_admin::verdict::{Level, Verdict};
use mooseng_core::env::Address;
use mooseng_net::proto::admin::{
    ChunkServerHealth, DrainProgress, HealthReply, LeaderReport, MemberHealth, RebalanceReport,
    SliceHealthCounts,
};
use mooseng_net::proto::chunk::ChunkStatusReply;
use mooseng_net::proto::cluster::{
    ChunkServerLiveness, ClusterGroup, DiskSpaceLevel, GroupStatus, StatusReply,
};
use mooseng_net::proto::hosts::{AwaitedMember, HostDisk, HostStage, HostStatus, RotationStatusReply};
use mooseng_net::proto::raft::{ReplicaState, ServerCondition};
use mooseng_net::rpc::{CallError, Status};

fn address(server: u64) -> String {
    format!("10.0.0.{server}:9421")
}

fn meta_server(server: u64) -> MetaReplies {
    let (state, voters) = (ReplicaState::Serving as i32, vec![1, 2, 3]);
    let group = GroupStatus {
        group: 1,
        replica: server,
        state,
        leader: 1,
        term: 4,
        applied: 77,
        voters,
        ..Default::default()
    };
    let status =
        StatusReply { cluster: 7, server, build: "0.1.0".into(), groups: vec![group], ..Default::default() };
    let member =
        |id| MemberHealth { replica: id, server: id, address: address(id), votes: true, silent_ms: 0 };
    let health = HealthReply { members: (1..=3).map(member).collect(), ..Default::default() };
    MetaReplies { address: Address::new(address(server)), status: Ok(status), health: Ok(health) }
}

/// Three voters, of which the first leads, and three chunk servers, of which two share a disk.
fn healthy() -> Survey {
    let chunk = |server| ChunkServerHealth {
        server,
        address: address(server),
        rack: "a".into(),
        liveness: ChunkServerLiveness::Alive as i32,
        total: 4 << 40,
        free: 3 << 40,
        disk: server / 2,
        ..Default::default()
    };
    let reply = |server| (server, Ok(ChunkStatusReply { parts: 122, ..Default::default() }));
    let mut survey = Survey {
        servers: (1..=3).map(meta_server).collect(),
        chunks: (101..=103).map(reply).collect(),
        ..Survey::default()
    };
    health(&mut survey).report = Some(LeaderReport {
        server: 1,
        term: 4,
        chunk_servers: (101..=103).map(chunk).collect(),
        slices: Some(SliceHealthCounts { live: 183, ..Default::default() }),
        bytes: 348 << 20,
        bytes_dead: 92 << 20,
        ..Default::default()
    });
    survey
}

fn health(survey: &mut Survey) -> &mut HealthReply {
    survey.servers[0].health.as_mut().unwrap()
}

fn report(survey: &mut Survey) -> &mut LeaderReport {
    health(survey).report.as_mut().unwrap()
}

fn counts(survey: &mut Survey) -> &mut SliceHealthCounts {
    report(survey).slices.as_mut().unwrap()
}

fn status(survey: &mut Survey, index: usize) -> &mut StatusReply {
    survey.servers[index].status.as_mut().unwrap()
}

fn stop(survey: &mut Survey, index: usize) {
    let server = &mut survey.servers[index];
    (server.status, server.health) = (Err(CallError::Deadline), Err(CallError::Deadline));
}

fn set_liveness(survey: &mut Survey, liveness: ChunkServerLiveness) {
    let chunk = &mut report(survey).chunk_servers[0];
    (chunk.liveness, chunk.silent_ms) = (liveness as i32, 12_000);
    survey.chunks.remove(&101);
}

fn printed(survey: &Survey) -> String {
    [text::summary(&Verdict::of(survey)), text::servers(survey)].concat().join("\n")
}

#[test]
fn a_healthy_cluster_prints_as_pinned() {
    let expected = "\
HEALTHY
metadata       3 of 3 voters available, server 1 leads; 1 more may fail
chunk servers  3 of 3 alive, 6.0 TiB of 8.0 TiB free
               servers 102, 103 share a disk
data           0 slices under-replicated, 0 at risk, 0 unreadable
               348.0 MiB in 183 slices, 92.0 MiB reclaimable";
    assert_eq!(text::summary(&Verdict::of(&healthy())).join("\n"), expected);
}

#[test]
fn a_degraded_cluster_prints_as_pinned() {
    let mut survey = healthy();
    stop(&mut survey, 1);
    health(&mut survey).members[1].silent_ms = 12_000;
    set_liveness(&mut survey, ChunkServerLiveness::Silent);
    *counts(&mut survey) =
        SliceHealthCounts { under_replicated: 90, at_risk: 90, unavailable: 1, ..*counts(&mut survey) };
    let expected = "\
ERROR
metadata       2 of 3 voters available, server 1 leads; 0 more may fail
               warning: server 2 at 10.0.0.2:9421 has been silent for 12 s;
                 start it with `mooseng server meta`, or replace it
chunk servers  2 of 3 alive, 3.0 TiB of 4.0 TiB free
               servers 102, 103 share a disk
               warning: server 101 at 10.0.0.101:9421 has been silent for 12 s;
                 start it with `mooseng server chunk`, or read its log if it
                 runs
data           90 slices under-replicated, 90 at risk, 1 unreadable
               348.0 MiB in 183 slices, 92.0 MiB reclaimable
               error: 1 slice cannot be read until silent servers return;
                 `mooseng file find --unreadable` lists the files
               warning: one more failure can make 90 slices unreadable;
                 `mooseng file find --at-risk` lists the files
               warning: silent servers hold parts of 90 slices; repair begins
                 when they count as lost

META  ADDRESS        REPLICA  ROLE       TERM  APPLIED  BUILD
1     10.0.0.1:9421  1        leader     4     77       0.1.0
2     10.0.0.2:9421  2        no answer  -     -        -
3     10.0.0.3:9421  3        voter      4     77       0.1.0

CHUNK  ADDRESS          RACK  STATE   FREE     PARTS  DAMAGED
101    10.0.0.101:9421  a     silent  3.0 TiB  -      -
102    10.0.0.102:9421  a     alive   3.0 TiB  122    0
103    10.0.0.103:9421  a     alive   3.0 TiB  122    0";
    assert_eq!(printed(&survey), expected);
}

/// Applies a fault to a healthy cluster. Checks the level, a phrase, the width, and that the advice can be run.
#[track_caller]
fn check(level: Level, phrase: &str, fault: impl FnOnce(&mut Survey)) {
    let mut survey = healthy();
    fault(&mut survey);
    let (verdict, text) = (Verdict::of(&survey), printed(&survey));
    assert_eq!((verdict.level(), text.lines().next()), (level, Some(level.word())), "{text}");
    assert_eq!(status_json(&survey, &verdict)["health"], level.word());
    assert!(text.split_whitespace().collect::<Vec<_>>().join(" ").contains(phrase), "{text}");
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    for command in text.split('`').skip(1).step_by(2) {
        if ["systemctl enable --now mooseng-console", "metadata-budget"].contains(&command) {
            continue;
        }
        if let Some(unit) = command.strip_prefix("systemctl start ") {
            assert!(["mooseng-meta", "mooseng-chunk", "mooseng-metalogger"].contains(&unit), "{command:?}");
            continue;
        }
        if ["journalctl -u mooseng-metalogger", "systemctl status mooseng-hook@thumbs"].contains(&command) {
            continue;
        }
        let command = command.replace(" PATH", " /a");
        assert!(crate::cli::command().try_get_matches_from(command.split(' ')).is_ok(), "{command:?}");
    }
}

#[test]
fn no_answer_no_quorum_and_no_leader_are_errors() {
    check(Level::Error, "no server answers 10.0.0.1:9421: no reply", |survey| {
        (0..3).for_each(|index| stop(survey, index));
    });
    check(Level::Error, "1 of 3 voters available error: no quorum", |survey| {
        (0..2).for_each(|index| stop(survey, index));
    });
    // The leader's lease outlasts its followers for a short time.
    check(Level::Error, "no quorum", |survey| (1..3).for_each(|index| stop(survey, index)));
    check(Level::Error, "no leader answers", |survey| health(survey).report = None);
    check(Level::Error, "data unknown without a leader", |survey| stop(survey, 0));
    check(Level::Error, "10.0.0.2:9421 is in cluster-8", |survey| status(survey, 1).cluster = 8);
    check(Level::Error, "does not report its health (Unimplemented", |survey| {
        survey.servers.iter_mut().for_each(|server| server.health = Err(Status::unimplemented(501).into()));
    });
}

#[test]
fn a_computer_that_is_cut_off_claims_no_loss_of_the_quorum() {
    let stalled = CallError::Unreachable("connected, but no handshake within 500ms".into());
    for count in 2..=3 {
        check(Level::Error, "a leader that this computer cannot reach", |survey| {
            (0..count).for_each(|index| stop(survey, index));
            survey.servers[..count].iter_mut().for_each(|server| server.status = Err(stalled.clone()));
            assert!(!printed(survey).contains("quorum") && !printed(survey).contains("recover"));
        });
    }
    check(Level::Error, "a leader that this computer cannot reach", |survey| stop(survey, 0));
    check(Level::Warning, "drops large packets", |survey| survey.servers[1].status = Err(stalled));
}

#[test]
fn an_impaired_server_is_named() {
    let slow = Some(ServerCondition { slow_disk: true, write_ms: 800, ..ServerCondition::default() });
    check(Level::Healthy, "needs 800 ms", |survey| {
        (0..3).for_each(|index| status(survey, index).condition = slow)
    });
    check(Level::Warning, "check its disk", |survey| {
        status(survey, 0).condition = Some(ServerCondition::default());
        status(survey, 1).condition = slow;
    });
    check(Level::Warning, "check its MTU", |survey| {
        status(survey, 1).condition.get_or_insert_default().cut_off = true
    });
}

#[test]
fn a_hung_disk_is_named() {
    check(Level::Warning, "disk that does not answer", |survey| {
        status(survey, 1).groups[0].disk_stalled = true
    });
    check(Level::Error, "enough of them run", |survey| {
        (1..3).for_each(|index| status(survey, index).groups[0].disk_stalled = true)
    });
}

#[test]
fn a_voter_with_a_full_journal_is_not_available() {
    check(Level::Warning, "0 more may fail", |survey| status(survey, 1).groups[0].journal_full = true);
    check(Level::Error, "no space for its journal", |survey| {
        (1..3).for_each(|index| status(survey, index).groups[0].journal_full = true)
    });
}

#[test]
fn two_voters_with_different_states_are_an_error_with_a_remedy() {
    check(Level::Warning, "has another state", |survey| status(survey, 1).groups[0].disputed = true);
    let mut survey = healthy();
    stop(&mut survey, 2);
    health(&mut survey).report = None;
    (0..2).for_each(|index| status(&mut survey, index).groups[0].disputed = true);
    let text = printed(&survey).split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(
        text.starts_with("ERROR") && text.contains("run `mooseng cluster recover` on the one to keep"),
        "{text}"
    );
}

#[test]
fn a_voter_that_cannot_help_is_a_warning() {
    check(Level::Warning, "server 2 at 10.0.0.2:9421 does not answer", |survey| stop(survey, 1));
    check(Level::Warning, "the leader has not heard it for 3 s", |survey| {
        health(survey).members[1].silent_ms = 3_000;
    });
    for state in
        [ReplicaState::Unspecified, ReplicaState::Waiting, ReplicaState::Damaged, ReplicaState::Absent]
    {
        check(Level::Warning, "2 of 3 voters", |survey| status(survey, 1).groups[0].set_state(state));
    }
    check(Level::Warning, "has lost replica 2", |survey| status(survey, 1).groups[0].replica = 1_000);
    check(Level::Warning, "server 9 has its address", |survey| status(survey, 1).server = 9);
    check(Level::Warning, "--dead-replicas", |survey| {
        status(survey, 1).groups[0].set_state(ReplicaState::Waiting);
        status(survey, 1).groups[0].leader = 0;
    });
    check(Level::Warning, "disk full, growth refused", |survey| {
        status(survey, 2).groups[0].set_space_level(DiskSpaceLevel::Full);
    });
    check(Level::Warning, "has not joined yet", |survey| survey.servers.push(meta_server(4)));
}

#[test]
fn a_damaged_journal_write_names_the_lost_replica_and_no_recovery() {
    let emptied: fn(&mut Survey) = |survey| status(survey, 2).groups[0].set_state(ReplicaState::Absent);
    let stopped: fn(&mut Survey) = |survey| stop(survey, 2);
    for lose in [emptied, stopped] {
        check(Level::Error, "`mooseng server meta --config FILE --dead-replicas 1001`", |survey| {
            for server in &mut survey.servers {
                server.health.as_mut().unwrap().members[2].replica = 1_001;
            }
            health(survey).report = None;
            status(survey, 1).groups[0].set_state(ReplicaState::Waiting);
            status(survey, 1).groups[0].leader = 0;
            lose(survey);
            assert!(!printed(survey).contains("cluster recover"));
        });
    }
}

#[test]
fn an_outdated_or_second_address_does_not_change_the_level() {
    check(Level::Healthy, "10.0.0.4:9421 does not answer", |survey| {
        survey.servers.push(meta_server(4));
        stop(survey, 3);
    });
    check(Level::Healthy, "3 of 3 voters", |survey| survey.servers[1].address = Address::new("node2:9421"));
}

#[test]
fn a_chunk_server_that_cannot_help_is_a_warning() {
    check(Level::Warning, "is lost", |survey| set_liveness(survey, ChunkServerLiveness::Lost));
    check(Level::Warning, "has not reported", |survey| {
        set_liveness(survey, ChunkServerLiveness::Unspecified)
    });
    for phrase in ["does not answer", "still count as present"] {
        check(Level::Warning, phrase, |survey| _ = survey.chunks.insert(102, Err(CallError::Deadline)));
    }
    check(Level::Warning, "has found 1 damaged part", |survey| {
        survey.chunks.values_mut().flatten().for_each(|reply| reply.damaged = 1)
    });
    check(Level::Warning, "has only 9 B free", |survey| report(survey).chunk_servers[0].free = 9);
    check(Level::Error, "writes wait or fail", |survey| report(survey).chunk_servers.truncate(1));
    check(Level::Error, "cannot be stored", |survey| report(survey).chunk_servers.clear());
}

#[test]
fn a_drain_is_a_warning_only_if_it_cannot_finish() {
    let some = DrainProgress { parts: 9, bytes: 9 << 20, ..Default::default() };
    for (drain, level, phrase) in [
        (None, Level::Healthy, "alive,draining"),
        (Some(DrainProgress::default()), Level::Healthy, "server 101 is drained"),
        (
            Some(DrainProgress { ms_left: Some(100_000), ..some }),
            Level::Healthy,
            "left; it ends in about 2 minutes",
        ),
        (Some(DrainProgress { without_server: 9, ..some }), Level::Warning, "9 cannot move, because too few"),
        (Some(DrainProgress { without_space: 1, ..some }), Level::Warning, "are full"),
        (Some(DrainProgress { without_rack: 1, ..some }), Level::Warning, "--ignore-racks"),
        (Some(DrainProgress { unreadable: 1, ..some }), Level::Warning, "cannot be read"),
        (Some(DrainProgress { bytes: 7 << 40, ..some }), Level::Warning, "have only 6.0 TiB free"),
    ] {
        check(level, phrase, |survey| {
            let chunk = &mut report(survey).chunk_servers[0];
            (chunk.draining, chunk.drain) = (true, drain);
        });
    }
}

#[test]
fn a_server_that_fails_the_moves_of_a_rebalance_is_a_warning() {
    check(Level::Warning, "moves to server 103 keep failing", |survey| {
        report(survey).rebalance = Some(RebalanceReport { failing_server: 103, ..Default::default() });
    });
}

#[test]
fn a_rotation_of_the_ca_is_a_warning_only_if_it_is_stuck() {
    let member =
        AwaitedMember { principal: "chunk/105".into(), host: "node5".into(), reason: "is off".into() };
    let waiting = RotationStatusReply { steps: 6, awaited: vec![member], ..Default::default() };
    let stuck = RotationStatusReply { stuck: true, ..waiting.clone() };
    for (rotation, level, phrase) in [
        (waiting, Level::Healthy, "the CA is being replaced, step 2 of 3"),
        (stuck.clone(), Level::Warning, "stuck, waiting for chunk/105 on node5, which is off"),
        (stuck.clone(), Level::Warning, "`mooseng security ca rotate --force`"),
        (RotationStatusReply { forced: true, ..stuck.clone() }, Level::Warning, "a majority of the voters"),
        (RotationStatusReply { awaited: Vec::new(), ..stuck }, Level::Warning, "master.key"),
    ] {
        check(level, phrase, |survey| {
            report(survey).rotation = Some(rotation);
            assert_eq!(status_json(survey, &Verdict::of(survey))["ca_rotation"]["step"], 2);
        });
    }
}

#[test]
fn maintenance_the_end_of_repair_and_an_unwritable_disk_are_shown() {
    check(Level::Healthy, "server 101 is in maintenance for another 29 min", |survey| {
        report(survey).chunk_servers[0].maintenance_ms_left = Some(1_799_000);
    });
    check(Level::Warning, "0 unreadable; repair ends in about 9 minutes", |survey| {
        *counts(survey) =
            SliceHealthCounts { under_replicated: 3_120, repairing: 3_120, ..Default::default() };
        report(survey).repair_ms_left = Some(530_000);
    });
    check(Level::Warning, "refuses writes (Read-only file system)", |survey| {
        survey
            .chunks
            .values_mut()
            .flatten()
            .for_each(|reply| reply.write_error = "Read-only file system".into());
    });
}

#[test]
fn a_chunk_server_with_fewer_parts_than_counted_is_a_warning() {
    for (parts_expected, age_ms, level, phrase) in [
        (122, 0, Level::Healthy, ""),
        (123, 0, Level::Warning, "stores only 122 of 123 parts"),
        (200, 60_000, Level::Healthy, ""),
        (300, 60_000, Level::Warning, "stores only 122 of 300 parts"),
    ] {
        check(level, phrase, |survey| {
            report(survey).chunk_servers[0].parts_expected = parts_expected;
            counts(survey).age_ms = age_ms;
        });
    }
}

#[test]
fn only_counted_and_complete_data_are_healthy() {
    for counting in [false, true] {
        check(Level::Warning, "not counted yet", |survey| {
            (report(survey).slices, report(survey).counting) = (None, counting);
        });
    }
    check(Level::Error, "no answer from group 2, group 5", |survey| {
        (report(survey).slices, report(survey).silent_groups) = (None, vec![2, 5]);
    });
    for (short_of_servers, phrase) in [(0, "repair is pending for 5 slices"), (5, "too few servers")] {
        check(Level::Warning, phrase, |survey| {
            *counts(survey) = SliceHealthCounts {
                under_replicated: 5,
                repairing: 5,
                short_of_servers,
                ..Default::default()
            };
        });
    }
    check(Level::Error, "2 slices cannot be read: too many parts", |survey| counts(survey).lost = 2);
    for (file, phrase) in [
        (IncompleteFile::Path("/a\n".to_owned()), "--incomplete` lists /a\\n and any other"),
        (IncompleteFile::Unknown, "--incomplete` lists the files"),
        (IncompleteFile::Nameless, "no listed file has them"),
    ] {
        check(Level::Warning, phrase, |survey| {
            counts(survey).short_of_servers = 1;
            survey.incomplete = Some(file);
        });
    }
    check(Level::Healthy, "this count began 4 min ago", |survey| counts(survey).age_ms = 250_000);
}

#[test]
fn a_routine_repair_is_no_reason_to_remove_files() {
    check(Level::Warning, "repair is pending", |survey| {
        counts(survey).under_replicated = 1;
        counts(survey).repairing = 1;
        survey.incomplete = Some(IncompleteFile::Unknown);
        assert!(!printed(survey).contains("remove"));
    });
}

#[test]
fn text_from_a_server_cannot_break_a_line() {
    check(Level::Warning, "server 101 at a\\nHEALTHY is lost", |survey| {
        set_liveness(survey, ChunkServerLiveness::Lost);
        report(survey).chunk_servers[0].address = "a\nHEALTHY".into();
        report(survey).chunk_servers[0].rack = "a\nb".into();
        assert!(printed(survey).contains("  a\\nb  "));
    });
}

fn host_with_disk(server: u64) -> HostStatus {
    let (disks, stage) =
        (vec![HostDisk { name: "b".into(), server, unregistered: false }], HostStage::Member as i32);
    HostStatus { number: 4, name: "node4".into(), disks, stage, ..Default::default() }
}

#[test]
fn a_host_without_a_registered_server_is_a_warning() {
    check(Level::Warning, "node4 has joined, but has no registered chunk server", |survey| {
        survey.hosts.push(host_with_disk(104));
        survey.hosts[0].disks[0].unregistered = true;
    });
}

#[test]
fn a_host_with_only_retired_disks_needs_a_new_one() {
    check(Level::Warning, "node4 has only retired disks; run `mooseng disk add", |survey| {
        survey.hosts.push(host_with_disk(104));
    });
}

#[test]
fn a_disk_whose_server_has_never_registered_is_a_warning() {
    // The second disk is retired unless it is unregistered.
    for (unregistered, level, phrase) in
        [(true, Level::Warning, "server 1001 of node4 has never registered"), (false, Level::Healthy, "")]
    {
        check(level, phrase, |survey| {
            survey.hosts.push(host_with_disk(101));
            survey.hosts[0].disks.push(HostDisk { name: "b".into(), server: 1_001, unregistered });
        });
    }
}

#[test]
fn the_advice_fits_hosts_even_without_a_leader() {
    check(Level::Error, "start them with `systemctl start mooseng-meta`", |survey| {
        (0..2).for_each(|index| stop(survey, index));
    });
    check(Level::Error, "with `mooseng server meta` or `mooseng up`", |survey| {
        (0..3).for_each(|index| stop(survey, index));
        survey.servers.iter_mut().for_each(|server| server.address = Address::new("127.0.0.1:9421"));
    });
    check(Level::Warning, "`mooseng disk add DIRECTORY`", |survey| {
        survey.hosts.push(host_with_disk(101));
        counts(survey).short_of_servers = 1;
    });
}

#[test]
fn a_refused_credential_is_no_lost_quorum() {
    for refusing in [2, 3] {
        check(Level::Error, "`mooseng token create host --for HOST`", |survey| {
            for index in 0..refusing {
                stop(survey, index);
                survey.servers[index].status =
                    Err(CallError::Unreachable(mooseng_machine::FOREIGN_SERVER.into()));
            }
        });
    }
}

#[test]
fn the_advice_names_the_unit_of_a_known_disk() {
    let mut survey = healthy();
    survey.hosts.push(host_with_disk(101));
    assert_eq!(Verdict::of(&survey).level(), Level::Healthy);
    set_liveness(&mut survey, ChunkServerLiveness::Silent);
    assert!(printed(&survey).contains("mooseng-chunk`"));
}

/// Adds the groups 2 and 3 to a healthy cluster, and applies a fault to each server's replica of group 3.
fn add_groups(survey: &mut Survey, fault: impl Fn(&mut GroupStatus)) {
    for index in 0..3 {
        let reply = status(survey, index);
        let root = reply.groups[0].clone();
        reply.groups.extend([2, 3].map(|group| GroupStatus { group, ..root.clone() }));
        reply.cluster_groups = (1..=3).map(|group| ClusterGroup { group, ..Default::default() }).collect();
        fault(&mut reply.groups[2]);
    }
}

#[test]
fn a_full_journal_counts_for_all_groups_of_its_server() {
    let mut survey = healthy();
    add_groups(&mut survey, |replica| replica.journal_full = replica.replica == 2);
    let available: Vec<_> =
        mooseng_admin::groups::summaries(&survey).iter().map(|group| group.voters_available).collect();
    assert_eq!(available, [2, 2, 2]);
}

#[test]
fn each_of_several_groups_is_judged() {
    let check =
        |level, phrase, fault: fn(&mut GroupStatus)| check(level, phrase, |survey| add_groups(survey, fault));
    check(Level::Healthy, "3 of 3 have a leader", |_| {});
    check(Level::Error, "no leader in group 3;", |replica| replica.leader = 0);
    check(Level::Warning, "0 more may fail", |replica| replica.disputed = replica.replica == 2);
    // Only the deposed leader names itself.
    check(Level::Error, "no leader in group 3;", |replica| replica.leader = u64::from(replica.replica == 1));
    check(Level::Error, "no quorum in group 3;", |replica| replica.set_state(ReplicaState::Absent));
    check(Level::Warning, "a voter is missing in group 3;", |replica| {
        replica.disputed = replica.replica == 2
    });
    check(Level::Warning, "a voter is missing in group 3;", |replica| {
        replica.leader = u64::from(replica.replica != 2)
    });
}

fn status_json(survey: &Survey, verdict: &Verdict) -> serde_json::Value {
    to_json(&ClusterStatus::of(survey, verdict))
}
