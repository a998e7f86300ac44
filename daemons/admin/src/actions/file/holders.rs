//! `mooseng file holders`: who has a file open, locked or delegated, and who waits.

use crate::action::Outcome;
use crate::context::Admin;
use crate::error::Result;
use crate::holders::{Holdings, Subject};
use crate::path::NsPath;
use clap::Args;

/// Show who has a file or directory open, locked or delegated, and who waits
#[derive(Args)]
pub struct FileHolders {
    /// The file or directory
    path: NsPath,
}

pub(crate) async fn holders(admin: &Admin, options: FileHolders) -> Result<Outcome<Holdings>> {
    let holders =
        Holdings::fetch(admin.leader().route(), Subject::Path(options.path.to_bytes().into())).await?;
    let lines = holders.lines("no client has it open, locked or cached");
    Ok(Outcome::new(holders, lines))
}
