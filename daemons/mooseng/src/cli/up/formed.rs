//! The file that says whether a cluster is completely formatted. It lists the metadata addresses.
//!
//! Its name is `forming` until all servers are formatted, then `formed`. Only `forming` permits deleting
//! unfinished stores: they never served a request. A missing or unreadable `formed` proves nothing.

use super::super::failure::{CliError, Result, unless_missing};
use crate::cli::host::check_empty;
use crate::cli::new_store::{self, sync};
use std::path::{Path, PathBuf};
use std::{fs, io};

const FORMING: &str = "forming";
const FORMED: &str = "formed";

/// Returns the metadata addresses, or `None` if the file does not exist.
pub(super) fn read(data: &Path) -> Result<Option<String>> {
    let path = data.join(FORMED);
    unless_missing(fs::read_to_string(&path)).map_err(failure_at(&path))
}

/// Records that formatting begins, and deletes the leftovers of an interrupted attempt.
pub(super) fn begin(data: &Path, servers: &[PathBuf], addresses: &str) -> Result<()> {
    let forming = data.join(FORMING);
    for server in servers {
        if !forming.exists() && check_empty(server).is_err() {
            return Err(CliError::Other(format!(
                "data: {} is not empty, but {} is missing; write the cluster's addresses into that file \
                 (such as {addresses}), or choose another --data",
                server.display(),
                data.join(FORMED).display()
            )));
        }
    }
    fs::write(&forming, addresses).map_err(failure_at(&forming))?;
    sync(&forming)?;
    sync(data)?;
    servers.iter().try_for_each(|server| new_store::begin(server))
}

/// Records durably that all servers are formatted. No server may start before that.
pub(super) fn finish(data: &Path) -> Result<()> {
    // The names of the server directories must be durable first.
    sync(data)?;
    fs::rename(data.join(FORMING), data.join(FORMED)).map_err(failure_at(data))?;
    sync(data)
}

pub(super) fn failure_at(path: &Path) -> impl FnOnce(io::Error) -> CliError {
    move |error| CliError::Other(format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_was_mounted_after_an_interrupted_format_is_kept() {
        let directory = crate::testing::TempDir::fresh();
        let data = directory.path();
        let servers = [data.join("meta-1")];
        let journal = data.join("meta-1/journal");
        assert!(begin(data, &servers, "a:1").is_ok());
        fs::rename(&servers[0], data.join("covered")).unwrap();
        fs::create_dir_all(&journal).unwrap();
        assert!(begin(data, &servers, "a:1").is_err() && journal.exists());
    }

    #[test]
    fn only_an_interrupted_format_is_deleted() {
        let directory = crate::testing::TempDir::fresh();
        let data = directory.path();
        let (servers, journal) = ([data.join("meta-1")], data.join("meta-1/journal"));

        for _attempt in 0..2 {
            assert!(matches!(read(data), Ok(None)));
            assert!(begin(data, &servers, "a:1").is_ok() && !journal.exists());
            fs::create_dir_all(&journal).unwrap();
        }
        assert!(finish(data).is_ok());
        assert!(matches!(read(data), Ok(Some(addresses)) if addresses == "a:1"));

        fs::write(data.join(FORMED), [0xff]).unwrap();
        assert!(read(data).is_err(), "a damaged file is not a missing one");
        fs::remove_file(data.join(FORMED)).unwrap();
        assert!(begin(data, &servers, "a:1").is_err() && journal.exists());
    }
}
