//! `mooseng file holders`: who has a file open, locked or delegated, and who waits.

use crate::cli::client::{ClientSettings, parse, run_client};
use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::ns::mounted;
use crate::cli::ns::path::NsPath;
use crate::cli::output::print_line;
use clap::{ArgMatches, Args};
use mooseng_admin::holders::{Holders, Subject, find_inode};

/// Show who has a file or directory open, locked or delegated, and who waits
#[derive(Args)]
pub(in crate::cli) struct HoldersOptions {
    /// The file or directory
    path: NsPath,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(in crate::cli) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let options: HoldersOptions = parse(matches)?;
    run_client(ClientSettings::read_unchecked(matches)?, async |env, settings| {
        let mut leader = Leader::new(&env, settings);
        // A session would recall the holder that the user looks for.
        mounted::check(&options.path, async |path| Ok(find_inode(leader.route(), path.to_bytes()).await?))
            .await?;
        let holders = Holders::fetch(leader.route(), Subject::Path(options.path.to_bytes().into())).await?;
        if options.json {
            return print_line(format_args!("{:#}", holders.to_json()));
        }
        holders.lines("no client has it open, locked or cached").iter().try_for_each(print_line)
    })
}
