//! Starts a host's servers through systemd, and waits until they serve.

use super::files::publish;
use super::{HostConfig, HostFiles, failure_at};
use crate::cli::failure::{CliError, Result};
use crate::cli::output::{escaped, print_line};
use crate::cli::{credential, members_file};
use mooseng_admin::context::ClientSettings;
use mooseng_admin::leader::Leader;
use mooseng_admin::verdict::CONSOLE_HOSTS;
use mooseng_core::env::sleep;
use mooseng_machine::RealEnv;
use mooseng_net::proto::admin::HealthReply;
use mooseng_net::proto::cluster::ChunkServerLiveness;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const WAIT_MAX: Duration = Duration::from_secs(120);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(200);

/// The route to the leader, under the host's own credential.
pub(in crate::cli) fn leader(env: &RealEnv, files: &HostFiles, config: &HostConfig) -> Result<Leader> {
    credential::adopt(env, &files.host_credential(config.has_metadata))?;
    let saved = members_file::load(&files.members_file(config.has_metadata));
    let mut servers = saved.map_or_default(|(_, members)| members.get());
    let configured: Vec<_> =
        config.members.iter().filter(|member| !servers.contains(member)).cloned().collect();
    servers.extend(configured);
    Ok(Leader::new(env, ClientSettings { servers, timeout: CALL_TIMEOUT, credential: None }))
}

pub(in crate::cli) fn uses_systemd(files: &HostFiles) -> bool {
    files.is_installed && Path::new("/run/systemd/system").exists()
}

/// The processes that the host's files describe.
fn roles(files: &HostFiles, config: &HostConfig) -> Vec<&'static str> {
    let has_chunk_server = files.chunk_settings().exists();
    let all = [("meta", config.has_metadata), ("console", files.has_console()), ("chunk", has_chunk_server)];
    all.into_iter().filter_map(|(role, is_present)| is_present.then_some(role)).collect()
}

fn systemctl(arguments: &[&str], roles: &[&str]) -> Result<()> {
    let units: Vec<_> = roles.iter().map(|role| format!("mooseng-{role}")).collect();
    if units.is_empty() {
        return Ok(());
    }
    let why = match Command::new("systemctl").args(arguments).args(&units).output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).lines().last().unwrap_or_default().to_owned(),
        Err(error) => error.to_string(),
    };
    let command = format!("systemctl {} {}", arguments.join(" "), units.join(" "));
    Err(CliError::Other(format!("`{command}` failed ({why}); correct that, and repeat this command")))
}

/// Makes running servers use new credentials now, instead of within a minute.
pub(in crate::cli) fn restart(files: &HostFiles, config: &HostConfig) -> Result<()> {
    if uses_systemd(files) {
        return systemctl(&["try-restart"], &roles(files, config));
    }
    mooseng_machine::stderr::log(format_args!("if this host's servers are running, restart them"));
    Ok(())
}

/// Gives a tree that root has written to the user of the unit `mooseng-chunk`.
///
/// The other units take their files at each start. This one gets disks and buckets while it runs, and one hung disk
/// must not delay its start.
pub(in crate::cli) fn give_to_chunk_server(files: &HostFiles, path: &Path) -> Result<()> {
    if !uses_systemd(files) {
        return Ok(());
    }
    let real = path.canonicalize().map_err(failure_at(path))?;
    // chown ends with the directory itself. So if that and its entries are done, the millions of files below are too.
    let script = r#"others=$(find "$0" -maxdepth 1 ! -user mooseng-chunk) && [ -z "$others" ] || chown -R mooseng-chunk: "$0""#;
    let output = Command::new("sh").args(["-c", script]).arg(real).output().map_err(failure_at(path))?;
    if output.status.success() {
        return Ok(());
    }
    let why = String::from_utf8_lossy(&output.stderr).lines().last().unwrap_or_default().to_owned();
    Err(CliError::Other(escaped(&format!("{why}; correct that, and repeat this command"))))
}

