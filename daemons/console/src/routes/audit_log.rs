//! The metaloggers, and the search in their audit log. The search runs with the user's certificate.

use super::Routes;
use crate::error::{ConsoleError, Result};
use crate::sign_in::User;
use crate::tree::{path_bytes, path_text};
use axum::Json;
use axum::extract::Query;
use mooseng_admin::metaloggers::{self, MetaloggerState, current};
use mooseng_admin::timestamp::Timestamp;
use mooseng_core::env::Address;
use mooseng_net::proto::audit::{AuditClient, SearchAuditRequest};
use mooseng_net::rpc::{CallError, Channel, ChannelConfig, Code};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::time::Duration;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

const LINES: u8 = 50;
/// A search begins no further call after this time.
const SEARCH_MAX: Duration = Duration::from_secs(3);
const CALL_MAX: Duration = Duration::from_secs(10);

type Line = Map<String, Value>;

pub(super) fn list_routes() -> Routes {
    Routes::default().routes(routes!(list_metaloggers))
}

pub(super) fn search_routes() -> Routes {
    Routes::default().routes(routes!(search_audit_log))
}

list!(Metaloggers, metaloggers: MetaloggerState);

/// The metaloggers with their lag, gaps and named cursors, as in `mooseng status --json`.
#[utoipa::path(get, path = "/metaloggers", responses((status = 200, body = Metaloggers)))]
async fn list_metaloggers(user: User) -> Json<Metaloggers> {
    let view = user.console.cluster.recent(user.console.now_ms()).await;
    Json(Metaloggers { metaloggers: metaloggers::states(&view.report) })
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct AuditFilter {
    /// This path, or one below it.
    #[param(example = "/")]
    path: Option<String>,
    uid: Option<u32>,
    /// A principal or its beginning, such as `mount/laptop`.
    principal: Option<String>,
    /// Values of `op`, with commas between them.
    #[param(example = "remove,refused")]
    operations: Option<String>,
    since: Option<Timestamp>,
    /// Excluded.
    until: Option<Timestamp>,
    /// By default, the first that answers.
    metalogger: Option<String>,
    /// The `next` of the last page. It needs that page's `metalogger`.
    after: Option<String>,
    /// 50 by default.
    limit: Option<u8>,
}

#[derive(Serialize, ToSchema)]
struct AuditPage {
    metalogger: String,
    /// Newest first. A backslash, and each byte that is not printable UTF-8, is written as `\xNN`.
    #[schema(value_type = Vec<Object>)]
    items: Vec<Line>,
    /// Null once the search is complete. Until then, a page may be empty.
    next: Option<String>,
}

/// Searches the audit log for a few seconds. It needs an operator or an auditor.
#[utoipa::path(get, path = "/security/audit/search", params(AuditFilter), responses((status = 200, body = AuditPage)))]
async fn search_audit_log(user: User, Query(filter): Query<AuditFilter>) -> Result<Json<AuditPage>> {
    if filter.after.is_some() && filter.metalogger.is_none() {
        return Err(ConsoleError::Invalid("after: also name the metalogger of the last page".to_owned()));
    }
    let nanoseconds = |time: Option<Timestamp>| time.map_or(0, |time| time.0 * 1_000_000);
    let request = SearchAuditRequest {
        path: filter.path.as_deref().map(path_bytes).transpose()?.unwrap_or_default().into(),
        uid: filter.uid,
        principal: filter.principal.unwrap_or_default(),
        operations: filter.operations.iter().flat_map(|all| all.split(',')).map(str::to_owned).collect(),
        since: nanoseconds(filter.since),
        until: nanoseconds(filter.until),
        after: filter.after.unwrap_or_default(),
        lines_max: filter.limit.unwrap_or(LINES).max(1).into(),
        newest_first: true,
    };
    let view = user.console.cluster.recent(user.console.now_ms()).await;
    let mut failure = ConsoleError::NotFound(match &filter.metalogger {
        Some(name) => format!("metalogger: {name} does not run, or has no feed; choose another"),
        None => {
            "the audit log needs a metalogger with a feed, and none runs; start `mooseng server metalogger`"
                .into()
        }
    });
    for status in &view.report.metaloggers {
        let name = &status.name;
        let Some(own) = current(status) else { continue };
        if own.address.is_empty() || filter.metalogger.as_ref().is_some_and(|wanted| wanted != name) {
            continue;
        }
        match search(&user, name, Address::new(own.address.as_str()), request.clone()).await {
            Ok(page) => return Ok(Json(page)),
            Err(CallError::Status(status)) if status.code == Code::Denied => {
                return Err(ConsoleError::Denied(status.message));
            }
            Err(CallError::Status(status)) if status.code == Code::Invalid => {
                return Err(ConsoleError::Invalid(status.message));
            }
            Err(error) => failure = ConsoleError::Unavailable(format!("metalogger {name}: {error}")),
        }
    }
    Err(failure)
}

async fn search(
    user: &User,
    name: &str,
    address: Address,
    mut request: SearchAuditRequest,
) -> Result<AuditPage, CallError> {
    let env = &user.sign_in.env;
    let client = AuditClient::new(Channel::new(env, address, ChannelConfig::default()));
    let end = env.clock().now() + SEARCH_MAX;
    let mut lines = Vec::new();
    loop {
        let reply = client.search_audit(&request, env.clock().now() + CALL_MAX).await?;
        lines.extend(reply.lines.iter().map(|line| shown(line)));
        request.lines_max = request.lines_max.saturating_sub(reply.lines.len() as u32);
        request.after = reply.next;
        if request.after.is_empty() || request.lines_max == 0 || env.clock().now() >= end {
            let next = Some(request.after).filter(|next| !next.is_empty());
            return Ok(AuditPage { metalogger: name.to_owned(), items: lines, next });
        }
    }
}

/// Spells every text of a line as the API spells paths, so that no name looks like another.
fn shown(text: &str) -> Line {
    let damaged = |_| Line::from_iter([("op".into(), "damaged".into()), ("detail".into(), text.into())]);
    let mut line: Line = serde_json::from_str(text).unwrap_or_else(damaged);
    for (field, value) in &mut line {
        if let (Value::String(text), false) = (value, field == "path" || field == "from") {
            *text = path_text(text.as_bytes());
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn names_are_spelled_as_on_the_other_pages() {
        let line = json!({ "path": r"/\xff", "detail": "/a\n\\xff\u{202e}", "uid": 7 });
        let expected = json!({ "path": r"/\xff", "detail": r"/a\x0a\x5cxff\xe2\x80\xae", "uid": 7 });
        assert_eq!(json!(shown(&line.to_string())), expected);
        assert_eq!(json!(shown("[\n")), json!({ "op": "damaged", "detail": r"[\x0a" }));
    }
}
