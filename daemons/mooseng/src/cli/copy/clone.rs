//! `mooseng file clone`: copies a file or a tree, which shares its data with the source.

use super::path::LocalPath;
use super::run_copier;
use crate::cli::client::parse;
use crate::cli::failure::Result;
use crate::cli::output::{count, escaped, print_line};
use clap::{ArgMatches, Args};
use mooseng_fuse::SystemFiles;
use std::path::PathBuf;

/// Copy a file or a tree with all its attributes, sharing its data
#[derive(Args)]
#[command(
    after_help = "The copy gets its name when it is finished. It shows one instant only with --snapshot."
)]
pub(in crate::cli) struct CloneOptions {
    /// A file or a directory below a mount point
    source: PathBuf,
    /// The path of the copy, which must not exist
    target: PathBuf,
    /// Copy the source as this snapshot has it
    #[arg(long, value_name = "NAME")]
    snapshot: Option<String>,
}

pub(in crate::cli) fn run(matches: &ArgMatches) -> Result<()> {
    let options: CloneOptions = parse(matches)?;
    let path = LocalPath::new(&options.source)?;
    let source = match &options.snapshot {
        Some(snapshot) => path.in_snapshot(snapshot)?,
        None => path.in_mount().and_then(|_| path.open())?,
    };
    let (base, name) = LocalPath::new(&options.target)?.split()?;
    let parent = base.open()?;
    let report = run_copier(&base.0, |copier| SystemFiles::run(copier.clone_tree(source, parent, name)))?;
    print_line(escaped(&format!("cloned {} to {}", count(report.copied, "name"), options.target.display())))
}
