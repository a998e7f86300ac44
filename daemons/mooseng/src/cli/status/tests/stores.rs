//! Tests the verdict on missing and full disks, and after a restore.

use super::*;
use mooseng_core::class::StorageClass;
use mooseng_net::proto::admin::SliceKindCount;
use mooseng_net::proto::cluster::{DiskCondition, DiskState};

fn fill(survey: &mut Survey) {
    report(survey).chunk_servers[..2].iter_mut().for_each(|chunk| chunk.free = 60 << 20);
}

#[test]
fn failing_writes_are_an_error_with_advice_that_frees_space() {
    check(
        Level::Error,
        "writes fail, because two copies need two servers with space; add space, or remove",
        fill,
    );
    for (unconfirmed, phrase) in
        [(false, "`mooseng backup ls`"), (true, "none before `mooseng cluster confirm`")]
    {
        check(Level::Error, phrase, |survey| {
            fill(survey);
            let backup = report(survey).backup.get_or_insert_default();
            backup.count = 1;
            backup.unconfirmed = unconfirmed;
        });
    }
    check(Level::Error, "writes fail, because too few voters", |survey| {
        (1..3).for_each(|index| status(survey, index).groups[0].set_space_level(DiskSpaceLevel::NearlyFull));
    });
    check(Level::Error, "writes fail, because server 2 has used 96 %", |survey| {
        let memory = status(survey, 1).memory.get_or_insert_default();
        memory.used = 96;
        memory.budget = 100;
    });
}

#[test]
fn a_class_that_needs_more_servers_is_named() {
    let raw = |class: &str| class.parse::<StorageClass>().unwrap().to_raw();
    let too_wide = "writes in ec=4+2 wait or fail, because they need 5 servers";
    check(Level::Error, too_wide, |survey| report(survey).root_class = Some(raw("ec=4+2")));
    check(Level::Warning, too_wide, |survey| {
        let mut count = SliceKindCount::default();
        count.kind.get_or_insert_default().class = raw("ec=4+2");
        report(survey).slice_kinds.push(count);
    });
    check(Level::Healthy, "3 of 3 alive", |survey| report(survey).root_class = Some(raw("ec=2+1")));
    check(Level::Error, "writes in ec=2+1 fail, because they need 3 servers with space", |survey| {
        report(survey).root_class = Some(raw("ec=2+1"));
        report(survey).chunk_servers[0].free = 0;
    });
}

#[test]
fn a_missing_disk_is_named_with_its_path() {
    check(Level::Warning, "check that disk b is mounted for /srv/b", |survey| {
        survey.hosts.push(host_with_disk(101));
        report(survey).chunk_servers[0].path = "/srv/b".into();
        set_liveness(survey, ChunkServerLiveness::Silent);
    });
}

#[test]
fn a_lost_server_gets_the_remedies_for_an_unmounted_and_an_empty_disk() {
    let lose = |survey: &mut Survey| {
        report(survey).chunk_servers[0].path = "/srv/b".into();
        set_liveness(survey, ChunkServerLiveness::Lost);
    };
    check(Level::Warning, "check that its disk is mounted", lose);
    check(Level::Warning, "empty disk needs `mooseng server chunk --create`", lose);
    check(Level::Warning, "empty disk needs `mooseng disk add DIRECTORY`", |survey| {
        survey.hosts.push(host_with_disk(101));
        lose(survey);
    });
}

#[test]
fn a_faulty_disk_of_a_running_server_is_named_with_its_path() {
    for (state, phrase) in [
        (DiskState::Opening, "is opening /srv/b, and has read 40 %"),
        (DiskState::Stalled, "hangs in /srv/b; check the disk"),
        (DiskState::Failed, "cannot use /srv/b (bad sector)"),
    ] {
        check(Level::Warning, phrase, |survey| {
            set_liveness(survey, ChunkServerLiveness::Silent);
            let disk = &mut report(survey).chunk_servers[0];
            let fault = "bad sector".to_owned();
            disk.path = "/srv/b".into();
            disk.condition =
                Some(DiskCondition { state: state.into(), fault, opened_percent: 40, ..Default::default() });
        });
    }
}

#[test]
fn a_disk_that_never_opens_has_a_remedy() {
    check(Level::Warning, "if that does not grow, check the disk", |survey| {
        set_liveness(survey, ChunkServerLiveness::Lost);
        report(survey).chunk_servers[0].condition.get_or_insert_default().set_state(DiskState::Opening);
    });
}

