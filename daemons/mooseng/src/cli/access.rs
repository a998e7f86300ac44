//! `mooseng export`: grants, lists and revokes exports.

use super::client::{parse_subcommand, run_client, with_subcommands};
use super::consent::Consent;
use super::failure::CliError;
use super::leader::Leader;
use super::ns::path::NsPath;
use super::output::{path_text, print_line, table};
use bytes::Bytes;
use clap::{ArgMatches, Command, Subcommand};
use mooseng_client::ClientError;
use mooseng_core::class::Classes;
use mooseng_core::export::{ANONYMOUS_ID, Export, ExportRule, Operation, Operations, Squash};
use mooseng_core::identity::{Principal, Role};
use mooseng_fs::broker::BrokeredExport;
use mooseng_net::hosts::command_with_token;
use mooseng_net::proto::admin::AdminClient;
use mooseng_net::proto::exports::{
    self as wire, ExportStatus, ExportsClient, GrantExportRequest, ListExportsRequest, RevokeExportRequest,
};
use mooseng_net::proto::hosts::token_grant::Kind;
use mooseng_net::proto::hosts::{CreateTokenRequest, HostsClient, TokenGrant};
use serde_json::{Value, json};
use std::time::Duration;

const TOKEN_HOURS: u64 = 24;
const REVOKE_PAUSE: Duration = Duration::from_millis(100);

