//! Operators' orders. Each runs in a task of its own, for as long as an operator keeps asking for it.
//!
//! An order is a repeated attempt. [`Failure::Unavailable`] says what it waits for.

mod joining;
mod members;
mod verify;

use crate::failure::{Failure, Result};
use crate::gateway::Gateway;
use crate::tasks::{Signal, Task, race};
use crate::volume::{PAUSE, Volume};
use bytes::Bytes;
use mooseng_core::codec::Field;
use mooseng_core::env::{sleep, timeout};
use mooseng_core::id::VolumeId;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_volume::{Order, OrderReply, Position, VolumeError};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const REPLY_WITHIN: Duration = Duration::from_secs(1);
/// An order ends, and its result is dropped, if no operator has asked for this long.
const UNASKED_MAX: Duration = Duration::from_secs(5);
const ORDERS_MAX: usize = 256;

#[derive(Default)]
pub(crate) struct Orders(Mutex<BTreeMap<Bytes, (Arc<Running>, Task)>>);

struct Running {
    reply: Mutex<OrderReply>,
    wanted_until: Mutex<Instant>,
    ended: Signal,
}

impl Running {
    /// Whether an operator waits for the reply now. The order outlives a command that has given up.
    fn is_awaited(&self, now: Instant) -> bool {
        now + UNASKED_MAX < *self.wanted_until.lock() + REPLY_WITHIN
    }
}

/// What an order remembers between its attempts.
#[derive(Default)]
struct Memory {
    sync: Option<members::SyncTarget>,
    verify: verify::Comparison,
    /// The position of the home when a promotion began.
    promotion: Option<Position>,
    has_begun: bool,
}

impl Orders {
    /// Starts the order unless it runs, and waits briefly for its end.
    pub(crate) async fn ask(&self, gateway: &Arc<Gateway>, order: Order) -> OrderReply {
        let Some(running) = self.start(gateway, order.to_bytes(), order) else {
            return OrderReply::Waiting("too many other commands run".to_owned());
        };
        let end = running.ended.until(|| !matches!(*running.reply.lock(), OrderReply::Waiting(_)));
        let _ = timeout(&gateway.env, REPLY_WITHIN, end).await;
        let reply = running.reply.lock().clone();
        if !matches!(reply, OrderReply::Waiting(_)) {
            self.0.lock().retain(|_, (other, _)| !Arc::ptr_eq(other, &running));
        }
        reply
    }

    /// Describes an order that changes something and does not run yet. The text has no secret.
    pub(crate) fn describe_new(&self, order: &Order) -> Option<String> {
        if self.0.lock().get(&order.to_bytes()).is_some_and(|(_, task)| !task.has_ended()) {
            return None;
        }
        match order {
            Order::Sync(_) | Order::Verify { .. } => None,
            Order::Join { name, .. } => Some(format!("Join {{ name: {name:?} }}")),
            Order::Trust { .. }
            | Order::Edit(_)
            | Order::Configure { .. }
            | Order::RemoveMember { .. }
            | Order::Promote { .. }
            | Order::Resync { .. }
            | Order::Stay(_) => Some(format!("{order:?}")),
        }
    }

    fn start(&self, gateway: &Arc<Gateway>, key: Bytes, order: Order) -> Option<Arc<Running>> {
        let wanted_until = gateway.now() + UNASKED_MAX;
        let mut all = self.0.lock();
        all.retain(|_, (_, task)| !task.has_ended());
        if let Some((running, _)) = all.get(&key) {
            *running.wanted_until.lock() = wanted_until;
            return Some(running.clone());
        }
        if all.len() >= ORDERS_MAX {
            return None;
        }
        let running = Arc::new(Running {
            reply: Mutex::new(OrderReply::Waiting("the command still runs".to_owned())),
            wanted_until: Mutex::new(wanted_until),
            ended: Signal::default(),
        });
        let task = Task::spawn(&gateway.env, "gateway order", run(gateway.clone(), order, running.clone()));
        all.insert(key, (running.clone(), task));
        Some(running)
    }
}

async fn run(gateway: Arc<Gateway>, order: Order, running: Arc<Running>) {
    let work = async {
        let mut memory = Memory::default();
        let reply = loop {
            match attempt(&gateway, &order, &running, &mut memory).await {
                Ok(reply) => break reply,
                Err(
                    failure @ (Failure::Unavailable(_)
                    | Failure::Volume(VolumeError::Busy | VolumeError::NotHome)),
                ) => {
                    *running.reply.lock() = OrderReply::Waiting(failure.to_string());
                }
                Err(Failure::Volume(error)) => break OrderReply::Failed(error),
            }
            sleep(&gateway.env, PAUSE).await;
        };
        *running.reply.lock() = reply;
        running.ended.notify();
        std::future::pending().await
    };
    let unwanted = async {
        loop {
            let end = *running.wanted_until.lock();
            if gateway.now() >= end {
                break;
            }
            gateway.env.clock().sleep_until(end).await;
        }
    };
    race(unwanted, work).await;
}

pub(crate) fn volume_of(order: &Order) -> Option<VolumeId> {
    match order {
        Order::Join { .. } | Order::Trust { .. } | Order::Edit(_) => None,
        Order::Sync(volume)
        | Order::Stay(volume)
        | Order::Configure { volume, .. }
        | Order::RemoveMember { volume, .. }
        | Order::Verify { volume, .. }
        | Order::Promote { volume, .. }
        | Order::Resync { volume, .. } => Some(*volume),
    }
}

fn find(gateway: &Gateway, id: VolumeId) -> Result<Arc<Volume>, VolumeError> {
    let view = gateway.view();
    let key = view.federation.accepted.iter().find(|key| key.id == id).ok_or(VolumeError::Unknown)?;
    gateway.volume(*key).map_err(|_| VolumeError::Busy)
}

async fn attempt(
    gateway: &Gateway,
    order: &Order,
    running: &Running,
    memory: &mut Memory,
) -> Result<OrderReply> {
    match order {
        Order::Join { name, secret, authority, gateways } => {
            joining::join(gateway, name, *secret, *authority, gateways).await?
        }
        Order::Trust { region, authority } => joining::trust(gateway, *region, *authority).await?,
        Order::Edit(edit) => {
            return Ok(OrderReply::Table(gateway.edit(edit.clone()).await?.table()?.clone()));
        }
        Order::Configure { volume, settings } => {
            members::configure(&*find(gateway, *volume)?, settings, &mut memory.has_begun).await?
        }
        Order::RemoveMember { volume, region, is_forced } => {
            let removal = members::Removal { running, has_begun: &mut memory.has_begun };
            members::remove(&*find(gateway, *volume)?, *region, *is_forced, removal).await?
        }
        Order::Stay(volume) => members::stay(&*find(gateway, *volume)?).await?,
        Order::Sync(volume) => members::sync(&*find(gateway, *volume)?, &mut memory.sync).await?,
        Order::Verify { volume, with_data } => {
            return memory.verify.run(&*find(gateway, *volume)?, *with_data).await;
        }
        Order::Promote { volume, is_forced } => {
            members::promote(&*find(gateway, *volume)?, *is_forced, &mut memory.promotion).await?
        }
        Order::Resync { volume, source } => {
            members::resync(&*find(gateway, *volume)?, *source, &mut memory.has_begun).await?
        }
    }
    Ok(OrderReply::Done)
}
