//! The systems that a benchmark can measure, and how the command line names them.

mod cluster;
pub(crate) mod memory;
mod moosefs;
mod mounted;
mod s3;
mod seaweedfs;
mod site;

pub(crate) use cluster::{Build, Cluster};
pub(crate) use mounted::Mounted;
pub(crate) use s3::S3Server;
pub(crate) use site::{DROP_CACHES, Site};

use crate::error::one_line;
use crate::{Error, Result, host};
use std::num::NonZero;
use std::path::{Path, PathBuf};

/// Precedes the mode in the label of a target.
pub(crate) const MODE_PREFIX: &str = " (write-behind ";

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Target {
    pub(crate) name: String,
    pub(crate) system: System,
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum System {
    /// Any mounted file system. For micro benchmarks, a checkout of the source.
    Directory(PathBuf),
    /// The same directory in two mounts of any file system.
    TwoMounts(PathBuf, PathBuf),
    Build(Build),
    MooseFs {
        syncs: bool,
        link_mbit: Option<u32>,
    },
    SeaweedFs,
    Memory,
    /// An S3 server without a mount.
    Minio,
}

impl Target {
    /// Parses `[NAME=]SYSTEM[,OPTION…]`. The system `disk` is the directory `work`.
    pub(crate) fn parse(text: &str, work: &Path) -> Result<Self> {
        let (name, system) = match text.split_once('=') {
            Some((name, system)) if !name.is_empty() && !name.contains(['/', ',']) => (name, system),
            _ => (text, text),
        };
        let system = System::parse(system, work)
            .map_err(|why| Error::Invalid(format!("target: {}: {why}", one_line(text))))?;
        Ok(Self { name: one_line(name), system })
    }

    /// The name in results. For MooseNG it includes the mode of write-behind.
    pub(crate) fn label(&self) -> String {
        let mode = match &self.system {
            System::Build(build) => Some(build.write_behind),
            System::Directory(path) | System::TwoMounts(path, _) => write_behind_at(path),
            System::MooseFs { .. } | System::SeaweedFs | System::Memory | System::Minio => None,
        };
        let Some(mode) = mode else { return self.name.clone() };
        format!("{}{MODE_PREFIX}{mode})", self.name.replace(&format!(",write-behind={mode}"), ""))
    }

    /// Checks that this computer can start the target.
    pub(crate) fn check(&self) -> Result<()> {
        let problem = match self.system {
            System::Directory(_) | System::TwoMounts(..) => return Ok(()),
            System::Build(Build { remote: true, console: true, .. }) => {
                "cannot have `console` with `remote` or `link`; remove one"
            }
            _ if !host::can_mount() => "needs root and /dev/fuse; use sudo, or specify a directory",
            System::MooseFs { .. } if !moosefs::PROGRAMS.into_iter().all(host::is_installed) => {
                "is not installed; install moosefs-master, moosefs-chunkserver and moosefs-client"
            }
            System::Minio if !host::is_installed("minio") => "needs `minio`; add it to the path",
            System::SeaweedFs if !host::is_installed("weed") => "needs `weed`; add it to the path",
            System::Memory => return Ok(()),
            _ if !host::is_installed("ip") => "needs `ip`; install iproute2",
            _ if self.system.link_mbit().is_some() && !host::is_installed("tc") => {
                "needs `tc`; install iproute2"
            }
            _ => return Ok(()),
        };
        Err(Error::Invalid(format!("target: {} {problem}", self.name)))
    }
}

impl System {
    /// The rate of the link between the mounts and the servers in Mbit/s, if it is limited.
    pub(crate) fn link_mbit(&self) -> Option<u32> {
        match self {
            Self::Build(Build { link_mbit, .. }) | Self::MooseFs { link_mbit, .. } => *link_mbit,
            _ => None,
        }
    }

    fn parse(text: &str, work: &Path) -> Result<Self, String> {
        let absolute = |path: &str| std::path::absolute(path).map_err(|error| error.to_string());
        let (first, options) = text.split_once(',').unwrap_or((text, ""));
        let binary = match text {
            "disk" => return Ok(Self::Directory(work.to_owned())),
            "memory" => return Ok(Self::Memory),
            "minio" => return Ok(Self::Minio),
            "seaweedfs" => return Ok(Self::SeaweedFs),
            _ if first == "moosefs" => {
                return parse_moosefs(options).ok_or_else(|| "the options are sync and link=MBIT".to_owned());
            }
            _ if first == "mooseng" => std::env::current_exe().map_err(|error| error.to_string())?,
            _ if Path::new(text).is_dir() => return Ok(Self::Directory(absolute(text)?)),
            _ if Path::new(first).is_dir() && Path::new(options).is_dir() => {
                return Ok(Self::TwoMounts(absolute(first)?, absolute(options)?));
            }
            _ if Path::new(first).is_file() => absolute(first)?,
            _ => return Err("not found; specify a directory, a binary of mooseng, or one of mooseng, moosefs, minio, seaweedfs, memory and disk".to_owned()),
        };
        let mut build = Build::new(binary);
        for option in options.split_terminator(',') {
            set_option(&mut build, option)
                .ok_or("the options are chunks=N, groups=N, files=N, class=CLASS, lz4, zstd, encrypted, write-behind=on|off, remote, export, usual, link=MBIT and console")?;
        }
        Ok(Self::Build(build))
    }
}

/// `None` unless the path is in a mount of MooseNG.
pub(crate) fn write_behind_at(path: &Path) -> Option<&'static str> {
    let mut value = [0_u8; 3];
    let length = rustix::fs::getxattr(path, "system.mooseng.write-behind", &mut value).ok()?;
    ["on", "off"].into_iter().find(|mode| mode.as_bytes() == &value[..length])
}

