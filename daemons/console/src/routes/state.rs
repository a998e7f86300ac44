//! The present state of the cluster, on request and live.

use super::Routes;
use crate::error::{ConsoleError, Result};
use crate::service::{self, Top};
use crate::sign_in::User;
use crate::views::servers::Server;
use axum::Json;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::response::Response;
use futures::future::select;
use futures::{SinkExt, StreamExt};
use std::pin::pin;
use std::time::Duration;
use tokio::time::timeout;
use utoipa_axum::routes;

/// A viewer that takes no message for this long is disconnected.
const SEND_MAX: Duration = Duration::from_secs(10);
/// Viewers send only control frames.
const INCOMING_BYTES_MAX: usize = 1_024;

pub(super) fn routes() -> Routes {
    Routes::default()
        .routes(routes!(top))
        .routes(routes!(servers))
        .routes(routes!(slots))
        .routes(routes!(live))
}

list!(Servers, servers: Server);
list!(SlotLoads, requests_per_second: f32);

/// All metadata and chunk servers, with their load.
#[utoipa::path(get, path = "/servers", responses((status = 200, body = Servers)))]
async fn servers(user: User) -> Json<Servers> {
    Json(Servers { servers: user.console.recent_snapshot().await.servers.clone() })
}

/// The requests per second of each of the 4,096 slots.
#[utoipa::path(get, path = "/slots", responses((status = 200, body = SlotLoads)))]
async fn slots(user: User) -> Json<SlotLoads> {
    Json(SlotLoads { requests_per_second: user.console.processes.lock().slot_loads() })
}

/// A WebSocket. It sends the whole state as a JSON object, and then each second the members that have changed.
///
/// Instead of the header, a browser offers two protocols: `mooseng`, and the bearer token.
#[utoipa::path(get, path = "/live", responses((status = 101)))]
async fn live(user: User, upgrade: WebSocketUpgrade) -> Result<Response> {
    let busy = |_| ConsoleError::Invalid("this sign-in has too many open pages; close some".to_owned());
    let permit = user.sign_in.viewers.clone().try_acquire_owned().map_err(busy)?;
    let upgrade = upgrade
        .protocols(["mooseng"])
        .max_message_size(INCOMING_BYTES_MAX)
        .max_frame_size(INCOMING_BYTES_MAX);
    Ok(upgrade.on_upgrade(move |socket| async move {
        send_changes(&user, socket).await;
        drop(permit);
    }))
}

async fn send_changes(user: &User, socket: WebSocket) {
    let (mut sink, mut incoming) = socket.split();
    let closed = async { while let Some(Ok(_)) = incoming.next().await {} };
    let sending = async {
        let mut ticks = user.console.ticks.subscribe();
        let mut snapshot = user.console.recent_snapshot().await;
        let mut text = snapshot.changes_since(None);
        while user.is_signed_in()
            && let Ok(Ok(())) = timeout(SEND_MAX, sink.send(Message::text(text))).await
        {
            let _ = ticks.changed().await;
            let earlier = std::mem::replace(&mut snapshot, user.console.last_snapshot());
            text = snapshot.changes_since(Some(&earlier));
        }
    };
    select(pin!(closed), pin!(sending)).await;
}

/// The same as `mooseng cluster top --json`.
#[utoipa::path(get, path = "/cluster/top", responses((status = 200, body = Top)))]
async fn top(user: User) -> Json<Top> {
    Json(service::top(&*user.console.recent_snapshot().await))
}
