//! What one computer adds to a report: its versions, settings and logs, and a server's metrics.
//!
//! The logs are those of all MooseNG processes on the computer. So they show why one has crashed or does not start.

use crate::cli::process::host_name;
use crate::cli::version::BUILD;
use crate::cli::{credential, host};
use crate::settings::{RoleSettings, Section};
use futures::FutureExt;
use futures::future::BoxFuture;
use mooseng_api::http::{Monitored, metrics_text};
use mooseng_net::diagnostics::{DiagnosticSource, Diagnostics, TEXT_BYTES_MAX, last_lines};
use std::collections::BTreeMap;
use std::env::consts::ARCH;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use tokio::task::spawn_blocking;
use toml::{Table, Value};

/// These may hold a password, or name a directory of the file system.
const PRIVATE_KEYS: [&str; 6] = ["bench-database", "bench-directory", "otlp", "fallback", "mount", "options"];
/// How the names of the logs of `mooseng up` begin.
const UP_LOGS: [&str; 5] = ["meta-", "chunk-", "gateway-", "console.", "mount."];
const STANDARD_ERROR: &str = "/proc/self/fd/2";

#[derive(Clone)]
enum Origin {
    Known(Result<String, String>),
    Metrics(Arc<dyn Monitored>),
    Settings(PathBuf),
    Log(PathBuf),
    /// The arguments of journalctl(1) that select the lines.
    Journal([String; 2]),
}

/// The default is for a process that is no server.
#[derive(Clone, Default)]
pub(super) struct HostTexts {
    own: BTreeMap<String, Origin>,
    own_log: Option<String>,
}

pub(in crate::cli) fn diagnostics(
    section: &Section,
    settings: &RoleSettings,
    role: Arc<dyn Monitored>,
) -> Diagnostics {
    let name = format!("{}-{}", section.name, settings.text("server").unwrap_or_default());
    let values =
        section.keys.iter().filter_map(|key| Some((key.name.to_owned(), settings.text(key.name)?.into())));
    let table = Table::from_iter([(section.name.to_owned(), Value::Table(values.collect()))]);
    let text = format!("# mooseng {BUILD} has started with these settings.\n{}", public_settings(table));
    let own = [
        (format!("{name}.toml"), Origin::Known(Ok(text))),
        (format!("{name}.metrics"), Origin::Metrics(role)),
    ];
    Diagnostics(Some(Arc::new(HostTexts { own: own.into(), own_log: Some(format!("{name}.log")) })))
}

impl HostTexts {
    async fn origins(&self) -> BTreeMap<String, Origin> {
        let texts = self.clone();
        spawn_blocking(move || texts.search()).await.unwrap_or_default()
    }

    fn search(self) -> BTreeMap<String, Origin> {
        let mut all = self.own;
        all.insert("system.txt".to_owned(), Origin::Known(Ok(system())));
        if host::default_settings().exists() {
            all.insert("host.toml".to_owned(), Origin::Settings(host::default_settings()));
        }
        let chunk = credential::directory().join("chunk.toml");
        all.extend(chunk.exists().then(|| ("chunk.toml".to_owned(), Origin::Settings(chunk))));
        let disks = files_in(&credential::directory().join("disks"), ".toml");
        all.extend(disks.map(|(name, path)| (format!("disk-{name}"), Origin::Settings(path))));
        let journals = journals();
        let is_in_journal = !journals.is_empty() && std::env::var_os("JOURNAL_STREAM").is_some();
        all.extend(journals);
        let Some(own_log) = self.own_log else { return all };
        if let Some(path) = fs::read_link(STANDARD_ERROR).ok().filter(|path| path.is_file()) {
            if let Some(directory) = path.parent()
                && path.ends_with(&own_log)
            {
                let logs = files_in(directory, ".log")
                    .filter(|(name, _)| UP_LOGS.iter().any(|start| name.starts_with(start)));
                all.extend(logs.map(|(name, path)| (name, Origin::Log(path))));
            }
            all.insert(own_log, Origin::Log(path));
        } else if !is_in_journal {
            let why = "the server logs neither to a file nor to a journal that it can read; attach its log yourself";
            all.insert(own_log, Origin::Known(Err(why.to_owned())));
        }
        all
    }
}

