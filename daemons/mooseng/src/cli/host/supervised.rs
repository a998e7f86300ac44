//! `mooseng server all`: a host without systemd, as in a container. It joins once, and then supervises its servers.

use crate::cli::client::parse_subcommand;
use crate::cli::cluster::init;
use crate::cli::failure::{CliError, Result, unless_missing};
use crate::cli::host::{self, HostFiles, HostOptions, failure_at, join};
use crate::cli::process::{run_main, stop_signal};
use crate::cli::up::supervisor::{ProcessSpec, Supervisor, SupervisorConfig};
use crate::credentials::write_secret;
use clap::{ArgMatches, Args, ValueHint};
use mooseng_machine::stderr;
use mooseng_net::hosts::Token;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How often a new host looks for its token.
const PAUSE: Duration = Duration::from_millis(500);

/// Join once, and then run this host's servers until Ctrl-C; for containers
#[derive(Args)]
#[command(mut_arg("wait", |wait| wait.hide(true)))]
pub(in crate::cli) struct RunOptions {
    /// A new host waits until this file has a token from `token create host` or `host replace`
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    token_file: PathBuf,
    /// Without a token, the new host of this name creates a cluster, and writes one to the file
    #[arg(long, value_name = "NAME")]
    first: Option<String>,
    #[command(flatten)]
    first_token: init::FirstToken,
    #[command(flatten)]
    host: HostOptions,
}

pub(in crate::cli) fn run(matches: &ArgMatches) -> Result<()> {
    let (settings, options) = &parse_subcommand::<RunOptions>(matches)?;
    let timeout = settings.timeout;
    let files = HostFiles::new(options.host.root.as_deref())?;
    if !files.is_member() || files.unfinished().is_some() {
        become_member(&files, options, timeout)?;
    }
    let config = files.load()?;
    // The servers must start even so: `disk add` runs in their container.
    if let Err(error) = options.host.check_unchanged(&files, &config) {
        stderr::log(format_args!("warning: {error}"));
    }
    let program = std::env::current_exe().map_err(failure_at(Path::new("/proc/self/exe")))?;
    let processes = host::roles_to_start(&files, &config).into_iter().map(|role| {
        let flags =
            ["server", role, "--parent", &std::process::id().to_string(), "--config"].map(OsString::from);
        ProcessSpec {
            name: role.to_owned(),
            program: program.clone(),
            arguments: flags.into_iter().chain([files.settings_of(role).into()]).collect(),
            log: None,
            stop_first: role == "console",
            optional: role == "console",
        }
    });
    run_main(async {
        let supervisor = Supervisor::new(processes.collect(), SupervisorConfig::default());
        supervisor.run(stop_signal()?).await.map_err(CliError::Other)
    })
}

fn become_member(files: &HostFiles, options: &RunOptions, timeout: Duration) -> Result<()> {
    let path = &options.token_file;
    let has_founded = files.is_member() && files.unfinished().is_some_and(|token| !token.is_empty());
    // With a token, the first host is one that has lost its files. It must not create a second cluster.
    let is_first =
        !files.is_member() && options.first == Some(options.host.name()) && read_token(path)?.is_none();
    if has_founded || is_first {
        let (token, _lock) = init::create(files, &options.host, options.first_token.uses, true)?;
        if let Err(error) = write_secret(path, token.as_bytes()) {
            let path = path.display();
            stderr::log(format_args!("{path}: {error}; for further hosts, run `mooseng token create host`"));
        }
        return files.finish();
    }
    let _lock = join::enter(files, &wait_for_token(path)?, &options.host, false, timeout)?;
    files.finish()
}

fn wait_for_token(path: &Path) -> Result<Token> {
    if let Some(token) = read_token(path)? {
        return Ok(token);
    }
    stderr::log(format_args!("waiting for a token in {}", path.display()));
    // The first process of a container gets only the signals that it handles.
    crate::cli::process::runtime()?.block_on(async {
        let mut stop = std::pin::pin!(stop_signal()?);
        while tokio::time::timeout(PAUSE, &mut stop).await.is_err() {
            if let Some(token) = read_token(path)? {
                return Ok(token);
            }
        }
        Err(CliError::Other("stopped before this host has joined".to_owned()))
    })
}

/// A missing or empty file has none.
#[allow(clippy::disallowed_methods, reason = "the token is in a real file")]
fn read_token(path: &Path) -> Result<Option<Token>> {
    let text = unless_missing(std::fs::read_to_string(path)).map_err(failure_at(path))?.unwrap_or_default();
    if text.trim().is_empty() {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|error| CliError::Usage(format!("{error}")))
}
