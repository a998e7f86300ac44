//! Finds the metalogger that has a cursor or a name, and repeats calls until it answers.

use crate::events::Cursor;
use futures::future::join_all;
use mooseng_core::env::{Address, Env, sleep};
use mooseng_core::event::Event as LogLine;
use mooseng_core::time::Instant;
use mooseng_net::hosts::{LeaderError, LeaderRoute};
use mooseng_net::proto::feed::{
    FeedClient, ListCursorsReply, ListCursorsRequest, ReadEventsReply, ReadEventsRequest, SetCursorRequest,
};
use mooseng_net::proto::metalogger::{ListMetaloggersRequest, MetaloggersClient};
use mooseng_net::rpc::{CallError, ChannelConfig, Channels, Code};
use std::time::Duration;

/// Longer than the wait of a read.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(250);
/// Another metalogger costs the consumer a gap, so its own gets this long to return.
const FAILOVER_AFTER: Duration = Duration::from_secs(60);
/// How long a command waits for its first answer.
const START_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WatchError {
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Unreachable(String),
    #[error("the metalogger has sent an event that this version cannot read; upgrade mooseng on this host")]
    Unreadable,
    #[error("name: no metalogger has a cursor `{0}`; `mooseng status --json` lists them")]
    UnknownName(String),
}

/// The metaloggers of a cluster, as a consumer sees them.
pub struct Source {
    env: Env,
    channels: Channels,
    /// Lists the metaloggers. `None`: `addresses` is fixed.
    servers: Option<LeaderRoute>,
    addresses: Vec<Address>,
    /// The metalogger in use, and one of its cursors.
    chosen: Option<(FeedClient, Option<Cursor>)>,
    /// The cursor that the name had when this consumer last read or set it.
    pub(super) saved: Option<Cursor>,
}

/// The replies of all metaloggers.
struct Answers {
    replies: Vec<(FeedClient, ListCursorsReply)>,
    /// Why one is missing.
    failure: Option<String>,
}

impl Source {
    /// Uses any metalogger that the metadata servers list.
    pub fn of_cluster(env: &Env, servers: Vec<Address>, config: ChannelConfig) -> Self {
        Self {
            servers: Some(LeaderRoute::new(env, servers, config, LIST_TIMEOUT)),
            ..Self::of(env, Vec::new(), config)
        }
    }

    /// Uses only these metaloggers.
    pub fn of(env: &Env, addresses: Vec<Address>, config: ChannelConfig) -> Self {
        let channels = Channels::new(env.clone(), config);
        Self { env: env.clone(), channels, servers: None, addresses, chosen: None, saved: None }
    }

    async fn ask_all(&mut self) -> Result<Answers, WatchError> {
        let mut failure = None;
        if let Some(servers) = &mut self.servers {
            let list = |channel, deadline| async move {
                MetaloggersClient::new(channel).list_metaloggers(&ListMetaloggersRequest {}, deadline).await
            };
            match servers.call(list).await {
                Ok(reply) => self.addresses = mooseng_net::metaloggers::addresses(&reply),
                Err(error @ LeaderError::TimedOut { .. }) => failure = Some(error.to_string()),
                Err(error) => return Err(WatchError::Refused(error.to_string())),
            }
        }
        if self.addresses.is_empty() {
            failure.get_or_insert(
                "no metalogger with a feed is known; start `mooseng server metalogger`".to_owned(),
            );
        }
        let deadline = self.env.clock().now() + LIST_TIMEOUT;
        let clients = self.addresses.iter().map(|address| FeedClient::new(self.channels.to(address)));
        let clients = Vec::from_iter(clients);
        let request = ListCursorsRequest {};
        let calls = Vec::from_iter(clients.iter().map(|client| client.list_cursors(&request, deadline)));
        let results = join_all(calls).await;
        let mut replies = Vec::new();
        for (client, result) in clients.into_iter().zip(results) {
            match result {
                Ok(reply) => replies.push((client, reply)),
                Err(error) => failure = Some(describe(&client, error)?),
            }
        }
        Ok(Answers { replies, failure })
    }

    /// Chooses the metalogger of the cursor, or else that of the name. Waits a while if that may be a silent one.
    pub(super) async fn choose(
        &mut self,
        cursor: Option<Cursor>,
        name: Option<&str>,
    ) -> Result<ListCursorsReply, WatchError> {
        let began = self.env.clock().now();
        let mut is_reported = false;
        loop {
            let Answers { mut replies, failure } = self.ask_all().await?;
            let waited = self.env.clock().now().since(began);
            let takes_any =
                failure.is_none() || waited >= FAILOVER_AFTER || cursor.is_none() && name.is_none();
            let any = (takes_any && !replies.is_empty()).then_some(0);
            if let Some(index) = owner(replies.iter().map(|(_, reply)| reply), cursor, name).or(any) {
                let (client, reply) = replies.swap_remove(index);
                self.chosen = Some((client, reply.newest.parse().ok()));
                return Ok(reply);
            }
            let failure = failure.unwrap_or_default();
            if waited >= START_TIMEOUT && self.chosen.is_none() && replies.is_empty() {
                return Err(WatchError::Unreachable(failure));
            }
            if waited >= START_TIMEOUT && !std::mem::replace(&mut is_reported, true) {
                self.env.note(LogLine::Note(format!("{failure}; waiting")));
            }
            sleep(&self.env, PAUSE).await;
        }
    }