impl DiagnosticSource for HostTexts {
    fn names(&self) -> BoxFuture<'_, Vec<String>> {
        async { self.origins().await.into_keys().collect() }.boxed()
    }

    fn read(&self, name: String) -> BoxFuture<'_, Result<String, String>> {
        async move {
            let reading = match self.origins().await.remove(&name).ok_or("name: is not listed")? {
                Origin::Known(text) => return text,
                Origin::Metrics(role) => return Ok(metrics_text(&*role).await),
                Origin::Settings(path) => spawn_blocking(move || read_settings(&path)),
                Origin::Log(path) => spawn_blocking(move || read_log(&path)),
                Origin::Journal([one, other]) => spawn_blocking(move || {
                    journalctl(&["--lines=5000", "--utc", "--output=short-iso", &one, &other])
                }),
            };
            reading.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
        }
        .boxed()
    }
}

/// Leaves out symbolic links, which could lead to a key.
fn files_in(directory: &Path, suffix: &'static str) -> impl Iterator<Item = (String, PathBuf)> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let files = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
    let named = files.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path())));
    named.filter(move |(name, _)| name.ends_with(suffix))
}

fn system() -> String {
    let processors = std::thread::available_parallelism().map_or(0, usize::from);
    let mut text = format!("host: {}\nmooseng: {BUILD}\nprocessors: {processors} ({ARCH})\n", host_name());
    for path in ["/proc/version", "/etc/os-release", "/proc/uptime", "/proc/loadavg", "/proc/meminfo"] {
        text += &format!("\n# {path}\n{}", fs::read_to_string(path).unwrap_or_default());
    }
    text
}

fn public_settings(mut table: Table) -> String {
    for section in table.iter_mut().filter_map(|(_, section)| section.as_table_mut()) {
        for (_, value) in section.iter_mut().filter(|(key, _)| PRIVATE_KEYS.contains(&key.as_str())) {
            *value = super::redact::MARK.into();
        }
    }
    table.to_string()
}

/// Drops the comments. The parser's error would quote a line.
fn read_settings(path: &Path) -> io::Result<String> {
    fs::read_to_string(path)?.parse().map(public_settings).map_err(|_| io::Error::other("is not valid TOML"))
}

fn read_log(path: &Path) -> io::Result<String> {
    // More than fits, so that the first, partial line is dropped.
    const BYTES: u64 = TEXT_BYTES_MAX as u64 + 1;
    let mut file = File::open(path)?;
    let start = file.metadata()?.len().saturating_sub(BYTES);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(BYTES).read_to_end(&mut bytes)?;
    Ok(last_lines(&String::from_utf8_lossy(&bytes)).to_owned())
}

/// One log for each unit, and one for all mounts. Empty without systemd.
fn journals() -> Vec<(String, Origin)> {
    let units = journalctl(&["--field=_SYSTEMD_UNIT"]).unwrap_or_default();
    let mut all = Vec::from_iter(units.lines().filter_map(|unit| {
        let name = unit.strip_prefix("mooseng-")?.strip_suffix(".service")?;
        Some((format!("{name}.log"), Origin::Journal(["--unit", unit].map(str::to_owned))))
    }));
    if !units.is_empty() {
        let of_mounts = ["SYSLOG_IDENTIFIER=mooseng", "_TRANSPORT=syslog"];
        all.push(("mounts.log".to_owned(), Origin::Journal(of_mounts.map(str::to_owned))));
    }
    all
}

fn journalctl(arguments: &[&str]) -> io::Result<String> {
    let output = Command::new("journalctl").args(["--no-pager", "--quiet"]).args(arguments).output()?;
    if !output.status.success() {
        let why = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("journalctl: {}", why.trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
