//! `mooseng class`: defines and lists storage classes, and gets or sets that of a file or directory.

mod definitions;
mod tree;

use super::client::{parse_subcommand, run_client, with_subcommands};
use super::failure::CliError;
use super::leader::Leader;
use super::ns::path::NsPath;
use super::ns::{Namespace, with_namespace};
use super::output::print_line;
use clap::{ArgMatches, Command, Subcommand};
use mooseng_core::class::{Classes, ParseClassError, StorageClass};
use mooseng_core::namespace::{Attr, Op};
use mooseng_machine::stderr;
use mooseng_meta_state::check_file_class;
use serde_json::json;

#[derive(Subcommand)]
enum ClassCommand {
    /// Define a named class, or replace its definition; its existing data then follow the new one
    Create(definitions::DefineOptions),
    /// List the classes, with the data in each stage
    Ls {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    #[command(flatten)]
    OfPath(PathCommand),
}

#[derive(Subcommand)]
enum PathCommand {
    /// Show the storage class for new data
    Show {
        path: NsPath,
        #[arg(long)]
        json: bool,
    },
    /// Set the storage class of a file and its data, or of a directory's new files and subdirectories
    ///
    /// A file or directory that is moved into a directory keeps its own class.
    Set {
        path: NsPath,
        /// A name from `class ls`, copies=N or ec=K+M; append `,strict` to the last two to refuse writes that cannot store every part
        #[arg(value_parser = class_text)]
        class: String,
        /// Also set it for everything below, and wait until the stored data are converted
        #[arg(short, long)]
        recursive: bool,
        /// Do not wait; the cluster converts the data anyway
        #[arg(long, requires = "recursive")]
        no_wait: bool,
        /// Accept a class that the loss of one host or rack makes unreadable
        #[arg(long)]
        force: bool,
        /// Also change files below the path whose class has a key of its own that the new class lacks
        #[arg(long)]
        change_key: bool,
        #[arg(long)]
        json: bool,
    },
}

/// Checks what needs no cluster.
pub(super) fn class_text(text: &str) -> Result<String, ParseClassError> {
    if text.contains('=') {
        text.parse::<StorageClass>()?;
    }
    Ok(text.to_owned())
}

pub(super) fn command() -> Command {
    with_subcommands::<ClassCommand>("class", "Choose redundancy, tiers and compression with storage classes")
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, subcommand) = parse_subcommand(matches)?;
    match subcommand {
        ClassCommand::Create(options) => definitions::define(settings, &options),
        ClassCommand::Ls { json } => run_client(settings, async |env, settings| {
            definitions::list(&mut Leader::new(&env, settings), json).await
        }),
        ClassCommand::OfPath(subcommand) => {
            with_namespace(settings, async |namespace| execute(namespace, subcommand).await)
        }
    }
}

async fn execute(namespace: &Namespace, subcommand: PathCommand) -> Result<(), CliError> {
    let (path, json) = match subcommand {
        PathCommand::Show { path, json } => (path, json),
        PathCommand::Set { path, class, recursive, no_wait, force, change_key, json } => {
            let Attr { inode, class: old, .. } = namespace.find(&path).await?;
            let classes = namespace.classes().await?;
            let class = classes.parse(&class).map_err(|why| CliError::Other(format!("class: {why}")))?;
            let disks = namespace.session.chunk_servers().await?;
            check_file_class(class, &classes, &disks.servers, force).map_err(CliError::Other)?;
            // The operator has named this path, but may not know what is below it.
            let mut guarded = if change_key { Classes::default() } else { classes };
            if guarded.check_keeps_key(old, class).is_err()
                && let Some(key) = guarded.definition(old).and_then(|definition| definition.key.clone())
            {
                stderr::log(format_args!(
                    "warning: {path} leaves the key `{key}`, so its erasure will not reach these data"
                ));
                guarded.0.retain(|_, definition| definition.key.as_ref() != Some(&key));
            }
            if recursive {
                tree::convert(namespace, &path, (class, guarded), !no_wait).await?;
            } else {
                namespace.change(&path, Op::SetClass { inode, class }).await?;
            }
            (path, json)
        }
    };
    let class = namespace.class_name(namespace.find(&path).await?.class).await?;
    if json { print_line(json!({ "path": path.to_string(), "class": class })) } else { print_line(class) }
}
