//! `mooseng debug ns`: namespace operations without a mount.

pub(super) mod mounted;
pub(crate) mod path;
pub(super) mod show;

use super::client::{ClientSettings, parse_subcommand, run_client, with_subcommands};
use super::failure::CliError;
use super::leader::Leader;
use super::output::print_line;
use clap::{ArgMatches, Args, Command, Subcommand};
use mooseng_client::{Session, SessionConfig};
use mooseng_core::class::{Classes, FileClass};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    Answer, Attr, AttrChange, DirEntry, FileKind, Name, Op, Query, Quota, Refusal, RenameMode, Target, Totals,
};
use mooseng_machine::RealEnv;
use path::NsPath;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

/// Directory entries per `ReadDir` query.
const PAGE: u32 = 1_000;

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

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, subcommand) = parse_subcommand(matches)?;
    with_namespace(settings, async |namespace| namespace.execute(subcommand).await)
}

/// Runs a subcommand in a new session.
pub(super) fn with_namespace(
    settings: ClientSettings,
    subcommand: impl AsyncFnOnce(&Namespace) -> Result<(), CliError>,
) -> Result<(), CliError> {
    run_client(settings, async |env, settings| {
        let client = Some(super::session::client_info("command", None));
        let config = SessionConfig {
            operation_timeout: settings.timeout,
            client,
            ..SessionConfig::new(settings.servers.clone())
        };
        let namespace = Namespace { session: Session::open(&env, config).await?, env: env.clone(), settings };
        let result = subcommand(&namespace).await;
        // Only the subcommand's result matters. If closing fails, the session expires.
        let _ = namespace.session.close().await;
        result
    })
}

/// Path-based access to the namespace.
pub(super) struct Namespace {
    pub(super) session: Session,
    pub(super) env: RealEnv,
    pub(super) settings: ClientSettings,
}

impl Namespace {
    async fn execute(&self, subcommand: NsCommand) -> Result<(), CliError> {
        match subcommand {
            NsCommand::Ls { path, long, json } => return self.list(&path, long, json).await,
            NsCommand::Stat { path, json } => {
                let attr = self.find(&path).await?;
                let class = self.class_name(attr.class).await?;
                print_line(if json {
                    show::attr_json(&attr, &class).to_string()
                } else {
                    show::attr_lines(&attr, &class)
                })?;
            }
            NsCommand::Mkdir { path, parents: true, mode } => {
                let above = path.names().len() - self.below_export(&path)?.len();
                for path in path.prefixes().skip(above) {
                    match self.create(&path, mode, FileKind::Directory).await {
                        Err(CliError::Refused { refusal: Refusal::Exists, .. }) => {}
                        other => other?,
                    }
                }
                self.find_directory(&path).await?;
            }
            NsCommand::Mkdir { path, mode, .. } => self.create(&path, mode, FileKind::Directory).await?,
            NsCommand::Create { path, mode } => self.create(&path, mode, FileKind::Regular).await?,
            NsCommand::Rm { path } => {
                let (parent, name) = self.find_parent(&path).await?;
                self.change(&path, Op::Unlink { parent, name, expected: None }).await?;
            }
            NsCommand::Rmdir { path } => {
                let (parent, name) = self.find_parent(&path).await?;
                self.change(&path, Op::Rmdir { parent, name }).await?;
            }
            NsCommand::Mv { source, target, mode } => self.rename(&source, &target, &mode).await?,
            NsCommand::Ln { file, path } => {
                let inode = self.find(&file).await?.inode;
                let (parent, name) = self.find_parent(&path).await?;
                self.change(&path, Op::Link { inode, parent, name }).await?;
            }
            NsCommand::Symlink { target, path } => {
                let target = Target::new(target.into_vec()).map_err(|refusal| refused(&path, refusal))?;
                let (parent, name) = self.find_parent(&path).await?;
                let (uid, gid) = uid_and_gid();
                self.change(&path, Op::Symlink { parent, name, target, uid, gid }).await?;
            }
            NsCommand::Readlink { path } => {
                let inode = self.find(&path).await?.inode;
                match self.query(&path, Query::ReadLink { inode }).await? {
                    Answer::Target(target) => print_line(String::from_utf8_lossy(target.as_bytes()))?,
                    other => return Err(unexpected_reply(&other)),
                }
            }
            NsCommand::Chmod { mode, path } => {
                let inode = self.find(&path).await?.inode;
                let change = AttrChange { mode: Some(mode), ..AttrChange::default() };
                self.change(&path, Op::SetAttr { inode, change }).await?;
            }
        }
        Ok(())
    }

    async fn create(&self, path: &NsPath, mode: u16, kind: FileKind) -> Result<(), CliError> {
        let (parent, name) = self.find_parent(path).await?;
        let (uid, gid) = uid_and_gid();
        let op = match kind {
            FileKind::Directory => Op::Mkdir { parent, name, mode, umasked: 0, uid, gid },
            _ => Op::Create { parent, name, mode, umasked: 0, uid, gid },
        };
        self.change(path, op).await
    }

    async fn rename(&self, source: &NsPath, target: &NsPath, mode: &MoveMode) -> Result<(), CliError> {
        let (source_parent, source_name) = self.find_parent(source).await?;
        let (target_parent, target_name) = self.find_parent(target).await?;
        let mode = match mode {
            MoveMode { keep: true, .. } => RenameMode::Keep,
            MoveMode { exchange: true, .. } => RenameMode::Exchange,
            _ => RenameMode::Replace,
        };
        let op = Op::Rename { source_parent, source_name, target_parent, target_name, mode, expected: None };
        self.change(source, op).await
    }

