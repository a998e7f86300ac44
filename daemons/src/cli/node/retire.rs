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
    let reply =
        call(leader, async |client, deadline| client.retire_chunk_server(&request, deadline).await).await?;
    print_line(format_args!("chunk server {} is {}", options.number, outcome(reply.may_return)))
}

fn outcome(may_return: bool) -> &'static str {
    if may_return {
        "removed; keep it stopped, because it registers again if it returns"
    } else {
        "removed for good; stop it if it still runs"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_may_return_is_not_removed_for_good() {
        assert_eq!([true, false].map(|may_return| outcome(may_return).contains("for good")), [false, true]);
    }
}
