//! `mooseng file import`: copies a tree of MooseFS, or any directory, into a mount.

mod attributes;
mod classes;
mod contents;
mod exports;
mod moosefs;
mod pass;
mod plan;
mod record;
mod tree;
mod verify;

use super::client::parse_subcommand;
use super::failure::{CliError, Result};
use super::ns::with_namespace;
use super::output::{count, escaped, print_line};
use crate::settings::FromText;
use clap::{ArgMatches, Args};
use classes::ClassTable;
use indicatif::{ProgressBar, ProgressStyle};
use mooseng_admin::consent::{Consent, confirm};
use mooseng_admin::context::ClientSettings;
use mooseng_admin::path::NsPath;
use mooseng_admin::trash::{self, TrashTask};
use mooseng_core::history::Retention;
use mooseng_core::namespace::Op;
use mooseng_machine::stderr;
use record::Record;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tree::Trees;

/// Copy any directory, or a tree of MooseFS, into a mount
#[derive(Args)]
pub(super) struct ImportOptions {
    /// A directory, which is only read
    source: PathBuf,
    /// A new or empty directory below a mount point; it loses all that the source does not have
    target: NsPath,
    /// The source is MooseFS: also copy its goals, trash times and quotas
    #[arg(long)]
    moosefs: bool,
    /// Give the files of a goal or storage class another class, as in 3=ec=4+2; later passes remember it
    #[arg(long = "map-class", value_name = "GOAL=CLASS", value_parser = classes::choice, requires = "moosefs")]
    classes: Vec<(String, String)>,
    /// With --dry-run, propose an export for each line of this mfsexports.cfg
    #[arg(long, value_name = "FILE", requires_all = ["moosefs", "dry_run"])]
    exports: Option<PathBuf>,
    #[command(flatten)]
    consent: Consent,
    /// End the import: fail if the source still changes, and set the quotas
    #[arg(long = "final", conflicts_with_all = ["dry_run", "verify"])]
    is_final: bool,
    /// Copy nothing; compare all bytes and attributes
    #[arg(long, conflicts_with = "dry_run")]
    verify: bool,
    /// Accept a target with other contents, and compare the bytes of all its files
    #[arg(long)]
    overwrite: bool,
    /// Accept that others have changed the target since the last pass, and undo that
    #[arg(long)]
    discard: bool,
    /// How many files to copy at once
    #[arg(long, value_name = "NUMBER", default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=256))]
    jobs: u16,
    /// How far this computer's clock may differ from those of the source and the cluster
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = time)]
    clock_skew: Duration,
    /// Where a pass leaves what the next one needs
    #[arg(long, value_name = "DIRECTORY", default_value = "/var/lib/mooseng-import")]
    state: PathBuf,
}

fn time(text: &str) -> Result<Duration, String> {
    Duration::from_text(text).map_err(|why| format!("it {why}; write {}", Duration::FORM))
}

pub(super) fn run(matches: &ArgMatches) -> Result<()> {
    let (settings, options) = parse_subcommand::<ImportOptions>(matches)?;
    let choices = options.moosefs.then(|| BTreeMap::from_iter(options.classes.clone()));
    if !rustix::process::geteuid().is_root() {
        return Err(CliError::Usage("import: only root can keep the owners of files; use sudo".to_owned()));
    }
    let target = matches.get_raw("target").and_then(|mut values| values.next());
    let trees = Trees::new(&options.source, Path::new(target.unwrap_or_default()), &options.target)?;
    if options.consent.is_dry_run() {
        plan::print(settings, &trees, choices.as_ref(), options.exports.as_deref())
    } else if options.verify {
        verify::run(&trees)
    } else {
        if (options.overwrite || options.discard) && !options.consent.is_given() {
            print_line(format_args!("{} loses all that the source does not have.", options.target))?;
            confirm()?;
        }
        import(settings, &trees, &options, choices)
    }
}

/// `choices` is `None` unless the source is MooseFS.
fn import(
    settings: ClientSettings,
    trees: &Trees,
    options: &ImportOptions,
    choices: Option<BTreeMap<String, String>>,
) -> Result<()> {
    let is_moosefs = choices.is_some();
    let mut record = Record::open(&options.state, trees, options.overwrite)?;
    let mut classes = ClassTable::default();
    if let Some(choices) = choices {
        record.saved.choices.extend(choices);
        classes = ClassTable::read(settings.clone(), &trees.source, &record.saved.choices)?;
        classes.check()?;
    }
    if !options.discard && !options.overwrite {
        record.check_untouched(&trees.target)?;
    }
    let mut result = pass::run(trees, options, &classes, &mut record);
    if options.is_final && is_moosefs {
        result = result.and_then(|outcome| set_quotas_and_retentions(settings, trees).map(|()| outcome));
    }
    if options.is_final && result.is_ok() {
        record.remove()?;
    } else {
        record.end_pass(options.clock_skew.saturating_add(pass::CTIME_STEP))?;
    }
    let outcome = result?;
    let mut line = format!("{} copied, {} removed", count(outcome.copied, "file"), outcome.removed);
    for row in classes.rows() {
        line += &format!("; {} became {}", row.source, row.target_name);
    }
    print_line(escaped(&line))
}

/// Not before the end: a pass needs space for a second version of each changed file.
fn set_quotas_and_retentions(settings: ClientSettings, trees: &Trees) -> Result<()> {
    let retentions = moosefs::trash_times(&trees.source)?;
    let quotas = moosefs::quotas(&trees.source)?;
    for loss in quotas.iter().filter_map(|(path, quota)| quota.loss(&trees.source.join(path))) {
        stderr::log(format_args!("warning: {loss}"));
    }
    with_namespace(settings, async |namespace| {
        // A directory precedes those below it.
        for (path, seconds) in retentions {
            let path = trees.in_cluster(&path)?;
            let directory = namespace.find_directory(&path).await?;
            trash::walk(namespace, &path, directory, TrashTask::Set(Retention(seconds))).await?;
        }
        for (path, quota) in quotas {
            let limits = quota.limits;
            if !limits.is_unlimited() {
                let path = trees.in_cluster(&path)?;
                let directory = namespace.find_directory(&path).await?;
                namespace.change(&path, Op::SetQuota { directory, limits }).await?;
            }
        }
        Ok(())
    })
}

/// A line of progress with the count of a task whose size is unknown. Only a terminal shows it.
fn counter(what: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template("{elapsed:>4}  {msg}: {human_pos}").expect("a valid template");
    ProgressBar::no_length().with_style(style).with_message(what)
}
