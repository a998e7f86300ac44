//! What would not survive a restart or a disaster gets one warning.

use super::*;
use mooseng_net::proto::backup::BackupReport;

fn with_hosts(survey: &mut Survey) {
    for number in 1..=3 {
        survey.hosts.push(HostStatus {
            number,
            name: format!("node{number}"),
            ..host_with_disk(100 + number)
        });
    }
}

#[test]
fn a_dead_host_gives_one_warning() {
    let mut survey = healthy();
    with_hosts(&mut survey);
    stop(&mut survey, 2);
    health(&mut survey).members[2].silent_ms = 12_000;
    report(&mut survey).chunk_servers.swap(0, 2);
    set_liveness(&mut survey, ChunkServerLiveness::Silent);
    survey.chunks = [101, 102].map(|server| (server, Ok(ChunkStatusReply::default()))).into();
    *counts(&mut survey) = SliceHealthCounts { under_replicated: 90, at_risk: 90, ..*counts(&mut survey) };
    let summary = text::summary(&Verdict::of(&survey)).join("\n");
    assert_eq!(summary.matches("warning:").count(), 1, "{summary}");
}

#[test]
fn files_without_a_backup_are_a_warning_after_a_day() {
    for (hours, index, level) in [(23, 0, Level::Healthy), (25, 0, Level::Warning), (25, 7, Level::Healthy)] {
        check(
            level,
            if level == Level::Warning { "neither a backup nor a metalogger" } else { "" },
            |survey| {
                with_hosts(survey);
                report(survey).backup =
                    Some(BackupReport { index, files_age_ms: hours * 3_600_000, ..Default::default() });
            },
        );
    }
}

#[test]
fn data_that_have_not_arrived_are_named() {
    let mut survey = healthy();
    report(&mut survey).remote_slices = 3;
    assert!(printed(&survey).contains("only other regions have the data of 3 slices"));
}