#[test]
fn a_silent_host_has_one_line() {
    check(Level::Warning, "with 24 disks has been silent", |survey| {
        set_liveness(survey, ChunkServerLiveness::Silent);
        survey.chunks.remove(&101);
        let first = report(survey).chunk_servers[0].clone();
        let disks = (201..224).map(|server| ChunkServerHealth { server, ..first.clone() });
        report(survey).chunk_servers.extend(disks);
        assert_eq!(printed(survey).matches("warning:").count(), 1);
    });
}

#[test]
fn an_old_scrub_and_a_label_without_workers_are_warnings() {
    for (days, level, phrase) in [(29, Level::Healthy, "3 alive"), (30, Level::Warning, "30 days ago")] {
        check(level, phrase, |survey| {
            report(survey).chunk_servers[0].condition.get_or_insert_default().scrub_ended_seconds = 9;
            survey.time_seconds = 9 + days * 86_400;
        });
    }
    check(Level::Warning, "began its first one 30 days ago", |survey| {
        report(survey).chunk_servers[0].condition.get_or_insert_default().scrub_began_seconds = 9;
        survey.time_seconds = 9 + 30 * 86_400;
    });
    check(Level::Healthy, "3 alive", |survey| report(survey).workers_label = "ssd".into());
    check(Level::Warning, "no worker compacts", |survey| report(survey).workers_label = "safe".into());
}

#[test]
fn short_memory_names_the_token_for_metadata_hosts() {
    check(Level::Warning, "`mooseng token create host --with-metadata`", |survey| {
        survey.hosts.push(host_with_disk(101));
        let memory = status(survey, 1).memory.get_or_insert_default();
        memory.used = 85;
        memory.budget = 100;
    });
}

#[test]
fn from_100_disks_on_data_should_survive_two_failures() {
    for (disks, class, level, phrase) in [
        (99, "copies=2", Level::Healthy, "99 alive"),
        (100, "copies=2", Level::Warning, "1.0 MiB in copies=2 survive only one failure"),
        (100, "ec=4+1", Level::Warning, "in ec=4+1 survive only one failure, but among 100 disks"),
        (100, "ec=4+2", Level::Healthy, "100 alive"),
        (100, "copies=1", Level::Healthy, "100 alive"),
    ] {
        check(level, phrase, |survey| {
            let first = report(survey).chunk_servers[0].clone();
            let disk = |number| ChunkServerHealth { server: 100 + number, disk: number, ..first.clone() };
            report(survey).chunk_servers = (1..=disks).map(disk).collect();
            let mut count = SliceKindCount { slices: 1, bytes: 1 << 20, kind: None };
            count.kind.get_or_insert_default().class = class.parse::<StorageClass>().unwrap().to_raw();
            report(survey).slice_kinds.push(count);
        });
    }
}

#[test]
fn a_lost_server_that_runs_is_not_to_be_retired() {
    check(Level::Warning, "but runs", |survey| {
        set_liveness(survey, ChunkServerLiveness::Lost);
        survey.chunks.insert(101, Ok(ChunkStatusReply::default()));
        assert!(!printed(survey).contains("retire"));
    });
}

#[test]
fn one_chunk_server_of_a_later_generation_is_an_error() {
    for liveness in [ChunkServerLiveness::Silent, ChunkServerLiveness::Lost] {
        check(Level::Error, "these metadata servers are outdated", |survey| {
            set_liveness(survey, liveness);
            survey.chunks.insert(101, Ok(ChunkStatusReply { generation: 9, ..Default::default() }));
            let text = printed(survey);
            assert!(!text.contains("retire") && !text.contains("`mooseng server chunk`"), "{text}");
        });
    }
}

#[test]
fn the_leader_of_a_replaced_group_is_not_believed() {
    check(Level::Error, "has replaced the metadata at 10.0.0.1:9421, 10.0.0.2:9421;", |survey| {
        set_liveness(survey, ChunkServerLiveness::Lost);
        status(survey, 2).generation = 9;
        survey.disregard_replaced();
        assert!(!printed(survey).contains("retire"));
    });
}

#[test]
fn a_console_that_has_gone_with_the_first_hosts_is_a_warning() {
    check(Level::Healthy, "console none runs", |survey| survey.lacks_console = true);
    check(Level::Warning, "no console runs", |survey| {
        survey.lacks_console = true;
        (0..3).for_each(|index| status(survey, index).server += 2);
        health(survey).members.iter_mut().for_each(|member| member.server += 2);
    });
}
