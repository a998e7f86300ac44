//! `mooseng file ls`: lists the paths of files whose data are unreadable, at risk or incomplete.

use crate::cli::client::{ClientSettings, run_client};
use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::output::{path_text, print_bytes, print_line};
use clap::{ArgGroup, Args};
use mooseng_net::proto::admin::{FileFilter, FindFilesRequest};

#[derive(Args)]
#[command(group(ArgGroup::new("filter").required(true)))]
pub(super) struct LsOptions {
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
    #[arg(long, short = '0')]
    null: bool,
}

pub(super) fn run(settings: ClientSettings, options: &LsOptions) -> Result<(), CliError> {
    let (filter, state) = match options {
        LsOptions { unreadable: true, .. } => (FileFilter::Unreadable, "unreadable"),
        LsOptions { incomplete: true, .. } => (FileFilter::Incomplete, "incomplete"),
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
