//! `mooseng export`: grants, lists and revokes exports.

use crate::action::{Done, Outcome, done};
use crate::actions::token::{TOKEN_LIFETIME, invite, token_request};
use crate::call;
use crate::consent::Consent;
use crate::context::Admin;
use crate::error::{AdminError, Result};
use crate::leader::Leader;
use crate::path::NsPath;
use crate::words::table;
use bytes::Bytes;
use clap::Args;
use mooseng_client::ClientError;
use mooseng_core::class::Classes;
use mooseng_core::export::{ANONYMOUS_ID, Export, ExportRule, Operation, Operations, Squash};
use mooseng_core::identity::{Principal, Role};
use mooseng_core::namespace::path_text;
use mooseng_fs::broker::BrokeredExport;
use mooseng_meta_state::hosts::Grant;
use mooseng_net::proto::exports::{
    self as wire, ExportStatus, ExportsClient, GrantExportRequest, ListExportsRequest, RevokeExportRequest,
};
use serde::Serialize;
use std::time::Duration;
use utoipa::ToSchema;

const REVOKE_PAUSE: Duration = Duration::from_millis(100);

/// Export a directory to one client, and print the token with which it mounts
#[derive(Args)]
pub struct ExportCreate {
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
}

pub(crate) async fn create(admin: &Admin, command: ExportCreate) -> Result<Outcome<NewExport>> {
    let ExportCreate { name, path, options, broker } = command;
    Principal::new(Role::Mount, &name).map_err(|error| AdminError::Usage(error.0))?;
    let (rule, classes) = parse_options(&options).map_err(AdminError::Usage)?;
    let names: Vec<&[u8]> = path.names().iter().map(|name| name.as_bytes()).collect();
    let path = Bytes::from([b"/", &names.join(&b'/')[..]].concat());
    let broker = broker.map(|broker| broker.to_string()).unwrap_or_default();
    let request = GrantExportRequest { name, path, rule: Some((&rule).into()), broker, classes };
    let reply = call!(admin.leader(), ExportsClient::grant_export, request)?;
    let export = export_of(reply.export)?;
    let name = export.name().to_owned();
    if let Some(broker) = &export.broker {
        let line =
            format!("{broker} admits the clients of {name}; `mooseng export keys {name}` prints its S3 keys");
        return Ok(Outcome::line(NewExport { name, token: None, command: None }, line));
    }
    let request = token_request(&Grant::Client(export.principal.clone()), 1, TOKEN_LIFETIME);
    let invited = invite(admin, "on the client", &request, "mount --background - /mnt").await;
    let Outcome { reply, lines, .. } = invited.map_err(|error| {
        AdminError::Other(format!("{} has the export, but no token: {error}", export.principal))
    })?;
    Ok(Outcome::new(NewExport { name, token: Some(reply.token), command: Some(reply.command) }, lines))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct NewExport {
    name: String,
    /// A secret. Null with a broker.
    token: Option<String>,
    command: Option<String>,
}

/// Print the S3 keys of an export that has a broker, for a shell
#[derive(Args)]
pub struct ExportKeys {
    /// The name that `export ls` shows
    name: String,
}

pub(crate) async fn keys(admin: &Admin, options: ExportKeys) -> Result<Outcome<S3Keys>> {
    let export = key(&mut admin.leader(), &options.name).await?;
    let keys =
        S3Keys { access_key: export.access_key().to_string(), secret_key: export.secret_key().to_string() };
    let lines = vec![
        format!("export AWS_ACCESS_KEY_ID={}", keys.access_key),
        format!("export AWS_SECRET_ACCESS_KEY={}", keys.secret_key),
    ];
    Ok(Outcome::new(keys, lines))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct S3Keys {
    access_key: String,
    secret_key: String,
}

/// List the exports
#[derive(Args)]
pub struct ExportLs {}

pub(crate) async fn ls(admin: &Admin, _: ExportLs) -> Result<Outcome<Exports>> {
    let mut all = list(&mut admin.leader()).await?;
    all.retain(|(_, status)| !status.revoked);
    Ok(Outcome::new(Exports { exports: all.iter().map(ListedExport::of).collect() }, lines(&all)))
}

/// End an export and its sessions. The client's credential is useless from then on
#[derive(Args)]
pub struct ExportRm {
    /// The name that `export ls` shows
    name: String,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn rm(admin: &Admin, ExportRm { name, consent }: ExportRm) -> Result<Outcome<Done>> {
    let leader = &mut admin.leader();
    let mut all = list(leader).await?;
    all.retain(|(export, _)| export.name() == name);
    if all.is_empty() {
        return Err(AdminError::NotFound(format!("{name} has no export; see `mooseng export ls`")));
    }
    let effect =
        format!("The mounts of {name} end, and lose what they have not synced. It will need a new token.");
    consent.ask_on_terminal(admin.surface, &effect).await?;
    // This names the principal, so that a repeated request cannot hit a new export.
    for (export, _) in all {
        let request = RevokeExportRequest { principal: export.principal.to_string() };
        while call!(leader, ExportsClient::revoke_export, request)?.sessions > 0 {
            tokio::time::sleep(REVOKE_PAUSE).await;
        }
    }
    done(format_args!("{name} is revoked, and its sessions have ended"))
}

fn export_of(export: Option<wire::Export>) -> Result<Export> {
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

/// An export with its secret.
pub async fn key(leader: &mut Leader, name: &str) -> Result<BrokeredExport> {
    let mut request = ListExportsRequest::default();
    loop {
        let page = call!(leader, ExportsClient::list_secrets, request)?.exports;
        if page.is_empty() {
            return Err(AdminError::Other(format!(
                "{name} has no export with a broker; see `mooseng export ls`, and --broker of `mooseng export create`"
            )));
        }
        for listed in page {
            let found = BrokeredExport::try_from(listed)
                .map_err(|error| AdminError::Other(format!("malformed reply: {error}")))?;
            if found.export.name() == name {
                return Ok(found);
            }
            request.after = found.export.principal.to_string();
        }
    }
}

pub async fn list(leader: &mut Leader) -> Result<Vec<(Export, ExportStatus)>> {
    let mut all = Vec::<(Export, ExportStatus)>::new();
    loop {
        let after = all.last().map(|(last, _)| last.principal.to_string()).unwrap_or_default();
        let page = call!(leader, ExportsClient::list_exports, ListExportsRequest { after })?;
        if page.exports.is_empty() {
            return Ok(all);
        }
        for mut status in page.exports {
            all.push((export_of(status.export.take())?, status));
        }
    }
}

fn lines(exports: &[(Export, ExportStatus)]) -> Vec<String> {
    let rows = exports.iter().map(|(export, status)| {
        let path = format!("{}{}", path_text(&export.path), if status.removed { " (removed)" } else { "" });
        [export.name().to_owned(), export.options(), status.sessions.to_string(), path]
    });
    table(["NAME", "OPTIONS", "SESSIONS", "PATH"], rows)
}

#[derive(Clone, Serialize, ToSchema)]
pub struct Exports {
    exports: Vec<ListedExport>,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct ListedExport {
    name: String,
    principal: String,
    path: String,
    /// The directory no longer exists.
    removed: bool,
    /// As `mooseng export create` takes them.
    options: String,
    writable: bool,
    history: bool,
    audit: bool,
    quotas: bool,
    classes: Vec<String>,
    broker: Option<String>,
    squash: &'static str,
    uid: u32,
    gid: u32,
    deny: Vec<String>,
    sessions: u64,
}

impl ListedExport {
    pub fn of((export, status): &(Export, ExportStatus)) -> Self {
        Self {
            name: export.name().to_owned(),
            principal: export.principal.to_string(),
            path: path_text(&export.path),
            removed: status.removed,
            options: export.options(),
            writable: export.rule.writable,
            history: export.rule.history,
            audit: export.rule.audit,
            quotas: export.rule.quotas,
            classes: export.classes.clone(),
            broker: export.broker.as_ref().map(|broker| broker.name().to_owned()),
            squash: export.rule.squash.as_str(),
            uid: export.rule.uid,
            gid: export.rule.gid,
            deny: export.rule.denied.iter().map(Operation::name).collect(),
            sessions: status.sessions,
        }
    }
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
