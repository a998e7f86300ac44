//! Saves the addresses of the metadata servers, so that a process finds them after all configured ones were replaced.
//!
//! The file is only a hint, and a damaged one is ignored. It has the cluster ID in its first line (0 if unknown), and
//! one address in each further line.

use crate::settings::{RoleSettings, SettingKey, SettingsError, key};
use mooseng_core::env::Address;
use mooseng_core::id::ClusterId;
use mooseng_machine::stderr;
use mooseng_net::rpc::route::MemberList;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

pub(super) const MEMBERS_FILE: SettingKey = key(
    "members-file",
    "FILE",
    None,
    "Where this host's servers save the current addresses of the metadata servers",
);

/// The file that the settings name, if any.
pub(super) fn configured(settings: &RoleSettings) -> Result<Option<PathBuf>, SettingsError> {
    Ok(settings.find::<String>(MEMBERS_FILE.name)?.map(PathBuf::from))
}

pub(super) fn load(path: &Path) -> Option<(ClusterId, MemberList)> {
    let text = fs::read_to_string(path).ok()?;
    let (cluster, addresses) = text.split_once('\n')?;
    let members = MemberList::default();
    members.set(&addresses.lines().collect::<Vec<_>>());
    Some((ClusterId(cluster.parse().ok()?), members))
}

/// Saves each new list. Creates no file as long as all members are among the `configured` servers.
pub(super) async fn keep(
    path: PathBuf,
    cluster: Option<ClusterId>,
    members: MemberList,
    configured: Vec<Address>,
) {
    let (mut saved, mut has_failed) = (members.get(), false);
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let current = members.get();
        if current == saved || saved.is_empty() && current.iter().all(|member| configured.contains(member)) {
            continue;
        }
        let lines = current.iter().map(|address| format!("{address}\n")).collect::<String>();
        let (target, text) = (path.clone(), format!("{}\n{lines}", cluster.map_or(0, |cluster| cluster.0)));
        let written = tokio::task::spawn_blocking(move || replace(&target, &text)).await;
        match written.unwrap_or_else(|error| Err(error.into())) {
            Ok(()) => (saved, has_failed) = (current, false),
            Err(error) if !std::mem::replace(&mut has_failed, true) => stderr::log(format_args!(
                "{}: cannot save the metadata servers' addresses: {error}; configure them before the next start",
                path.display()
            )),
            Err(_) => {}
        }
    }
}

fn replace(path: &Path, text: &str) -> io::Result<()> {
    let directory = path.parent().unwrap_or(Path::new("."));
    fs::create_dir_all(directory)?;
    // Several mounts of one cluster share the file.
    let temporary = path.with_extension(std::process::id().to_string());
    // Root may write in a server's directory, and must follow no link there.
    let _ = fs::remove_file(&temporary);
    let written = fs::File::create_new(&temporary).and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, path)
    });
    if written.is_err() {
        let _ = fs::remove_file(&temporary);
    }
    written?;
    fs::File::open(directory)?.sync_all()
}
