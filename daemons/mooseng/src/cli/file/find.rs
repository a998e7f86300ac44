//! `mooseng file find`: lists the paths behind an ID, or those of files whose data are unreadable, at risk or incomplete.

use super::which::{self, Id};
use crate::cli::client::{parse_subcommand, run_client};
use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::output::{path_text, print_bytes, print_line};
use clap::{ArgGroup, ArgMatches, Args};
use mooseng_net::proto::admin::{FileFilter, FindFilesRequest};

/// Find the paths behind an ID from a log, or those of files whose data are in danger
#[derive(Args)]
#[command(group(ArgGroup::new("filter").required(true)))]
pub(in crate::cli) struct FindOptions {
    /// An inode number, a slice, a part, or the name of a file in a chunk server's `parts` or a mount's disk cache
    #[arg(value_parser = Id::parse, group = "filter")]
    id: Option<Id>,
    /// List files with data that cannot be read now
    #[arg(long, group = "filter")]
    unreadable: bool,
    /// List files with data that have lost their redundancy, or depend on one host or rack
    #[arg(long, group = "filter")]
    at_risk: bool,
    /// List files with data that lack any part. These hold up restarts with permission
    #[arg(long, group = "filter")]
    incomplete: bool,
    /// Print paths unescaped, and end each with a null byte, for `xargs -0`
    #[arg(long, short = '0', conflicts_with = "id")]
    null: bool,
    /// Print JSON
    #[arg(long, requires = "id")]
    json: bool,
}

pub(in crate::cli) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, options) = parse_subcommand::<FindOptions>(matches)?;
    if let Some(id) = options.id {
        return which::run(settings, id, options.json);
    }
    let (filter, state) = match options {
        FindOptions { unreadable: true, .. } => (FileFilter::Unreadable, "unreadable"),
        FindOptions { incomplete: true, .. } => (FileFilter::Incomplete, "incomplete"),
        _ => (FileFilter::AtRisk, "at risk"),
    };
    run_client(settings, async |env, settings| {
        let (mut leader, mut skipped) = (Leader::new(&env, settings), 0_u64);
        let mut request = FindFilesRequest { filter: filter as i32, ..Default::default() };
        let mut is_empty = true;
        loop {
            let reply =
                leader.call(async |admin, deadline| admin.find_files(&request, deadline).await).await?;
            is_empty &= reply.paths.is_empty();
            for path in reply.paths {
                match options.null {
                    true => print_bytes(&[&path[..], b"\0"].concat())?,
                    false => print_line(path_text(&path))?,
                }
            }
            (skipped, request.from) = (skipped.saturating_add(reply.skipped), reply.next);
            if request.from.is_none() {
                break;
            }
        }
        if skipped > 0 {
            let why =
                format!("the list is incomplete; directories whose paths are too long to search: {skipped}");
            return Err(CliError::Other(why));
        }
        if is_empty {
            mooseng_machine::stderr::log(format_args!("no file is {state}"));
        }
        Ok(())
    })
}
