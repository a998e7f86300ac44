//! The `Process` service, through which the leader learns this server's build and permits its restart.

use super::ChunkShared;
use super::service::ChunkService;
use mooseng_net::proto::upgrade::{
    DescribeProcessRequest, PermitRestartReply, PermitRestartRequest, Process, ProcessReport,
};
use mooseng_net::rpc::{Call, Channels, Status};

impl Process for ChunkService {
    async fn describe_process(
        &self,
        _: Call,
        request: DescribeProcessRequest,
    ) -> Result<ProcessReport, Status> {
        let ChunkShared { env, config, store, incarnation, .. } = &*self.server;
        let report = config.process.describe(request, env.clock().now())?;
        Ok(ProcessReport { incarnation: *incarnation, parts: store.usage().parts, ..report })
    }

    async fn permit_restart(
        &self,
        _: Call,
        request: PermitRestartRequest,
    ) -> Result<PermitRestartReply, Status> {
        Ok(self.server.config.process.restart.on_permit(request, self.server.env.clock().now()))
    }
}

/// Asks for permission whenever this server wants to restart. Never returns.
pub(super) async fn ask_for_restart(server: &ChunkShared) {
    let ChunkShared { env, config, .. } = server;
    let servers = || async {
        let mut servers = [config.members.get(), config.metadata.clone()].concat();
        servers.sort();
        servers.dedup();
        servers
    };
    config.process.restart.ask(env, &Channels::new(env.clone(), config.channel), servers).await;
}
