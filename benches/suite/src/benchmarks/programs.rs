//! fio and pgbench, which measure themselves.

use super::figure::number_at;
use super::large_file::LargeFile;
use super::{Benchmark, Figure, each_round};
use crate::error::ensure;
use crate::host::{Postgres, command};
use crate::targets::Site;
use crate::{Error, Result};

const FIO: &str = "--name=mixed --filename=large --rw=randrw --rwmixread=70 --bs=4k --direct=1 --ioengine=psync \
    --numjobs=4 --thread --group_reporting --time_based --end_fsync=1 --randrepeat=0 --output-format=json \
    --clocksource=clock_gettime";
const CLIENTS: u64 = 4;

pub(super) fn fio(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    let file = LargeFile::create(site, site.sizes.large_file_mib)?;
    each_round(move |site| {
        let report = site.host.path("fio.json");
        let mut fio = command("fio");
        fio.args(FIO.split(' ')).arg(format!("--runtime={}ms", site.sizes.time.as_millis()));
        // In a path, fio would take a colon for a separator.
        site.host.run(fio.arg("--output").arg(&report).current_dir(file.path.with_file_name("")))?;
        let report = std::fs::read_to_string(report)?;
        // Warnings come before the JSON.
        let json = report.trim_start_matches(|letter| letter != '{');
        Ok(Figure::higher(
            "ops/s",
            number_at(json, "/jobs/0/read/iops")? + number_at(json, "/jobs/0/write/iops")?,
        ))
    })
}

struct Pgbench {
    postgres: Postgres,
    transactions: u64,
}

pub(super) fn pgbench(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    let postgres = Postgres::start(&site.host, &site.path("postgres"))?;
    site.host.run(
        postgres.client("pgbench")?.arg("--initialize").arg(format!("--scale={}", site.sizes.database_scale)),
    )?;
    site.host.run(postgres.client("psql")?.args(["-Xc", "CHECKPOINT"]))?;
    Ok(Box::new(Pgbench { postgres, transactions: 0 }))
}

impl Benchmark for Pgbench {
    fn round(&mut self, site: &mut Site) -> Result<Vec<Figure>> {
        let each = site.sizes.files.div_ceil(CLIENTS);
        let arguments = format!("--no-vacuum --jobs=2 --client={CLIENTS} --transactions={each}");
        let report = site.host.run(self.postgres.client("pgbench")?.args(arguments.split(' ')))?;
        self.transactions += CLIENTS * each;
        let rate =
            report.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok());
        Ok(vec![Figure::higher(
            "tps",
            rate.ok_or_else(|| Error::Failed("pgbench has printed no rate".to_owned()))?,
        )])
    }

    fn verify(&mut self, site: &mut Site) -> Result<()> {
        const SQL: &str =
            "SELECT count(*), sum(delta) = (SELECT sum(abalance) FROM pgbench_accounts) FROM pgbench_history";
        let found = site.host.run(self.postgres.client("psql")?.args(["-XAtc", SQL]))?;
        ensure(
            found.trim() == format!("{}|t", self.transactions),
            "the accounts do not match the transactions",
        )
    }

    fn processes(&self) -> Vec<i32> {
        vec![self.postgres.server.id()]
    }
}
