//! Ends a sample each second, and passes it to the store and the OTLP collector. Neither can delay the next one.

use crate::console::Console;
use crate::error::Result;
use crate::otlp;
use crate::processes::Batch;
use mooseng_machine::LogLevel;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::{Receiver, channel};
use tokio::time::sleep;

/// The seconds that wait for a locked file or a slow collector. Later ones are dropped.
const BACKLOG_MAX: usize = 60;
/// Leaves space below 2 GiB for the log, and for the records until the next compaction.
const STORE_BYTES_MAX: i64 = 1_792 << 20;
/// After a longer pause of the console, the reports are lost, and the chart has a gap.
const TICK_SECONDS_MAX: f64 = 5.0;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(crate) async fn run(console: Arc<Console>) {
    let (batches, unwritten) = channel(BACKLOG_MAX);
    let (traces, unexported) = channel(BACKLOG_MAX);
    tokio::spawn(write_all(console.clone(), unwritten));
    if let Some(collector) = console.config.collector.clone() {
        tokio::spawn(otlp::export_all(console.env.clone(), collector, unexported));
    }
    let mut last = console.env.clock().now();
    loop {
        // In the middle of the next second, so that no two ticks have the same time.
        sleep(Duration::from_millis(1_500 - console.now_ms().rem_euclid(1_000) as u64)).await;
        let now = console.env.clock().now();
        let seconds = now.since(last).as_secs_f64().min(TICK_SECONDS_MAX);
        last = now;
        let batch = console.processes.lock().tick(console.now(), seconds);
        if console.config.collector.is_some() {
            let _ = traces.try_send(batch.traces.clone());
        }
        let _ = batches.try_send(batch);
        *console.snapshot.lock() = None;
        console.ticks.send_replace(());
    }
}

async fn write_all(console: Arc<Console>, mut batches: Receiver<Batch>) {
    let mut minute = 0;
    while let Some(batch) = batches.recv().await {
        while let Err(error) = write(&console, &batch, &mut minute).await {
            if console.store_error.lock().replace(error.to_string()).is_none() {
                console.env.log(LogLevel::Warning, error);
            }
            sleep(RETRY_PAUSE).await;
        }
        if console.store_error.lock().take().is_some() {
            console.env.log(LogLevel::Info, "history: is written again");
        }
    }
}

/// Compacts the store first, unless that was done in this minute.
async fn write(console: &Console, batch: &Batch, minute: &mut i64) -> Result<()> {
    if *minute != batch.time / 60 {
        console.store.compact(batch.time, STORE_BYTES_MAX).await?;
        if let Some(space) = console.cluster.last().complete_space() {
            console.store.write_space(space).await?;
        }
        *minute = batch.time / 60;
    }
    console.store.write(batch).await
}
