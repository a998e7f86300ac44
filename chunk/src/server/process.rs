//! The `Process` service, through which the leader learns this server's build and permits its restart.

use super::disks::{DiskPhase, Disks};
use super::router::DiskRouter;
use mooseng_net::proto::upgrade::{
    DescribeProcessRequest, PermitRestartReply, PermitRestartRequest, Process, ProcessDisk, ProcessReport,
};
use mooseng_net::rpc::{Call, Channels, Status};

impl Process for DiskRouter {
    async fn describe_process(
        &self,
        _: Call,
        request: DescribeProcessRequest,
    ) -> Result<ProcessReport, Status> {
        let Disks { env, config, incarnation, .. } = &*self.disks;
        let mut report = config.process.describe(request, env.clock().now())?;
        report.incarnation = *incarnation;
        for (server, phase) in self.disks.phases() {
            let mut parts = 0;
            if let DiskPhase::Open(disk) = &phase {
                report.incarnation ^= disk.incarnation;
                parts = disk.store.usage().parts;
            }
            report.disks.push(ProcessDisk { server: server.0, state: phase.state().into(), parts });
        }
        Ok(report)
    }

    async fn permit_restart(
        &self,
        _: Call,
        request: PermitRestartRequest,
    ) -> Result<PermitRestartReply, Status> {
        Ok(self.disks.config.process.restart.on_permit(request, self.disks.env.clock().now()))
    }
}

/// Asks for permission whenever this server wants to restart. Never returns.
pub(super) async fn ask_for_restart(disks: &Disks) {
    let Disks { env, config, .. } = disks;
    let servers = || async {
        let mut servers = [config.members.get(), config.metadata.clone()].concat();
        servers.sort();
        servers.dedup();
        servers
    };
    config.process.restart.ask(env, &Channels::new(env.clone(), config.channel), servers).await;
}
