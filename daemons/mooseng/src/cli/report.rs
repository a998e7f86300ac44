//! `mooseng debug report`: writes one archive for a bug report. It takes what it can get, and lists what is missing.

pub(super) mod cluster;
mod hosts;
mod redact;
mod source;

pub(super) use source::diagnostics;

use super::client::{parse_subcommand, run_client, run_without_credential};
use super::failure::{CliError, Result};
use super::output::{count, escaped, print_line};
use super::version::BUILD;
use clap::{ArgMatches, Args};
use flate2::Compression;
use flate2::write::GzEncoder;
use mooseng_core::env::Clock;
use mooseng_core::time::WallTime;
use mooseng_machine::BootClock;
use mooseng_machine::calendar::utc;
use redact::Redactor;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

/// Write an archive for a bug report: versions, settings, status, events, metrics and logs
#[derive(Args)]
pub(super) struct ReportOptions {
    /// The archive to create; by default mooseng-report-TIME.tar.gz
    file: Option<PathBuf>,
    /// Keep the names of files and directories in the status, the events and the logs
    #[arg(long)]
    file_names: bool,
}

#[derive(Default)]
struct Report {
    has_file_names: bool,
    /// By their paths in the archive. Logs and events are still complete here.
    texts: BTreeMap<String, String>,
    missing: Vec<String>,
}

pub(super) fn run(matches: &ArgMatches) -> Result<()> {
    let (settings, options) = parse_subcommand::<ReportOptions>(matches)?;
    let now = BootClock.wall();
    let digits = String::from_iter(utc(now).chars().filter(char::is_ascii_digit).take(14));
    let path = options.file.unwrap_or_else(|| format!("mooseng-report-{digits}.tar.gz").into());
    let failed = |error: io::Error| {
        CliError::Other(format!("{}: {error}; name a new file that you can write", path.display()))
    };
    let file = File::options().write(true).create_new(true).mode(0o600).open(&path).map_err(failed)?;
    let mut report = Report { has_file_names: options.file_names, ..Report::default() };
    let collected = run_client(settings, async |admin| {
        let survey = cluster::collect(&mut report, &admin).await?;
        hosts::collect(&mut report, &admin.env, &survey, admin.settings.timeout).await;
        Ok(())
    });
    collected.unwrap_or_else(|error| report.miss("the cluster", error));
    run_without_credential(async |_| {
        hosts::collect_here(&mut report).await;
        Ok(())
    })?;
    let names = if report.has_file_names { "no key, but file names" } else { "no key and no file name" };
    let missing = String::from_iter(report.missing.iter().map(|line| format!("missing: {line}\n")));
    let summary = format!("A report of mooseng {BUILD}, taken at {}. It has {names}.\n{missing}", utc(now));
    report.texts.insert("README.txt".to_owned(), summary);
    report.write(file, now).inspect_err(|_| drop(fs::remove_file(&path))).map_err(failed)?;
    let files = count(report.texts.len() as u64, "file");
    print_line(format_args!("{missing}wrote {} with {files}; it has {names}", path.display()))
}

impl Report {
    fn add(&mut self, path: &str, text: Result<String, impl Display>) {
        match text {
            Ok(text) => drop(self.texts.insert(path.to_owned(), text)),
            Err(why) => self.miss(path, why),
        }
    }

    fn miss(&mut self, what: impl Display, why: impl Display) {
        self.missing.push(escaped(&format!("{what}: {why}")));
    }

    fn write(&self, file: File, time: WallTime) -> io::Result<()> {
        let settings = self.texts.iter().filter(|(path, _)| path.ends_with(".toml"));
        let redactor = Redactor::new(settings.map(|(_, text)| text.as_str()));
        let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
        for (path, text) in &self.texts {
            let text = redactor.redact(text, path.ends_with(".log") && !self.has_file_names);
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            header.set_mode(0o644);
            header.set_mtime(u64::try_from(time.0 / 1_000_000_000).unwrap_or(0));
            archive.append_data(&mut header, format!("mooseng-report/{path}"), text.as_bytes())?;
        }
        archive.into_inner()?.finish()?.sync_all()
    }
}
