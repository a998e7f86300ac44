//! `mooseng debug ns`: namespace operations without a mount.

pub(super) mod mounted;

pub(super) mod show;

use super::client::{parse_subcommand, run_client, with_subcommands};
use super::failure::{CliError, Result};
use super::output::print_line;
use clap::{ArgMatches, Args, Command, Subcommand};
use mooseng_admin::action::to_json;
use mooseng_admin::context::ClientSettings;
use mooseng_admin::error::AdminError;
use mooseng_admin::namespace::{Namespace, attr_of, refused, unexpected_reply};
use mooseng_admin::path;
use mooseng_admin::path::NsPath;
use mooseng_core::class::Classes;
use mooseng_core::namespace::{Answer, AttrChange, FileKind, Op, Query, Refusal, RenameMode, Target};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

#[derive(Subcommand)]
enum NsCommand {
    /// List a directory
    Ls {
        path: NsPath,
        /// Show attributes
        #[arg(short, long)]
        long: bool,
        #[arg(long)]
        json: bool,
    },
    /// Show the attributes of a file or directory
    Stat {
        path: NsPath,
        #[arg(long)]
        json: bool,
    },
    /// Create a directory
    Mkdir {
        path: NsPath,
        /// Create missing parents; no error if the directory exists
        #[arg(short, long)]
        parents: bool,
        #[arg(short, long, value_parser = path::mode, default_value = "0755")]
        mode: u16,
    },
    /// Create an empty file
    Create {
        path: NsPath,
        #[arg(short, long, value_parser = path::mode, default_value = "0644")]
        mode: u16,
    },
    /// Unlink a file
    Rm { path: NsPath },
    /// Remove an empty directory
    Rmdir { path: NsPath },
    /// Rename, replacing the target if it exists
    Mv {
        source: NsPath,
        target: NsPath,
        #[command(flatten)]
        mode: MoveMode,
    },
    /// Create a hard link
    Ln { file: NsPath, path: NsPath },
    /// Create a symbolic link to TARGET
    Symlink { target: OsString, path: NsPath },
    /// Print the target of a symbolic link
    Readlink { path: NsPath },
    /// Change permission bits
    Chmod {
        #[arg(value_parser = path::mode)]
        mode: u16,
        path: NsPath,
    },
}

#[derive(Args)]
#[group(multiple = false)]
struct MoveMode {
    /// Fail if the target exists
    #[arg(long = "no-replace")]
    keep: bool,
    /// Swap source and target
    #[arg(long)]
    exchange: bool,
}

pub(super) fn command() -> Command {
    with_subcommands::<NsCommand>("ns", "Inspect and modify the namespace without a mount")
}

pub(super) fn run(matches: &ArgMatches) -> Result<()> {
    let (settings, subcommand) = parse_subcommand(matches)?;
    with_namespace(settings, async |namespace| execute(namespace, subcommand).await)
}

/// Runs a subcommand in a new session.
pub(super) fn with_namespace<T>(
    settings: ClientSettings,
    subcommand: impl AsyncFnOnce(&Namespace) -> Result<T>,
) -> Result<T> {
    run_client(settings, async |admin| {
        let result = subcommand(&admin.namespace().await?).await;
        admin.close().await;
        result
    })
}

