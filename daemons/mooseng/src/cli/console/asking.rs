//! How commands find a console and ask it.

use crate::cli::failure::{CliError, Result};
use crate::cli::output::escaped;
use mooseng_admin::action::to_json;
use mooseng_admin::context::{Admin, ClientSettings};
use mooseng_admin::error::AdminError;
use mooseng_admin::timestamp::Timestamp;
use mooseng_console::Question;
use mooseng_core::env::{Address, sleep};
use mooseng_machine::RealEnv;
use mooseng_net::hosts::{LeaderRoute, to_hex};
use mooseng_net::proto::telemetry::{ConsoleAddress, ConsoleQuestion, TelemetryClient};
use mooseng_net::rpc::{CallError, Channel, ChannelConfig};
use mooseng_net::telemetry::{create_sign_in, list_consoles};
use serde::de::DeserializeOwned;

use std::time::Duration;

const POLL_PAUSE: Duration = Duration::from_millis(100);

pub(in crate::cli) fn time_ago(env: &RealEnv, time: Duration) -> Timestamp {
    Timestamp((env.clock().wall().0 as u128 / 1_000_000).saturating_sub(time.as_millis()) as i64)
}

fn route(env: &RealEnv, settings: &ClientSettings) -> LeaderRoute {
    LeaderRoute::new(env, settings.servers.clone(), ChannelConfig::default(), settings.timeout)
}

/// Never empty. A server that has just started does not know the consoles yet.
async fn addresses(env: &RealEnv, settings: &ClientSettings) -> Result<Vec<ConsoleAddress>> {
    let end = env.clock().now() + settings.timeout;
    let mut servers = route(env, settings);
    while env.clock().now() < end {
        let consoles = servers.call(list_consoles).await?;
        if !consoles.is_empty() {
            return Ok(consoles);
        }
        sleep(env, POLL_PAUSE).await;
    }
    let line =
        "no console is running; read its log, or start one with `mooseng server console --data DIRECTORY`";
    Err(AdminError::Unanswered(line.to_owned()).into())
}

/// One for each console, all with the same token.
pub(in crate::cli) async fn links(env: &RealEnv, settings: &ClientSettings) -> Result<Vec<String>> {
    let consoles = addresses(env, settings).await?;
    let token = to_hex(&create_sign_in(&mut route(env, settings)).await?.0);
    Ok(consoles.iter().map(|console| format!("{}/login#{token}", escaped(&console.url))).collect())
}

pub(in crate::cli) struct Consoles {
    env: RealEnv,
    timeout: Duration,
    channels: Vec<Channel>,
}

impl Consoles {
    pub(in crate::cli) async fn find(Admin { env, settings, .. }: &Admin) -> Result<Self> {
        let connect = |console: ConsoleAddress| {
            Channel::new(env, Address::new(console.address), ChannelConfig::default())
        };
        let channels = addresses(env, settings).await?.into_iter().map(connect).collect();
        Ok(Self { env: env.clone(), timeout: settings.timeout, channels })
    }

    /// Stays with the first console that answers, because each numbers its events differently.
    pub(in crate::cli) async fn ask<T: DeserializeOwned>(&mut self, question: Question) -> Result<T> {
        let request = ConsoleQuestion { json: to_json(&question).to_string() };
        let mut failure = String::new();
        for channel in self.channels.clone() {
            let deadline = self.env.clock().now() + self.timeout;
            failure = match TelemetryClient::new(channel.clone()).ask(&request, deadline).await {
                Ok(answer) => {
                    self.channels = vec![channel];
                    let unknown =
                        |_| CliError::Other("the console's answer is unknown; use its build".to_owned());
                    return serde_json::from_str(&answer.json).map_err(unknown);
                }
                Err(CallError::Status(status)) => format!("console: {}", status.message),
                Err(error) => format!("the console does not answer ({error}); read its log"),
            };
        }
        Err(CliError::Other(escaped(&failure)))
    }
}
