//! `mooseng file holders`: who has a file open, locked or delegated, and who waits.

use crate::cli::client::{ClientSettings, run_client};
use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::ns::path::NsPath;
use crate::cli::output::{path_text, print_line};
use clap::Args;
use mooseng_admin::holders::{Holders, Subject};

#[derive(Args)]
pub(super) struct HoldersOptions {
    path: NsPath,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(settings: ClientSettings, options: &HoldersOptions) -> Result<(), CliError> {
    let path = options.path.names().iter().flat_map(|name| b"/".iter().chain(name.as_bytes()));
    let subject = Subject::Path(path.copied().collect());
    run_client(settings, async |env, settings| {
        let holders = Holders::fetch(Leader::new(&env, settings).route(), subject).await?;
        if options.json {
            return print_line(format_args!("{:#}", holders.to_json(path_text)));
        }
        holders.lines("no client has it open, locked or cached").iter().try_for_each(print_line)
    })
}
