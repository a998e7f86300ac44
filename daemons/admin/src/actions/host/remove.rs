//! `mooseng host rm`: has the leader move a host's data and vote elsewhere, and then refuse it.

use super::chunk_servers::{Node, find_host};
use crate::action::{Done, Outcome, done};
use crate::consent::Consent;
use crate::context::Admin;
use crate::disks::has_disk;
use crate::error::{AdminError, Result};
use crate::leader::Leader;
use crate::value::parse_value;
use crate::verdict::{DrainState, drain_state};
use crate::words::escaped;
use clap::Args;
use mooseng_net::proto::admin::HealthReply;
use mooseng_net::proto::hosts::{HostStage, HostStatus, HostsClient, RemoveHostRequest};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Enough for a host whose data are safe elsewhere already.
pub const BRIEF_WAIT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(200);

/// Move a host's data and vote elsewhere, and refuse it from then on
#[derive(Args)]
pub struct HostRm {
    /// The host's name or number
    host: String,
    /// Accept that only one metadata server votes afterwards
    #[arg(long)]
    force: bool,
    /// Wait until all data have moved; fail if they cannot, or after TIME
    #[arg(long, value_name = "TIME", require_equals = true, value_parser = parse_value::<Duration>)]
    wait: Option<Option<Duration>>,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn rm(admin: &Admin, options: HostRm) -> Result<Outcome<Done>> {
    let leader = &mut admin.leader();
    let host = find_host(leader, &options.host).await?;
    if host.stage() == HostStage::Member {
        let data = Node::of_host(&host, leader.report().await?).describe_data();
        let vote = if host.metadata { "a metadata server, and " } else { "" };
        let effect = format!(
            "This removes the host {} (number {}) FOR GOOD, and cannot be cancelled. It has {vote}{data}. Other hosts \
         take over first.",
            host.name, host.number
        );
        options.consent.ask(admin.surface, &effect).await?;
    }
    options.consent.announce("Its removal has begun already.")?;
    let request = RemoveHostRequest { host: host.number, force: options.force };
    leader.call_hosts(HostsClient::remove_host, &request).await?;
    let departure = follow(leader, request.host, options.wait.unwrap_or(Some(BRIEF_WAIT))).await?;
    match departure.host.stage() {
        HostStage::Removed => {
            done(format_args!("{}; stop its servers if they still run", departure.describe()))
        }
        _ if options.wait.is_some() => Err(AdminError::Other(departure.describe())),
        _ => done(departure.describe()),
    }
}

/// How far the removal of a host has come.
pub struct Departure {
    pub host: HostStatus,
    pub health: HealthReply,
}

/// Waits until a host is removed, its drain is stuck, a group stays silent, or `limit` has passed.
pub async fn follow(leader: &mut Leader, number: u64, limit: Option<Duration>) -> Result<Departure> {
    let [began, mut all_answered] = [Instant::now(); 2];
    loop {
        let host = find_host(leader, &number.to_string()).await?;
        let departure = Departure { host, health: leader.health().await? };
        if departure.silent_group().is_none() {
            all_answered = Instant::now();
        }
        // A drain looks stuck until a new leader has heard the other servers.
        let is_stuck =
            began.elapsed() >= BRIEF_WAIT && departure.drains().any(|(state, _)| state == DrainState::Stuck);
        if departure.host.stage() == HostStage::Removed
            || is_stuck
            || all_answered.elapsed() >= BRIEF_WAIT
            || limit.is_some_and(|limit| began.elapsed() >= limit)
        {
            return Ok(departure);
        }
        sleep(PAUSE).await;
    }
}

impl Departure {
    fn drains(&self) -> impl Iterator<Item = (DrainState, String)> {
        self.health.report.iter().flat_map(move |report| {
            let own = report.chunk_servers.iter().filter(|chunk| has_disk(&self.host, chunk.server));
            own.filter_map(move |chunk| {
                let (state, text) =
                    drain_state(report, chunk).filter(|(state, _)| *state != DrainState::Drained)?;
                Some((state, format!("chunk server {} {text}", chunk.server)))
            })
        })
    }

    fn silent_group(&self) -> Option<u64> {
        self.health.report.as_ref()?.silent_groups.first().copied()
    }

    pub fn has_replica(&self) -> bool {
        self.health.members.iter().any(|member| member.server == self.host.number)
    }

    pub fn describe(&self) -> String {
        let name = escaped(&self.host.name);
        if self.host.stage() == HostStage::Removed {
            return format!("{name} is no longer admitted");
        }
        let vote = self.has_replica().then(|| "its vote waits for another metadata server".to_owned());
        let silent = self.silent_group().map(|group| format!("group {group} does not answer"));
        let reasons: String = silent
            .or(vote)
            .into_iter()
            .chain(self.drains().map(|(_, text)| text))
            .map(|text| text + "; ")
            .collect();
        format!("{name} is leaving: {reasons}follow it with `mooseng host ls`")
    }
}
