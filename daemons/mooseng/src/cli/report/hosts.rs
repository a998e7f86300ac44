//! Collects the settings, metrics and logs of each host from its servers. It needs no quorum.

use super::Report;
use super::source::HostTexts;
use futures::future::join_all;
use mooseng_admin::survey::Survey;
use mooseng_core::env::Address;
use mooseng_core::placement::host_of;
use mooseng_machine::RealEnv;
use mooseng_net::diagnostics::DiagnosticSource;
use mooseng_net::proto::support::{ListDiagnosticsRequest, ReadDiagnosticRequest, SupportClient};
use mooseng_net::rpc::{CallError, Channel, ChannelConfig};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A server's names must not lead out of its directory when the archive is unpacked.
fn component(name: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-.@".contains(letter);
    name.replace(|letter| !is_plain(letter), "_").replace("..", "__")
}

pub(super) async fn collect(report: &mut Report, env: &RealEnv, survey: &Survey, timeout: Duration) {
    let metadata = BTreeSet::from_iter(survey.servers.iter().map(|server| server.address.to_string()));
    let chunks = ask_servers(report, env, metadata, timeout).await;
    ask_servers(report, env, chunks, timeout).await;
}

/// Asks all hosts at once, and the servers of one host in turn. Returns the chunk servers that they name.
async fn ask_servers(
    report: &mut Report,
    env: &RealEnv,
    addresses: BTreeSet<String>,
    timeout: Duration,
) -> BTreeSet<String> {
    let mut hosts = BTreeMap::<&str, Vec<&str>>::new();
    addresses.iter().for_each(|address| hosts.entry(host_of(address)).or_default().push(address));
    let known = &*report;
    let visits = hosts.into_values().map(|servers| async move {
        let mut visit =
            Visit { env, timeout, known, found: Report::default(), chunk_servers: BTreeSet::new() };
        for address in servers {
            if let Err(error) = visit.ask(address).await {
                visit.found.miss(format_args!("the server at {address}"), error);
            }
        }
        (visit.found, visit.chunk_servers)
    });
    let mut all_chunk_servers = BTreeSet::new();
    for (found, chunk_servers) in join_all(visits).await {
        report.texts.extend(found.texts);
        report.missing.extend(found.missing);
        all_chunk_servers.extend(chunk_servers);
    }
    all_chunk_servers
}

struct Visit<'a> {
    env: &'a RealEnv,
    timeout: Duration,
    known: &'a Report,
    found: Report,
    chunk_servers: BTreeSet<String>,
}

impl Visit<'_> {
    async fn ask(&mut self, address: &str) -> Result<(), CallError> {
        let client =
            SupportClient::new(Channel::new(self.env, Address::new(address), ChannelConfig::default()));
        let deadline = || self.env.clock().now() + self.timeout;
        let listed = client.list_diagnostics(&ListDiagnosticsRequest {}, deadline()).await?;
        self.chunk_servers.extend(listed.chunk_servers);
        for name in listed.names {
            let path = format!("hosts/{}/{}", component(host_of(address)), component(&name));
            if !self.known.texts.contains_key(&path) && !self.found.texts.contains_key(&path) {
                let reply = client.read_diagnostic(&ReadDiagnosticRequest { name }, deadline()).await;
                self.found.add(&path, reply.map(|reply| reply.text));
            }
        }
        Ok(())
    }
}

/// This computer may have only a mount, or servers that do not start.
pub(super) async fn collect_here(report: &mut Report) {
    let texts = HostTexts::default();
    for name in texts.names().await {
        report.add(&format!("this-computer/{}", component(&name)), texts.read(name).await);
    }
}
