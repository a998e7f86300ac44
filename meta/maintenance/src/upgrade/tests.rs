//! Tests of the leader's rules for upgrades, on surveys made by hand.

use super::{BuildSurvey, RestartPlanner, RestartStep, check_slices};
use crate::health::HealthPass;
use mooseng_core::id::{GroupId, ReplicaId, ServerId};
use mooseng_core::level::Level;
use mooseng_meta_state::fixtures::at_second;
use mooseng_net::proto::cluster::DiskState;
use mooseng_net::proto::level::Levels;
use mooseng_net::proto::upgrade::{
    GroupSurvey, ProcessDisk, ProcessReport, ReplicaReport, ServerKind, SurveyedServer, SurveyedVoter,
};

const OLD: Option<Levels> = Some(Levels { oldest: 1, newest: 1 });
const NEW: Option<Levels> = Some(Levels { oldest: 1, newest: 200 });

/// Voters 1 to 3, learner 4, and chunk servers 101 to 104 on the same hosts, in racks a, b, a and c. Server 1 leads.
fn survey(next_levels: Option<Levels>) -> BuildSurvey {
    let server = |number: u64| {
        let (kind, replica) = match number {
            1..=3 => (ServerKind::Voter, number),
            4 => (ServerKind::Learner, number),
            _ => (ServerKind::Chunk, 0),
        };
        let (host, build) = (number as usize % 100, "0.4.0".to_owned());
        let report = ProcessReport {
            build,
            levels: NEW,
            next_levels,
            replica,
            term: 7,
            applied: 50,
            ..Default::default()
        };
        let (rack, host) = (["a", "b", "a", "c"][host - 1].to_owned(), format!("node{host}"));
        SurveyedServer {
            server: number,
            kind: kind.into(),
            replica,
            host,
            rack,
            report: Some(report),
            ..Default::default()
        }
    };
    let servers = [1, 2, 3, 4, 101, 102, 103, 104].map(server).to_vec();
    BuildSurvey {
        level: Level::OLDEST,
        leader: ServerId(1),
        term: 7,
        last_index: 50,
        applied: 50,
        is_changing_voters: false,
        successors: Vec::new(),
        servers,
        groups: Vec::new(),
    }
}

fn server(survey: &mut BuildSurvey, number: u64) -> &mut SurveyedServer {
    survey.servers.iter_mut().find(|server| server.server == number).unwrap()
}

fn report(survey: &mut BuildSurvey, number: u64) -> &mut ProcessReport {
    server(survey, number).report.as_mut().unwrap()
}

/// The step after the servers have stayed like this for a while, with complete slices.
fn step(survey: &BuildSurvey) -> RestartStep {
    let mut planner = RestartPlanner::default();
    assert!(!matches!(planner.decide(survey, Some(Ok(())), at_second(1)), RestartStep::Permit(_)));
    planner.decide(survey, Some(Ok(())), at_second(2))
}

fn step_after(change: impl FnOnce(&mut BuildSurvey)) -> RestartStep {
    let mut survey = survey(NEW);
    change(&mut survey);
    step(&survey)
}

#[test]
fn the_level_rises_only_if_every_server_is_known_to_support_it() {
    let mut survey = survey(None);
    assert_eq!(survey.level_to_reach(), Ok(Level::TEST));
    report(&mut survey, 4).levels = OLD;
    assert!(survey.level_to_reach().is_err());
    report(&mut survey, 101).next_levels = OLD;
    *server(&mut survey, 102) =
        SurveyedServer { lost: true, report: None, ..server(&mut survey, 102).clone() };
    let expected = "not all servers support format level 200: metadata server 4 on node4 runs 0.4.0, chunk server 101 on \
                    node1 is about to return to an older build, chunk server 102 on node2 does not answer";
    assert_eq!(survey.level_to_reach(), Err(expected.to_owned()));
    survey.level = Level::TEST;
    assert_eq!(survey.level_to_reach(), Ok(Level::TEST));
}

