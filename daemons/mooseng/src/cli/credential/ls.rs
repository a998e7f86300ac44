//! Lists the credentials and tokens that are valid. It shows no secret.

use crate::cli::client::with_leader;
use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::node::hosts::call;
use crate::cli::output::{or_dash, print_line, table};
use bytes::Bytes;
use clap::{ArgMatches, Args};
use mooseng_core::time::WallTime;
use mooseng_machine::calendar::utc;
use mooseng_net::hosts::to_hex;
use mooseng_net::proto::hosts::token_grant::Kind;
use mooseng_net::proto::hosts::{ListIdentitiesReply, ListIdentitiesRequest, TokenStatus};
use serde_json::{Value, json};

/// A token's ID is the start of its hash.
const ID_BYTES: usize = 8;

pub(super) async fn run(leader: &mut Leader, as_json: bool) -> Result<(), CliError> {
    let all = all(leader).await?;
    if as_json {
        return print_line(format_args!("{:#}", json!({ "credentials": to_json(&all)["credentials"] })));
    }
    print_line(to_text(&all).0)
}

/// List the tokens that can still be used
#[derive(Args)]
pub(in crate::cli) struct TokenLs {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(in crate::cli) fn tokens(matches: &ArgMatches) -> Result<(), CliError> {
    with_leader(matches, async |leader, TokenLs { json }| {
        let all = page(leader, String::new()).await?;
        if json {
            return print_line(format_args!("{:#}", json!({ "tokens": to_json(&all)["tokens"] })));
        }
        print_line(to_text(&all).1)
    })
}

pub(in crate::cli) async fn all(leader: &mut Leader) -> Result<ListIdentitiesReply, CliError> {
    let mut all = page(leader, String::new()).await?;
    while let Some(last) = all.credentials.last() {
        let more = page(leader, last.principal.clone()).await?.credentials;
        if more.is_empty() {
            break;
        }
        all.credentials.extend(more);
    }
    Ok(all)
}

/// The hash of the token with this ID.
pub(in crate::cli) async fn find_token(leader: &mut Leader, id: [u8; ID_BYTES]) -> Result<Bytes, CliError> {
    let mut hashes = page(leader, String::new()).await?.tokens.into_iter().map(|token| token.hash);
    let unknown = "token: no valid one has this ID; `mooseng token ls` lists them";
    hashes.find(|hash| hash.starts_with(&id)).ok_or_else(|| CliError::Other(unknown.to_owned()))
}

async fn page(leader: &mut Leader, after: String) -> Result<ListIdentitiesReply, CliError> {
    let request = ListIdentitiesRequest { after };
    call(leader, async |client, deadline| client.list_identities(&request, deadline).await).await
}

/// The table of the credentials, and that of the tokens.
fn to_text(all: &ListIdentitiesReply) -> (String, String) {
    let credentials = all.credentials.iter().map(|one| {
        let expires = or_dash(one.expires.map(time));
        let may =
            if one.may.is_empty() { String::new() } else { format!(" (may give {})", one.may.join(",")) };
        [
            format!("{}{may}", one.principal),
            or_dash(present(&one.host)),
            expires,
            or_dash(present(&one.export)),
        ]
    });
    let tokens =
        all.tokens.iter().map(|one| [id(one), one.uses_left.to_string(), time(one.expires), admits(one)]);
    let credentials = table(["CREDENTIAL", "HOST", "EXPIRES", "EXPORT"], credentials).join("\n");
    let tokens = table(["TOKEN", "USES", "EXPIRES", "ADMITS"], tokens).join("\n");
    (credentials, tokens)
}

fn to_json(all: &ListIdentitiesReply) -> Value {
    let credentials = all.credentials.iter().map(|one| {
        json!({
            "principal": one.principal,
            "host": present(&one.host),
            "expires": one.expires.map(time),
            "export": present(&one.export),
            "may": one.may,
        })
    });
    let tokens = all.tokens.iter().map(|one| {
        json!({ "id": id(one), "uses_left": one.uses_left, "expires": time(one.expires), "admits": admits(one) })
    });
    json!({ "credentials": credentials.collect::<Value>(), "tokens": tokens.collect::<Value>() })
}

pub(in crate::cli) fn id(token: &TokenStatus) -> String {
    to_hex(token.hash.get(..ID_BYTES).unwrap_or_default())
}

pub(in crate::cli) fn admits(token: &TokenStatus) -> String {
    match token.grant.as_ref().and_then(|grant| grant.kind.as_ref()) {
        Some(Kind::Hosts(true)) => "hosts, with metadata".to_owned(),
        Some(Kind::Hosts(false)) => "hosts, chunks only".to_owned(),
        Some(Kind::Replacement(host)) => format!("a replacement of host {host}"),
        Some(Kind::Readmission(host)) => format!("host {host} again"),
        Some(Kind::Client(principal)) => principal.clone(),
        Some(Kind::SignIn(user)) => format!("a sign-in of {user}"),
        Some(Kind::Brokered(grant)) => format!("{} through {}", grant.user, grant.broker),
        None => "unknown".to_owned(),
    }
}

fn time(nanoseconds: i64) -> String {
    utc(WallTime(nanoseconds))
}

fn present(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}
