//! Queries. A lookup whose inode is in another group than its name takes two reads.

use super::caching::{CacheMode, is_cacheable};
use super::{Answered, Session};
use crate::error::ClientError;
use mooseng_core::namespace::{Answer, Attr, Caller, Query, Refusal};

/// Max repeats of a lookup whose inode lost its last name between the two reads.
const LOOKUP_REPEATS_MAX: u32 = 8;

impl Session {
    /// Runs a linearizable query as root.
    pub async fn query(&self, query: &Query) -> Result<Answered, ClientError> {
        self.query_as(&Caller::ROOT, query).await
    }

    /// Runs a query as `caller`, from the cache if possible. Never returns [`Answer::Elsewhere`], but the answer of the
    /// inode's group instead.
    pub async fn query_as(&self, caller: &Caller, query: &Query) -> Result<Answered, ClientError> {
        let mut answered = self.read_as(caller, query).await?;
        for _ in 0..LOOKUP_REPEATS_MAX {
            let Ok(Answer::Elsewhere { inode, .. }) = answered.outcome else { return Ok(answered) };
            let found = self.read_as(caller, &Query::GetAttr { inode }).await?;
            if !matches!(found.outcome, Err(Refusal::Stale) | Ok(Answer::Attr(Attr { links: 0, .. }))) {
                return Ok(found);
            }
            // Only the leader can renew the inode's tag, in case that was missing.
            answered = self.run_query(caller, query, CacheMode::Nothing).await?;
        }
        if matches!(answered.outcome, Ok(Answer::Elsewhere { .. })) {
            answered.outcome = Err(Refusal::Stale);
        }
        Ok(answered)
    }

    /// Like [`Self::query_as`], but asks only one group. A lookup may return [`Answer::Elsewhere`].
    pub async fn read_as(&self, caller: &Caller, query: &Query) -> Result<Answered, ClientError> {
        self.run_query(caller, query, CacheMode::Answer).await
    }

    /// Like [`Self::query_as`] for a listing. Usually caches the attributes of the entries, too.
    pub async fn list_as(&self, caller: &Caller, query: &Query) -> Result<Answered, ClientError> {
        let listing = self.run_query(caller, query, CacheMode::Attributes).await?;
        self.shared.prefetch_elsewhere(query.inode(), &listing).await;
        Ok(listing)
    }

    async fn run_query(
        &self,
        caller: &Caller,
        query: &Query,
        cache_mode: CacheMode<'_>,
    ) -> Result<Answered, ClientError> {
        let caller = &*self.shared.squashed(caller);
        match self.shared.cache_for(query.inode()) {
            Some(cache_owner) if cache_mode != CacheMode::Nothing && is_cacheable(query) => {
                self.shared.query_cached(&cache_owner, caller, query, cache_mode).await
            }
            _ => Ok(Box::pin(self.shared.query(caller, query, CacheMode::Nothing)).await?.0),
        }
    }
}
