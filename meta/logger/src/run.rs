//! Starts the tasks of a metalogger.

use crate::announce::announce_to;
use crate::archive::ArchiveError;
use crate::archiver::Archiver;
use crate::events::EventStore;
use crate::{Context, audit, feed, points};
use futures::future::{Either, join3, select};
use mooseng_core::env::{Address, DiskError, Listener, sleep};
use mooseng_core::id::ClusterId;
use mooseng_net::proto::audit::AuditHandler;
use mooseng_net::proto::feed::FeedHandler;
use mooseng_net::rpc::{Admission, Revoked, ServerConfig, serve};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::pin::pin;
use std::sync::Arc;

/// Why a metalogger cannot work in its data directory.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Events(#[from] DiskError),
    #[error(
        "the archive is of cluster {archive}, but the servers are of cluster {servers}; name another directory"
    )]
    OtherCluster { archive: ClusterId, servers: ClusterId },
}

/// Returns only with an error, after which the process must end. The listener is for the consumers of events.
pub async fn run(context: Context, listener: Option<Box<dyn Listener>>) -> Result<(), StartError> {
    let Context { env, config, .. } = &context;
    let events = if config.feed { Some(EventStore::open(env, config.events).await?) } else { None };
    let archiver = Archiver::open(&context, events.clone()).await?;
    let limits = ServerConfig::default();
    let admission = Admission::new(&limits);
    env.spawn("restore points", points::run(context.clone()));
    if let Some(events) = &events {
        env.spawn("feed", feed::run(context.clone(), events.clone()));
        env.spawn("chain of the audit log", audit::report_chain(context.clone(), events.clone()));
        if let Some(listener) = listener {
            let services = (FeedHandler::new(events.clone()), AuditHandler::new(events.clone()));
            env.spawn("consumers", serve(env.clone(), listener, services, limits, admission.clone()));
        }
    }
    let work = join3(
        follow_members(&context, &archiver, events, admission.revoked),
        archiver.keep_taking_backups(),
        archiver.keep_removing_old_files(),
    );
    match select(pin!(archiver.watch_servers()), pin!(work)).await {
        Either::Left((error, _)) => Err(error),
        Either::Right(_) => unreachable!("the tasks never end"),
    }
}

/// Keeps one task for each metadata server, so that none can delay the others.
async fn follow_members(
    context: &Context,
    archiver: &Arc<Archiver>,
    events: Option<EventStore>,
    revoked: Revoked,
) {
    // Each task owns a clone of its token. It is never cancelled, because a dropped write may still land.
    let mut tokens = BTreeMap::<Address, Arc<()>>::new();
    loop {
        tokens.retain(|_, token| Arc::strong_count(token) > 1);
        for server in context.members.get() {
            let Entry::Vacant(vacant) = tokens.entry(server.clone()) else { continue };
            let token = vacant.insert(Arc::default()).clone();
            let own = context.clone();
            let archiver = archiver.clone();
            let events = events.clone();
            let revoked = revoked.clone();
            context.env.spawn("metadata server", async move {
                let announcing = announce_to(&own, &server, events.as_ref(), &revoked);
                select(pin!(archiver.fetch_from(&server)), pin!(announcing)).await;
                drop(token);
            });
        }
        sleep(&context.env, 2 * context.config.fetch_pause).await;
    }
}
