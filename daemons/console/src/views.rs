//! The present state as pages show it: the survey, joined with the reports. It names no file, so readers may see it.

pub(crate) mod groups;
pub(crate) mod servers;
pub(crate) mod sessions;
pub(crate) mod slices;

use crate::cluster::ClusterView;
use crate::console::Console;
use crate::forecast::Space;
use crate::usage::Load;
use mooseng_admin::regions::Federation;
use mooseng_admin::status::{Reason, reasons};
use mooseng_admin::timestamp::Timestamp;
use mooseng_admin::tolerance::Tolerances;
use mooseng_admin::verdict::Verdict;
use mooseng_admin::{rebalance, tolerance};
use serde::Serialize;
use std::sync::OnceLock;

#[derive(Serialize)]
pub(crate) struct Health {
    pub(crate) level: String,
    /// The gravest come first.
    pub(crate) reasons: Vec<Reason>,
    tolerance: Tolerances,
    /// That of the data, in words.
    data_tolerance: Option<String>,
    leaderless: bool,
    /// Set while no leader answers: when one last did, if any has.
    leaderless_since: Option<Timestamp>,
    /// Set while one is running.
    rebalance: Option<String>,
    store_error: Option<String>,
}

pub(crate) struct Snapshot {
    time: Timestamp,
    pub(crate) surveyed_ms: i64,
    pub(crate) health: Health,
    /// Of all mounts.
    pub(crate) load: Load,
    space: Option<Space>,
    pub(crate) servers: Vec<servers::Server>,
    groups: Vec<groups::Group>,
    pub(crate) sessions: Vec<sessions::ClientSession>,
    slices: slices::Slices,
    regions: Option<Federation>,
    encoded: OnceLock<Vec<String>>,
}

fn member(name: &str, value: &impl Serialize) -> String {
    format!("\"{name}\":{}", serde_json::to_string(value).expect("all keys are strings"))
}

impl Snapshot {
    pub(crate) fn of(console: &Console, view: &ClusterView) -> Self {
        let verdict = Verdict::of(&view.survey);
        let mut reasons = reasons(&verdict);
        reasons.sort_by_key(|reason| reason.level != verdict.level().word());
        let leaderless = view.survey.report().is_none();
        let health = Health {
            level: verdict.level().word().to_owned(),
            reasons,
            tolerance: Tolerances::of(&view.survey),
            data_tolerance: view.survey.report().and_then(tolerance::describe_data),
            leaderless,
            leaderless_since: (leaderless && view.report_ms != 0).then_some(Timestamp(view.report_ms)),
            rebalance: view
                .survey
                .report()
                .filter(|report| rebalance::is_running(report))
                .and_then(rebalance::describe),
            store_error: console.store_error.lock().clone(),
        };
        let processes = console.processes.lock().list();
        let load = console.processes.lock().load_of_mounts();
        Self {
            time: Timestamp(console.now_ms()),
            surveyed_ms: view.time_ms,
            health,
            load,
            space: view.space(),
            servers: servers::list(view, &processes),
            groups: groups::list(view),
            sessions: sessions::list(view, &processes),
            slices: slices::of(&view.report),
            regions: view.survey.regions.federation(),
            encoded: OnceLock::new(),
        }
    }

    /// Encoded once for all viewers.
    fn members(&self) -> &[String] {
        self.encoded.get_or_init(|| {
            vec![
                member("time", &self.time),
                member("health", &self.health),
                member("load", &self.load),
                member("space", &self.space),
                member("servers", &self.servers),
                member("groups", &self.groups),
                member("sessions", &self.sessions),
                member("slices", &self.slices),
                member("regions", &self.regions),
            ]
        })
    }

    /// A JSON object with the members that differ from an earlier snapshot.
    pub(crate) fn changes_since(&self, earlier: Option<&Self>) -> String {
        let known = earlier.map_or(&[][..], Self::members);
        let changed = self.members().iter().filter(|member| !known.contains(member));
        format!("{{{}}}", Vec::from_iter(changed.map(String::as_str)).join(","))
    }
}
