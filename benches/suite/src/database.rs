//! Stores runs in SQLite or PostgreSQL. Every change is one transaction, and none deletes or alters a finished run.

mod location;
mod read;
#[cfg(test)]
mod tests;
mod write;

use crate::error::one_line;
use crate::history::histories;
use crate::{Error, History, HistoryFilter, Measurement, Result, Run, RunInfo, RunState};
use location::Location;
use sqlx::any::AnyPoolOptions;
use sqlx::{AnyConnection, AnyPool, AssertSqlSafe, Connection, query};
use std::path::PathBuf;
use std::time::Duration;

const CALL_MAX: Duration = Duration::from_secs(30);
const IMPORT_MAX: Duration = Duration::from_secs(600);
/// A history covers this many of the newest runs.
const HISTORY_RUNS_MAX: u32 = 200;

#[derive(Clone)]
pub struct Database {
    pool: AnyPool,
    location: Location,
}

impl Database {
    /// `MOOSENG_BENCH_DATABASE`, or else a file in the user's state directory.
    pub fn default_location() -> Result<String> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        if let Some(location) = variable("MOOSENG_BENCH_DATABASE") {
            return Ok(location);
        }
        let state = variable("XDG_STATE_HOME").map(PathBuf::from);
        match state.or_else(|| Some(std::env::home_dir()?.join(".local/state"))) {
            Some(state) => Ok(state.join("mooseng/bench.sqlite").display().to_string()),
            None => Err(Error::Database("this user has no home directory; specify a file".to_owned())),
        }
    }

    /// Opens a file or a `postgres://` URL, and creates missing tables.
    pub async fn open(location: &str) -> Result<Self> {
        sqlx::any::install_default_drivers();
        let location = Location::prepare(location)?;
        let setting = location.dialect.for_each_connection;
        let options = AnyPoolOptions::new().max_connections(4).acquire_timeout(CALL_MAX / 2);
        let options = options.after_connect(move |connection, _| {
            Box::pin(async move { query(setting).execute(connection).await.map(drop) })
        });
        let pool = options.connect_lazy(&location.url).map_err(|error| location.explain(&error))?;
        let database = Self { pool, location };
        if !database.within(CALL_MAX, database.create_tables()).await? {
            let name = &database.location.name;
            return Err(Error::Database(format!("{name}: belongs to another program; specify another file")));
        }
        Ok(database)
    }

    /// Uses a connection of its own, because the pool would retry, and hide why it cannot connect.
    /// Returns false, and changes nothing, if the database belongs to another program.
    async fn create_tables(&self) -> sqlx::Result<bool> {
        let dialect = self.location.dialect;
        let mut connection = AnyConnection::connect(&self.location.url).await?;
        if let Some(statement) = dialect.find_foreign {
            let foreign = query(statement).fetch_all(&mut connection).await?.len();
            if foreign > 0 {
                return connection.close().await.map(|()| false);
            }
        }
        query(dialect.before_schema).execute(&mut connection).await?;
        for statement in include_str!("database/schema.sql").split(';') {
            query(AssertSqlSafe(statement.replace("SERIAL_KEY", dialect.serial_key)))
                .execute(&mut connection)
                .await?;
        }
        connection.close().await.map(|()| true)
    }

    /// Lets SQLite move its log into the main file.
    pub async fn close(self) {
        let _ = tokio::time::timeout(CALL_MAX, self.pool.close()).await;
    }

    /// The newest runs, newest first.
    pub async fn runs(&self, limit: u32) -> Result<Vec<RunInfo>> {
        let infos = async {
            let mut infos = Vec::new();
            for id in read::newest(&self.pool, "", limit).await? {
                infos.extend(read::info(&self.pool, id).await?);
            }
            Ok(infos)
        };
        self.within(CALL_MAX, infos).await
    }

    pub async fn run(&self, id: i64) -> Result<Run> {
        let run = self.within(CALL_MAX, read::run(&self.pool, id)).await?;
        run.ok_or_else(|| {
            Error::NotFound(format!("run: there is no run {id}; `mooseng bench history` lists the runs"))
        })
    }

    pub async fn history(&self, filter: &HistoryFilter) -> Result<Vec<History>> {
        let machine = one_line(filter.machine.as_deref().unwrap_or_default());
        let ids = self.within(CALL_MAX, read::newest(&self.pool, &machine, HISTORY_RUNS_MAX)).await?;
        let mut runs = Vec::new();
        for id in ids.into_iter().rev() {
            runs.push(self.run(id).await?);
        }
        let filter = filter.clone();
        let computed = tokio::task::spawn_blocking(move || histories(&runs, &filter));
        computed.await.map_err(|error| Error::Failed(format!("history: {error}")))
    }

    /// Adds all runs of one or more JSON exports, or none. Returns the numbers of the runs that were new.
    pub async fn import(&self, json: &[u8]) -> Result<Vec<i64>> {
        let runs = parse(json).map_err(|why| {
            Error::Invalid(format!(
                "{}; import the output of `mooseng bench export --format json`",
                one_line(why)
            ))
        })?;
        self.within(IMPORT_MAX, write::insert(&self.pool, &runs)).await
    }

    pub(crate) async fn begin(&self, run: &Run) -> Result<i64> {
        let ids = self.within(CALL_MAX, write::insert(&self.pool, std::slice::from_ref(run))).await?;
        ids.first()
            .copied()
            .ok_or_else(|| Error::Database("another run has the same start; try again".to_owned()))
    }

    /// Saves the state of a run, and adds measurements. Idempotent.
    pub(crate) async fn update(&self, info: &RunInfo, measurements: &[Measurement]) -> Result<()> {
        let update = async {
            let mut transaction = self.pool.begin().await?;
            write::update(&mut transaction, info.id, info, measurements).await?;
            transaction.commit().await
        };
        self.within(CALL_MAX, update).await
    }

    async fn within<T>(&self, limit: Duration, work: impl Future<Output = sqlx::Result<T>>) -> Result<T> {
        let result = tokio::time::timeout(limit, work).await.unwrap_or(Err(sqlx::Error::PoolTimedOut));
        result.map_err(|error| self.location.explain(&error))
    }
}

fn parse(json: &[u8]) -> Result<Vec<Run>, String> {
    let mut runs = Vec::new();
    for run in serde_json::Deserializer::from_slice(json).into_iter::<Run>() {
        let mut run = run.map_err(|error| error.to_string())?;
        run.validate()?;
        run.info.progress = None;
        if run.info.state == RunState::Running {
            run.info.state = RunState::Interrupted;
        }
        runs.push(run);
    }
    if runs.is_empty() { Err("the file is empty".to_owned()) } else { Ok(runs) }
}
