//! Reads what only the tools of MooseFS show. None of these calls changes anything. Paths in results are relative.

use super::tree::walk;
use crate::cli::failure::{CliError, Result, problem};
use crate::cli::output::{count, escaped};
use mooseng_core::namespace::{Limit, QuotaLimits};
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The master's default. The tools do not show another one.
const GRACE_SECONDS: u32 = 7 * 86_400;
const PATH_BYTES_MAX: usize = 4_096;
/// The extra attributes that concern more than the caches of MooseFS, and what replaces each.
const ATTRIBUTES: [(&str, &str); 4] = [
    ("noowner", "they get the owner that this mount shows"),
    ("undeletable", "MooseNG has no such flag"),
    ("appendonly", "set it with `chattr +a` after the final pass"),
    ("immutable", "set it with `chattr +i` after the final pass"),
];

/// Returns the output without the leading `PATH:`, or `None` if the path is gone, or too long for the tools.
fn ask(tool: &str, flags: &str, path: &Path) -> Result<Option<String>> {
    if path.as_os_str().len() >= PATH_BYTES_MAX {
        return Ok(None);
    }
    let output = Command::new(tool).arg(flags).arg(path).output();
    let output =
        output.map_err(|error| CliError::Other(format!("{tool}: {error}; install the client of MooseFS")))?;
    if output.status.success() {
        let prefix = [path.as_os_str().as_bytes(), b":"].concat();
        let rest = output.stdout.strip_prefix(prefix.as_slice()).unwrap_or(&output.stdout);
        return Ok(Some(String::from_utf8_lossy(rest).into_owned()));
    }
    if matches!(path.try_exists(), Ok(false)) {
        return Ok(None);
    }
    let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    let last = text.lines().last().unwrap_or("no message");
    Err(problem(path, format!("{tool} has failed ({last}); unless this is MooseFS, omit --moosefs")))
}

/// The goal or storage class of `top`, and of each file or directory that has another than its parent.
pub(super) fn classes(top: &Path) -> Result<BTreeMap<PathBuf, String>> {
    exceptions("mfsgetsclass", top, true)
}

/// Likewise for the trash times of directories, in seconds.
pub(super) fn trash_times(top: &Path) -> Result<BTreeMap<PathBuf, u32>> {
    let parse = |(path, text): (PathBuf, String)| match text.parse() {
        Ok(seconds) => Ok((path, seconds)),
        Err(_) => Err(problem(&top.join(path), format!("has the unknown trash time `{text}`"))),
    };
    exceptions("mfsgettrashtime", top, false)?.into_iter().map(parse).collect()
}

/// One call sums up a whole tree, so this enters only the directories that have several values below them.
fn exceptions(tool: &str, top: &Path, with_files: bool) -> Result<BTreeMap<PathBuf, String>> {
    let mut found = BTreeMap::new();
    walk("settings of MooseFS read", top, String::new(), |below, entry, inherited| {
        if !(entry.is_dir() || (with_files && entry.is_file())) {
            return Ok(None);
        }
        let path = top.join(below);
        let Some(own) = ask(tool, "-n", &path)? else { return Ok(None) };
        let own = own.trim().trim_matches('\'').to_owned();
        if own != *inherited {
            found.insert(below.to_owned(), own.clone());
        }
        let summary = if entry.is_dir() { ask(tool, "-nr", &path)? } else { None };
        Ok(summary.is_some_and(|summary| is_mixed(&summary, with_files)).then_some(own))
    })?;
    Ok(found)
}

/// A summary has lines such as ` files with goal   3 :   12`.
fn is_mixed(summary: &str, with_files: bool) -> bool {
    let lines = summary.lines().filter_map(|line| line.rsplit_once(':')?.0.split_once(" with "));
    let values = lines.filter(|(kind, _)| with_files || kind.trim() == "directories");
    BTreeSet::from_iter(values.map(|(_, value)| Vec::from_iter(value.split_whitespace()))).len() > 1
}

/// A goal or a storage class of MooseFS.
#[derive(PartialEq, Debug)]
pub(super) struct Definition {
    /// Those that it keeps, after the creation and before the archive.
    pub(super) copies: u8,
    /// Its labels and archive rules, if it has any.
    pub(super) rules: Option<String>,
}

/// Leaves out a definition in an unknown form.
pub(super) fn definitions(top: &Path) -> Result<BTreeMap<String, Definition>> {
    Ok(ask("mfslistsclass", "-l", top)?.unwrap_or_default().lines().filter_map(definition).collect())
}

fn definition(line: &str) -> Option<(String, Definition)> {
    let (name, rest) = line.split_once(" : ")?;
    let rules = Vec::from_iter(rest.split(" ; ").filter(|field| {
        field.starts_with("arch_")
            || field.split_once("_labels:").is_some_and(|(_, labels)| labels.contains(char::is_alphabetic))
    }));
    let kept = rest.split(" ; ").find_map(|field| field.strip_prefix("keep_labels: "))?;
    let copies = kept.matches('[').count().try_into().ok().filter(|copies| *copies > 0)?;
    Some((name.to_owned(), Definition { copies, rules: (!rules.is_empty()).then(|| rules.join("; ")) }))
}

