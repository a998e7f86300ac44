//! What an operator asks to understand a problem: logs, the holders of a file, and the paths behind an ID.

mod holdings;
mod references;

pub(crate) use holdings::ListHoldings;
pub(crate) use references::FindReferences;

use crate::{Result, Service};
use mooseng_core::env::timeout;
use mooseng_net::proto::support::{
    ListDiagnosticsReply, ListDiagnosticsRequest, ReadDiagnosticReply, ReadDiagnosticRequest, Support,
};
use mooseng_net::rpc::Call;
use std::time::Duration;

/// A server whose replica hangs must still list its logs.
const STATE_TIMEOUT: Duration = Duration::from_secs(2);

impl Support for Service {
    async fn list_diagnostics(
        &self,
        call: Call,
        request: ListDiagnosticsRequest,
    ) -> Result<ListDiagnosticsReply> {
        let server = &self.server;
        let mut reply = server.config.process.diagnostics.list_diagnostics(call, request).await?;
        if let Ok(group) = server.group()
            && let Ok(Ok((_, state))) = timeout(&server.env, STATE_TIMEOUT, group.copy()).await
        {
            reply.chunk_servers = state.disks.all().map(|(_, record)| record.address.to_string()).collect();
        }
        Ok(reply)
    }

    async fn read_diagnostic(
        &self,
        call: Call,
        request: ReadDiagnosticRequest,
    ) -> Result<ReadDiagnosticReply> {
        self.server.config.process.diagnostics.read_diagnostic(call, request).await
    }
}
