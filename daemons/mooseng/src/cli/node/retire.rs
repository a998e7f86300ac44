//! `mooseng node retire`: removes one chunk server, and so one disk, for good.

use super::chunk_servers::call;
use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::output::print_line;
use clap::{Args, value_parser};
use mooseng_net::proto::drain::RetireChunkServerRequest;

#[derive(Args)]
pub(super) struct RetireOptions {
    /// The chunk server's number. It must be drained, or lost while all data can be read without it
    #[arg(value_parser = value_parser!(u64).range(1..))]
    number: u64,
    /// Remove it in any case. Data that no other server has are lost
    #[arg(long)]
    force: bool,
}

pub(super) async fn run(leader: &mut Leader, options: &RetireOptions) -> Result<(), CliError> {
    let request = RetireChunkServerRequest { server: options.number, force: options.force };
    call(leader, async |client, deadline| client.retire_chunk_server(&request, deadline).await).await?;
    print_line(format_args!("chunk server {} is removed for good; stop it if it still runs", options.number))
}
