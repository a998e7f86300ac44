//! A server's side of `mooseng debug report`. The owner of its process supplies the texts.

use crate::proto::support::{
    ListDiagnosticsReply, ListDiagnosticsRequest, ReadDiagnosticReply, ReadDiagnosticRequest, Support,
};
use crate::rpc::{Call, Code, Status};
use futures::future::BoxFuture;
use mooseng_core::env::FRAME_HEAD_BYTES_MAX;
use std::fmt;
use std::sync::Arc;

/// A reply has only the last lines of a longer text.
pub const TEXT_BYTES_MAX: usize = FRAME_HEAD_BYTES_MAX - 4_096;

/// The settings, metrics and logs of a server and its host.
pub trait DiagnosticSource: Send + Sync {
    fn names(&self) -> BoxFuture<'_, Vec<String>>;

    /// Fails for a name that it does not list.
    fn read(&self, name: String) -> BoxFuture<'_, Result<String, String>>;
}

/// The default has no texts.
#[derive(Clone, Default)]
pub struct Diagnostics(pub Option<Arc<dyn DiagnosticSource>>);

impl fmt::Debug for Diagnostics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Diagnostics(..)")
    }
}

/// Never begins within a line, because a file name can be recognised only by what precedes it.
pub fn last_lines(text: &str) -> &str {
    if text.len() <= TEXT_BYTES_MAX {
        return text;
    }
    let tail = &text[text.floor_char_boundary(text.len() - TEXT_BYTES_MAX)..];
    tail.split_once('\n').map_or("", |(_, lines)| lines)
}

impl Support for Diagnostics {
    async fn list_diagnostics(
        &self,
        _: Call,
        _: ListDiagnosticsRequest,
    ) -> Result<ListDiagnosticsReply, Status> {
        let Some(source) = &self.0 else { return Ok(ListDiagnosticsReply::default()) };
        Ok(ListDiagnosticsReply { names: source.names().await, chunk_servers: Vec::new() })
    }

    async fn read_diagnostic(
        &self,
        _: Call,
        request: ReadDiagnosticRequest,
    ) -> Result<ReadDiagnosticReply, Status> {
        let source =
            self.0.as_ref().ok_or_else(|| Status::new(Code::Invalid, "name: this server lists none"))?;
        let text = source.read(request.name).await.map_err(|why| Status::new(Code::Invalid, why))?;
        Ok(ReadDiagnosticReply { text: last_lines(&text).to_owned() })
    }
}
