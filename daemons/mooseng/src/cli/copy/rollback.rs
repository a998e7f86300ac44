//! `mooseng snapshot rollback`: makes a directory equal to a snapshot, after it has taken one of the present.

use super::path::LocalPath;
use super::{problem, run_copier};
use crate::cli::client;
use crate::cli::client::run_client;
use crate::cli::failure::Result;
use crate::cli::output::{count, escaped, print_line, surface};
use clap::{ArgMatches, Args};
use mooseng_admin::consent::Consent;
use mooseng_admin::path::NsPath;
use mooseng_core::history::name_at;
use mooseng_core::namespace::Name;
use mooseng_fuse::SystemFiles;
use mooseng_net::history::{SnapshotClient, SnapshotRoot};
use std::path::Path;

/// Make a directory equal to a snapshot again, through a mount
///
/// This first takes a snapshot of the present state. It is not atomic, so stop the programs that use the directory.
#[derive(Args)]
pub(in crate::cli) struct RollbackOptions {
    /// A directory below a mount point
    directory: NsPath,
    /// A snapshot of it, or of a directory above it
    name: String,
    #[command(flatten)]
    consent: Consent,
}

pub(in crate::cli) fn run(matches: &ArgMatches) -> Result<()> {
    let options: RollbackOptions = client::parse(matches)?;
    let argument = matches.get_raw("directory").and_then(|mut values| values.next());
    let argument = Path::new(argument.unwrap_or_default());
    let Some(mount) = options.directory.mount() else {
        return Err(problem(argument, "is in no mount of MooseNG; name a path below a mount point"));
    };
    let path = LocalPath::new(argument)?;
    let snapshot = path.in_snapshot(&options.name)?;
    let is_possible =
        snapshot.status.is_directory() && path.open().is_ok_and(|live| live.status.is_directory());
    if !is_possible {
        return Err(problem(
            argument,
            "is no directory, now or in the snapshot; use `mooseng file clone --snapshot`",
        ));
    }
    let shown = argument.display();
    let saved_root = run_client(client::read_settings(matches)?, async |admin| {
        let effect = format!(
            "This undoes all changes in {shown} since `{}`. Stop the programs that use it.",
            options.name
        );
        options.consent.ask(surface(), &effect).await?;
        mooseng_fuse::sync_mount(&mount.point).map_err(|error| problem(&mount.point, error))?;
        let text =
            String::from_utf8_lossy(&name_at(b"before-rollback", admin.env.clock().wall())).replace('@', "-");
        let name = Name::new(text.clone()).map_err(|refusal| problem(argument, refusal))?;
        let root = SnapshotRoot::at(options.directory.to_bytes());
        let saved = SnapshotClient::new(admin.leader().into_route()).create(&root, &name).await;
        let saved = saved.map_err(|error| problem(argument, format!("nothing was changed: {error}")))?;
        print_line(format_args!("the snapshot {text} keeps the present state until you remove it"))?;
        Ok(saved.root.raw())
    })?;
    let target = path.open()?;
    if target.status.inode != saved_root {
        return Err(problem(argument, "has moved, so nothing was changed; repeat the command"));
    }
    let report = run_copier(&path.0, |copier| SystemFiles::run(copier.roll_back(snapshot, target)))?;
    let copied = count(report.copied, "name");
    let line =
        format!("rolled {shown} back to {}: copied {copied}, removed {}", options.name, report.removed);
    print_line(escaped(&line))
}
