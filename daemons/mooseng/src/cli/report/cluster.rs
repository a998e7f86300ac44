//! Collects what concerns the whole cluster: from all servers, from the leader if there is one, and from a console.

use super::Report;
use crate::cli::console::{Consoles, time_ago};
use crate::cli::events;
use crate::cli::failure::Result;
use mooseng_admin::action::to_json;
use mooseng_admin::actions::session;
use mooseng_admin::actions::session::ListedSession;
use mooseng_admin::context::{Admin, Surface};
use mooseng_admin::leader::Leader;
use mooseng_admin::status::ClusterStatus;
use mooseng_admin::survey::{IncompleteFile, Survey};
use mooseng_admin::verdict::Verdict;
use mooseng_admin::{call, status};
use mooseng_console::{Event, EventFilter, Question, Top, TraceFilter};
use mooseng_net::proto::admin::{AdminClient, ListSettingsRequest};
use mooseng_volume::Phase;
use serde_json::Value;
use std::time::Duration;

const EVENTS_MAX: usize = 10_000;
const SLOW_CALLS_AGE_MAX: Duration = Duration::from_secs(24 * 3_600);

pub(super) async fn collect(report: &mut Report, admin: &Admin) -> Result<Survey> {
    let mut survey = admin.survey().await?;
    if !report.has_file_names {
        remove_names(&mut survey);
    }
    let verdict = Verdict::of(&survey);
    let lines = [status::text::summary(&verdict), status::text::servers(&survey)].concat();
    report.texts.insert("status.txt".to_owned(), lines.join("\n") + "\n");
    report.texts.insert("status.json".to_owned(), pretty(to_json(&ClusterStatus::of(&survey, &verdict))));
    // A server that hangs would cost each further call its timeout.
    let answering = survey.servers.iter().filter(|server| server.status.is_ok());
    let mut admin = admin.clone();
    admin.settings.servers = answering.map(|server| server.address.clone()).collect();
    if admin.settings.servers.is_empty() {
        report.miss("settings, sessions, events and chunk servers", "no metadata server answers");
        return Ok(survey);
    }
    if survey.report().is_some() {
        let mut leader = admin.leader();
        report.add("settings.json", cluster_settings(&mut leader).await.map(pretty));
        let sessions = sessions(&mut leader, report.has_file_names).await;
        report.add("sessions.json", sessions.map(pretty));
    } else {
        report.miss("settings.json and sessions.json", "no metadata leader answers");
    }
    if let Err(error) = ask_console(report, &admin).await {
        report.miss("events, slow calls and the load of mounts", error);
    }
    Ok(survey)
}

fn pretty(value: Value) -> String {
    format!("{value:#}\n")
}

pub(in crate::cli) fn remove_names(survey: &mut Survey) {
    if let Some(file @ IncompleteFile::Path(_)) = &mut survey.incomplete {
        *file = IncompleteFile::Unknown;
    }
    for report in survey.servers.iter_mut().filter_map(|server| server.health.as_mut().ok()?.report.as_mut())
    {
        report.lost_and_found.fill("lost+found".to_owned());
    }
    for volume in &mut survey.regions.volumes {
        volume.name = volume.id.get().to_string();
        volume.obstacle.iter_mut().chain(&mut volume.merge_failure).for_each(String::clear);
        if let Some(Phase::Stopped { reason }) =
            volume.status.as_mut().map(|status| &mut status.progress.phase)
        {
            reason.clear();
        }
    }
}

async fn cluster_settings(leader: &mut Leader) -> Result<Value> {
    let reply = call!(leader, AdminClient::list_settings, ListSettingsRequest {})?;
    Ok(reply.settings.into_iter().map(|setting| (setting.name, setting.value)).collect())
}

async fn sessions(leader: &mut Leader, has_file_names: bool) -> Result<Value> {
    let mut sessions = session::list(leader, Surface::Text).await?;
    if !has_file_names {
        // A mount point is often named after the directory that it shows.
        for client in sessions.iter_mut().flat_map(|status| &mut status.client) {
            client.mount_point.clear();
        }
    }
    Ok(sessions.iter().map(|status| to_json(&ListedSession::of(status))).collect())
}

async fn ask_console(report: &mut Report, admin: &Admin) -> Result<()> {
    let mut consoles = Consoles::find(admin).await?;
    let mut newest_first = Vec::<Event>::new();
    while newest_first.len() < EVENTS_MAX {
        let before = newest_first.last().and_then(|oldest| oldest.id.parse().ok());
        let filter = EventFilter { before, limit: Some(u8::MAX), ..EventFilter::default() };
        let page: Vec<Event> = consoles.ask(Question::Events(filter)).await?;
        if page.is_empty() {
            break;
        }
        newest_first.extend(page.into_iter().rev());
    }
    let lines = newest_first.iter().rev().map(|event| events::line(event) + "\n");
    report.texts.insert("events.log".to_owned(), lines.collect());
    let filter = TraceFilter {
        since: Some(time_ago(&admin.env, SLOW_CALLS_AGE_MAX)),
        limit: Some(100),
        ..TraceFilter::default()
    };
    report.add("slow-calls.json", consoles.ask(Question::Traces(filter)).await.map(pretty));
    let by_session =
        |top: Top| pretty(top.clients.into_iter().map(|row| (row.name, to_json(&row.load))).collect());
    report.add("mount-load.json", consoles.ask(Question::Top).await.map(by_session));
    Ok(())
}
