//! A PostgreSQL server that listens only on a private Unix socket.

use super::{Host, Process, command, is_root};
use crate::{Error, Result};
use rustix::process::Signal;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const PROGRAMS: [&str; 4] = ["initdb", "postgres", "psql", "pgbench"];

pub(crate) struct Postgres {
    pub(crate) server: Process,
    pub(crate) sockets: PathBuf,
}

impl Postgres {
    /// The directory of the server's programs. Debian keeps them outside `PATH`.
    pub(crate) fn programs() -> Option<PathBuf> {
        let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let paths = std::env::var_os("PATH").unwrap_or_default();
        let candidates =
            std::env::split_paths(&paths).chain(versions.map(|version| version.path().join("bin")));
        candidates.filter(|directory| PROGRAMS.iter().all(|name| directory.join(name).is_file())).max()
    }

    pub(crate) fn start(host: &Host, data: &Path) -> Result<Self> {
        let sockets = host.path("sockets");
        for directory in [data, &sockets] {
            DirBuilder::new().mode(0o700).create(directory)?;
            if is_root() {
                host.run(command("chown").arg("postgres").arg(directory))?;
            }
        }
        host.run(
            program("initdb", &sockets)?.args(["--no-sync", "--auth=trust", "--username=postgres"]).arg(data),
        )?;
        let server = Process::spawn(
            program("postgres", &sockets)?.args(["-h", "", "-k"]).arg(&sockets).arg("-D").arg(data),
        )?;
        let mut postgres = Self { server, sockets };
        host.wait_until("PostgreSQL accepts connections", || {
            postgres.server.check_running()?;
            let status = fs::read_to_string(data.join("postmaster.pid")).unwrap_or_default();
            Ok(status.trim_end().ends_with("\nready"))
        })?;
        Ok(postgres)
    }

    pub(crate) fn client(&self, name: &str) -> Result<Command> {
        program(name, &self.sockets)
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.server.end(Signal::QUIT);
    }
}

/// The environment is empty, because a variable such as `PGSERVICE` could lead pgbench to a real database.
fn program(name: &str, sockets: &Path) -> Result<Command> {
    let programs =
        Postgres::programs().ok_or_else(|| Error::Failed("PostgreSQL is not installed".to_owned()))?;
    let mut command = Command::new("setpriv");
    if is_root() {
        command.args(["--reuid", "postgres", "--regid", "postgres", "--clear-groups"]);
    }
    command.args(["--pdeathsig", "QUIT", "--"]).arg(programs.join(name)).current_dir("/");
    command.env_clear().env("PGHOST", sockets).env("PGUSER", "postgres");
    Ok(command)
}
