//! TLS to the providers, and the HTTP client for OIDC. It follows no redirect.

use crate::settings::is_protected;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper_rustls::{ConfigBuilderExt, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use openidconnect::{AsyncHttpClient, HttpRequest, HttpResponse};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use std::error::Error;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;

const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Trusts the CAs in a PEM file, or else those of the system.
pub(crate) fn tls(authorities: Option<&Path>) -> Result<ClientConfig, Box<dyn Error>> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let trusting = match authorities {
        Some(path) => builder.with_root_certificates(read_roots(path).map_err(|error| {
            format!("authorities: {}: {error}; name a PEM file with the providers' CAs", path.display())
        })?),
        None => builder
            .with_native_roots()
            .map_err(|error| format!("authorities: {error}; set it, or install ca-certificates"))?,
    };
    Ok(trusting.with_no_client_auth())
}

fn read_roots(path: &Path) -> Result<RootCertStore, Box<dyn Error>> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(path)? {
        roots.add(certificate?)?;
    }
    if roots.is_empty() { Err("has no certificate".into()) } else { Ok(roots) }
}

pub(crate) struct HttpClient(Client<HttpsConnector<HttpConnector>, Full<Bytes>>);

impl HttpClient {
    pub(crate) fn new(tls: ClientConfig) -> Self {
        let connector =
            HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1().build();
        // Sign-ins are rare, and a provider may have closed an idle connection.
        Self(Client::builder(TokioExecutor::new()).pool_max_idle_per_host(0).build(connector))
    }

    async fn send(&self, request: HttpRequest) -> io::Result<HttpResponse> {
        let url = request.uri().to_string();
        if !url.parse().is_ok_and(|url| is_protected(&url)) {
            return Err(io::Error::other(format!("{url} lacks TLS")));
        }
        let response = self.0.request(request.map(Full::from)).await.map_err(io::Error::other)?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(io::Error::other)?;
        Ok(HttpResponse::from_parts(head, body.to_bytes().into()))
    }
}

impl<'c> AsyncHttpClient<'c> for HttpClient {
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<HttpResponse>> + Send + 'c>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(self.send(request))
    }
}
