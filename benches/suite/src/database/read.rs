//! The queries that read runs.

use crate::host::now_ms;
use crate::{Machine, Measurement, Round, Run, RunInfo, RunState};
use serde::de::DeserializeOwned;
use sqlx::any::AnyRow;
use sqlx::{AnyPool, Error, Result, Row, query, query_scalar};

/// A runner saves every second. After this silence, it counts as killed.
const SILENCE_MS_MAX: i64 = 60_000;

/// The numbers of the newest runs. An empty name selects all machines.
pub(super) async fn newest(pool: &AnyPool, machine: &str, limit: u32) -> Result<Vec<i64>> {
    const SQL: &str = "SELECT run.id FROM run JOIN machine ON machine.id = run.machine
        WHERE $1 = '' OR machine.name = $1 ORDER BY started_ms DESC, run.id DESC LIMIT $2";
    query_scalar(SQL).bind(machine).bind(i64::from(limit)).fetch_all(pool).await
}

pub(super) async fn info(pool: &AnyPool, id: i64) -> Result<Option<RunInfo>> {
    const RUN: &str = "SELECT * FROM run JOIN machine ON machine.id = run.machine WHERE run.id = $1";
    const TARGETS: &str = "SELECT name FROM target WHERE run = $1 ORDER BY number";
    let Some(row) = query(RUN).bind(id).fetch_optional(pool).await? else { return Ok(None) };
    let targets = query_scalar(TARGETS).bind(id).fetch_all(pool).await?;
    let mut info = RunInfo {
        id,
        started_ms: row.try_get("started_ms")?,
        machine: Machine {
            name: row.try_get("name")?,
            processor: row.try_get("processor")?,
            cores: count(&row, "cores")?,
            memory_gib: count(&row, "memory_gib")?,
        },
        commit: row.try_get("commit_id")?,
        profile: variant(&row, "profile")?,
        targets,
        state: variant(&row, "state")?,
        progress: json(&row, "progress")?,
        notes: json(&row, "notes")?,
    };
    if info.state == RunState::Running && now_ms().saturating_sub(row.try_get("saved_ms")?) > SILENCE_MS_MAX {
        info.state = RunState::Interrupted;
        info.progress = None;
    }
    Ok(Some(info))
}

pub(super) async fn run(pool: &AnyPool, id: i64) -> Result<Option<Run>> {
    const SQL: &str = "SELECT * FROM benchmark JOIN round ON round.benchmark = benchmark.id
        WHERE run = $1 ORDER BY id, number";
    let Some(info) = info(pool, id).await? else { return Ok(None) };
    let rows = query(SQL).bind(id).fetch_all(pool).await?;
    let key = |row: &AnyRow| row.try_get::<i64, _>("id").ok();
    let measurements =
        rows.chunk_by(|row, next| key(row) == key(next)).map(measurement).collect::<Result<_>>()?;
    let run = Run { info, measurements };
    run.validate().map_err(|why| Error::Decode(format!("run {id}: {why}").into()))?;
    Ok(Some(run))
}

fn measurement(rows: &[AnyRow]) -> Result<Measurement> {
    let first = &rows[0];
    Ok(Measurement {
        name: first.try_get("name")?,
        unit: first.try_get("unit")?,
        better: variant(first, "better")?,
        target: count(first, "target")?,
        stable: count(first, "stable")? != 0,
        rounds: rows.iter().map(round).collect::<Result<_>>()?,
    })
}

fn round(row: &AnyRow) -> Result<Round> {
    Ok(Round {
        value: row.try_get("value")?,
        seconds: row.try_get("seconds")?,
        cpu_seconds: row.try_get("cpu_seconds")?,
        memory_bytes: row.try_get("memory_bytes")?,
    })
}

fn count(row: &AnyRow, column: &str) -> Result<u32> {
    u32::try_from(row.try_get::<i64, _>(column)?).map_err(Error::decode)
}

fn variant<T: DeserializeOwned>(row: &AnyRow, column: &str) -> Result<T> {
    serde_json::from_value(serde_json::Value::String(row.try_get(column)?)).map_err(Error::decode)
}

fn json<T: DeserializeOwned>(row: &AnyRow, column: &str) -> Result<T> {
    serde_json::from_str(&row.try_get::<String, _>(column)?).map_err(Error::decode)
}
