//! The `AuditChains` service, by which metaloggers leave hashes of their event files in the root group.

use crate::{Result, Service};
use mooseng_core::id::GroupId;
use mooseng_meta_state::audit::{CHAINS_MAX, ChainReport, RoundHash};
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_net::convert;
use mooseng_net::proto::audit::{
    AuditChains, ChainMark, ListChainReply, ListChainRequest, ReportChainReply, ReportChainRequest,
};
use mooseng_net::rpc::{Call, Status};

impl AuditChains for Service {
    async fn report_chain(&self, call: Call, request: ReportChainRequest) -> Result<ReportChainReply> {
        let ChainMark { feed, position, hash, .. } = convert::required("mark", request.mark)?;
        let hash = hash[..].try_into().map_err(|_| Status::invalid("mark.hash: must have 32 bytes"))?;
        let report = ChainReport {
            principal: call.claims()?.principal.to_string(),
            round: RoundHash { feed, position, hash },
            is_broken: request.is_broken,
        };
        match self.server.group()?.propose(CommandKind::Chain(Box::new(report))).await?.0 {
            Reply::Done => Ok(ReportChainReply {}),
            _ => Err(Status::invalid(format!(
                "the cluster keeps the hashes of {CHAINS_MAX} metaloggers; revoke one that is gone"
            ))),
        }
    }

    async fn list_chain(&self, call: Call, request: ListChainRequest) -> Result<ListChainReply> {
        let (.., state) = self.server.confirmed(GroupId::ROOT).await?;
        let marks = state.audit.chain_marks().map(|(principal, mark)| ChainMark {
            principal: principal.to_owned(),
            feed: mark.round.feed,
            position: mark.round.position,
            hash: mark.round.hash.to_vec().into(),
            time: mark.time.0,
        });
        if request.own_latest {
            let caller = call.claims()?.principal.to_string();
            return Ok(ListChainReply {
                marks: Vec::from_iter(marks.filter(|mark| mark.principal == caller).last()),
            });
        }
        Ok(ListChainReply { marks: marks.collect() })
    }
}
