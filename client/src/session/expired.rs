//! Finds the outcome of a change whose session expired before the reply arrived.

use super::{Answered, NumberedChange, Session, answered};
use crate::error::ClientError;
use mooseng_core::env::Env;
use mooseng_core::namespace::RequestFate;
use mooseng_core::plant;
use mooseng_net::proto::metadata::{FindAnswerReply, FindAnswerRequest};

impl<E: Env> NumberedChange<E> {
    /// Ends a change that failed with [`ClientError::SessionLost`]. `None`: it certainly was not applied.
    pub(crate) fn unanswered(self) -> Option<FindAnswerRequest> {
        self.uncertain.then_some(FindAnswerRequest { session: self.shared.id.0, sequence: self.sequence })
    }
}

impl<E: Env> Session<E> {
    /// Queries the outcome of a change from an earlier session.
    pub(crate) async fn find_answer(&self, request: FindAnswerRequest) -> Result<RequestFate, ClientError> {
        let call =
            self.shared.call(|client, deadline| async move { client.find_answer(&request, deadline).await });
        match call.await.map(|asked| asked.reply) {
            // An older server refuses the call.
            Ok(FindAnswerReply { known: false, .. })
            | Err(ClientError::Refused { .. } | ClientError::Unsupported { .. }) => Ok(plant!(
                "unknown-fate-taken-for-unapplied",
                RequestFate::Unknown,
                RequestFate::NeverApplied
            )),
            Ok(FindAnswerReply { outcome: None, .. }) => Ok(RequestFate::NeverApplied),
            Ok(FindAnswerReply { outcome, index, proofs, .. }) => {
                self.shared.keep_proofs(proofs);
                answered(outcome, index)
                    .map(|Answered { outcome, .. }| RequestFate::Applied { outcome, index })
            }
            Err(error) => Err(error),
        }
    }
}