#[derive(Subcommand)]
enum AccessCommand {
    /// Export a directory to one client, and print the token with which it mounts
    Create {
        /// A name for the client, such as its host name
        name: String,
        /// A directory of the cluster
        path: NsPath,
        /// ro (the default) or rw; squash=root (the default), all or none; uid=NUMBER and gid=NUMBER for squashed
        /// users; history, for the trash and snapshots; audit, to log opens; quotas, to set quotas below the
        /// directory; classes=CLASSES that it may choose, such as classes=copies=3:archive;
        /// deny=OPERATIONS, such as deny=unlink:rmdir
        options: Vec<String>,
        /// Print no token, and let this broker admit the clients, such as an S3 server
        #[arg(long, value_name = "NAME", value_parser = parse_broker)]
        broker: Option<Principal>,
    },
    /// Print the S3 keys of an export that has a broker, for a shell
    Keys {
        /// The name that `export ls` shows
        name: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// List the exports
    Ls {
        /// Print JSON, with more details
        #[arg(long)]
        json: bool,
    },
    /// End an export and its sessions. The client's credential is useless from then on
    Rm {
        /// The name that `export ls` shows
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
}

pub(super) fn command() -> Command {
    with_subcommands::<AccessCommand>("export", "Give a client access to one directory, or end that")
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, subcommand) = parse_subcommand(matches)?;
    run_client(settings, async |env, settings| {
        let mut leader = Leader::new(&env, settings);
        match subcommand {
            AccessCommand::Create { name, path, options, broker } => {
                let export = grant(&mut leader, name, &path, &options, broker).await?;
                match &export.broker {
                    Some(broker) => print_line(format_args!(
                        "{broker} admits the clients of {0}; `mooseng export keys {0}` prints its S3 keys",
                        export.name()
                    )),
                    None => print_token(&mut leader, &export).await,
                }
            }
            AccessCommand::Keys { name, json } => print_key(&key(&mut leader, &name).await?, json),
            AccessCommand::Ls { json } => {
                let mut exports = list(&mut leader).await?;
                exports.retain(|(_, status)| !status.revoked);
                if json {
                    return print_line(format_args!(
                        "{:#}",
                        exports.iter().map(export_json).collect::<Value>()
                    ));
                }
                lines(&exports).iter().try_for_each(print_line)
            }
            AccessCommand::Rm { name, consent } => revoke(&mut leader, &name, consent).await,
        }
    })
}

fn exports(admin: &AdminClient) -> ExportsClient {
    ExportsClient::new(admin.channel().clone())
}

fn export_of(export: Option<wire::Export>) -> Result<Export, CliError> {
    let export = export.and_then(|export| export.try_into().ok());
    Ok(export.ok_or(ClientError::Refused { what: "malformed reply: export".to_owned() })?)
}

fn parse_broker(text: &str) -> Result<Principal, String> {
    Principal::new(Role::Broker, text.strip_prefix("broker/").unwrap_or(text)).map_err(|error| error.0)
}

/// Reads options that are separated by spaces or commas. Returns the rule and the classes.
fn parse_options(options: &[String]) -> Result<(ExportRule, Vec<String>), String> {
    let mut rule = ExportRule::default();
    let mut classes = Vec::new();
    // A class may have a comma, so their list ends only with its word.
    let lists = options.iter().flat_map(|options| match options.split_once("classes=") {
        Some((before, list)) => {
            classes.extend(list.split(':').map(Classes::canonical));
            before.split_terminator(',')
        }
        None => options.split_terminator(','),
    });
    for option in lists {
        let id = |text: &str| text.parse().map_err(|_| format!("{option}: use a number, such as 1000"));
        match option.split_once('=') {
            None if option == "ro" || option == "rw" => rule.writable = option == "rw",
            None if option == "history" => rule.history = true,
            None if option == "audit" => rule.audit = true,
            None if option == "quotas" => rule.quotas = true,
            Some(("squash", text)) => {
                let squash = Squash::ALL.into_iter().find(|squash| squash.as_str() == text);
                rule.squash =
                    squash.ok_or(format!("{option}: use squash=root, squash=all or squash=none"))?;
            }
            Some(("uid", text)) => rule.uid = id(text)?,
            Some(("gid", text)) => rule.gid = id(text)?,
            Some(("deny", text)) => {
                rule.denied = rule.denied.iter().chain(parse_operations(text)?.iter()).collect()
            }
            _ => {
                return Err(format!(
                    "{option}: unknown option; use ro, rw, history, audit, quotas, squash=, uid=, gid=, classes=A:B or deny=A:B (with colons)"
                ));
            }
        }
    }
    if rule.squash == Squash::None && (rule.uid, rule.gid) != (ANONYMOUS_ID, ANONYMOUS_ID) {
        return Err("uid, gid: squash=none replaces no IDs; use squash=root or squash=all".to_owned());
    }
    if rule.quotas && (!rule.writable || rule.squashes()) {
        return Err("quotas: only root sets a quota; add rw and squash=none".to_owned());
    }
    let classes =
        classes.into_iter().collect::<Result<Vec<_>, _>>().map_err(|why| format!("classes: {why}"))?;
    if !classes.is_empty() && !rule.writable {
        return Err("classes: a read-only export chooses none; add rw".to_owned());
    }
    Ok((rule, classes))
}

/// Reads names that are separated by colons.
fn parse_operations(text: &str) -> Result<Operations, String> {
    let parse = |name| {
        Operation::ALL.into_iter().find(|operation| operation.name() == name).ok_or_else(|| {
            format!("deny: unknown operation {name:?}; use some of {}", Operations::from_iter(Operation::ALL))
        })
    };
    text.split(':').map(parse).collect()
}

async fn grant(
    leader: &mut Leader,
    name: String,
    path: &NsPath,
    options: &[String],
    broker: Option<Principal>,
) -> Result<Export, CliError> {
    let (rule, classes) = parse_options(options).map_err(CliError::Usage)?;
    let names: Vec<&[u8]> = path.names().iter().map(|name| name.as_bytes()).collect();
    let path = Bytes::from([b"/", &names.join(&b'/')[..]].concat());
    let broker = broker.map(|broker| broker.to_string()).unwrap_or_default();
    let request = GrantExportRequest { name, path, rule: Some(rule.into()), broker, classes };
    let reply =
        leader.call(async |admin, deadline| exports(&admin).grant_export(&request, deadline).await).await?;
    export_of(reply.export)
}

async fn print_token(leader: &mut Leader, export: &Export) -> Result<(), CliError> {
    let grant = Some(TokenGrant { kind: Some(Kind::Client(export.principal.to_string())) });
    let request =
        CreateTokenRequest { grant, uses: 1, lifetime_ms: TOKEN_HOURS * 3_600_000, may: Vec::new() };
    let create = async |admin: AdminClient, deadline| {
        HostsClient::new(admin.channel().clone()).create_token(&request, deadline).await
    };
    let token = leader
        .call(create)
        .await
        .map_err(|error| {
            CliError::Other(format!("{} has the export, but no token: {error}", export.principal))
        })?
        .token;
    let command = command_with_token(token, "mount --background - /mnt");
    print_line(format_args!("on the client, within {TOKEN_HOURS} hours: {command}"))
}

/// An export with its secret.
pub(super) async fn key(leader: &mut Leader, name: &str) -> Result<BrokeredExport, CliError> {
    let mut request = ListExportsRequest::default();
    loop {
        let list =
            async |admin: AdminClient, deadline| exports(&admin).list_secrets(&request, deadline).await;
        let page = leader.call(list).await?.exports;
        if page.is_empty() {
            return Err(CliError::Other(format!(
                "{name} has no export with a broker; see `mooseng export ls`, and --broker of `mooseng export create`"
            )));
        }
        for listed in page {
            let found = BrokeredExport::try_from(listed)
                .map_err(|error| CliError::Other(format!("malformed reply: {error}")))?;
            if found.export.name() == name {
                return Ok(found);
            }
            request.after = found.export.principal.to_string();
        }
    }
}

fn print_key(export: &BrokeredExport, as_json: bool) -> Result<(), CliError> {
    if as_json {
        let keys = json!({ "access_key": export.access_key(), "secret_key": export.secret_key() });
        return print_line(format_args!("{keys:#}"));
    }
    print_line(format_args!("export AWS_ACCESS_KEY_ID={}", export.access_key()))?;
    print_line(format_args!("export AWS_SECRET_ACCESS_KEY={}", export.secret_key()))
}

pub(super) async fn list(leader: &mut Leader) -> Result<Vec<(Export, ExportStatus)>, CliError> {
    let mut all = Vec::<(Export, ExportStatus)>::new();
    loop {
        let after = all.last().map(|(last, _)| last.principal.to_string()).unwrap_or_default();
        let request = ListExportsRequest { after };
        let page = leader
            .call(async |admin, deadline| exports(&admin).list_exports(&request, deadline).await)
            .await?;
        if page.exports.is_empty() {
            return Ok(all);
        }
        for mut status in page.exports {
            all.push((export_of(status.export.take())?, status));
        }
    }
}

/// Waits until the sessions have ended. It names the principal, so that a repeated request cannot hit a new grant.
async fn revoke(leader: &mut Leader, name: &str, consent: Consent) -> Result<(), CliError> {
    let mut all = list(leader).await?;
    all.retain(|(export, _)| export.name() == name);
    if all.is_empty() {
        return Err(CliError::Other(format!("{name} has no export; see `mooseng export ls`")));
    }
    let effect =
        format!("The mounts of {name} end, and lose what they have not synced. It will need a new token.");
    consent.ask_on_terminal(&effect).await?;
    for (export, _) in all {
        let request = RevokeExportRequest { principal: export.principal.to_string() };
        let revoke =
            async |admin: AdminClient, deadline| exports(&admin).revoke_export(&request, deadline).await;
        while leader.call(&revoke).await?.sessions > 0 {
            tokio::time::sleep(REVOKE_PAUSE).await;
        }
    }
    print_line(format_args!("{name} is revoked, and its sessions have ended"))
}

fn lines(exports: &[(Export, ExportStatus)]) -> Vec<String> {
    let rows = exports.iter().map(|(export, status)| {
        let path = format!("{}{}", path_text(&export.path), if status.removed { " (removed)" } else { "" });
        [export.name().to_owned(), export.options(), status.sessions.to_string(), path]
    });
    table(["NAME", "OPTIONS", "SESSIONS", "PATH"], rows)
}

fn export_json((export, status): &(Export, ExportStatus)) -> Value {
    json!({
        "name": export.name(),
        "principal": export.principal.to_string(),
        "path": path_text(&export.path),
        "removed": status.removed,
        "writable": export.rule.writable,
        "history": export.rule.history,
        "audit": export.rule.audit,
        "quotas": export.rule.quotas,
        "classes": export.classes,
        "broker": export.broker.as_ref().map(Principal::name),
        "squash": export.rule.squash.as_str(),
        "uid": export.rule.uid,
        "gid": export.rule.gid,
        "deny": export.rule.denied.iter().map(Operation::name).collect::<Vec<_>>(),
        "sessions": status.sessions,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_read_as_they_are_printed() {
        let parse_all =
            |text: &str| parse_options(&text.split_whitespace().map(str::to_owned).collect::<Vec<_>>());
        let parse = |text: &str| parse_all(text).map(|(rule, _)| rule);
        assert_eq!(parse_all("rw,classes=copies=3:archive").unwrap().1, ["copies=3", "archive"]);
        assert_eq!(parse("").unwrap().to_string(), "ro squash=root");
        assert_eq!(parse("rw,squash=all uid=7 gid=8").unwrap().to_string(), "rw squash=all uid=7 gid=8");
        let denying = parse("squash=none deny=rmdir:unlink,deny=read").unwrap();
        assert_eq!(denying.to_string(), "ro squash=none deny=unlink:rmdir:read");
        assert_eq!(parse("quotas rw squash=none").unwrap().to_string(), "rw squash=none quotas");
        for bad in [
            "rw quotas",
            "classes=archive",
            "rw classes=Archive",
            "deny=",
            "deny=rm",
            "deny=unlink,rmdir",
            "rwx",
            "squash=some",
            "uid=anna",
            "gid=-1",
            "squash=none uid=7",
        ] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
