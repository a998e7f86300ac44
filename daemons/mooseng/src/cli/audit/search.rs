//! `mooseng security audit search`: prints the matching lines while a metalogger finds them.

use super::metaloggers;
use super::rows::{Format, print_csv, visible};
use crate::cli::failure::{CliError, Result};
use crate::cli::output::{human_duration, print_line};
use clap::Args;
use mooseng_admin::context::Admin;
use mooseng_admin::path::NsPath;
use mooseng_admin::value::parse_value;
use mooseng_core::calendar::{parse_utc, utc};
use mooseng_core::time::WallTime;
use mooseng_machine::{RealEnv, stderr};
use mooseng_meta_logger::feed::event::Event;
use mooseng_net::proto::audit::SearchAuditRequest;
use std::time::Duration;

/// From this lag on, a search warns that it lacks the newest lines.
const LAG_WARNING_MS: u64 = 5_000;
const COLUMNS: [&str; 15] = [
    "time",
    "op",
    "path",
    "from",
    "principal",
    "uid",
    "session",
    "peer",
    "region",
    "action",
    "detail",
    "error",
    "count",
    "inode",
    "id",
];

#[derive(Args)]
pub(in crate::cli) struct Conditions {
    /// This file or directory, and everything below it
    #[arg(long)]
    path: Option<NsPath>,
    /// The user, after squashing
    #[arg(long)]
    uid: Option<u32>,
    /// Such as mount/laptop or operator/anna; a role alone stands for all its principals
    #[arg(long)]
    principal: Option<String>,
    /// Only these kinds of lines, such as remove,refused
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    op: Vec<String>,
}

