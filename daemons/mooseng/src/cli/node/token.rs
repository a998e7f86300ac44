//! `mooseng node token`: creates a join token, or revokes one.

use super::hosts::{call, find, invitation, parse_lifetime};
use crate::cli::credential::ls::find_token;
use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::output::print_line;
use crate::cli::redeem::parse_token;
use clap::Args;
use mooseng_core::id::ServerId;
use mooseng_meta_state::hosts::Grant;
use mooseng_net::hosts::from_hex;
use mooseng_net::proto::hosts::{RevokeIdentityRequest, revoke_identity_request};
use std::time::Duration;

pub(super) const JOIN: &str = "mooseng node join";

#[derive(Args)]
pub(super) struct TokenOptions {
    /// How many hosts may join with it
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    uses: u32,
    /// For how long it is valid
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_lifetime)]
    lifetime: Duration,
    /// The hosts run no metadata server, and do not get the master key
    #[arg(long)]
    chunks_only: bool,
    /// Each host runs a metadata server, even if the cluster has enough voters; this adds memory for metadata
    #[arg(long, conflicts_with_all = ["chunks_only", "node", "revoke"])]
    with_metadata: bool,
    /// Admit this host again, after its certificates have expired or were lost
    #[arg(long = "for", value_name = "NODE", conflicts_with_all = ["uses", "chunks_only"])]
    node: Option<String>,
    /// End this token instead, of any kind; its ID from `mooseng credential ls` is enough
    #[arg(long, value_name = "TOKEN", conflicts_with_all = ["uses", "lifetime", "chunks_only", "node"])]
    revoke: Option<String>,
}

pub(super) async fn run(leader: &mut Leader, options: &TokenOptions) -> Result<(), CliError> {
    if let Some(token) = &options.revoke {
        let hash = match from_hex(token) {
            Some(id) => find_token(leader, id).await?,
            None => parse_token(token)?.secret.hash().to_vec().into(),
        };
        let request = RevokeIdentityRequest {
            force: false,
            subject: Some(revoke_identity_request::Subject::TokenHash(hash)),
        };
        call(leader, async |client, deadline| client.revoke_identity(&request, deadline).await).await?;
        return print_line("the token is no longer valid; `mooseng node ls` shows which hosts have joined");
    }
    let (grant, place) = match &options.node {
        Some(node) => {
            let host = find(leader, node).await?;
            (Grant::Readmission(ServerId(host.number)), host.name)
        }
        None => {
            let place = if options.uses == 1 { "the new host" } else { "each new host" };
            let grant = if options.with_metadata {
                Grant::MetadataHosts
            } else {
                Grant::Hosts { metadata: !options.chunks_only }
            };
            (grant, place.to_owned())
        }
    };
    print_line(format_args!(
        "on {place}, {}",
        invitation(leader, &grant, (options.uses, options.lifetime), JOIN).await?
    ))
}
