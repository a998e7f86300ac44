//! The history of one console, in a SQLite file. A record that does not decode is left out.

mod retention;
#[cfg(test)]
mod tests;

use crate::error::{ConsoleError, Result};
use crate::forecast::{DAY_SECONDS, HISTORY_DAYS_MAX, Space};
use crate::processes::Batch;
use crate::records::{Event, EventFilter, Trace, TraceFilter, role_of};
use crate::usage::Usage;
use mooseng_admin::action::to_json;
use mooseng_admin::timestamp::Timestamp;
use retention::TIERS;
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqlitePoolOptions, SqliteSynchronous};
use sqlx::{QueryBuilder, Sqlite, SqliteConnection, SqlitePool, query, query_as, query_scalar};
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

const BUSY_MAX: Duration = Duration::from_secs(2);
const ROWS_PER_INSERT: usize = 500;
const POINTS_MAX: i64 = 400;
const TRACES_MAX: u8 = 100;

#[derive(Clone)]
pub struct Store {
    pool: SqlitePool,
}

pub(crate) struct Samples {
    /// The seconds that each point covers.
    pub(crate) step: i64,
    pub(crate) points: BTreeMap<i64, Usage>,
}

async fn insert_samples(
    connection: &mut SqliteConnection,
    step: i64,
    time: i64,
    samples: &[(String, Usage)],
) -> Result<()> {
    for rows in samples.chunks(ROWS_PER_INSERT) {
        let mut insert = QueryBuilder::<Sqlite>::new("REPLACE INTO sample ");
        insert.push_values(rows, |mut row, (source, usage)| {
            row.push_bind(step).push_bind(time).push_bind(source.clone()).push_bind(usage.encode());
        });
        insert.build().execute(&mut *connection).await?;
    }
    Ok(())
}

impl Store {
    /// Creates the file if it is missing. A damaged one stays as it is.
    pub async fn open(path: &Path) -> Result<Self, ConsoleError> {
        let options = SqliteConnectOptions::new()
            .filename(path)
            .create_if_missing(true)
            .journal_mode(SqliteJournalMode::Wal)
            .synchronous(SqliteSynchronous::Normal)
            .pragma("journal_size_limit", "16777216")
            .busy_timeout(BUSY_MAX);
        let pool = SqlitePoolOptions::new().max_connections(3).connect_with(options).await?;
        sqlx::raw_sql(include_str!("store/schema.sql")).execute(&pool).await?;
        Ok(Self { pool })
    }

    /// Writes all of the batch, or nothing.
    pub(crate) async fn write(&self, batch: &Batch) -> Result<()> {
        let mut transaction = self.pool.begin().await?;
        insert_samples(&mut transaction, 1, batch.time, &batch.samples).await?;
        for event in &batch.events {
            query("INSERT INTO event (time_ms, role, json) VALUES (?, ?, ?)")
                .bind(event.time.0)
                .bind(role_of(&event.source))
                .bind(to_json(&event).to_string())
                .execute(&mut *transaction)
                .await?;
        }
        // A call that hangs is in each report. Its longest duration is the newest.
        for trace in &batch.traces {
            let insert = "INSERT INTO trace VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)
                ON CONFLICT DO UPDATE SET time = ?5, duration_ns = ?6, json = ?7 WHERE duration_ns <= ?6";
            query(insert)
                .bind(&trace.id)
                .bind(&trace.source)
                .bind(role_of(&trace.source))
                .bind(&trace.operation)
                .bind(batch.time)
                .bind(i64::try_from(trace.duration_ns).unwrap_or(i64::MAX))
                .bind(to_json(&trace).to_string())
                .execute(&mut *transaction)
                .await?;
        }
        Ok(transaction.commit().await?)
    }

    pub(crate) async fn write_space(&self, space: Space) -> Result<()> {
        let replace = query("REPLACE INTO space VALUES (?, ?)").bind(space.time.seconds() / 3_600);
        replace.bind(to_json(&space).to_string()).execute(&self.pool).await?;
        Ok(())
    }

    /// The hours before the present one, oldest first.
    pub(crate) async fn spaces(&self, now: i64) -> Result<Vec<Space>> {
        let rows: Vec<String> =
            query_scalar("SELECT json FROM space WHERE hour >= ? AND hour < ? ORDER BY hour")
                .bind((now - HISTORY_DAYS_MAX * DAY_SECONDS) / 3_600)
                .bind(now / 3_600)
                .fetch_all(&self.pool)
                .await?;
        Ok(rows.iter().filter_map(|json| serde_json::from_str(json).ok()).collect())
    }