    async fn list(&self, path: &NsPath, long: bool, json: bool) -> Result<(), CliError> {
        let directory = self.find(path).await?.inode;
        let classes = if json { self.classes().await? } else { Classes::default() };
        let mut cookie = 0;
        loop {
            let (entries, end) = self.page(path, directory, cookie).await?;
            for entry in &entries {
                let attr = if long || json {
                    let query = Query::GetAttr { inode: entry.inode };
                    // The entry may have been removed since it was listed.
                    match self.query(path, query).await {
                        Err(CliError::Refused { refusal: Refusal::Stale | Refusal::NotFound, .. }) => {
                            continue;
                        }
                        answer => Some(attr_of(answer?)?),
                    }
                } else {
                    None
                };
                print_line(show::entry(entry, attr.as_ref(), &classes, json))?;
            }
            match entries.last() {
                Some(last) if !end => cookie = last.cookie,
                _ => return Ok(()),
            }
        }
    }

    pub(super) async fn page(
        &self,
        path: &NsPath,
        directory: InodeId,
        cookie: u64,
    ) -> Result<(Vec<DirEntry>, bool), CliError> {
        match self.query(path, Query::ReadDir { directory, cookie, limit: PAGE }).await? {
            Answer::Entries { entries, end } => Ok((entries, end)),
            other => Err(unexpected_reply(&other)),
        }
    }

    pub(super) fn below_export<'a>(&self, path: &'a NsPath) -> Result<&'a [Name], CliError> {
        path.below(self.session.export()).map_err(|why| CliError::Other(format!("{path}: {why}")))
    }

    /// Resolves a path to its attributes.
    pub(super) async fn find(&self, path: &NsPath) -> Result<Attr, CliError> {
        let found = mooseng_fs::path::find(&self.session, self.below_export(path)?).await?;
        found.map_err(|refusal| refused(path, refusal))
    }

    /// Finds the path of a directory by listing its ancestors. `known` keeps the parent and name of every directory
    /// that was listed.
    pub(super) async fn path_of(
        &self,
        mut directory: InodeId,
        known: &mut BTreeMap<InodeId, (InodeId, Name)>,
    ) -> Result<NsPath, CliError> {
        let (root, mut names) = (NsPath::default(), Vec::new());
        while directory != InodeId::ROOT {
            if !known.contains_key(&directory) {
                let parent = match self.query(&root, Query::Parent { directory }).await? {
                    Answer::Parent(parent) => parent,
                    other => return Err(unexpected_reply(&other)),
                };
                let mut next = Some(0);
                while let Some(cookie) = next {
                    let (entries, end) = self.page(&root, parent, cookie).await?;
                    next = entries.last().filter(|_| !end).map(|last| last.cookie);
                    let directories = entries.into_iter().filter(|entry| entry.kind == FileKind::Directory);
                    known.extend(directories.map(|entry| (entry.inode, (parent, entry.name))));
                }
            }
            // Renames between two listings can hide a directory, or feign a cycle.
            let found = known.get(&directory).filter(|_| names.len() < known.len());
            let (parent, name) =
                found.ok_or_else(|| CliError::Other("a directory has moved; try again".to_owned()))?;
            names.push(name.clone());
            directory = *parent;
        }
        names.reverse();
        Ok(NsPath::new(names))
    }

    pub(super) async fn usage(
        &self,
        path: &NsPath,
        directory: InodeId,
    ) -> Result<(Totals, Option<Quota>), CliError> {
        match self.query(path, Query::Usage { directory }).await? {
            Answer::Usage { totals, quota, .. } => Ok((totals, quota)),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// The definitions, as a mount gets them. So this works with an export, too.
    pub(super) async fn classes(&self) -> Result<Classes, CliError> {
        Ok(self.session.disk_lists(false).await?.0.table.value.classes.clone())
    }

    pub(super) async fn class_name(&self, class: FileClass) -> Result<String, CliError> {
        Ok(if class.plain().is_some() { class.to_string() } else { self.classes().await?.name_of(class) })
    }

    pub(super) fn leader(&self) -> Leader {
        Leader::new(&self.env, self.settings.clone())
    }

    /// Resolves a path to its parent directory and last component.
    async fn find_parent(&self, path: &NsPath) -> Result<(InodeId, Name), CliError> {
        let (Some((parent, name)), [_, ..]) = (path.split_last(), self.below_export(path)?) else {
            return Err(refused(path, Refusal::Invalid));
        };
        Ok((self.find(&parent).await?.inode, name))
    }

    pub(super) async fn find_directory(&self, path: &NsPath) -> Result<InodeId, CliError> {
        match self.find(path).await? {
            Attr { kind: FileKind::Directory, inode, .. } => Ok(inode),
            _ => Err(refused(path, Refusal::NotDirectory)),
        }
    }

    pub(super) async fn query(&self, path: &NsPath, query: Query) -> Result<Answer, CliError> {
        let reply = self.session.query(&query).await?;
        reply.outcome.map_err(|refusal| refused(path, refusal))
    }

    pub(super) async fn change(&self, path: &NsPath, op: Op) -> Result<(), CliError> {
        let reply = self.session.mutate(&op).await?;
        reply.outcome.map(|_| ()).map_err(|refusal| refused(path, refusal))
    }
}

pub(super) fn refused(path: &NsPath, refusal: Refusal) -> CliError {
    CliError::Refused { path: path.to_string(), refusal }
}

fn uid_and_gid() -> (u32, u32) {
    (rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw())
}

pub(super) fn attr_of(answer: Answer) -> Result<Attr, CliError> {
    match answer {
        Answer::Attr(attr) => Ok(attr),
        other => Err(unexpected_reply(&other)),
    }
}

pub(super) fn unexpected_reply(answer: &Answer) -> CliError {
    CliError::Other(format!("unexpected reply from the metadata service: {answer:?}"))
}
