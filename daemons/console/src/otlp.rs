//! Sends slow calls to an OpenTelemetry collector, as OTLP over HTTP. A call is a span, with a child for each stage.

use crate::records::{Trace, role_of};
use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Uri, header};
use hyper_util::rt::TokioIo;
use mooseng_admin::value::FromText;
use mooseng_core::random::Rng;
use mooseng_machine::{LogLevel, RealEnv};
use mooseng_net::hosts::{from_hex, random_bytes};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue, any_value};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::span::{Link, SpanKind};
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span};
use prost::Message;
use std::error::Error;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::mpsc::Receiver;
use tokio::task::JoinSet;

const POST_MAX: Duration = Duration::from_secs(10);
/// A span's ID must be unique only within its trace. With a fixed one, links and served calls can name the root.
const ROOT_SPAN: [u8; 8] = 1_u64.to_be_bytes();

#[derive(Clone, Debug)]
pub struct Collector {
    address: String,
    path: String,
}

impl FromText for Collector {
    const FORM: &'static str = "a URL like http://localhost:4318";

    fn from_text(text: &str) -> Result<Self, String> {
        let uri: Uri = text.parse().map_err(|_| "is not a URL")?;
        let (Some("http"), Some(host)) = (uri.scheme_str(), uri.host()) else {
            return Err("does not begin with http://".to_owned());
        };
        let path = if uri.path() == "/" { "/v1/traces" } else { uri.path() };
        Ok(Self { address: format!("{host}:{}", uri.port_u16().unwrap_or(80)), path: path.to_owned() })
    }
}

impl Collector {
    async fn post(&self, body: Vec<u8>) -> Result<(), Box<dyn Error + Send + Sync>> {
        let stream = TokioIo::new(TcpStream::connect(&self.address).await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
        // Dropping the set closes the connection.
        let mut task = JoinSet::new();
        task.spawn(connection);
        let request = Request::post(&self.path)
            .header(header::HOST, &self.address)
            .header(header::CONTENT_TYPE, "application/x-protobuf")
            .body(Full::new(Bytes::from(body)))?;
        let status = sender.send_request(request).await?.status();
        if status.is_success() { Ok(()) } else { Err(status.to_string().into()) }
    }
}

pub(crate) async fn export_all(env: RealEnv, collector: Collector, mut batches: Receiver<Vec<Trace>>) {
    let mut rng = env.rng("span IDs", 0);
    let mut is_failing = false;
    while let Some(traces) = batches.recv().await {
        let resource_spans: Vec<_> =
            traces.iter().filter(|trace| !trace.hanging).map(|trace| spans_of(trace, &mut rng)).collect();
        if resource_spans.is_empty() {
            continue;
        }
        let post = collector.post(ExportTraceServiceRequest { resource_spans }.encode_to_vec());
        let result = tokio::time::timeout(POST_MAX, post).await.unwrap_or_else(|late| Err(late.into()));
        if let Err(error) = &result
            && !is_failing
        {
            let address = &collector.address;
            env.log(
                LogLevel::Warning,
                format!("otlp: {address}: {error}; it misses traces until it answers"),
            );
        }
        is_failing = result.is_err();
    }
}

fn attributes(pairs: &[(&str, &str)]) -> Vec<KeyValue> {
    let present = pairs.iter().filter(|(_, value)| !value.is_empty());
    let attributes = present.map(|(key, value)| KeyValue {
        key: (*key).to_owned(),
        value: Some(AnyValue { value: Some(any_value::Value::StringValue((*value).to_owned())) }),
        ..KeyValue::default()
    });
    attributes.collect()
}

fn spans_of(trace: &Trace, rng: &mut impl Rng) -> ResourceSpans {
    let id = |text: &str| from_hex::<16>(text).unwrap_or_default().to_vec();
    let mut span = |name: &str, offset_ns: u64, duration_ns: u64| {
        let start = (trace.started.0.max(0) as u64 * 1_000_000).saturating_add(offset_ns);
        Span {
            trace_id: id(&trace.id),
            span_id: random_bytes::<8>(rng).to_vec(),
            name: name.to_owned(),
            kind: SpanKind::Internal.into(),
            start_time_unix_nano: start,
            end_time_unix_nano: start.saturating_add(duration_ns),
            ..Span::default()
        }
    };
    let mut call = span(&trace.operation, 0, trace.duration_ns);
    call.attributes = attributes(&[("mooseng.inode", trace.inode.as_deref().unwrap_or_default())]);
    for link in &trace.links {
        call.links.push(Link { trace_id: id(link), span_id: ROOT_SPAN.to_vec(), ..Link::default() });
    }
    if trace.served {
        call.parent_span_id = ROOT_SPAN.to_vec();
        call.set_kind(SpanKind::Server);
    } else {
        call.span_id = ROOT_SPAN.to_vec();
    }
    let stages = trace.stages.iter().map(|stage| Span {
        parent_span_id: call.span_id.clone(),
        attributes: attributes(&[("mooseng.peer", &stage.peer), ("rpc.method", &stage.method)]),
        ..span(&stage.stage, stage.offset_ns, stage.duration_ns)
    });
    let spans = [call.clone()].into_iter().chain(stages).collect();
    let attributes = attributes(&[
        ("service.name", &format!("mooseng-{}", role_of(&trace.source))),
        ("service.instance.id", &trace.source),
        ("host.name", &trace.host),
    ]);
    ResourceSpans {
        resource: Some(Resource { attributes, ..Resource::default() }),
        scope_spans: vec![ScopeSpans { spans, ..ScopeSpans::default() }],
        ..ResourceSpans::default()
    }
}