    async fn call<T, F: Future<Output = Result<T, CallError>>>(
        &mut self,
        call: impl Fn(FeedClient, Instant) -> F,
    ) -> Result<T, WatchError> {
        let mut report_at = self.env.clock().now() + START_TIMEOUT;
        loop {
            let (client, cursor) = self.chosen.clone().expect("`choose` comes first");
            let failure = match call(client.clone(), self.env.clock().now() + CALL_TIMEOUT).await {
                Ok(reply) => return Ok(reply),
                Err(error) => describe(&client, error)?,
            };
            if self.env.clock().now() >= report_at {
                report_at = Instant::MAX;
                self.env.note(LogLine::Note(format!("{failure}; waiting")));
            }
            sleep(&self.env, PAUSE).await;
            self.choose(cursor, None).await?;
        }
    }

    pub(super) async fn read(&mut self, request: &ReadEventsRequest) -> Result<ReadEventsReply, WatchError> {
        self.call(|client, deadline| async move { client.read_events(request, deadline).await }).await
    }

    pub(super) async fn save(&mut self, name: &str, cursor: &str) -> Result<(), WatchError> {
        let request = &SetCursorRequest { name: name.to_owned(), cursor: cursor.to_owned() };
        self.call(|client, deadline| async move { client.set_cursor(request, deadline).await }).await?;
        self.saved = cursor.parse().ok();
        Ok(())
    }

    /// The name's cursor, if another command has moved it forward. `None` also if the metalogger is silent.
    pub(super) async fn moved_cursor(&mut self, name: &str) -> Option<String> {
        let (client, _) = self.chosen.as_ref()?;
        let deadline = self.env.clock().now() + LIST_TIMEOUT;
        let reply = client.list_cursors(&ListCursorsRequest {}, deadline).await.ok()?;
        let kept = reply.cursors.into_iter().find(|kept| kept.name == name)?.cursor;
        let cursor: Cursor = kept.parse().ok()?;
        let has_moved = |saved: Cursor| {
            saved == Cursor::NEW || (saved.feed == cursor.feed && saved.offset < cursor.offset)
        };
        if self.saved == Some(cursor) || !self.saved.is_none_or(has_moved) {
            return None;
        }
        self.saved = Some(cursor);
        Some(kept)
    }

    /// Ends a name at all metaloggers.
    pub async fn forget(&mut self, name: &str) -> Result<(), WatchError> {
        let Answers { mut replies, mut failure } = self.ask_all().await?;
        replies.retain(|(_, reply)| reply.cursors.iter().any(|kept| kept.name == name));
        let request = SetCursorRequest { name: name.to_owned(), cursor: String::new() };
        for (client, _) in &replies {
            if let Err(error) = client.set_cursor(&request, self.env.clock().now() + CALL_TIMEOUT).await {
                failure = Some(describe(client, error)?);
            }
        }
        match failure {
            Some(failure) => Err(WatchError::Unreachable(failure)),
            None if replies.is_empty() => Err(WatchError::UnknownName(name.to_owned())),
            None => Ok(()),
        }
    }
}

/// Which reply is from the cursor's metalogger? Without a cursor: which has come furthest with the name?
fn owner<'a>(
    replies: impl Iterator<Item = &'a ListCursorsReply>,
    cursor: Option<Cursor>,
    name: Option<&str>,
) -> Option<usize> {
    let lag_ms = |reply: &ListCursorsReply| match cursor {
        Some(cursor) => (reply.newest.parse::<Cursor>().ok()?.feed == cursor.feed).then_some(0),
        None => reply.cursors.iter().find(|kept| Some(kept.name.as_str()) == name).map(|kept| kept.lag_ms),
    };
    let owners = replies.enumerate().filter_map(|(index, reply)| Some((lag_ms(reply)?, index)));
    owners.min().map(|(_, index)| index)
}

/// A line about a failure that may pass. A refusal is an error.
fn describe(client: &FeedClient, error: CallError) -> Result<String, WatchError> {
    match error {
        CallError::Status(status) if matches!(status.code, Code::Denied | Code::Invalid) => {
            Err(WatchError::Refused(status.message))
        }
        error => Ok(format!("metalogger {}: {error}", client.channel().address())),
    }
}
