//! `mooseng class`: gets or sets the storage class of a file or directory.

mod tree;

use super::client::{parse_subcommand, with_subcommands};
use super::failure::CliError;
use super::ns::path::NsPath;
use super::ns::{Namespace, with_namespace};
use super::output::print_line;
use clap::{ArgMatches, Command, Subcommand};
use mooseng_admin::tolerance::check_class;
use mooseng_core::class::StorageClass;
use mooseng_core::namespace::Op;
use serde_json::json;

#[derive(Subcommand)]
enum ClassCommand {
    /// Show the storage class for new data
    Get {
        path: NsPath,
        #[arg(long)]
        json: bool,
    },
    /// Set the storage class of a file and its data, or of a directory's new files and subdirectories
    ///
    /// A file or directory that is moved into a directory keeps its own class.
    Set {
        path: NsPath,
        /// copies=N or ec=K+M; append `,strict` to refuse writes that cannot store every part
        class: StorageClass,
        /// Also set it for everything below, and wait until the stored data are converted
        #[arg(short, long)]
        recursive: bool,
        /// Do not wait; the cluster converts the data anyway
        #[arg(long, requires = "recursive")]
        no_wait: bool,
        /// Accept a class that the loss of one host or rack makes unreadable
        #[arg(long)]
        force: bool,
        #[arg(long)]
        json: bool,
    },
}

pub(super) fn command() -> Command {
    with_subcommands::<ClassCommand>("class", "Get or set a storage class (replication or erasure coding)")
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, subcommand) = parse_subcommand(matches)?;
    with_namespace(settings, async |namespace| execute(namespace, subcommand).await)
}

async fn execute(namespace: &Namespace, subcommand: ClassCommand) -> Result<(), CliError> {
    let (path, json) = match subcommand {
        ClassCommand::Get { path, json } => (path, json),
        ClassCommand::Set { path, class, recursive, no_wait, force, json } => {
            let inode = namespace.find(&path).await?.inode;
            let servers = namespace.session.chunk_servers().await?.servers;
            check_class(class, &servers, force).map_err(CliError::Other)?;
            if recursive {
                tree::convert(namespace, &path, class, !no_wait).await?;
            } else {
                namespace.change(&path, Op::SetClass { inode, class }).await?;
            }
            (path, json)
        }
    };
    let class = namespace.find(&path).await?.class;
    if json {
        print_line(json!({ "path": path.to_string(), "class": class.to_string() }))
    } else {
        print_line(class)
    }
}
