//! The output of `mooseng cluster upgrade show`.

use crate::tolerance::class_names;
use crate::words::{count, escaped, or_dash, present, table};
use mooseng_net::proto::admin::LeaderReport;
use mooseng_net::proto::level::Levels;
use mooseng_net::proto::metadata::ClientInfo;
use mooseng_net::proto::upgrade::{ProcessReport, ServerKind, SurveyedServer, UpgradeStatusReply};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use utoipa::ToSchema;

/// A build. Newer ones compare greater.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Build<'a> {
    level: u32,
    numbers: Vec<u64>,
    version: &'a str,
}

impl<'a> Build<'a> {
    fn of(report: &'a ProcessReport) -> Self {
        let numbers = report.build.split(['.', '-']).map_while(|part| part.parse().ok()).collect();
        Self { level: report.levels.map_or(0, |levels| levels.newest), numbers, version: &report.build }
    }

    /// Adds the level if another build has the same version.
    fn name(&self, all: &BTreeSet<Build<'_>>) -> String {
        match all.iter().any(|other| other.version == self.version && other.level != self.level) {
            true => format!("{} (level {})", self.version, self.level),
            false => self.version.to_owned(),
        }
    }
}

fn state(server: &SurveyedServer) -> &'static str {
    match &server.report {
        _ if server.restarting => "restarting",
        None => "silent",
        Some(report) if report.next_levels.is_some() => "waiting",
        Some(_) => "running",
    }
}

fn role(reply: &UpgradeStatusReply, server: &SurveyedServer) -> &'static str {
    match server.kind() {
        ServerKind::Voter if server.server == reply.leader => "leader",
        ServerKind::Voter => "voter",
        ServerKind::Learner => "learner",
        ServerKind::Chunk => "chunk",
        ServerKind::Unspecified => "unknown",
    }
}

fn summary(reply: &UpgradeStatusReply) -> String {
    let servers = || reply.servers.iter();
    let builds: BTreeSet<Build<'_>> =
        servers().filter_map(|server| server.report.as_ref()).map(Build::of).collect();
    let (Some(oldest), Some(newest)) = (builds.first(), builds.last()) else {
        return "no server answers".to_owned();
    };
    let hosts = |wanted: &dyn Fn(&SurveyedServer) -> bool| -> BTreeSet<&str> {
        servers().filter(|server| wanted(server)).map(|server| server.host.as_str()).collect()
    };
    let all = hosts(&|_| true).len();
    let behind =
        hosts(&|server| server.report.as_ref().is_none_or(|report| Build::of(report) != *newest)).len();
    let mut parts =
        vec![format!("{} on {} of {}", newest.name(&builds), all - behind, count(all as u64, "host"))];
    let restarting =
        hosts(&|server| server.restarting).into_iter().map(|host| format!("{host} is restarting"));
    let last = hosts(&|server| role(reply, server) == "leader" && state(server) == "waiting");
    let progress: Vec<_> =
        restarting.chain(last.iter().map(|host| format!("{host} (leader) will be last"))).collect();
    if !progress.is_empty() {
        parts.push(progress.join(", "));
    }
    parts.push(match reply.level < newest.level {
        true if oldest.level < newest.level => {
            format!("returning to {} is still possible", oldest.name(&builds))
        }
        true => "returning to the previous version is still possible".to_owned(),
        false => format!("servers write the formats of level {}", reply.level),
    });
    if reply.level < newest.level && behind == 0 && servers().all(|server| state(server) == "running") {
        parts.push("to end that, run `mooseng cluster upgrade finish`".to_owned());
    }
    parts.join("; ")
}

/// Names the data that cannot be read while a chunk server restarts with all its disks.
pub(super) fn pause_warning(report: &LeaderReport) -> Option<String> {
    let tolerance = report.tolerance.as_ref()?;
    let classes = class_names(&tolerance.classes_needing_a_host);
    let data = if classes.is_empty() {
        "some data".to_owned()
    } else {
        format!("data in {}", classes.join(" and "))
    };
    (tolerance.least?.hosts == 0)
        .then(|| format!("{data} depend on one host; their readers wait while it restarts"))
}

fn range(levels: Option<Levels>) -> String {
    or_dash(levels.map(|levels| format!("{}-{}", levels.oldest, levels.newest)))
}

