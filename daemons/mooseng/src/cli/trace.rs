//! `mooseng debug trace`: the slowest calls, and what they waited for.

use super::console::{Consoles, time_ago};
use super::failure::Result;
use super::output::{long_duration, or_dash, path_text, print_line, table};
use clap::{Args, value_parser};
use mooseng_admin::action::to_json;
use mooseng_admin::context::Admin;
use mooseng_admin::paths::{Links, paths_of};
use mooseng_admin::value::parse_value;
use mooseng_console::{Question, Trace, TraceFilter};
use mooseng_core::env::Net;
use mooseng_core::identity::Role;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// List the slowest calls, each with the servers and stages that took its time
#[derive(Args)]
pub(super) struct TraceOptions {
    /// How far to look back; at most 7d
    #[arg(long, value_name = "TIME", default_value = "15m", value_parser = parse_value::<Duration>)]
    since: Duration,
    /// Show only this operation, such as fsync
    #[arg(long)]
    operation: Option<String>,
    /// Show the calls of servers instead of mounts: meta, chunk, or one such as chunk/104
    #[arg(long)]
    source: Option<String>,
    /// How many calls to show
    #[arg(long, value_name = "NUMBER", default_value_t = 20, value_parser = value_parser!(u8).range(1..=100))]
    limit: u8,
    /// Print one JSON object for each call, with all stages
    #[arg(long)]
    json: bool,
}

/// Empty for a reader, and without a quorum.
async fn paths(admin: &Admin, traces: &[Trace]) -> BTreeMap<String, String> {
    let inodes = BTreeSet::from_iter(traces.iter().filter_map(|trace| trace.inode.as_ref()?.parse().ok()));
    if inodes.is_empty()
        || admin.env.net().identity().is_none_or(|own| own.principal.role() != Role::Operator)
    {
        return BTreeMap::new();
    }
    let paths = paths_of(admin.leader().route(), &inodes, Links::Any).await.unwrap_or_default().into_iter();
    paths.filter_map(|(inode, paths)| Some((inode.to_string(), path_text(paths.first()?)))).collect()
}

pub(super) async fn run(admin: &Admin, options: TraceOptions) -> Result<()> {
    let TraceOptions { since, operation, source, limit, json } = options;
    let start = Some(time_ago(&admin.env, since));
    let filter = TraceFilter { since: start, until: None, source, operation, limit: Some(limit) };
    let traces: Vec<Trace> = Consoles::find(admin).await?.ask(Question::Traces(filter)).await?;
    let paths = paths(admin, &traces).await;
    let path = |trace: &Trace| paths.get(trace.inode.as_ref()?).cloned();
    if json {
        return traces.iter().try_for_each(|trace| {
            let mut object = to_json(&trace);
            object["path"] = to_json(&path(trace));
            print_line(object)
        });
    }
    if traces.is_empty() {
        let time = long_duration(since.as_millis() as u64);
        return print_line(format_args!("no such call took over 10 ms in the last {time}"));
    }
    let rows = traces.iter().map(|trace| {
        [
            format!("{}{} ms", if trace.hanging { "over " } else { "" }, trace.duration_ns / 1_000_000),
            trace.operation.clone(),
            trace.host.clone(),
            or_dash(path(trace).or(trace.inode.as_ref().map(|inode| format!("inode {inode}")))),
            trace.explanation.clone(),
        ]
    });
    table(["TIME", "CALL", "HOST", "FILE", "WAITED FOR"], rows).iter().try_for_each(print_line)
}
