//! Merges seconds into minutes and minutes into hours, and deletes old records. It keeps no state outside the file, so
//! it continues after a crash.

use super::{Store, insert_samples};
use crate::error::Result;
use crate::forecast::DAY_SECONDS;
use crate::usage::Usage;
use futures::TryStreamExt;
use sqlx::{query, query_as, query_scalar};
use std::collections::BTreeMap;

pub(super) struct Tier {
    pub(super) step: i64,
    pub(super) kept_seconds: i64,
}

const TWO_YEARS: i64 = 731 * DAY_SECONDS;
/// Each is kept a little longer than the chart that shows all of it.
pub(super) static TIERS: [Tier; 3] = [
    Tier { step: 1, kept_seconds: 3_600 + 120 },
    Tier { step: 60, kept_seconds: 7 * DAY_SECONDS + 7_200 },
    Tier { step: 3_600, kept_seconds: TWO_YEARS },
];
const TRACES_MAX: i64 = 100_000;
const EVENTS_PER_ROLE_MAX: i64 = 50_000;

impl Store {
    /// All samples before `now` must have been written.
    pub(crate) async fn compact(&self, now: i64, bytes_max: i64) -> Result<()> {
        for pair in TIERS.windows(2) {
            while self.merge_next(pair[0].step, pair[1].step, now).await? {}
        }
        for tier in &TIERS {
            self.delete_samples(tier.step, now - tier.kept_seconds).await?;
        }
        for (delete, bound) in [
            ("DELETE FROM trace WHERE time < ?", now - 7 * DAY_SECONDS),
            ("DELETE FROM trace WHERE rowid <= (SELECT max(rowid) FROM trace) - ?", TRACES_MAX),
            ("DELETE FROM event WHERE time_ms < ?", (now - TWO_YEARS) * 1_000),
            ("DELETE FROM space WHERE hour < ?", (now - TWO_YEARS) / 3_600),
        ] {
            query(delete).bind(bound).execute(&self.pool).await?;
        }
        let roles: Vec<String> =
            query_scalar("SELECT DISTINCT role FROM event").fetch_all(&self.pool).await?;
        for role in roles {
            let delete = "DELETE FROM event WHERE role = ?1
                AND id <= (SELECT id FROM event WHERE role = ?1 ORDER BY id DESC LIMIT 1 OFFSET ?2)";
            query(delete).bind(role).bind(EVENTS_PER_ROLE_MAX).execute(&self.pool).await?;
        }
        while self.bytes().await? > bytes_max && self.shorten_largest_tier().await? {}
        Ok(())
    }

    /// Merges the first complete period after the last merged one. Returns whether to go on.
    async fn merge_next(&self, fine: i64, coarse: i64, now: i64) -> Result<bool> {
        // Samples in the future stem from a clock that was wrong.
        let first = "SELECT min(time) FROM sample WHERE step = ?1 AND time < ?3
            AND time >= coalesce((SELECT max(time) FROM sample WHERE step = ?2 AND time < ?3) + ?2, 0)";
        let first: Option<i64> = query_scalar(first)
            .bind(fine)
            .bind(coarse)
            .bind(now / coarse * coarse)
            .fetch_one(&self.pool)
            .await?;
        let Some(start) = first.map(|time| time / coarse * coarse) else { return Ok(false) };
        let select = "SELECT source, usage FROM sample WHERE step = ? AND time >= ? AND time < ?";
        let mut rows = query_as::<_, (String, Vec<u8>)>(select)
            .bind(fine)
            .bind(start)
            .bind(start + coarse)
            .fetch(&self.pool);
        let mut merged = BTreeMap::<String, Usage>::new();
        while let Some((source, bytes)) = rows.try_next().await? {
            merged.entry(source).or_default().append(&Usage::decode(&bytes).unwrap_or_default());
        }
        drop(rows);
        let merged = Vec::from_iter(merged);
        let mut transaction = self.pool.begin().await?;
        insert_samples(&mut transaction, coarse, start, &merged).await?;
        transaction.commit().await?;
        Ok(!merged.is_empty())
    }

    async fn delete_samples(&self, step: i64, before: i64) -> Result<bool> {
        let delete = query("DELETE FROM sample WHERE step = ? AND time < ?").bind(step).bind(before);
        Ok(delete.execute(&self.pool).await?.rows_affected() > 0)
    }

    /// SQLite reuses the pages of deleted records.
    pub(super) async fn bytes(&self) -> Result<i64> {
        let select = "SELECT (page_count - freelist_count) * page_size
            FROM pragma_page_count, pragma_freelist_count, pragma_page_size";
        Ok(query_scalar(select).fetch_one(&self.pool).await?)
    }

    /// Deletes its oldest tenth. Returns whether that has deleted anything.
    async fn shorten_largest_tier(&self) -> Result<bool> {
        let select = "SELECT step, min(time) + (max(time) - min(time)) / 10 FROM sample
            GROUP BY step ORDER BY sum(length(usage)) DESC LIMIT 1";
        match query_as::<_, (i64, i64)>(select).fetch_optional(&self.pool).await? {
            Some((step, before)) => self.delete_samples(step, before).await,
            None => Ok(false),
        }
    }
}