    /// Raises `step` if the range would have too many points, or its samples are no longer that fine.
    pub(crate) async fn samples(
        &self,
        source: &str,
        range: Range<i64>,
        step: i64,
        now: i64,
    ) -> Result<Samples> {
        let end = range.end.min(now + 1);
        let step = step.max((end - range.start) / POINTS_MAX + 1);
        let is_too_fine =
            |index: &usize| TIERS[index + 1].step <= step || range.start < now - TIERS[*index].kept_seconds;
        let coarsest = (0..TIERS.len() - 1).take_while(is_too_fine).count();
        let step = (step as u64).next_multiple_of(TIERS[coarsest].step as u64) as i64;
        let mut points = BTreeMap::<i64, Usage>::new();
        let mut next = range.start / step * step;
        // Finer samples cover the time that is not merged yet.
        for tier in TIERS[..=coarsest].iter().rev() {
            let select =
                "WITH RECURSIVE times (at) AS (SELECT ?1 UNION ALL SELECT at + ?3 FROM times WHERE at < ?2)
                SELECT time, usage FROM times CROSS JOIN sample
                WHERE step = ?3 AND time = at AND source = ?4 AND at < ?2";
            let first = next.max((now - tier.kept_seconds) / tier.step * tier.step);
            let rows: Vec<(i64, Vec<u8>)> = query_as(select)
                .bind(first)
                .bind(end)
                .bind(tier.step)
                .bind(source)
                .fetch_all(&self.pool)
                .await?;
            for (time, bytes) in rows {
                let Some(usage) = Usage::decode(&bytes) else { continue };
                points.entry(time / step * step).or_default().append(&usage);
                next = next.max(time + tier.step);
            }
        }
        Ok(Samples { step, points })
    }

    /// Oldest first.
    pub(crate) async fn events(&self, filter: &EventFilter) -> Result<Vec<Event>> {
        let mut select = QueryBuilder::<Sqlite>::new("SELECT id, json FROM event WHERE true");
        for (condition, bound) in [
            (" AND time_ms >= ", filter.since.map(|time| time.0)),
            (" AND time_ms < ", filter.until.map(|time| time.0)),
            (" AND id > ", filter.after),
            (" AND id < ", filter.before),
        ] {
            if let Some(bound) = bound {
                select.push(condition).push_bind(bound);
            }
        }
        if filter.trouble == Some(true) {
            select.push(" AND json ->> 'level' != 'info'");
        }
        if let Some(kind) = &filter.kind {
            select.push(" AND json ->> 'kind' = ").push_bind(kind.clone());
        }
        if let Some(text) = &filter.text {
            select.push(" AND instr(lower((json ->> 'source') || ' ' || (json ->> 'message')), lower(");
            select.push_bind(text.clone()).push("))");
        }
        select.push(if filter.after.is_some() { " ORDER BY id" } else { " ORDER BY id DESC" });
        select.push(" LIMIT ").push_bind(filter.limit.unwrap_or(100));
        let mut rows: Vec<(i64, String)> = select.build_query_as().fetch_all(&self.pool).await?;
        rows.sort();
        Ok(rows
            .into_iter()
            .filter_map(|(id, json)| Some(Event { id: id.to_string(), ..serde_json::from_str(&json).ok()? }))
            .collect())
    }

    /// Slowest first.
    pub(crate) async fn traces(&self, filter: &TraceFilter) -> Result<Vec<Trace>> {
        let select = "SELECT json FROM trace
            WHERE time BETWEEN ?1 AND ?2 AND ?3 IN (role, source) AND (?4 IS NULL OR operation = ?4)
            ORDER BY duration_ns DESC LIMIT ?5";
        let rows: Vec<String> = query_scalar(select)
            .bind(filter.since.map_or(0, Timestamp::seconds))
            .bind(filter.until.map_or(i64::MAX, Timestamp::seconds))
            .bind(filter.source.as_deref().unwrap_or("mount"))
            .bind(filter.operation.as_deref())
            .bind(filter.limit.unwrap_or(20).min(TRACES_MAX))
            .fetch_all(&self.pool)
            .await?;
        Ok(rows.iter().filter_map(|json| serde_json::from_str(json).ok()).collect())
    }
}
