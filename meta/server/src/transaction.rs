//! Carries transaction messages to the leader of the receiving group. Any may be lost: the protocol repeats them.
//!
//! Each batch is first offered to this server's own replica. That either leads, or says which server does. Without a
//! replica, the servers' heartbeats do.

use crate::MetaServer;
use futures::StreamExt;
use futures::channel::mpsc;
use futures::future::join_all;
use mooseng_core::codec::Field;
use mooseng_core::env::{Address, sleep};
use mooseng_core::id::GroupId;
use mooseng_core::plant;
use mooseng_core::sync::Mutex;
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_service::Outbox;
use mooseng_meta_service::transaction::Message;
use mooseng_net::proto::groups::{GroupMessage, GroupMessages, GroupsClient};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Max messages that wait for one group.
const QUEUED_MAX: usize = 4_096;
/// Max messages in one call. A call also takes no further message once it has this many bytes.
const BATCH_MAX: usize = 64;
const BATCH_BYTES: usize = 256 << 10;
/// The simulator holds some messages back for this long.
const OVERTAKEN_FOR: Duration = Duration::from_millis(150);

/// A message with its sender.
type Letter = (GroupId, Message);

/// The queue of each receiving group.
#[derive(Clone, Default)]
pub(crate) struct Couriers(Arc<Mutex<BTreeMap<GroupId, mpsc::Sender<Letter>>>>);

impl Couriers {
    pub(crate) fn outbox(&self) -> Outbox {
        let couriers = self.clone();
        Box::new(move |sender, receiver, message| {
            if let Some(queue) = couriers.0.lock().get_mut(&receiver) {
                let _ = queue.try_send((sender, message));
            }
        })
    }
}

pub(crate) fn start_courier(server: &Arc<MetaServer>, group: GroupId) {
    let (sender, receiver) = mpsc::channel(QUEUED_MAX);
    server.couriers.0.lock().insert(group, sender);
    server.env.spawn("courier", run(server.clone(), group, receiver));
}

async fn run(server: Arc<MetaServer>, receiver: GroupId, queue: mpsc::Receiver<Letter>) {
    let mut batches = queue.ready_chunks(BATCH_MAX);
    while let Some(letters) = batches.next().await {
        if !server.env.buggify("messages of transactions are overtaken") {
            server.pass_on(receiver, letters).await;
            continue;
        }
        let late = server.clone();
        server.env.spawn("courier", async move {
            sleep(&late.env, OVERTAKEN_FOR).await;
            late.pass_on(receiver, letters).await;
        });
    }
}

impl MetaServer {
    async fn pass_on(&self, receiver: GroupId, letters: Vec<Letter>) {
        if self.known_groups.is_removed(receiver) {
            for (sender, message) in letters {
                let reply = message.reply_of_removed_group().map(|reply| (receiver, reply));
                self.offer(sender, Vec::from_iter(reply)).await;
            }
            return;
        }
        let results = self.offer(receiver, letters.clone()).await;
        let mut refused = Vec::new();
        let mut leader = None;
        for ((sender, message), result) in letters.into_iter().zip(results) {
            if let Err(Denied::NotLeader(hint)) = result {
                refused.push(GroupMessage { sender: sender.0, payload: message.to_bytes() });
                leader = hint;
            }
        }
        if plant!("messages-stay-on-their-server", !refused.is_empty(), false) {
            self.send(receiver, refused, leader);
        }
    }

    /// Passes messages to this server's replica of a group.
    async fn offer(&self, receiver: GroupId, letters: Vec<Letter>) -> Vec<Result<(), Denied>> {
        let Ok(handle) = self.replicas.serving(receiver) else {
            return vec![Err(Denied::NotLeader(self.leader_hint(receiver))); letters.len()];
        };
        let deliveries =
            Vec::from_iter(letters.into_iter().map(|(sender, message)| handle.deliver(sender, message)));
        join_all(deliveries).await
    }

    /// Sends messages to the group's leader, or to all other servers if that is not known.
    fn send(&self, receiver: GroupId, mut messages: Vec<GroupMessage>, leader: Option<Address>) {
        let servers = leader.map_or_else(|| self.peers(), |leader| vec![leader]);
        while !messages.is_empty() {
            let mut bytes = 0;
            let fits = |message: &&GroupMessage| {
                let before = bytes;
                bytes += message.payload.len();
                before < BATCH_BYTES
            };
            let count = messages.iter().take_while(fits).count();
            let batch = GroupMessages {
                generation: self.known_groups.generation(),
                receiver: receiver.0,
                messages: messages.drain(..count).collect(),
            };
            for server in &servers {
                let _ = GroupsClient::new(self.channels.to(server)).deliver(&batch);
            }
        }
    }

    /// Takes the messages of another server. Drops malformed ones, and those of unknown groups.
    pub(super) async fn receive(&self, batch: GroupMessages) {
        let mut letters = Vec::new();
        for GroupMessage { sender, payload } in batch.messages.into_iter().take(BATCH_MAX) {
            if self.replicas.get(GroupId(sender)).is_some()
                && let Ok(message) = Message::from_bytes(&payload)
            {
                letters.push((GroupId(sender), message));
            }
        }
        self.offer(GroupId(batch.receiver), letters).await;
    }
}
