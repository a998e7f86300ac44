//! Asks the groups in turn for compaction jobs.

use super::link::Target;
use super::{Session, SessionInner, malformed};
use crate::error::ClientError;
use crate::file::compactor::NextJob;
use mooseng_core::id::GroupId;
use mooseng_net::convert::{self, put_group};
use mooseng_net::proto::cluster::{ClusterClient, NextJobReply, NextJobRequest};

impl SessionInner {
    /// False if this is a worker that leaves the group to others.
    pub(super) fn attends(&self, group: GroupId) -> bool {
        group == GroupId::ROOT
            || self.job_groups.as_ref().is_none_or(|groups| groups.contains(&group.0))
            || self.links.get(&group).is_some_and(|link| link.finished_job != 0)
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
        round.sort_by_key(|group| Some(*group) <= last);
        let mut idle = NextJob::default();
        for group in round {
            if !self.shared.lock().attends(group) {
                continue;
            }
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
        let result = call.await;
        if group == GroupId::ROOT {
            // Without the root group, no worker would replace a dead one.
            self.shared.lock().job_groups = result.as_ref().ok().map(|timed| timed.reply.0.groups.clone());
        }
        let (NextJobReply { job, bytes, bytes_dead, scanning, awaited, proofs, .. }, inline) = result?.reply;
        self.shared.keep_proofs(proofs);
        let job = job.map(|job| convert::job(job, inline)).transpose().map_err(malformed)?;
        Ok(NextJob { job, bytes, bytes_dead, scanning, awaited })
    }
}
