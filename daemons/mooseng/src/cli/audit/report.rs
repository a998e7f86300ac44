//! `mooseng security audit report`: who has changed or been refused below a path in a period.

use super::rows::Format;
use super::search::{Period, each_event};
use crate::cli::failure::Result;
use mooseng_admin::context::Admin;
use mooseng_admin::path::NsPath;
use mooseng_core::calendar::utc;
use mooseng_core::time::WallTime;
use mooseng_meta_logger::feed::event::{Event, EventOp};
use mooseng_net::proto::audit::SearchAuditRequest;
use serde_json::Value;
use std::collections::BTreeMap;

/// The row that counts the gaps and losses. It sorts before all principals.
const MISSING: &str = "(missing lines)";

struct Tally {
    changes: u64,
    removals: u64,
    refusals: u64,
    gaps: u64,
    first: WallTime,
    last: WallTime,
}

pub(super) async fn run(admin: &Admin, path: &NsPath, period: Period, format: Format) -> Result<()> {
    let operations = EventOp::FEED.into_iter().chain([EventOp::Refused]).map(|op| op.to_string());
    let request = SearchAuditRequest {
        path: path.to_bytes().into(),
        operations: operations.collect(),
        ..Default::default()
    };
    let mut tallies = BTreeMap::new();
    let count = |event: Event| {
        let time = event.time;
        let new = Tally { changes: 0, removals: 0, refusals: 0, gaps: 0, first: time, last: time };
        let tally = tallies.entry((author(&event), event.uid)).or_insert(new);
        match event.op {
            EventOp::Gap | EventOp::Lost => tally.gaps += 1,
            EventOp::Refused => tally.refusals += 1,
            _ => tally.changes += 1,
        }
        tally.removals += u64::from(event.op == EventOp::Remove);
        tally.first = tally.first.min(time);
        tally.last = tally.last.max(time);
        Ok(())
    };
    each_event(admin, request, period, count).await?;
    let row = |((principal, uid), tally): ((String, Option<u32>), Tally)| -> [Value; 8] {
        let Tally { changes, removals, refusals, gaps, first, last } = tally;
        let [changes, removals, refusals, gaps] = [changes, removals, refusals, gaps].map(Value::from);
        [principal.into(), uid.into(), changes, removals, refusals, gaps, utc(first).into(), utc(last).into()]
    };
    let columns = ["principal", "uid", "changes", "removals", "refusals", "gaps", "first", "last"];
    format.print(columns, tallies.into_iter().map(row).collect())
}

fn author(event: &Event) -> String {
    match event {
        Event { op: EventOp::Gap | EventOp::Lost, .. } => MISSING.to_owned(),
        Event { principal: Some(principal), .. } => principal.clone(),
        Event { region: Some(region), .. } => format!("region {region}"),
        Event { session: Some(session), .. } => format!("session {session}"),
        _ => "unknown".to_owned(),
    }
}
