//! `mooseng snapshot create`, `rm` and `ls`.

pub mod diff;
pub mod schedule;

use crate::action::{Done, Outcome, done};
use crate::consent::Consent;
use crate::context::Admin;
use crate::error::Result;
use crate::history::NAME_FORM;
use crate::path::NsPath;
use crate::words::{human_size, or_dash, table};
use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser, ValueParser};
use mooseng_core::calendar::utc;
use mooseng_core::history::VIEWS_NAME;
use mooseng_core::namespace::{Name, path_text};
use mooseng_net::history::{ListedSnapshot, SnapshotClient, SnapshotError, SnapshotRoot};
use schedule::{ScheduleState, schedules};
use serde::Serialize;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use utoipa::ToSchema;

/// Keep a directory tree as it is now; mounts show it in PATH/.mooseng/snapshots/NAME
///
/// A snapshot has the changes that mounts have committed. Run `sync MOUNTPOINT` first to include all others.
#[derive(Args)]
pub struct SnapshotCreate {
    /// The directory
    path: NsPath,
    /// A name that no other snapshot of this directory has
    #[arg(value_parser = name_parser())]
    name: Name,
}

pub(crate) async fn create(admin: &Admin, options: SnapshotCreate) -> Result<Outcome<Done>> {
    admin.note_subject(client(admin).create(&root_at(&options.path), &options.name).await?.root);
    let directory = path_text(&options.path.to_bytes());
    done(format_args!("created {directory}{VIEWS_NAME}/snapshots/{}", path_text(options.name.as_bytes())))
}

/// Remove a snapshot for good
#[derive(Args)]
pub struct SnapshotRm {
    /// The directory, or the path that `snapshot ls` shows
    path: NsPath,
    /// The snapshot, as NAME or NAME@NUMBER
    #[arg(value_parser = name_parser())]
    name: Name,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn rm(admin: &Admin, options: SnapshotRm) -> Result<Outcome<Done>> {
    let mut client = client(admin);
    let snapshot = client.find_only(&root_at(&options.path), &options.name).await?;
    let subject = format!("the snapshot {} of {}", path_text(options.name.as_bytes()), options.path);
    let effect = format!("This removes {subject}, taken at {}, for good.", utc(snapshot.time));
    options.consent.ask(admin.surface, &effect).await?;
    admin.note_subject(snapshot.root);
    client.remove_found(&snapshot).await?;
    done(format_args!("removed {subject}"))
}

/// List the snapshots of a directory, or of all
#[derive(Args)]
pub struct SnapshotLs {
    /// List only those that were taken of this directory
    path: Option<NsPath>,
}

pub(crate) async fn ls(admin: &Admin, options: SnapshotLs) -> Result<Outcome<Snapshots>> {
    let root = options.path.as_ref().map(root_at);
    let mut all = client(admin).list(root.as_ref()).await?;
    if root.is_none() {
        all.sort_by(|one, other| one.path.cmp(&other.path));
    }
    let schedules = match schedules(admin, root.as_ref()).await {
        // Snapshots outlive their directory.
        Err(SnapshotError::Refused(..)) => Vec::new(),
        listed => listed?.iter().map(ScheduleState::of).collect(),
    };
    let reply = Snapshots { snapshots: all.iter().map(SnapshotEntry::of).collect(), schedules };
    Ok(Outcome::new(reply, table(["PATH", "NAME", "TAKEN", "BY", "HOLDS"], all.iter().map(row))))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct Snapshots {
    snapshots: Vec<SnapshotEntry>,
    schedules: Vec<ScheduleState>,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct SnapshotEntry {
    /// The path under which it was taken.
    path: String,
    name: String,
    number: u32,
    root: String,
    time: String,
    scheduled: bool,
    /// The file data that it is the newest to need. Null while a group does not answer.
    bytes: Option<u64>,
}

impl SnapshotEntry {
    pub fn of(ListedSnapshot { snapshot, path, bytes }: &ListedSnapshot) -> Self {
        Self {
            path: path_text(path),
            name: path_text(snapshot.name.as_bytes()),
            number: snapshot.number.0,
            root: snapshot.root.raw().to_string(),
            time: utc(snapshot.time),
            scheduled: snapshot.is_scheduled,
            bytes: *bytes,
        }
    }
}

fn row(ListedSnapshot { snapshot, path, bytes }: &ListedSnapshot) -> [String; 5] {
    [
        path_text(path),
        path_text(snapshot.name.as_bytes()),
        utc(snapshot.time),
        if snapshot.is_scheduled { "schedule" } else { "operator" }.to_owned(),
        or_dash(bytes.map(human_size)),
    ]
}

fn client(admin: &Admin) -> SnapshotClient {
    SnapshotClient::new(admin.leader().into_route())
}

fn root_at(path: &NsPath) -> SnapshotRoot {
    SnapshotRoot::at(path.to_bytes())
}

fn name_parser() -> ValueParser {
    let parse = |text: OsString| Name::new(text.into_vec()).map_err(|_| NAME_FORM);
    OsStringValueParser::new().try_map(parse).into()
}
