//! The console's RPC service. It receives reports, and answers the command line, which shows a certificate and so
//! needs neither a sign-in nor a quorum.

use crate::console::Console;
use crate::error::Result;
use crate::forecast::CapacityPlan;
use crate::records::{EventFilter, TraceFilter};
use crate::usage::Load;
use crate::views::Snapshot;
use crate::views::sessions::ClientSession;
use mooseng_admin::action::to_json;
use mooseng_admin::words::or_dash;
use mooseng_net::proto::telemetry::{
    ConsoleAnswer, ConsoleQuestion, Telemetry, TelemetryReply, TelemetryReport,
};
use mooseng_net::rpc::{Call, Code, Status};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::sync::Arc;
use utoipa::ToSchema;

const TOP_ROWS_MAX: usize = 200;

/// Readers may ask all of these.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    Top,
    Events(EventFilter),
    Traces(TraceFilter),
    Capacity(CapacityPlan),
}

#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct Top {
    pub health: String,
    /// The gravest one.
    pub reason: Option<String>,
    /// Of all mounts.
    pub load: Load,
    /// The busiest come first.
    pub clients: Vec<TopRow>,
    /// Those in trouble come first, and then the busiest.
    pub servers: Vec<TopRow>,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct TopRow {
    pub name: String,
    /// A server's state, or a client's host and mount point.
    pub detail: String,
    pub load: Option<Load>,
}

pub(crate) fn top(snapshot: &Snapshot) -> Top {
    let mounts = snapshot.sessions.iter().filter(|session| session.process.is_some());
    let clients = mounts.map(|ClientSession { listed, process }| TopRow {
        name: listed.session.clone(),
        detail: format!("{}:{}", or_dash(listed.host.as_ref()), or_dash(listed.mount_point.as_ref())),
        load: process.as_ref().map(|process| process.load),
    });
    let mut servers = Vec::from_iter(&snapshot.servers);
    servers.sort_by_key(|server| {
        let weight = server.process.as_ref().map_or(0, |process| process.load.weight() as u64);
        std::cmp::Reverse((server.in_trouble, weight))
    });
    let servers = servers.into_iter().map(|server| TopRow {
        name: server.source.clone(),
        detail: server.state.clone(),
        load: server.process.as_ref().map(|process| process.load),
    });
    Top {
        health: snapshot.health.level.clone(),
        reason: snapshot.health.reasons.first().map(|reason| reason.text.clone()),
        load: snapshot.load,
        clients: clients.take(TOP_ROWS_MAX).collect(),
        servers: servers.take(TOP_ROWS_MAX).collect(),
    }
}

#[derive(Clone)]
pub(crate) struct TelemetryService(pub(crate) Arc<Console>);

impl TelemetryService {
    async fn answer(&self, question: Question) -> Result<Value> {
        Ok(match question {
            Question::Top => to_json(&top(&*self.0.recent_snapshot().await)),
            Question::Events(filter) => to_json(&self.0.store.events(&filter).await?),
            Question::Traces(filter) => to_json(&self.0.store.traces(&filter).await?),
            Question::Capacity(plan) => to_json(&self.0.capacity(&plan).await?),
        })
    }
}

impl Telemetry for TelemetryService {
    async fn report(&self, call: Call, report: TelemetryReport) -> Result<TelemetryReply, Status> {
        self.0.processes.lock().receive(&call.claims()?.principal, &report, self.0.now_ms());
        Ok(TelemetryReply {})
    }

    async fn ask(&self, _: Call, request: ConsoleQuestion) -> Result<ConsoleAnswer, Status> {
        let unknown =
            |_| Status::new(Code::Invalid, "question: is unknown; use the same build as the console");
        let answer = self.answer(serde_json::from_str(&request.json).map_err(unknown)?).await;
        let answer = answer.map_err(|error| Status::new(Code::Unavailable, error.to_string()))?;
        Ok(ConsoleAnswer { json: answer.to_string() })
    }
}
