//! `mooseng cluster events`: the state changes of all processes, as a console has stored them.

use super::console::{Consoles, time_ago};
use super::failure::Result;
use super::output::{escaped, print_line};
use clap::Args;
use mooseng_admin::action::to_json;
use mooseng_admin::context::Admin;
use mooseng_admin::value::parse_value;
use mooseng_console::{Event, EventFilter, Question};
use mooseng_core::env::sleep;
use std::time::Duration;

const FOLLOW_PAUSE: Duration = Duration::from_secs(1);

/// Show what has happened in the cluster
#[derive(Args)]
pub(super) struct EventsOptions {
    /// Show only events whose source or message contains this
    text: Option<String>,
    /// Show all events of this time, such as 2h, instead of the last 100
    #[arg(long, value_name = "TIME", value_parser = parse_value::<Duration>)]
    since: Option<Duration>,
    /// Show only warnings and errors
    #[arg(long)]
    trouble: bool,
    /// Wait for further events, until Ctrl-C
    #[arg(long, short)]
    follow: bool,
    /// Print one JSON object for each event
    #[arg(long)]
    json: bool,
}

pub(super) fn line(Event { time, level, source, message, .. }: &Event) -> String {
    let time = String::from(*time);
    escaped(&format!("{time}  {level:7}  {source:9}  {message}"))
}

pub(super) async fn run(admin: &Admin, options: EventsOptions) -> Result<()> {
    let mut consoles = Consoles::find(admin).await?;
    let mut filter = EventFilter {
        since: options.since.map(|time| time_ago(&admin.env, time)),
        after: options.since.and(Some(0)),
        trouble: Some(options.trouble),
        text: options.text,
        ..EventFilter::default()
    };
    loop {
        let events: Vec<Event> = consoles.ask(Question::Events(filter.clone())).await?;
        for event in &events {
            print_line(if options.json { to_json(event).to_string() } else { line(event) })?;
        }
        filter.after = events.last().and_then(|last| last.id.parse().ok()).or(filter.after).or(Some(0));
        match (events.is_empty(), options.follow) {
            (true, false) => return Ok(()),
            (true, true) => sleep(&admin.env, FOLLOW_PAUSE).await,
            (false, _) => {}
        }
    }
}
