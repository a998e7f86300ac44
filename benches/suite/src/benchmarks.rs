//! What a benchmark is, and how a request selects benchmarks.

mod catalog;
mod cliffs;
mod data;
mod failures;
mod figure;
mod full_link;
mod groups;
mod large_file;
mod load;
mod micro;
mod names;
mod overwrite;
mod programs;
mod regions;
mod s3;
mod sharing;
mod trees;

pub(crate) use figure::Figure;

use crate::error::one_line;
use crate::host::{self, Postgres};
use crate::run::word;
use crate::targets::{Build, DROP_CACHES, Site, System};
use crate::{Error, Profile, Result};
use catalog::{CATALOG, DEFAULT, EVERYDAY, SOAK};
use serde::Serialize;
use utoipa::ToSchema;

/// A workload that is prepared on one target.
pub(crate) trait Benchmark {
    /// Measures once. Every round returns the same figures.
    fn round(&mut self, site: &mut Site) -> Result<Vec<Figure>>;

    /// Checks the results that the rounds have not checked themselves.
    fn verify(&mut self, _site: &mut Site) -> Result<()> {
        Ok(())
    }

    /// The processes that run between the rounds, too.
    fn processes(&self) -> Vec<i32> {
        Vec::new()
    }
}

/// A benchmark with one figure, whose rounds check their own results.
fn each_round(round: impl FnMut(&mut Site) -> Result<Figure> + 'static) -> Result<Box<dyn Benchmark>> {
    struct Simple<F>(F);
    impl<F: FnMut(&mut Site) -> Result<Figure>> Benchmark for Simple<F> {
        fn round(&mut self, site: &mut Site) -> Result<Vec<Figure>> {
            Ok(vec![self.0(site)?])
        }
    }
    Ok(Box::new(Simple(round)))
}

type Prepare = fn(&mut Site) -> Result<Box<dyn Benchmark>>;

pub(crate) struct Description {
    pub(crate) name: &'static str,
    pub(crate) kind: BenchmarkKind,
    summary: &'static str,
    needs: &'static [Need],
    /// Gives a cluster the servers and settings that the benchmark needs.
    pub(crate) adjust: fn(Build) -> Build,
    pub(crate) prepare: Prepare,
}

enum Need {
    Program(&'static str),
    Postgres,
    ColdCaches,
    TwoMounts,
    SharedWrites,
    LimitedLink,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum BenchmarkKind {
    /// Runs on any file system.
    Mount,
    /// Starts a cluster of its own, and may stop its servers.
    Cluster,
    /// Runs `s5cmd` against an S3 server.
    S3,
    /// Runs criterion in a checkout of the source.
    Micro,
}

#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct BenchmarkInfo {
    pub name: String,
    pub kind: BenchmarkKind,
    pub summary: String,
    /// Whether a request without benchmarks runs it.
    pub default: bool,
    /// It drops the kernel's caches of the whole computer.
    pub cold: bool,
}

pub fn list() -> Vec<BenchmarkInfo> {
    let info = |description: &Description| BenchmarkInfo {
        name: description.name.to_owned(),
        kind: description.kind,
        summary: description.summary.to_owned(),
        default: DEFAULT.contains(&description.name),
        cold: description.needs.iter().any(|need| matches!(need, Need::ColdCaches)),
    };
    CATALOG.iter().map(info).collect()
}

/// Resolves names of benchmarks and kinds. The result is never empty.
pub(crate) fn select(names: &[String], profile: Profile) -> Result<Vec<&'static Description>> {
    if names.is_empty() {
        return select(&[if profile == Profile::Soak { SOAK } else { "default" }.to_owned()], profile);
    }
    if let Some(unknown) =
        names.iter().find(|name| !CATALOG.iter().any(|description| description.matches(name)))
    {
        let unknown = one_line(unknown);
        return Err(Error::Invalid(if std::path::Path::new(&unknown).exists() {
            format!("benchmarks: `{unknown}` is a path; write `mooseng bench run default {unknown}`")
        } else {
            format!("benchmarks: `{unknown}` is unknown; see `mooseng bench ls`")
        }));
    }
    Ok(CATALOG.iter().filter(|description| names.iter().any(|name| description.matches(name))).collect())
}

impl Description {
    fn matches(&self, name: &str) -> bool {
        match name {
            "default" => DEFAULT.contains(&self.name),
            "everyday" => EVERYDAY.contains(&self.name),
            _ => name == self.name || name == word(self.kind),
        }
    }

    /// What the benchmark needs and does not have on this system.
    pub(crate) fn missing(&self, system: &System) -> Option<String> {
        let is_local_build = matches!(system, System::Build(build) if !build.remote);
        let is_checkout =
            matches!(system, System::Directory(path) if path.join("benches/Cargo.toml").is_file());
        let is_peer = matches!(system, System::Minio | System::SeaweedFs);
        let has_s3_server =
            is_local_build && matches!(system, System::Build(build) if build.s3_binary().is_file());
        match self.kind {
            BenchmarkKind::Mount if *system == System::Minio => Some("a mounted file system".to_owned()),
            BenchmarkKind::S3 if !is_peer && !has_s3_server => Some(
                "minio, seaweedfs, or a build with mooseng-s3 beside it and without `remote` or `link`"
                    .to_owned(),
            ),
            BenchmarkKind::Cluster if !is_local_build => {
                Some("a build of mooseng, without `remote` or `link`".to_owned())
            }
            BenchmarkKind::Micro if !is_checkout => Some("a checkout of the source as its target".to_owned()),
            _ => self.needs.iter().find_map(|need| need.missing(system)),
        }
    }
}

impl Need {
    fn missing(&self, system: &System) -> Option<String> {
        match self {
            Self::Program(name) if !host::is_installed(name) => Some(format!("the program {name}")),
            Self::Postgres if Postgres::programs().is_none() => Some("the package postgresql".to_owned()),
            Self::Postgres if *system == System::Memory => Some("a file system with owners".to_owned()),
            Self::TwoMounts if matches!(system, System::Directory(_) | System::Memory) => {
                Some("two mounts of one file system; specify DIRECTORY,DIRECTORY".to_owned())
            }
            Self::SharedWrites if *system == System::SeaweedFs => {
                Some("a file system that keeps the writes of two clients to one file".to_owned())
            }
            Self::LimitedLink if system.link_mbit().is_none() => {
                Some("a limited link; specify mooseng,link=MBIT or moosefs,link=MBIT".to_owned())
            }
            Self::ColdCaches if std::fs::File::options().write(true).open(DROP_CACHES).is_err() => {
                Some("root, to drop the kernel's caches".to_owned())
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_of_a_selection_is_a_benchmark() {
        for (name, count) in [("default", DEFAULT.len()), ("everyday", EVERYDAY.len())] {
            assert_eq!(select(&[name.to_owned()], Profile::Quick).unwrap().len(), count);
        }
    }
}