#[test]
fn servers_restart_rack_by_rack_and_the_leader_hands_over_last() {
    let (mut survey, mut order) = (survey(NEW), Vec::new());
    report(&mut survey, 2).applied = 51;
    while let RestartStep::Permit(next) = step(&survey) {
        order.push(next.server);
        report(&mut survey, next.server).next_levels = None;
    }
    assert_eq!(order, [3, 103, 2, 102, 4, 104, 101]);
    assert_eq!(step(&survey), RestartStep::HandOver(ReplicaId(2)));
    survey.successors = vec![ReplicaId(3)];
    assert_eq!(step(&survey), RestartStep::HandOver(ReplicaId(3)), "the disk of the other voter is full");
    survey.servers.truncate(1);
    assert!(matches!(step(&survey), RestartStep::Permit(_)), "a sole voter has no successor");
    report(&mut survey, 1).next_levels = None;
    assert_eq!(step(&survey), RestartStep::Idle);
}

#[test]
fn no_server_restarts_while_another_is_missing_or_behind() {
    let blocked = |why: &str| RestartStep::Blocked(why.to_owned());
    let silent = step_after(|survey| server(survey, 104).report = None);
    assert_eq!(silent, blocked("chunk server 104 on node4 does not answer"));
    let lost = step_after(|survey| (server(survey, 104).report, server(survey, 104).lost) = (None, true));
    assert!(matches!(lost, RestartStep::Permit(_)));
    let behind = blocked("metadata server 2 on node2 is behind");
    assert_eq!(step_after(|survey| report(survey, 2).applied = 49), behind);
    assert_eq!(step_after(|survey| report(survey, 2).replica = 0), behind);
    assert_eq!(step_after(|survey| survey.is_changing_voters = true), RestartStep::Wait);
    let too_old = step(&BuildSurvey { level: Level::TEST, ..survey(OLD) });
    assert_eq!(
        too_old,
        blocked("the build installed for metadata server 1 on node1 does not support format level 200")
    );
}

#[test]
fn an_upgrade_stops_at_the_first_server_that_does_not_return() {
    for is_new_leader in [false, true] {
        let (mut survey, mut planner) = (survey(NEW), RestartPlanner::default());
        survey.servers.retain(|server| server.server > 100);
        if !is_new_leader {
            planner.on_permit(server(&mut survey, 103).clone(), at_second(0));
        }
        server(&mut survey, 103).report = None;
        let steps = [1, 100, 102].map(|second| {
            if is_new_leader {
                planner = RestartPlanner::default();
            }
            server(&mut survey, 103).lost = second > 60;
            planner.mark_restarting(&mut survey, at_second(second));
            planner.decide(&survey, Some(Ok(())), at_second(second))
        });
        assert!(matches!(&steps[2], RestartStep::Blocked(why) if why.contains("To go back")), "{steps:?}");
    }
}

#[test]
fn a_restart_waits_for_each_disk_that_is_not_lost() {
    for (state, is_lost, obstacle) in [
        (DiskState::Serving, false, None),
        (DiskState::Failed, true, None),
        (DiskState::Failed, false, Some("disk 1001 of chunk server 102 on node2 does not serve")),
        (DiskState::Opening, true, Some("disk 1001 of chunk server 102 on node2 hangs")),
        (DiskState::Opening, false, Some("chunk server 102 on node2 is opening disk 1001")),
        (DiskState::Stalled, true, Some("disk 1001 of chunk server 102 on node2 hangs")),
    ] {
        let mut survey = survey(None);
        server(&mut survey, 102).disks.extend((!is_lost).then_some(1_001));
        let report = report(&mut survey, 102);
        report.next_levels = NEW;
        report.disks = vec![ProcessDisk { server: 1_001, state: state.into(), parts: 0 }];
        match (step(&survey), obstacle) {
            (RestartStep::Permit(_), None) => {}
            (RestartStep::Blocked(why), Some(expected)) if why.starts_with(expected) => {}
            other => panic!("{state:?}: {other:?}"),
        }
    }
}