#[derive(PartialEq, Debug)]
pub(super) struct Quota {
    pub(super) limits: QuotaLimits,
    /// It limits the size in chunks, with or without copies.
    has_other_limits: bool,
}

impl Quota {
    fn parse(text: &str) -> Option<Self> {
        let limit = |resource: &str| {
            let mut rows = text.lines().map(|line| Vec::from_iter(line.split('|').map(str::trim)));
            let row = rows.find(|cells| cells[0] == resource)?;
            let cell = |index: usize| match *row.get(index)? {
                "-" => Some(None),
                number => number.parse().ok().map(Some),
            };
            let hard: Option<u64> = cell(3)?;
            // MooseNG refuses a soft limit above the hard one, where it has no effect.
            Some(Limit { soft: cell(2)?.filter(|soft| hard.is_none_or(|hard| *soft <= hard)), hard })
        };
        let grace = text.split_once("grace period: ")?.1.split_whitespace().next()?;
        let grace_seconds = grace.parse().unwrap_or(GRACE_SECONDS);
        Some(Self {
            limits: QuotaLimits { bytes: limit("length")?, inodes: limit("inodes")?, grace_seconds },
            has_other_limits: [limit("size")?, limit("realsize")?] != [Limit::default(); 2],
        })
    }

    pub(super) fn loss(&self, path: &Path) -> Option<String> {
        let what = "its quota on size or real size; `mooseng quota set --bytes` limits the length instead";
        self.has_other_limits.then(|| escaped(&format!("{} loses {what}", path.display())))
    }
}

pub(super) fn quotas(top: &Path) -> Result<BTreeMap<PathBuf, Quota>> {
    let mut found = BTreeMap::new();
    walk("quotas of MooseFS read", top, (), |below, entry, ()| {
        let path = top.join(below);
        if entry.is_dir()
            && let Some(text) = ask("mfsgetquota", "-n", &path)?
        {
            let quota =
                Quota::parse(&text).ok_or_else(|| problem(&path, "has a quota in an unknown form"))?;
            if quota.has_other_limits || !quota.limits.is_unlimited() {
                found.insert(below.to_owned(), quota);
            }
        }
        Ok(Some(()))
    })?;
    Ok(found)
}

/// A line for each extra attribute that the tree has.
pub(super) fn lost_attributes(top: &Path) -> Result<Vec<String>> {
    let summary = ask("mfsgeteattr", "-nr", top)?.unwrap_or_default();
    let loss = |(name, remedy): &(&str, &str)| {
        let rows = summary.lines().filter_map(|line| line.rsplit_once(" :"));
        let numbers = rows.filter(|(what, _)| what.ends_with(name));
        let inodes: u64 = numbers.filter_map(|(_, number)| number.trim().parse::<u64>().ok()).sum();
        (inodes > 0).then(|| format!("the attribute {name} of {}: {remedy}", count(inodes, "inode")))
    };
    Ok(ATTRIBUTES.iter().filter_map(loss).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_is_mixed_only_by_its_values() {
        let same = "\n files with goal         2 :   1\n directories with goal   2 :   5\n";
        assert!(!is_mixed(same, true));
        let other = format!("{same} files with storage class 'a: b' :   1\n");
        assert!(is_mixed(&other, true) && !is_mixed(&other, false));
    }

    #[test]
    fn a_class_keeps_its_copies_and_names_its_rules() {
        let parse = |labels| definition(&format!("c : 2 ; mode: STD ; create_labels: [*] ; {labels}"));
        assert_eq!(parse("keep_labels: [*] , [*]").unwrap().1, Definition { copies: 2, rules: None });
        let labels = parse("keep_labels: [A+B] ; arch_delay: 7d").unwrap().1;
        assert_eq!(labels.rules.as_deref(), Some("keep_labels: [A+B]; arch_delay: 7d"));
        assert_eq!(parse("keep_labels: @8+3"), None);
    }

    #[test]
    fn a_quota_is_read_whole_or_not_at_all() {
        let text = " (current values | soft quota | hard quota) ; soft quota grace period: 60 seconds\n \
            inodes | 5 | 10 | 100 |\n length | 6 | 30 | 20 |\n size | 1 | - | - |\n realsize | 2 | - | 9 |\n";
        let limits = QuotaLimits {
            bytes: Limit { soft: None, hard: Some(20) },
            inodes: Limit { soft: Some(10), hard: Some(100) },
            grace_seconds: 60,
        };
        assert_eq!(Quota::parse(text), Some(Quota { limits, has_other_limits: true }));
        assert_eq!(Quota::parse(&text.replace("100", "1.0KiB")), None);
    }
}
