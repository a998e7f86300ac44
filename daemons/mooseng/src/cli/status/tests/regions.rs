//! The verdict on links and volumes.

use super::check;
use mooseng_admin::regions::{Link, RegionLag, Regions, Volume};
use mooseng_admin::survey::{IncompleteFile, Survey};
use mooseng_admin::verdict::{Level, Verdict};
use mooseng_core::id::{RegionId, VolumeId};
use mooseng_volume::{LinkReport, LocalLimits, MemberStatus, Mode, Phase, Progress, Settings, VolumeKey};

fn member(id: VolumeId) -> MemberStatus {
    let progress = Progress {
        volume: VolumeKey { id, nonce: 1 },
        member: Default::default(),
        phase: Phase::Active,
        vector: Default::default(),
        hashes: Default::default(),
        position: Default::default(),
        promised: Default::default(),
        safe: 0,
        lacks_data: false,
        free_bytes: None,
        is_metadata_full: false,
        expects_metadata_space: false,
        acknowledged: Default::default(),
    };
    MemberStatus {
        progress,
        mode: Mode::Convergent,
        region: RegionId::default(),
        is_home: false,
        successor: None,
        next_id: None,
        members: Default::default(),
        settings: Settings {
            invited: Default::default(),
            backlog_bytes_max: 100,
            failover_after_ms: 400,
            level: mooseng_core::level::Level::OLDEST,
        },
        group_level: mooseng_core::level::Level::OLDEST,
        limits: LocalLimits { cache_bytes_max: None, held_bytes_max: 100 },
        horizon: Default::default(),
        backlog_changes: 1,
        backlog_bytes: 1,
        held_bytes: 0,
        size: None,
        conflicts: 2,
        lags: Default::default(),
    }
}

fn status(regions: &mut Regions) -> &mut MemberStatus {
    regions.volumes[0].status.as_mut().unwrap()
}

fn link(regions: &mut Regions) -> &mut LinkReport {
    regions.links[0].report.as_mut().unwrap()
}

fn healthy_regions() -> Regions {
    let id = VolumeId::new(1).unwrap();
    let region = RegionId::new(1).unwrap();
    let report = LinkReport {
        region,
        silent_ms: 0,
        round_trip_us: 9,
        clock_offset_ms: 0,
        bytes_sent: 0,
        bytes_received: 0,
    };
    let lags = vec![RegionLag { region: "r2".into(), is_cache: false, changes: 1, bytes: 1, age_ms: 60_000 }];
    let volume = Volume {
        id,
        name: "/shared".into(),
        mode: Mode::Convergent,
        home: None,
        status: Some(member(id)),
        lags,
        obstacle: None,
        merge_failure: None,
        detours: Vec::new(),
    };
    Regions {
        name: "r1".into(),
        gateways: vec!["g1".into()],
        links: vec![Link { name: "r2".into(), report: Some(report) }],
        volumes: vec![volume],
        ..Regions::default()
    }
}

#[track_caller]
fn expect(level: Level, phrase: &str, fault: impl FnOnce(&mut Regions)) {
    let mut regions = healthy_regions();
    fault(&mut regions);
    check(level, phrase, |survey| survey.regions = regions);
}

#[test]
fn the_status_of_a_report_names_no_file() {
    let mut survey = Survey { regions: healthy_regions(), ..super::healthy() };
    survey.regions.volumes[0].name = "/secret1".into();
    survey.regions.volumes[0].obstacle = Some("secret2".into());
    survey.regions.volumes[0].merge_failure = Some("secret3".into());
    status(&mut survey.regions).progress.phase = Phase::Stopped { reason: "secret4".into() };
    super::report(&mut survey).lost_and_found = vec!["/secret5/lost+found".into()];
    super::counts(&mut survey).lost = 1;
    survey.incomplete = Some(IncompleteFile::Path("/secret6".into()));
    let names = |survey: &Survey| {
        let text = format!("{}{}", super::printed(survey), super::status_json(survey, &Verdict::of(survey)));
        (1..=6).filter(|number| text.contains(&format!("secret{number}"))).count()
    };
    assert_eq!(names(&survey), 6);
    crate::cli::report::cluster::remove_names(&mut survey);
    assert_eq!(names(&survey), 0);
}

#[test]
fn links_and_gateways_give_warnings() {
    expect(Level::Healthy, "1 of 1 links are up 1 volume, 2 conflicts", |_| {});
    expect(Level::Warning, "no gateway runs", |regions| regions.gateways.clear());
    expect(Level::Warning, "r2 has been silent for 9 s", |regions| link(regions).silent_ms = 9_000);
    expect(Level::Warning, "clock of r2 differs by 5 s", |regions| link(regions).clock_offset_ms = -5_000);
}

#[test]
fn a_volume_that_takes_no_writes_is_an_error_with_a_remedy() {
    expect(Level::Warning, "changes fail in about 1 minute", |regions| status(regions).backlog_bytes = 50);
    expect(Level::Error, "volume set /shared --backlog 4GiB", |regions| status(regions).backlog_bytes = 100);
    expect(Level::Error, "volume set /shared --held 4GiB", |regions| status(regions).held_bytes = 100);
    expect(Level::Error, "read-only after a restore", |regions| {
        status(regions).progress.phase = Phase::Restored
    });
    for (mode, phrase) in [(Mode::Home, "its home r2 is silent"), (Mode::Strong, "most of its regions")] {
        expect(Level::Error, phrase, |regions| {
            regions.volumes[0].mode = mode;
            status(regions).conflicts = 0;
            regions.volumes[0].home = Some("r2".into());
            link(regions).silent_ms = 9_000;
        });
    }
}

#[test]
fn a_home_behind_a_detour_is_no_error() {
    for mode in [Mode::Home, Mode::Strong] {
        expect(Level::Warning, "r2 has been silent", |regions| {
            regions.volumes[0].mode = mode;
            status(regions).conflicts = 0;
            regions.volumes[0].home = Some("r2".into());
            regions.volumes[0].detours = vec!["r2".into()];
            link(regions).silent_ms = 9_000;
        });
    }
}

#[test]
fn unsent_files_give_a_warning() {
    expect(Level::Warning, "/shared keeps 2 unsent files", |regions| regions.volumes[0].mode = Mode::Home);
}

#[test]
fn a_foreign_path_cannot_put_a_command_into_a_remedy() {
    expect(Level::Error, "`mooseng volume resync 1`", |regions| {
        regions.volumes[0].name = "/a;reboot".into();
        status(regions).progress.phase = Phase::Stopped { reason: "malformed".into() };
    });
}

#[test]
fn failing_merges_show() {
    expect(Level::Warning, "/shared cannot merge the changes of other regions: no space", |regions| {
        regions.volumes[0].merge_failure = Some("no space".into());
    });
}

#[test]
fn a_waiting_resync_shows_although_its_member_is_active() {
    expect(Level::Warning, "resync of volume /shared waits: r3 is behind", |regions| {
        regions.volumes[0].obstacle = Some("r3 is behind".into());
    });
}