#[test]
fn no_server_restarts_while_slices_lack_parts() {
    let (mut survey, mut planner, mut pass) = (survey(NEW), RestartPlanner::default(), HealthPass::default());
    let disk = |server, parts| ProcessDisk { server, state: DiskState::Serving.into(), parts };
    report(&mut survey, 102).disks = vec![disk(102, 0), disk(1_001, 5)];
    assert_eq!(check_slices(&pass, &survey), Ok(()));
    pass.parts.insert(ServerId(102), 1);
    assert_eq!(check_slices(&pass, &survey), Err("chunk server 102 on node2 has lost parts".to_owned()));
    pass.counts.under_replicated = 1;
    assert_eq!(planner.decide(&survey, None, at_second(1)), RestartStep::Wait);
    assert_eq!(planner.decide(&survey, None, at_second(2)), RestartStep::CheckSlices);
    let step = planner.decide(&survey, Some(check_slices(&pass, &survey)), at_second(2));
    assert_eq!(step, RestartStep::Blocked("slices lack parts; see `mooseng status`".to_owned()));
}

#[test]
fn a_permit_ends_when_its_server_is_back_or_after_a_minute() {
    let is_restarting = |seconds, permitted: Option<bool>| {
        let (mut survey, mut planner) = (survey(NEW), RestartPlanner::default());
        planner.on_permit(server(&mut survey, 103).clone(), at_second(0));
        server(&mut survey, 103).report =
            permitted.map(|permitted| ProcessReport { permitted, ..Default::default() });
        planner.mark_restarting(&mut survey, at_second(seconds));
        server(&mut survey, 103).restarting
    };
    assert!(is_restarting(1, Some(true)) && is_restarting(59, None));
    assert!(!is_restarting(1, Some(false)) && !is_restarting(60, None));
    assert_eq!(step_after(|survey| server(survey, 103).restarting = true), RestartStep::Wait);
}

#[test]
fn a_restart_needs_the_quorum_of_every_group() {
    // Group 2 has its voters on the servers 2 to 4, and server 3 leads it. Server 3 is the first to restart.
    let step_with = |change: fn(&mut BuildSurvey)| {
        let mut survey = survey(None);
        report(&mut survey, 3).next_levels = NEW;
        let voters = (2..=4).map(|server| SurveyedVoter { server, replica: 10 + server }).collect();
        survey.groups = vec![GroupSurvey {
            group: 2,
            leader: 3,
            term: 5,
            last_index: 9,
            voters,
            ..GroupSurvey::default()
        }];
        for server in 2..=4 {
            let replica = ReplicaReport { group: 2, replica: 10 + server, term: 5, applied: 7 + server };
            report(&mut survey, server).other_replicas = vec![replica];
        }
        change(&mut survey);
        step(&survey)
    };
    assert_eq!(step_with(|_| {}), RestartStep::HandOverGroups(vec![(GroupId(2), ReplicaId(14))]));
    assert!(matches!(step_with(|survey| survey.groups[0].leader = 2), RestartStep::Permit(_)));
    assert_eq!(step_with(|survey| survey.groups[0].changing_voters = true), RestartStep::Wait);
    let blocked = |why: &str| RestartStep::Blocked(why.to_owned());
    assert_eq!(step_with(|survey| survey.groups[0].leader = 0), blocked("group 2 does not answer"));
    // The root group would not wait for its lost learner.
    let lose: fn(&mut BuildSurvey) = |survey| {
        (server(survey, 4).lost, survey.groups[0].leader) = (true, 2);
        server(survey, 4).report = None;
    };
    assert_eq!(step_with(lose), blocked("metadata server 4 is behind in group 2"));
}