async fn execute(namespace: &Namespace, subcommand: NsCommand) -> Result<()> {
    match subcommand {
        NsCommand::Ls { path, long, json } => return list(namespace, &path, long, json).await,
        NsCommand::Stat { path, json } => {
            let attr = namespace.find(&path).await?;
            let class = namespace.class_name(attr.class).await?;
            print_line(if json {
                to_json(&show::Attributes::of(&attr, class)).to_string()
            } else {
                show::attr_lines(&attr, &class)
            })?;
        }
        NsCommand::Mkdir { path, parents: true, mode } => {
            let above = path.names().len() - namespace.below_export(&path)?.len();
            for path in path.prefixes().skip(above) {
                match create(namespace, &path, mode, FileKind::Directory).await {
                    Err(CliError::Admin(AdminError::Refused { refusal: Refusal::Exists, .. })) => {}
                    other => other?,
                }
            }
            namespace.find_directory(&path).await?;
        }
        NsCommand::Mkdir { path, mode, .. } => create(namespace, &path, mode, FileKind::Directory).await?,
        NsCommand::Create { path, mode } => create(namespace, &path, mode, FileKind::Regular).await?,
        NsCommand::Rm { path } => {
            let (parent, name) = namespace.find_parent(&path).await?;
            namespace.change(&path, Op::Unlink { parent, name, expected: None }).await?;
        }
        NsCommand::Rmdir { path } => {
            let (parent, name) = namespace.find_parent(&path).await?;
            namespace.change(&path, Op::Rmdir { parent, name }).await?;
        }
        NsCommand::Mv { source, target, mode } => rename(namespace, &source, &target, &mode).await?,
        NsCommand::Ln { file, path } => {
            let inode = namespace.find(&file).await?.inode;
            let (parent, name) = namespace.find_parent(&path).await?;
            namespace.change(&path, Op::Link { inode, parent, name }).await?;
        }
        NsCommand::Symlink { target, path } => {
            let target = Target::new(target.into_vec()).map_err(|refusal| refused(&path, refusal))?;
            let (parent, name) = namespace.find_parent(&path).await?;
            let (uid, gid) = uid_and_gid();
            namespace.change(&path, Op::Symlink { parent, name, target, uid, gid }).await?;
        }
        NsCommand::Readlink { path } => {
            let inode = namespace.find(&path).await?.inode;
            match namespace.query(&path, Query::ReadLink { inode }).await? {
                Answer::Target(target) => print_line(String::from_utf8_lossy(target.as_bytes()))?,
                other => return Err(unexpected_reply(&other).into()),
            }
        }
        NsCommand::Chmod { mode, path } => {
            let inode = namespace.find(&path).await?.inode;
            let change = AttrChange { mode: Some(mode), ..AttrChange::default() };
            namespace.change(&path, Op::SetAttr { inode, change }).await?;
        }
    }
    Ok(())
}

async fn create(namespace: &Namespace, path: &NsPath, mode: u16, kind: FileKind) -> Result<()> {
    let (parent, name) = namespace.find_parent(path).await?;
    let (uid, gid) = uid_and_gid();
    let op = match kind {
        FileKind::Directory => Op::Mkdir { parent, name, mode, umasked: 0, uid, gid },
        _ => Op::Create { parent, name, mode, umasked: 0, uid, gid },
    };
    Ok(namespace.change(path, op).await?)
}

async fn rename(namespace: &Namespace, source: &NsPath, target: &NsPath, mode: &MoveMode) -> Result<()> {
    let (source_parent, source_name) = namespace.find_parent(source).await?;
    let (target_parent, target_name) = namespace.find_parent(target).await?;
    let mode = match mode {
        MoveMode { keep: true, .. } => RenameMode::Keep,
        MoveMode { exchange: true, .. } => RenameMode::Exchange,
        _ => RenameMode::Replace,
    };
    let op = Op::Rename { source_parent, source_name, target_parent, target_name, mode, expected: None };
    Ok(namespace.change(source, op).await?)
}

async fn list(namespace: &Namespace, path: &NsPath, long: bool, json: bool) -> Result<()> {
    let directory = namespace.find(path).await?.inode;
    let classes = if json { namespace.classes().await? } else { Classes::default() };
    let mut cookie = 0;
    loop {
        let (entries, end) = namespace.page(path, directory, cookie).await?;
        for entry in &entries {
            let query = Query::GetAttr { inode: entry.inode };
            let answer = if long || json { Some(namespace.query(path, query).await) } else { None };
            let attr = match answer.transpose() {
                // The entry was removed since it was listed.
                Err(AdminError::Refused { refusal: Refusal::Stale | Refusal::NotFound, .. }) => continue,
                answer => answer?.map(attr_of).transpose()?,
            };
            print_line(show::entry(entry, attr.as_ref(), &classes, json))?;
        }
        match entries.last() {
            Some(last) if !end => cookie = last.cookie,
            _ => return Ok(()),
        }
    }
}

fn uid_and_gid() -> (u32, u32) {
    (rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw())
}
