//! `mooseng security audit access`: who has access now. It needs no metalogger.

use super::rows::Format;
use crate::cli::failure::Result;
use crate::cli::output::path_text;
use mooseng_admin::actions::{credential, export, session};
use mooseng_admin::context::Surface;
use mooseng_admin::leader::Leader;
use mooseng_core::calendar::utc;
use mooseng_core::identity::{Principal, Role};
use mooseng_core::time::WallTime;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
struct Holder {
    /// The rule and the path of its export.
    export: Option<(String, String)>,
    expires: Option<i64>,
    sessions: u64,
    peers: BTreeSet<String>,
}

pub(super) async fn run(leader: &mut Leader, format: Format) -> Result<()> {
    let identities = credential::all(leader).await?;
    let mut holders = BTreeMap::<String, Holder>::new();
    for one in identities.credentials {
        holders.entry(one.principal).or_default().expires = one.expires;
    }
    for (export, _) in export::list(leader).await?.into_iter().filter(|(_, status)| !status.revoked) {
        let shown = (export.options(), path_text(&export.path));
        holders.entry(export.principal.to_string()).or_default().export = Some(shown);
    }
    for status in session::list(leader, Surface::Text).await? {
        let holder = holders.entry(status.principal).or_default();
        holder.sessions += 1;
        holder.peers.extend(status.peer.rsplit_once(':').map(|(host, _)| host.to_owned()));
    }
    let time = |nanos: Option<i64>| Value::from(nanos.map(|nanos| utc(WallTime(nanos))));
    let mut rows = Vec::new();
    for (principal, holder) in holders {
        let (access, path) = match holder.export {
            Some((rule, path)) => (rule, Some(path)),
            None => (rights(&principal).to_owned(), None),
        };
        let peers = Vec::from_iter(holder.peers).join(" ");
        let expires = time(holder.expires);
        rows.push([
            principal.into(),
            access.into(),
            path.into(),
            expires,
            holder.sessions.into(),
            peers.into(),
        ]);
    }
    for token in &identities.tokens {
        let name = format!("token {}", credential::id(token));
        let access = format!("admits {}", credential::admits(token));
        rows.push([name.into(), access.into(), Value::Null, time(Some(token.expires)), 0.into(), "".into()]);
    }
    format.print(["principal", "access", "path", "expires", "sessions", "peers"], rows)
}

fn rights(principal: &str) -> &'static str {
    match principal.parse::<Principal>().map(|principal| principal.role()) {
        Ok(Role::Operator | Role::Meta) => "everything",
        Ok(Role::Chunk) => "the data that it stores or rewrites",
        Ok(Role::Gateway | Role::Region) => "all shared volumes",
        Ok(Role::Metalogger) => "all metadata",
        Ok(Role::Auditor) => "events and the audit log",
        Ok(Role::Broker) => "certificates for its exports and users",
        Ok(Role::Reader | Role::Console) => "the status",
        Ok(Role::Mount) => "nothing: it has no export",
        Err(_) => "unknown: the session has not described itself yet",
    }
}
