//! Finds the outcome of a change whose session expired before the reply arrived.

use super::link::Target;
use super::{NumberedChange, Session, answered};
use crate::error::ClientError;
use mooseng_core::id::{GroupId, SessionId};
use mooseng_core::namespace::{Refusal, RequestFate};
use mooseng_net::convert::put_group;
use mooseng_net::proto::metadata::{FindAnswerReply, FindAnswerRequest};

/// A change that may have been applied under a lost session.
#[derive(Clone, Copy)]
pub(crate) struct Unanswered {
    session: SessionId,
    sequence: u64,
    group: GroupId,
    is_withdrawn: bool,
}

impl NumberedChange {
    /// Ends a change that failed with [`ClientError::SessionLost`]. `None`: it certainly was not applied.
    pub(crate) fn unanswered(self) -> Option<Unanswered> {
        self.uncertain.then_some(Unanswered {
            session: self.shared.id,
            sequence: self.sequence,
            group: self.group,
            is_withdrawn: self.is_withdrawn,
        })
    }
}

impl Session {
    /// Queries the outcome of a change from an earlier session.
    pub(crate) async fn find_answer(&self, change: Unanswered) -> Result<RequestFate, ClientError> {
        let call = self.shared.call_at(Target::Group(change.group), |client, deadline, _| {
            let Unanswered { session, sequence, group, .. } = change;
            let request = FindAnswerRequest { session: session.0, sequence, group: put_group(group) };
            async move { client.find_answer(&request, deadline).await }
        });
        match call.await.map(|asked| asked.reply) {
            // A refusal of this call says nothing about the change.
            Ok(FindAnswerReply { known: false, .. })
            | Err(ClientError::Refused { .. } | ClientError::Unsupported { .. }) => Ok(RequestFate::Unknown),
            Ok(FindAnswerReply { outcome: None, .. }) => Ok(RequestFate::NeverApplied),
            Ok(FindAnswerReply { outcome, index, proofs, .. }) => {
                self.shared.keep_proofs(proofs);
                Ok(match answered(outcome, change.group, index)?.outcome {
                    Err(Refusal::Stale) if change.is_withdrawn => RequestFate::NeverApplied,
                    Err(Refusal::LocksLost) => RequestFate::NeverApplied,
                    outcome => RequestFate::Applied { outcome, index },
                })
            }
            Err(error) => Err(error),
        }
    }
}
