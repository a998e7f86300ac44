//! `mooseng cluster capacity`: when the chunk servers will be full, by a console's history.

use super::console::Consoles;
use super::failure::Result;
use super::output::{human_size, long_duration, print_json, print_line};
use crate::settings::{ByteSize, FromText};
use clap::Args;
use mooseng_admin::context::Admin;
use mooseng_admin::timestamp::Timestamp;
use mooseng_console::{Capacity, CapacityPlan, Kept, PoolForecast, Question, Spared};

/// Forecast when the cluster will be full
#[derive(Args)]
pub(super) struct CapacityOptions {
    /// Also forecast with further disks, such as 2x16TiB
    #[arg(long, value_name = "[COUNTx]SIZE", value_parser = disks)]
    add: Option<u64>,
    /// Also forecast with this storage class for new data, such as ec=4+2
    #[arg(long, value_parser = mooseng_admin::actions::class::class_text)]
    class: Option<String>,
    /// Print JSON, with the history
    #[arg(long)]
    json: bool,
}

fn disks(text: &str) -> Result<u64, &'static str> {
    let (count, size) = text.split_once('x').unwrap_or(("1", text));
    let bytes = || ByteSize::from_text(size).ok()?.0.checked_mul(count.parse().ok()?);
    bytes().ok_or("write a size such as 16TiB, or a count and a size such as 2x16TiB")
}

pub(super) async fn run(admin: &Admin, options: CapacityOptions) -> Result<()> {
    let plan = CapacityPlan { add_bytes: options.add, class: options.class };
    let capacity: Capacity = Consoles::find(admin).await?.ask(Question::Capacity(plan.clone())).await?;
    if options.json {
        return print_json(&capacity);
    }
    print_line(describe(&capacity, &plan))?;
    // A single pool has all disks.
    if capacity.pools.len() > 1 {
        capacity.pools.iter().map(describe_pool).try_for_each(print_line)?;
    }
    capacity.spared.iter().flat_map(describe_spared).try_for_each(print_line)?;
    capacity.kept.iter().map(describe_kept).try_for_each(print_line)
}

fn describe_pool(pool: &PoolForecast) -> String {
    let [used, total] = [pool.used_bytes, pool.total_bytes].map(human_size);
    let forecast =
        pool.growth_bytes_per_day.map(|growth| format!(", {}; {}", trend(growth), full_on(pool.full_at)));
    format!("pool {}: {used} of {total} used{}", pool.label, forecast.unwrap_or_default())
}

fn describe_spared(spared: &Spared) -> Vec<String> {
    let bucket = |(label, bytes): (&String, &u64)| format!("bucket {label}: {} used", human_size(*bytes));
    let mut lines = Vec::from_iter(spared.bucket_bytes.iter().map(bucket));
    if spared.compression_saves_bytes > 0 {
        let saved = human_size(spared.compression_saves_bytes);
        lines.push(format!("compression saves {saved}, without redundancy"));
    }
    lines
}

fn trend(growth: f64) -> String {
    format!("{} {} each day", human_size(growth.abs() as u64), if growth < 0.0 { "less" } else { "more" })
}

fn describe_kept(kept: &Kept) -> String {
    let [trash, snapshots] = [kept.trash_bytes, kept.snapshot_bytes].map(human_size);
    let line = format!("the trash holds {trash} and snapshots hold {snapshots}, without redundancy");
    match kept.held_bytes {
        0 => line,
        bytes => format!("{line}\nbackups and restore points hold {}, without redundancy", human_size(bytes)),
    }
}

fn full_on(time: Option<Timestamp>) -> String {
    time.map_or("not full within ten years".to_owned(), |time| format!("full on {:.10}", String::from(time)))
}

fn describe(capacity: &Capacity, plan: &CapacityPlan) -> String {
    let (Some(first), Some(now)) = (capacity.history.first(), capacity.history.last()) else {
        return "no chunk server has reported its space; see `mooseng status`".to_owned();
    };
    let used = format!("{} of {} used", human_size(now.used_bytes), human_size(now.total_bytes));
    let Some(growth) = capacity.growth_bytes_per_day else {
        let time = long_duration(now.time.0.abs_diff(first.time.0));
        return format!("{used}; a forecast needs a week of history, and the console has {time}");
    };
    let trend = trend(growth);
    let added = plan.add_bytes.map(|bytes| format!("{} more", human_size(bytes)));
    let changes = Vec::from_iter(added.into_iter().chain(plan.class.clone())).join(" and ");
    let planned =
        (!changes.is_empty()).then(|| format!("; with {changes}: {}", full_on(capacity.planned_full_at)));
    format!("{used}, {trend}\n{}{}", full_on(capacity.full_at), planned.unwrap_or_default())
}