/// Makes a unit wait for the file systems of its data directory, and then take what root has written there.
pub(in crate::cli) fn wait_for_mount(unit: &str, data: &Path) -> Result<()> {
    // systemd follows no links.
    let real = data.canonicalize().map_err(failure_at(data))?;
    let quoted = real.display().to_string().replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%");
    let directory = Path::new("/etc/systemd/system").join(format!("{unit}.service.d"));
    std::fs::create_dir_all(&directory).map_err(failure_at(&directory))?;
    let take = format!("ExecStartPre=-:+/bin/chown -R {unit}: \"{quoted}\"");
    let text = format!("[Unit]\nRequiresMountsFor=\"{quoted}\"\n\n[Service]\n{take}\n");
    publish(&directory.join("mount.conf"), &text)
}

/// Starts the servers, or prints their commands. Returns whether it has waited for them.
pub(in crate::cli) async fn start(
    env: &RealEnv,
    files: &HostFiles,
    config: &HostConfig,
    wait: Option<Option<Duration>>,
) -> Result<bool> {
    start_servers(env, files, config, &roles_to_start(files, config), wait).await
}

pub(in crate::cli) fn roles_to_start(files: &HostFiles, config: &HostConfig) -> Vec<&'static str> {
    let mut roles = roles(files, config);
    roles.retain(|role| *role != "console" || config.number.0 <= CONSOLE_HOSTS);
    roles
}

/// Like [`start`], for these roles and the disks of `config`.
pub(in crate::cli) async fn start_servers(
    env: &RealEnv,
    files: &HostFiles,
    config: &HostConfig,
    roles: &[&str],
    wait: Option<Option<Duration>>,
) -> Result<bool> {
    if uses_systemd(files) {
        if let Some(data) = files.meta_data().filter(|data| data.exists()) {
            wait_for_mount("mooseng-meta", &data)?;
        }
        systemctl(&["enable", "--now"], roles)?;
    } else if !roles.is_empty() {
        print_line("systemd does not run these servers; start each of them:")?;
        for role in roles {
            let settings = files.settings_of(role);
            print_line(format_args!("  mooseng server {role} --config {}", settings.display()))?;
        }
        if wait.is_none() {
            return Ok(false);
        }
    }
    let (mut leader, end) =
        (leader(env, files, config)?, env.clock().now() + wait.flatten().unwrap_or(WAIT_MAX));
    loop {
        let missing = leader.health().await.map(|health| find_missing(config, &health));
        let Some(why) = missing.unwrap_or_else(|error| Some(error.to_string())) else { return Ok(true) };
        if env.clock().now() >= end {
            return Err(CliError::Other(format!(
                "{why}; read the servers' logs (`journalctl -u 'mooseng-*'`), and repeat this command"
            )));
        }
        sleep(env, PAUSE).await;
    }
}

/// The first server of the host that the leader does not hear.
fn find_missing(config: &HostConfig, health: &HealthReply) -> Option<String> {
    let has_replica =
        health.members.iter().any(|member| member.server == config.number.0 && member.silent_ms == 0);
    if config.has_metadata && !has_replica {
        return Some(format!("metadata server {} has not joined the others", config.number.0));
    }
    let chunks = || health.report.iter().flat_map(|report| &report.chunk_servers);
    let is_alive = |server: u64| {
        chunks().any(|chunk| chunk.server == server && chunk.liveness() == ChunkServerLiveness::Alive)
    };
    let (_, missing) = config.disks.iter().find(|(_, server)| !is_alive(server.0))?;
    let condition =
        chunks().find(|chunk| chunk.server == missing.0).and_then(|chunk| chunk.condition.as_ref());
    Some(match condition.filter(|condition| !condition.fault.is_empty()) {
        Some(condition) => format!("disk {} has failed: {}", missing.0, escaped(&condition.fault)),
        None => format!("disk {} has not registered", missing.0),
    })
}