fn parse_moosefs(options: &str) -> Option<System> {
    let mut syncs = false;
    let mut link_mbit = None;
    for option in options.split_terminator(',') {
        match option.split_once('=').unwrap_or((option, "")) {
            ("sync", "") => syncs = true,
            ("link", mbit) => link_mbit = Some(mbit.parse::<NonZero<u32>>().ok()?.get()),
            _ => return None,
        }
    }
    Some(System::MooseFs { syncs, link_mbit })
}

fn set_option(build: &mut Build, option: &str) -> Option<()> {
    match option.split_once('=').unwrap_or((option, "")) {
        ("chunks", count) => build.chunks = count.parse::<NonZero<u8>>().ok()?.get().into(),
        ("groups", count) => build.groups = count.parse().ok()?,
        ("files", count) => build.files = count.parse().ok()?,
        ("class", class) => build.class = Some(class.to_owned()),
        ("write-behind", "on") => build.write_behind = "on",
        ("write-behind", "off") => build.write_behind = "off",
        (codec @ ("lz4" | "zstd"), "") => build.codec = Some(codec.to_owned()),
        ("encrypted", "") => build.encrypted = true,
        ("remote", "") => build.remote = true,
        ("export", "") => build.has_export = true,
        ("usual", "") => {
            ["remote", "export", "encrypted"].iter().try_for_each(|each| set_option(build, each))?
        }
        ("link", mbit) => {
            build.link_mbit = Some(mbit.parse::<NonZero<u32>>().ok()?.get());
            build.remote = true;
        }
        ("console", "") => build.console = true,
        _ => return None,
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_have_names_and_options() {
        let parse = |text| Target::parse(text, Path::new("/work"));
        let build = Build { chunks: 6, class: Some("ec=4+2".to_owned()), ..Build::new("/bin/sh".into()) };
        let expected = Target { name: "coded".to_owned(), system: System::Build(build) };
        assert_eq!(parse("coded=/bin/sh,chunks=6,class=ec=4+2").unwrap(), expected);
        assert_eq!(parse("mooseng,groups=4").unwrap().name, "mooseng,groups=4");
        assert_eq!(parse("disk").unwrap().system, System::Directory("/work".into()));
        assert_eq!(parse("new=mooseng").unwrap().label(), "new (write-behind on)");
        assert_eq!(parse("mooseng,write-behind=off").unwrap().label(), "mooseng (write-behind off)");
        assert_eq!(parse("moosefs").unwrap().label(), "moosefs");
        assert_eq!(parse("moosefs,sync").unwrap().system, System::MooseFs { syncs: true, link_mbit: None });
        assert_eq!(parse("/usr,/bin").unwrap().system, System::TwoMounts("/usr".into(), "/bin".into()));
        for wrong in [
            "",
            "=",
            "/nowhere",
            "/usr,/nowhere",
            "mooseng,chunks=0",
            "mooseng,fast",
            "mooseng,write-behind",
            "moosefs,chunks=4",
            "moosefs,link=0",
            "mooseng,link",
            "mooseng,link=1G",
        ] {
            assert!(matches!(parse(wrong), Err(Error::Invalid(_))), "{wrong}");
        }
    }

    #[test]
    fn a_build_and_moosefs_can_have_a_limited_link() {
        let parse = |text| Target::parse(text, Path::new("/work")).unwrap().system;
        assert!(matches!(
            parse("mooseng,link=100"),
            System::Build(Build { remote: true, link_mbit: Some(100), .. })
        ));
        assert_eq!(parse("moosefs,link=1000,sync"), System::MooseFs { syncs: true, link_mbit: Some(1_000) });
        assert_eq!(parse("mooseng,remote").link_mbit(), None);
    }

    #[test]
    fn a_console_runs_only_on_request() {
        let parse = |text: &str| Target::parse(text, Path::new("/work")).unwrap();
        assert!(matches!(parse("mooseng").system, System::Build(Build { console: false, .. })));
        assert!(matches!(parse("mooseng,console").system, System::Build(Build { console: true, .. })));
        assert!(parse("mooseng,console,remote").check().unwrap_err().to_string().contains("remove one"));
    }
}