#[derive(Args)]
pub(in crate::cli) struct Period {
    /// How long ago, such as 7d; or a time in UTC, such as 2027-03-01 or 2027-03-01T14:05
    #[arg(long, value_name = "TIME", value_parser = parse_period_end)]
    since: Option<PeriodEnd>,
    /// The end, which is left out
    #[arg(long, value_name = "TIME", value_parser = parse_period_end)]
    until: Option<PeriodEnd>,
    /// Ask the metalogger of this name
    #[arg(long, value_name = "NAME")]
    metalogger: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(in crate::cli) enum PeriodEnd {
    Ago(Duration),
    At(WallTime),
}

impl PeriodEnd {
    /// Always after 1970, because 0 stands for no limit.
    pub(super) fn at(self, env: &RealEnv) -> WallTime {
        let nanos = match self {
            Self::Ago(ago) => {
                env.clock().wall().0.saturating_sub(ago.as_nanos().try_into().unwrap_or(i64::MAX))
            }
            Self::At(time) => time.0,
        };
        WallTime(nanos.max(1))
    }
}

pub(super) fn parse_period_end(text: &str) -> Result<PeriodEnd, String> {
    let start = text.strip_suffix('Z').unwrap_or(text).replace(' ', "T");
    let rest =
        "0000-00-00T00:00:00.000Z".get(start.len()..).filter(|rest| rest.starts_with(['T', ':', '.', 'Z']));
    match rest.and_then(|rest| parse_utc(&format!("{start}{rest}"))) {
        Some(time) => Ok(PeriodEnd::At(time)),
        None => parse_value(text)
            .map(PeriodEnd::Ago)
            .map_err(|_| "use an age such as 7d, or a time in UTC such as 2027-03-01T14:05".to_owned()),
    }
}

/// Passes each matching line to `visit`. It asks the first metalogger that answers.
pub(super) async fn each_event(
    admin: &Admin,
    mut request: SearchAuditRequest,
    period: Period,
    mut visit: impl FnMut(Event) -> Result<()>,
) -> Result<()> {
    request.since = period.since.map_or(0, |since| since.at(&admin.env).0);
    request.until = period.until.map_or(0, |until| until.at(&admin.env).0);
    if request.until != 0 && request.until <= request.since {
        return Err(CliError::Usage("until: must be later than --since".to_owned()));
    }
    let mut candidates = metaloggers(admin, period.metalogger.as_deref()).await?;
    loop {
        let metalogger = &candidates[0];
        let read = async {
            let deadline = admin.env.clock().now() + admin.settings.timeout;
            metalogger
                .client()?
                .search_audit(&request, deadline)
                .await
                .map_err(|error| metalogger.failed(error))
        };
        let page = match read.await {
            Err(_) if request.after.is_empty() && candidates.len() > 1 => {
                candidates.remove(0);
                continue;
            }
            page => page?,
        };
        for line in page.lines {
            let unreadable =
                || metalogger.failed("this version cannot read its lines; upgrade mooseng on this host");
            visit(Event::parse(line.as_bytes()).ok_or_else(unreadable)?)?;
        }
        if page.next.is_empty() {
            if metalogger.feed_lag_ms >= LAG_WARNING_MS {
                let lag = human_duration(metalogger.feed_lag_ms);
                let name = &metalogger.name;
                stderr::log(format!("warning: metalogger {name} lacks the events of the last {lag}"));
            }
            return Ok(());
        }
        request.after = page.next;
    }
}

pub(super) async fn run(admin: &Admin, conditions: Conditions, period: Period, format: Format) -> Result<()> {
    let request = SearchAuditRequest {
        path: conditions.path.map(|path| path.to_bytes().into()).unwrap_or_default(),
        uid: conditions.uid,
        principal: conditions.principal.unwrap_or_default(),
        operations: conditions.op,
        ..SearchAuditRequest::default()
    };
    if format.csv {
        print_csv(&COLUMNS.map(str::to_owned))?;
    }
    let print = |event: Event| match format {
        Format { json: true, .. } => print_line(event.to_json()),
        Format { csv: true, .. } => print_csv(&cells(&event)),
        _ => print_line(text(&event)),
    };
    each_event(admin, request, period, print).await
}

/// In the order of [`COLUMNS`].
fn cells(event: &Event) -> [String; 15] {
    let path = |path: &Option<Vec<u8>>| visible(path.as_deref().unwrap_or_default());
    let words = |text: &Option<String>| visible(text.as_deref().unwrap_or_default().as_bytes());
    let number = |number: Option<u64>| number.map(|number| number.to_string()).unwrap_or_default();
    [
        utc(event.time),
        event.op.to_string(),
        path(&event.path),
        path(&event.from),
        words(&event.principal),
        number(event.uid.map(u64::from)),
        number(event.session),
        words(&event.peer),
        number(event.region.map(u64::from)),
        words(&event.action),
        words(&event.detail),
        words(&event.error),
        number(event.count),
        number(event.inode.map(|inode| inode.raw())),
        visible(event.id.as_bytes()),
    ]
}

/// A value with a space is in quotes, so that a name cannot pass for another field.
fn text(event: &Event) -> String {
    let [time, op, fields @ .., inode, _] = cells(event);
    let mut line = format!("{time}  {op:10}");
    let inode = if event.path.is_none() { inode } else { String::new() };
    for (name, value) in COLUMNS[2..].iter().zip(fields.into_iter().chain([inode])) {
        if value.contains([' ', '"']) {
            line += &format!(" {name}=\"{}\"", value.replace('"', "\\\""));
        } else if !value.is_empty() {
            line += &format!(" {name}={value}");
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_end_is_an_age_or_a_time() {
        assert_eq!(parse_period_end("7d"), Ok(PeriodEnd::Ago(Duration::from_secs(7 * 86_400))));
        for (text, whole) in [
            ("2027-03-01", "2027-03-01T00:00:00.000Z"),
            ("2027-03-01 14:05", "2027-03-01T14:05:00.000Z"),
            ("2027-03-01T14:05:09.412Z", "2027-03-01T14:05:09.412Z"),
        ] {
            assert_eq!(parse_period_end(text), Ok(PeriodEnd::At(parse_utc(whole).unwrap())));
        }
        for bad in ["", "2027-03-1", "2027-02-30", "yesterday"] {
            assert!(parse_period_end(bad).is_err(), "{bad}");
        }
    }
}
