//! `mooseng cluster fsck`: checks a running cluster, and prints the findings with their remedies.

use super::actions::flag;
use super::backup::leader_client;
use super::client::{self, run_client};
use super::failure::{CliError, Result};
use super::output::{count, escaped, path_text, print_json, print_line};
use clap::{ArgMatches, Command};
use mooseng_core::time::WallTime;
use mooseng_machine::calendar::utc;
use mooseng_meta_server::fsck::{self, Finding, FsckReport};
use serde::Serialize;
use std::collections::BTreeMap;

pub(super) fn command() -> Command {
    let command = Command::new("fsck")
        .about("Check the tree, the link counts and the data of a running cluster")
        .after_help("Exit codes: 0 CLEAN, 1 WARNING, 2 ERROR, 3 the check itself failed")
        .arg(flag("verify", "Also have all servers read all data and metadata, and compare their checksums"))
        .arg(flag("json", "Print JSON"));
    client::flags(command)
}

pub(super) fn run(matches: &ArgMatches) -> Result<()> {
    let settings = client::read_settings(matches)?;
    run_client(settings, async |admin| {
        let (mut leader, verify) = (leader_client(&admin), matches.get_flag("verify"));
        let mut report = fsck::run(&mut leader, verify).await?;
        if verify {
            fsck::scrub_metadata(&mut leader, &mut report.findings).await?;
        }
        match matches.get_flag("json") {
            true => print_json(&Summary::of(&report))?,
            false => lines(&report).iter().try_for_each(print_line)?,
        }
        match verdict(&report) {
            (_, 0) => Ok(()),
            (_, exit_code) => Err(CliError::Reported { exit_code }),
        }
    })
}

/// The first word of the output, and the exit code.
fn verdict(report: &FsckReport) -> (&'static str, u8) {
    match report.findings.counts.keys().next() {
        None => ("CLEAN", 0),
        Some(worst) if worst.is_error() => ("ERROR", 2),
        Some(_) => ("WARNING", 1),
    }
}

fn lines(report: &FsckReport) -> Vec<String> {
    let FsckReport { info, slices, parts, findings, .. } = report;
    let checked = [count(info.inodes, "inode"), count(*slices, "slice"), count(*parts, "intact part")];
    let mut lines =
        vec![verdict(report).0.to_owned(), format!("{} at log index {}", checked.join(", "), info.index)];
    for (kind, total) in &findings.counts {
        let listed: Vec<_> = findings.listed.iter().filter(|finding| finding.kind == *kind).collect();
        lines
            .extend(listed.iter().map(|finding| escaped(&format!("{}: {}", kind.name(), describe(finding)))));
        if *total > listed.len() as u64 {
            lines.push(format!("{}: and {} more", kind.name(), total - listed.len() as u64));
        }
        lines.push(format!("  remedy: {}", kind.remedy()));
    }
    lines
}

fn describe(Finding { inode, path, text, .. }: &Finding) -> String {
    match (path, inode) {
        (Some(path), _) => format!("{}: {text}", path_text(path)),
        (None, Some(inode)) => format!("inode {} without a path: {text}", inode.raw()),
        (None, None) => text.clone(),
    }
}

#[derive(Serialize)]
struct Summary {
    result: &'static str,
    time: String,
    index: u64,
    inodes: u64,
    slices: u64,
    intact_parts: u64,
    counts: BTreeMap<&'static str, u64>,
    findings: Vec<ListedFinding>,
}

impl Summary {
    fn of(report: &FsckReport) -> Self {
        let findings = report.findings.listed.iter().map(|finding| ListedFinding {
            level: if finding.kind.is_error() { "ERROR" } else { "WARNING" },
            kind: finding.kind.name(),
            path: finding.path.as_deref().map(path_text),
            inode: finding.inode.map(|inode| inode.raw().to_string()),
            text: finding.text.clone(),
            remedy: finding.kind.remedy(),
        });
        Self {
            result: verdict(report).0,
            time: utc(WallTime(report.info.time)),
            index: report.info.index,
            inodes: report.info.inodes,
            slices: report.slices,
            intact_parts: report.parts,
            counts: report.findings.counts.iter().map(|(kind, count)| (kind.name(), *count)).collect(),
            findings: findings.collect(),
        }
    }
}

#[derive(Serialize)]
struct ListedFinding {
    level: &'static str,
    kind: &'static str,
    path: Option<String>,
    inode: Option<String>,
    text: String,
    remedy: &'static str,
}
