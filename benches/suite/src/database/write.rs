//! The statements that add runs.

use crate::host::now_ms;
use crate::run::word;
use crate::{Machine, Measurement, Run, RunInfo};
use serde_json::json;
use sqlx::{AnyConnection, AnyPool, Result, query, query_scalar};

/// Adds new runs, and completes those whose runner could not save their end. Returns the numbers of both.
pub(super) async fn insert(pool: &AnyPool, runs: &[Run]) -> Result<Vec<i64>> {
    let mut transaction = pool.begin().await?;
    let mut ids = Vec::new();
    for run in runs {
        if let Some(id) = insert_run(&mut transaction, &run.info).await? {
            update(&mut transaction, id, &run.info, &run.measurements).await?;
            ids.push(id);
        }
    }
    transaction.commit().await?;
    Ok(ids)
}

async fn insert_run(connection: &mut AnyConnection, info: &RunInfo) -> Result<Option<i64>> {
    const RUN: &str = "INSERT INTO run (machine, started_ms, commit_id, profile) VALUES ($1, $2, $3, $4)
        ON CONFLICT (started_ms, machine) DO UPDATE SET saved_ms = 0 WHERE run.state = 'running' RETURNING id";
    const TARGET: &str = "INSERT INTO target VALUES ($1, $2, $3) ON CONFLICT DO NOTHING";
    let machine = insert_machine(connection, &info.machine).await?;
    let statement =
        query_scalar(RUN).bind(machine).bind(info.started_ms).bind(&info.commit).bind(word(info.profile));
    let Some(id): Option<i64> = statement.fetch_optional(&mut *connection).await? else { return Ok(None) };
    for (number, name) in (0_i64..).zip(&info.targets) {
        query(TARGET).bind(id).bind(number).bind(name).execute(&mut *connection).await?;
    }
    Ok(Some(id))
}

async fn insert_machine(connection: &mut AnyConnection, machine: &Machine) -> Result<i64> {
    const SQL: &str = "INSERT INTO machine (name, processor, cores, memory_gib) VALUES ($1, $2, $3, $4)
        ON CONFLICT (name, processor, cores, memory_gib) DO UPDATE SET name = $1 RETURNING id";
    query_scalar(SQL)
        .bind(&machine.name)
        .bind(&machine.processor)
        .bind(i64::from(machine.cores))
        .bind(i64::from(machine.memory_gib))
        .fetch_one(connection)
        .await
}

pub(super) async fn update(
    connection: &mut AnyConnection,
    id: i64,
    info: &RunInfo,
    measurements: &[Measurement],
) -> Result<()> {
    query("UPDATE run SET state = $1, saved_ms = $2, progress = $3, notes = $4 WHERE id = $5")
        .bind(word(info.state))
        .bind(now_ms())
        .bind(json!(info.progress).to_string())
        .bind(json!(info.notes).to_string())
        .bind(id)
        .execute(&mut *connection)
        .await?;
    for measurement in measurements {
        insert_measurement(connection, id, measurement).await?;
    }
    Ok(())
}

async fn insert_measurement(
    connection: &mut AnyConnection,
    run: i64,
    measurement: &Measurement,
) -> Result<()> {
    const SQL: &str = "INSERT INTO benchmark (run, target, name, unit, better, stable)
        VALUES ($1, $2, $3, $4, $5, $6) ON CONFLICT DO NOTHING RETURNING id";
    let statement = query_scalar(SQL)
        .bind(run)
        .bind(i64::from(measurement.target))
        .bind(&measurement.name)
        .bind(&measurement.unit)
        .bind(word(measurement.better))
        .bind(i64::from(measurement.stable));
    let Some(id): Option<i64> = statement.fetch_optional(&mut *connection).await? else { return Ok(()) };
    for (number, round) in (0_i64..).zip(&measurement.rounds) {
        query("INSERT INTO round VALUES ($1, $2, $3, $4, $5, $6)")
            .bind(id)
            .bind(number)
            .bind(round.value)
            .bind(round.seconds)
            .bind(round.cpu_seconds)
            .bind(round.memory_bytes)
            .execute(&mut *connection)
            .await?;
    }
    Ok(())
}
