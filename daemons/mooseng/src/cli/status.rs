//! `mooseng status`: asks all servers ([`Survey`]), judges their replies ([`Verdict`]), and prints the result. The
//! exit code is the health, as monitoring plugins report it.

#[cfg(test)]
mod tests;
pub(super) mod text;

use super::client::{self, ClientSettings, run_client};
use super::failure::CliError;
use super::output::{escaped, print_line};
use clap::{Arg, ArgAction, ArgMatches, Command};
use mooseng_admin::json;
use mooseng_admin::survey::Survey;
use mooseng_admin::verdict::{Level, Verdict};
use mooseng_core::env::sleep;
use mooseng_machine::RealEnv;
use mooseng_machine::calendar::utc;
use std::io::IsTerminal;
use std::time::Duration;

const WATCH_PAUSE: Duration = Duration::from_secs(2);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

pub(super) fn command() -> Command {
    let flag = |name: &'static str, help| Arg::new(name).long(name).action(ArgAction::SetTrue).help(help);
    let command = Command::new("status")
        .about("Show whether the cluster is healthy, and what to do if it is not")
        .after_help("Exit codes: 0 HEALTHY, 1 WARNING, 2 ERROR, 3 the command itself failed")
        .arg(flag("verbose", "Also list every server").short('v'))
        .arg(flag("watch", "Repeat every two seconds, until Ctrl-C"))
        .arg(flag("json", "Print JSON; with --watch, one line each time"));
    client::flags(command)
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let settings = ClientSettings::read(matches)?;
    run_client(settings, async |env, settings| {
        loop {
            let survey = survey(&env, &settings).await?;
            let verdict = Verdict::of(&survey);
            print_line(format(&env, matches, &survey, &verdict))?;
            if matches.get_flag("watch") {
                sleep(&env, WATCH_PAUSE).await;
                continue;
            }
            return match verdict.level() {
                Level::Healthy => Ok(()),
                level => Err(CliError::Reported { exit_code: level as u8 }),
            };
        }
    })
}

/// Asks all servers. Fails if they refuse the credential.
pub(super) async fn survey(env: &RealEnv, settings: &ClientSettings) -> Result<Survey, CliError> {
    let survey = Survey::take(env, &settings.servers, settings.timeout).await;
    match survey.refusal() {
        Some(why) => Err(CliError::Other(format!("credential: {}", escaped(&why)))),
        None => Ok(survey),
    }
}

fn format(env: &RealEnv, matches: &ArgMatches, survey: &Survey, verdict: &Verdict) -> String {
    let watches = matches.get_flag("watch");
    if matches.get_flag("json") {
        let json = json::report(survey, verdict);
        return if watches { json.to_string() } else { format!("{json:#}") };
    }
    let mut lines = text::summary(verdict);
    if matches.get_flag("verbose") {
        lines.extend(text::servers(survey));
    }
    if !watches {
        return lines.join("\n");
    }
    let clear = if std::io::stdout().is_terminal() { CLEAR_SCREEN } else { "" };
    format!("{clear}{}\nas of {}\n", lines.join("\n"), utc(env.clock().wall()))
}
