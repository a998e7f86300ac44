//! `mooseng status`: asks all servers, and judges their replies. The exit code is the health, as monitoring plugins report it.

use crate::action::{Outcome, Stream};
use crate::context::Admin;
use crate::error::Result;
use crate::status::{ClusterStatus, text};
use crate::verdict::Verdict;
use clap::Args;
use mooseng_core::calendar::utc;
use mooseng_core::env::sleep;
use std::io::IsTerminal;
use std::time::Duration;

const WATCH_PAUSE: Duration = Duration::from_secs(2);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

/// Show whether the cluster is healthy, and what to do if it is not
#[derive(Args)]
#[command(after_help = "Exit codes: 0 HEALTHY, 1 WARNING, 2 ERROR, 3 the command itself failed")]
pub struct ShowStatus {
    /// Also list every server
    #[arg(short, long)]
    verbose: bool,
    /// Repeat every two seconds, until Ctrl-C; with --json, one line each time
    #[arg(long)]
    watch: bool,
}

pub(crate) async fn show(admin: &Admin, options: ShowStatus) -> Result<Outcome<ClusterStatus>> {
    loop {
        let survey = admin.survey().await?;
        let verdict = Verdict::of(&survey);
        let status = ClusterStatus::of(&survey, &verdict);
        let mut lines = text::summary(&verdict);
        if options.verbose {
            lines.extend(text::servers(&survey));
        }
        if !options.watch {
            return Ok(Outcome { exit_code: verdict.level() as u8, ..Outcome::new(status, lines) });
        }
        let clear = if std::io::stdout().is_terminal() { CLEAR_SCREEN } else { "" };
        let screen = format!("{clear}{}\nas of {}\n\n", lines.join("\n"), utc(admin.env.clock().wall()));
        Stream::new(admin).push(admin, status, screen.as_bytes())?;
        sleep(&admin.env, WATCH_PAUSE).await;
    }
}
