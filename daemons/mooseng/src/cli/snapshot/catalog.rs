//! `mooseng snapshot create`, `rm` and `ls`.

use super::{name_parser, root_at, with_client};
use crate::cli::consent::Consent;
use crate::cli::failure::CliError;
use crate::cli::ns::path::NsPath;
use crate::cli::output::{escaped, human_size, or_dash, path_text, print_line, table};
use clap::{ArgMatches, Args};
use mooseng_core::calendar::utc;
use mooseng_core::history::VIEWS_NAME;
use mooseng_core::namespace::Name;
use mooseng_net::history::ListedSnapshot;
use serde_json::{Value, json};

#[derive(Args)]
pub(super) struct SnapshotCreation {
    /// The directory
    path: NsPath,
    /// A name that no other snapshot of this directory has
    #[arg(value_parser = name_parser())]
    name: Name,
}

#[derive(Args)]
pub(super) struct SnapshotRemoval {
    /// The directory, or the path that `snapshot ls` shows
    path: NsPath,
    /// The snapshot, as NAME or NAME@NUMBER
    #[arg(value_parser = name_parser())]
    name: Name,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Args)]
pub(super) struct SnapshotListing {
    /// List only those that were taken of this directory
    path: Option<NsPath>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl SnapshotCreation {
    pub(super) fn run(self, matches: &ArgMatches) -> Result<(), CliError> {
        with_client(matches, async |client| {
            client.create(&root_at(&self.path), &self.name).await?;
            let directory = path_text(&self.path.to_bytes());
            let name = path_text(self.name.as_bytes());
            print_line(escaped(&format!("created {directory}{VIEWS_NAME}/snapshots/{name}")))
        })
    }
}

impl SnapshotRemoval {
    pub(super) fn run(self, matches: &ArgMatches) -> Result<(), CliError> {
        with_client(matches, async |client| {
            let snapshot = client.find_only(&root_at(&self.path), &self.name).await?;
            let subject = format!("the snapshot {} of {}", path_text(self.name.as_bytes()), self.path);
            let effect = format!("This removes {subject}, taken at {}, for good.", utc(snapshot.time));
            self.consent.ask(&effect).await?;
            client.remove_found(&snapshot).await?;
            print_line(escaped(&format!("removed {subject}")))
        })
    }
}

impl SnapshotListing {
    pub(super) fn run(self, matches: &ArgMatches) -> Result<(), CliError> {
        with_client(matches, async |client| {
            let mut all = client.list(self.path.as_ref().map(root_at).as_ref()).await?;
            if self.path.is_none() {
                all.sort_by(|one, other| one.path.cmp(&other.path));
            }
            if self.json {
                return print_line(Value::from_iter(all.iter().map(to_json)));
            }
            table(["PATH", "NAME", "TAKEN", "BY", "HOLDS"], all.iter().map(row))
                .iter()
                .try_for_each(print_line)
        })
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

fn to_json(ListedSnapshot { snapshot, path, bytes }: &ListedSnapshot) -> Value {
    json!({
        "path": path_text(path),
        "name": path_text(snapshot.name.as_bytes()),
        "number": snapshot.number.0,
        "root": snapshot.root.raw(),
        "time": utc(snapshot.time),
        "scheduled": snapshot.is_scheduled,
        "bytes": bytes,
    })
}