pub(super) fn lines(reply: &UpgradeStatusReply, mounts: &[ClientInfo]) -> Vec<String> {
    let mut lines = vec![escaped(&summary(reply))];
    if !reply.obstacle.is_empty() {
        lines.push(format!("restarts wait: {}", escaped(&reply.obstacle)));
    }
    lines.push(String::new());
    let rows = reply.servers.iter().map(|server| {
        let report = server.report.as_ref();
        let (build, levels) = (report.map(|report| &report.build), report.and_then(|report| report.levels));
        let (role, state) = (role(reply, server).to_owned(), state(server).to_owned());
        [server.server.to_string(), role, server.host.clone(), or_dash(build), range(levels), state]
    });
    lines.extend(table(["SERVER", "ROLE", "HOST", "BUILD", "LEVELS", "STATE"], rows));
    let mut builds = BTreeMap::new();
    for mount in mounts {
        *builds.entry((&mount.build, range(mount.levels))).or_insert(0) += 1;
    }
    lines.extend(builds.into_iter().map(|((build, levels), number)| {
        format!("{} of build {}, levels {levels}", count(number, "mount"), escaped(build))
    }));
    lines
}

#[derive(Clone, Serialize, ToSchema)]
pub struct UpgradeState {
    level: u32,
    restarts_wait_for: Option<String>,
    servers: Vec<ServerBuild>,
    mounts: Vec<MountBuild>,
    warning: Option<String>,
}

impl UpgradeState {
    pub fn of(reply: &UpgradeStatusReply, mounts: &[ClientInfo], warning: Option<String>) -> Self {
        let levels =
            |levels: Option<Levels>| levels.map(|Levels { oldest, newest }| FormatLevels { oldest, newest });
        let servers = reply.servers.iter().map(|server| ServerBuild {
            server: server.server,
            role: role(reply, server),
            host: server.host.clone(),
            address: server.address.clone(),
            state: state(server),
            build: server.report.as_ref().map(|report| report.build.clone()),
            levels: levels(server.report.as_ref().and_then(|report| report.levels)),
            levels_after_restart: levels(server.report.as_ref().and_then(|report| report.next_levels)),
        });
        let mounts = mounts.iter().map(|mount| MountBuild {
            host: mount.host.clone(),
            mount_point: mount.mount_point.clone(),
            build: mount.build.clone(),
            levels: levels(mount.levels),
        });
        Self {
            level: reply.level,
            restarts_wait_for: present(&reply.obstacle),
            servers: servers.collect(),
            mounts: mounts.collect(),
            warning,
        }
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct ServerBuild {
    server: u64,
    role: &'static str,
    host: String,
    address: String,
    state: &'static str,
    build: Option<String>,
    levels: Option<FormatLevels>,
    levels_after_restart: Option<FormatLevels>,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct MountBuild {
    host: String,
    mount_point: String,
    build: String,
    levels: Option<FormatLevels>,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct FormatLevels {
    oldest: u32,
    newest: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upgrade_under_way_prints_as_pinned() {
        let levels = |newest| Some(Levels { oldest: 1, newest });
        let server = |server: u64, build: &str, newest, next_levels| SurveyedServer {
            server,
            kind: ServerKind::Voter.into(),
            host: format!("node{server}"),
            report: Some(ProcessReport {
                build: build.into(),
                levels: levels(newest),
                next_levels,
                ..Default::default()
            }),
            ..Default::default()
        };
        let restarting = SurveyedServer { report: None, restarting: true, ..server(3, "", 0, None) };
        let servers = vec![server(1, "0.4.0", 2, levels(3)), server(2, "0.5.0", 3, None), restarting];
        let reply = UpgradeStatusReply { level: 2, leader: 1, servers, obstacle: String::new() };
        let mount = ClientInfo { build: "0.4.0".into(), levels: levels(2), ..Default::default() };
        let expected = "\
0.5.0 on 1 of 3 hosts; node3 is restarting, node1 (leader) will be last; returning to 0.4.0 is still possible

SERVER  ROLE    HOST   BUILD  LEVELS  STATE
1       leader  node1  0.4.0  1-2     waiting
2       voter   node2  0.5.0  1-3     running
3       voter   node3  -      -       restarting
1 mount of build 0.4.0, levels 1-2";
        assert_eq!(lines(&reply, &[mount]).join("\n"), expected);
    }
}
