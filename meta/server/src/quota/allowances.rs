//! Claims allowances for the changes that wait for one. The rules are in `meta/state/src/quota/allowance.rs`.

use super::Quotas;
use super::borders::{Announce, RoundPhase, Vacate};
use crate::Result;
use futures::channel::oneshot;
use futures::future::{FutureExt, Shared, join};
use mooseng_core::env::{Env, sleep, timeout};
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_meta_service::request::ChangeReply;
use mooseng_meta_state::State;
use mooseng_meta_state::command::Reply;
use mooseng_meta_state::quota::{BorderCommand, Claim, Delivery, Restrictions, Shortage};
use mooseng_net::rpc::Status;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a change waits here. A client's attempt lasts a little longer, and is then repeated.
const WAIT_MAX: Duration = Duration::from_millis(150);
/// How much longer a grant waits for a claim in flight, within the sender's timeout. After an answer without a grant,
/// each border below must claim again.
const GRANT_EXTENSION: Duration = Duration::from_millis(250);
/// The least time from a second claim to the next. It doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// Max attempts of a claim that takes longer than [`WAIT_MAX`].
const SLOW_ATTEMPTS_MAX: u32 = 3;
/// For how long grants are restricted after a change had to wait for them. It outlasts a client's backoff.
const RESTRICTED_FOR: Duration = Duration::from_secs(3);
/// A rename's restriction is shorter by a random time up to this.
const JITTER_MS_MAX: u64 = 1_500;
/// Max restrictions of each kind.
const RESTRICTED_MAX: usize = 16;
/// A waiting rename ends all allowances at most this often.
const VACATE_PAUSE: Duration = Duration::from_secs(1);

type ClaimEnd = Shared<oneshot::Receiver<()>>;

/// What a group's leader remembers about its borders. Only progress depends on it.
#[derive(Default)]
pub(crate) struct AllowanceClaims {
    pub(super) round: RoundPhase,
    /// By the directory of the first claim.
    in_flight: BTreeMap<InodeId, ClaimEnd>,
    /// The directories that this group has just asked to be vacated.
    vacated: BTreeSet<InodeId>,
    scarce_until: BTreeMap<InodeId, Instant>,
    /// Each directory with its parent. The restriction ends early if that changes.
    moving_until: BTreeMap<(InodeId, InodeId), Instant>,
}

impl AllowanceClaims {
    fn restrictions(&mut self, state: &State, now: Instant) -> Restrictions {
        self.scarce_until.retain(|_, until| now < *until);
        self.moving_until.retain(|(directory, parent), until| {
            now < *until && state.namespace.recorded_parent(*directory) == Some(*parent)
        });
        Restrictions {
            scarce: self.scarce_until.keys().copied().take(RESTRICTED_MAX).collect(),
            moving: self.moving_until.keys().map(|(directory, _)| *directory).take(RESTRICTED_MAX).collect(),
        }
    }

    /// Two renames may each need an allowance below the directory that the other one moves. If both restrictions ended
    /// together, both would get it and block each other again.
    pub(super) fn vacate(&mut self, env: &Env, state: &State, directory: InodeId) {
        if let Some(parent) = state.namespace.recorded_parent(directory) {
            let now = env.clock().now();
            let jitter_ms = env.rng("vacate", now.as_nanos() ^ directory.raw()).below(JITTER_MS_MAX);
            let until = now + RESTRICTED_FOR.saturating_sub(Duration::from_millis(jitter_ms));
            self.moving_until.insert((directory, parent), until);
        }
    }
}

/// The time that one request spends on claims.
#[derive(Default)]
struct Wait {
    end: Option<Instant>,
    pause: Duration,
    /// How long a claim that has begun may outlast `end`.
    extension: Duration,
}

impl Quotas {
    /// Sends a change to its group, and sends it again once it has the allowances that it needs.
    pub(crate) async fn with_allowance<R: Clone, F: Future<Output = Result<ChangeReply>>>(
        &self,
        group: GroupId,
        change: R,
        send: impl Fn(R) -> F,
    ) -> Result<ChangeReply> {
        let mut wait = Wait::default();
        loop {
            let reply = send(change.clone()).await?;
            let Reply::NeedsAllowance(shortage) = &reply.reply else { return Ok(reply) };
            if !Box::pin(self.await_relief(group, shortage, &mut wait)).await? {
                return Ok(reply);
            }
        }
    }

