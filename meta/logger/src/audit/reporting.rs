//! Reports the newest hash of the event files to the root group.

use crate::Context;
use crate::events::{EventStore, Head};
use mooseng_core::env::{DiskError, Env, OpenMode, sleep};
use mooseng_net::hosts::{LeaderError, LeaderRoute, to_hex};
use mooseng_net::proto::audit::{AuditChainsClient, ChainMark, ListChainRequest, ReportChainRequest};
use std::time::Duration;

/// An idle metalogger reports nothing.
const PAUSE: Duration = Duration::from_secs(10);
/// The hash of a round lies within this many bytes before its end.
const TAIL_BYTES: u64 = 80;

/// Never returns.
pub async fn report_chain(context: Context, store: EventStore) {
    let mut leader = context.leader_route();
    let mut reported = None;
    loop {
        let head = store.head();
        if reported != Some(head) {
            let result = report(&context.env, &mut leader, &store, head).await;
            reported = result.is_ok().then_some(head);
            // `status` has better words for a cluster without a leader.
            let refusal = result.err().filter(|error| matches!(error, LeaderError::Refused(_)));
            context.report(
                "audit",
                refusal.map(|error| format!("cannot report the hash of the events: {error}")),
            );
        }
        sleep(&context.env, PAUSE).await;
    }
}

/// A report replaces the last one. So it must tell if that would have shown a truncation.
async fn report(
    env: &Env,
    leader: &mut LeaderRoute,
    store: &EventStore,
    head: Head,
) -> Result<(), LeaderError> {
    let list = |channel, deadline| async move {
        AuditChainsClient::new(channel).list_chain(&ListChainRequest { own_latest: true }, deadline).await
    };
    let last = leader.call(list).await?.marks.pop();
    let is_broken = match &last {
        Some(last) => !has_round(env, store, last).await.unwrap_or(false),
        None => false,
    };
    let request = &ReportChainRequest { mark: Some(mark_of(head)), is_broken };
    let send = |channel, deadline| async move {
        AuditChainsClient::new(channel).report_chain(request, deadline).await
    };
    leader.call(send).await.map(drop)
}

pub(super) fn mark_of(head: Head) -> ChainMark {
    ChainMark {
        principal: String::new(),
        feed: head.cursor.feed,
        position: head.cursor.offset,
        hash: head.hash.to_vec().into(),
        time: head.time.0,
    }
}

async fn has_round(env: &Env, store: &EventStore, mark: &ChainMark) -> Result<bool, DiskError> {
    let files = store.files();
    let found = files.iter().find(|file| (file.start + 1..=file.end()).contains(&mark.position));
    let Some(file) = found else { return Ok(false) };
    let handle = env.disk().open(&file.path(), OpenMode::Existing).await?;
    let tail =
        handle.read_at((mark.position - file.start).saturating_sub(TAIL_BYTES), TAIL_BYTES as usize).await?;
    Ok(String::from_utf8_lossy(&tail).contains(&to_hex(&mark.hash)))
}
