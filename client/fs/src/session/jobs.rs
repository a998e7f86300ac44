//! Asks the groups in turn for compaction jobs.

use super::link::Target;
use super::{Session, malformed};
use crate::error::ClientError;
use crate::file::compactor::NextJob;
use mooseng_core::id::GroupId;
use mooseng_net::convert::{self, put_group};
use mooseng_net::proto::cluster::{ClusterClient, NextJobReply, NextJobRequest};
use std::collections::BTreeSet;

/// About how many idle groups one round asks.
const IDLE_PER_ROUND: usize = 16;

/// The groups without recent changes. They take turns.
#[derive(Default)]
pub(super) struct IdleGroups {
    numbers: BTreeSet<u64>,
    round: u64,
}

impl IdleGroups {
    /// Keeps the group that was asked last, which may wait for a finished job.
    fn thin_out(&mut self, groups: &mut Vec<GroupId>, last: Option<GroupId>) {
        self.round += 1;
        let rounds = self.numbers.len().div_ceil(IDLE_PER_ROUND) as u64;
        groups.retain(|group| {
            !self.numbers.contains(&group.0)
                || Some(*group) == last
                || group.0 % rounds == self.round % rounds
        });
    }
}

impl Session {
    /// Fetches the next compaction job. `finished` is the number of the previous job, or 0.
    ///
    /// A round begins after the group that was asked last, so neither a busy group nor a failed one starves the others.
    pub async fn next_job(&self, finished: u64) -> Result<NextJob, ClientError> {
        let map = self.shared.slots.map();
        let last = self.shared.lock().asked_for_job;
        if let Some(last) = last {
            self.shared.with_link(last, |link, _| link.finished_job = finished);
        }
        let mut round = vec![GroupId::ROOT];
        round.extend(map.servers.keys().filter(|group| **group != GroupId::ROOT));
        self.shared.lock().idle_groups.thin_out(&mut round, last);
        round.sort_by_key(|group| Some(*group) <= last);
        let mut idle = NextJob { job: None, bytes: 0, bytes_dead: 0, scanning: false, awaited: false };
        for group in round {
            self.shared.lock().asked_for_job = Some(group);
            let finished = self.shared.with_link(group, |link, _| std::mem::take(&mut link.finished_job));
            let next = self.next_job_of(group, finished).await?;
            if next.job.is_some() {
                return Ok(next);
            }
            idle.bytes = idle.bytes.saturating_add(next.bytes);
            idle.bytes_dead = idle.bytes_dead.saturating_add(next.bytes_dead);
            idle.scanning |= next.scanning;
            idle.awaited |= next.awaited;
        }
        Ok(idle)
    }

    async fn next_job_of(&self, group: GroupId, finished: u64) -> Result<NextJob, ClientError> {
        let request = NextJobRequest { finished, session: self.shared.id.0, group: put_group(group) };
        let call = self.shared.call_at(Target::Group(group), |client, deadline, _| async move {
            ClusterClient::new(client.channel().clone()).next_job(&request, deadline).await
        });
        let (NextJobReply { job, bytes, bytes_dead, scanning, awaited, proofs, idle_groups }, inline) =
            call.await?.reply;
        if group == GroupId::ROOT {
            self.shared.lock().idle_groups.numbers = idle_groups.into_iter().collect();
        }
        self.shared.keep_proofs(proofs);
        let job = job.map(|job| convert::job(job, inline)).transpose().map_err(malformed)?;
        Ok(NextJob { job, bytes, bytes_dead, scanning, awaited })
    }
}
