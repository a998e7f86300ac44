//! `mooseng security audit`: searches and verifies the audit log, and prints reports.

mod access;
mod report;
mod rows;
mod search;
mod verify;

use super::client::with_subcommands;
use super::failure::{CliError, Result};
use clap::{Command, Subcommand};
use mooseng_admin::call;
use mooseng_admin::context::Admin;
use mooseng_admin::path::NsPath;
use mooseng_core::env::Address;
use mooseng_net::metaloggers::SILENT_AFTER;
use mooseng_net::proto::audit::AuditClient;
use mooseng_net::proto::metalogger::{ListMetaloggersRequest, MetaloggersClient};
use mooseng_net::rpc::{Channel, ChannelConfig};
use rows::Format;
use search::{Conditions, Period};

#[derive(Subcommand)]
pub(super) enum AuditCommand {
    /// Print the lines of the audit log that meet all conditions, oldest first
    Search {
        #[command(flatten)]
        conditions: Conditions,
        #[command(flatten)]
        period: Period,
        #[command(flatten)]
        format: Format,
    },
    /// Show who has changed or been refused below a path
    Report {
        /// A file or directory. It need not exist any more
        path: NsPath,
        #[command(flatten)]
        period: Period,
        #[command(flatten)]
        format: Format,
    },
    /// Show who has access now: credentials, exports, unused tokens and sessions
    Access {
        #[command(flatten)]
        format: Format,
    },
    /// Check that the audit log is unchanged and complete
    Verify {
        /// Leave out what is older, such as 7d or 2027-03-01
        #[arg(long, value_name = "TIME", value_parser = search::parse_period_end)]
        since: Option<search::PeriodEnd>,
        /// Check only the metalogger of this name
        #[arg(long, value_name = "NAME")]
        metalogger: Option<String>,
    },
}

pub(super) fn command() -> Command {
    with_subcommands::<AuditCommand>("audit", "Search and verify the audit log, and report on it")
}

pub(super) async fn run(admin: &Admin, command: AuditCommand) -> Result<()> {
    match command {
        AuditCommand::Search { conditions, period, format } => {
            search::run(admin, conditions, period, format).await
        }
        AuditCommand::Report { path, period, format } => report::run(admin, &path, period, format).await,
        AuditCommand::Access { format } => access::run(&mut admin.leader(), format).await,
        AuditCommand::Verify { since, metalogger } => {
            verify::run(admin, since.map(|since| since.at(&admin.env)), metalogger.as_deref()).await
        }
    }
}

/// A metalogger that has a feed, or that has not announced itself lately.
struct Metalogger {
    name: String,
    client: Option<AuditClient>,
    feed_lag_ms: u64,
}

/// Never empty. Silent ones come last.
async fn metaloggers(admin: &Admin, wanted: Option<&str>) -> Result<Vec<Metalogger>> {
    let mut listed =
        call!(admin.leader(), MetaloggersClient::list_metaloggers, ListMetaloggersRequest {})?.metaloggers;
    listed.retain(|one| one.report.as_ref().is_none_or(|report| !report.address.is_empty()));
    listed.retain(|one| wanted.is_none_or(|wanted| one.name == wanted));
    listed.sort_by_key(|one| one.report.is_none() || u128::from(one.silent_ms) >= SILENT_AFTER.as_millis());
    if listed.is_empty() {
        return Err(CliError::Other(match wanted {
            Some(name) => format!("metalogger: none with a feed has the name {name:?}; see `mooseng status`"),
            None => "no metalogger with a feed is known; start `mooseng server metalogger`".to_owned(),
        }));
    }
    let client = |address: &str| {
        AuditClient::new(Channel::new(&admin.env, Address::new(address), ChannelConfig::default()))
    };
    let found = listed.into_iter().map(|one| Metalogger {
        name: one.name,
        client: one.report.as_ref().map(|report| client(&report.address)),
        feed_lag_ms: one.report.map_or(0, |report| report.lag_ms.saturating_add(report.feed_lag_ms)),
    });
    Ok(found.collect())
}

impl Metalogger {
    fn client(&self) -> Result<&AuditClient> {
        self.client.as_ref().ok_or_else(|| self.failed("it is silent; start it"))
    }

    fn failed(&self, why: impl std::fmt::Display) -> CliError {
        CliError::Other(format!("metalogger {}: {why}", self.name))
    }
}