    /// The restrictions of these groups. Unlike an allowance, credit does not age, so all leaders must learn of them.
    pub(crate) fn restrictions_of<'a>(&self, states: impl Iterator<Item = &'a State>) -> Restrictions {
        let now = self.now();
        let mut all = Restrictions::default();
        for state in states {
            let Restrictions { scarce, moving } =
                self.tables(state.layout.group()).claims.lock().restrictions(state, now);
            all.scarce.extend(scarce);
            all.moving.extend(moving);
        }
        all
    }

    /// Lets a group learn of all quotas over one of its inodes.
    pub(crate) async fn learn_limits(&self, group: GroupId, inode: InodeId) -> Result<()> {
        let mut wait = Wait::default();
        loop {
            let claims = self.led_state(group).await?.claims_for_limits(inode);
            if claims.is_empty() {
                return Ok(());
            }
            if !self.await_relief(group, &Shortage::Claims(claims), &mut wait).await? {
                return Err(Status::overloaded("other groups must first report their quotas"));
            }
        }
    }

    /// Claims what this group needs to grant another's claims. `None` if the delivery is not to be logged.
    pub(super) async fn prepare_grants(
        &self,
        group: GroupId,
        delivery: &Delivery,
        may_wait: bool,
    ) -> Result<Option<Restrictions>> {
        let mut wait = Wait { extension: GRANT_EXTENSION, ..Wait::default() };
        loop {
            let state = self.led_state(group).await?;
            if !state.is_news(delivery) {
                return Ok(None);
            }
            let restrictions = self.tables(group).claims.lock().restrictions(&state, self.now());
            let shortages = state.shortages_for(delivery, &restrictions, self.wall());
            shortages.iter().for_each(|shortage| drop(self.relieve(group, shortage)));
            let Some(first) = shortages.first() else { return Ok(Some(restrictions)) };
            // A ceiling and an allowance take two claims. Further retries are the sender's, or they would multiply.
            if !may_wait || wait.pause > PAUSE_MIN || !self.await_relief(group, first, &mut wait).await? {
                return Ok(Some(restrictions));
            }
        }
    }

    /// Returns whether another attempt may succeed now.
    async fn await_relief(&self, group: GroupId, shortage: &Shortage, wait: &mut Wait) -> Result<bool> {
        let end = *wait.end.get_or_insert(self.now() + WAIT_MAX);
        while let (Some(claimed), Shortage::Claims(claims)) = (self.relieve(group, shortage), shortage) {
            let left = end.since(self.now());
            let ended = join(claimed, sleep(&self.env, wait.pause.min(left)));
            if left.is_zero() || timeout(&self.env, left + wait.extension, ended).await.is_err() {
                break;
            }
            wait.pause = PAUSE_MIN.max(wait.pause * 2);
            let state = self.led_state(group).await?;
            if claims.iter().all(|claim| state.is_answered(claim)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Acts on the shortages that the groups report. A change's call may have timed out, or not know of them yet.
    pub(crate) async fn relieve_reported(self) {
        loop {
            for (group, shortage) in self.known_groups.take_shortages().await {
                drop(self.relieve(group, &shortage));
            }
        }
    }

    /// Takes the next step against a shortage. `None` if it lasts until a later round.
    fn relieve(&self, group: GroupId, shortage: &Shortage) -> Option<ClaimEnd> {
        let tables = self.tables(group);
        let mut table = tables.claims.lock();
        let quotas = self.clone();
        match shortage.clone() {
            Shortage::Reserved(quota) => _ = table.scarce_until.insert(quota, self.now() + RESTRICTED_FOR),
            Shortage::Below(directory) => {
                if table.vacated.len() < RESTRICTED_MAX && table.vacated.insert(directory) {
                    self.env.spawn("directory vacated", async move {
                        quotas.vacate(group, directory).await;
                        sleep(&quotas.env, VACATE_PAUSE).await;
                        quotas.tables(group).claims.lock().vacated.remove(&directory);
                    });
                }
            }
            Shortage::Claims(claims) => {
                let key = claims.first()?.directory();
                let end = table.in_flight.entry(key).or_insert_with(|| {
                    let (running, end) = oneshot::channel();
                    self.env.spawn("allowance claimed", async move {
                        let _ = quotas.pursue(group, claims).await;
                        quotas.tables(group).claims.lock().in_flight.remove(&key);
                        drop(running);
                    });
                    end.shared()
                });
                return Some(end.clone());
            }
        }
        None
    }

    /// Stops new allowances below a directory, and ends the old ones.
    async fn vacate(&self, group: GroupId, directory: InodeId) -> Option<()> {
        let state = self.led_state(group).await.ok()?;
        let owner = state.layout.owner_of(directory);
        let old_version = state.quotas.version();
        drop(state);
        self.call_leader(owner, Vacate { directory }).await?;
        self.call_leader(GroupId::ROOT, Announce).await?;
        // The groups that this server leads need not wait for their next round.
        let version = self.copy_root().await?.1.quotas.version();
        if version > old_version {
            self.start_rounds(0, version).await;
        }
        Some(())
    }

    /// A group answers without a grant if its own claim takes too long. By then the change has stopped waiting here, so
    /// nothing else would fetch the allowance before its next attempt has failed, too.
    async fn pursue(&self, group: GroupId, mut claims: Vec<Claim>) -> Result<()> {
        for _ in 0..SLOW_ATTEMPTS_MAX {
            let start = self.now();
            self.claim(group, claims.clone()).await?;
            if self.now().since(start) < WAIT_MAX {
                break;
            }
            let state = self.led_state(group).await?;
            claims.retain(|claim| !state.is_answered(claim));
            if claims.is_empty() {
                break;
            }
        }
        Ok(())
    }

    async fn claim(&self, group: GroupId, mut claims: Vec<Claim>) -> Result<()> {
        // Earlier batches for the same slots must end first.
        self.deliver_for(group, &claims, &claims).await?;
        let state = self.led_state(group).await?;
        claims.retain(|claim| state.may_claim(claim));
        drop(state);
        for page in claims.chunks(self.page_max()) {
            self.log_border(group, BorderCommand::Claim(page.to_vec())).await?;
            self.deliver_for(group, page, &[]).await?;
        }
        Ok(())
    }

    async fn deliver_for(&self, group: GroupId, claims: &[Claim], queued: &[Claim]) -> Result<()> {
        let slots = BTreeSet::from_iter(claims.iter().map(|claim| claim.directory().slot()));
        let deliveries = self.led_state(group).await?.deliveries(slots, self.page_max());
        self.deliver_batches(group, deliveries, queued).await;
        Ok(())
    }
}
