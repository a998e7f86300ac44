//! `mooseng-s3`: HTTP, signatures and limits around the rules of `mooseng-objects`. It stores nothing locally.

mod budget;
mod checksums;
mod content_types;
mod cors;
mod early_reply;
mod exchange;
mod front;
mod headers;
mod keys;
mod lingering;
mod links;
mod listener;
mod monitor;
mod operations;
mod screening;
mod up;

use clap::{Parser, Subcommand};
use front::Front;
use futures::future::select;
use keys::Keys;
use monitor::Monitor;
use mooseng_api::http;
use mooseng_core::env::Address;
use mooseng_core::identity::Role;
use mooseng_fs::{Connection, credentials, process};
use mooseng_machine::{LogLevel, RealEnv};
use std::error::Error;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Serves the exports of a broker by S3
#[derive(Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// The address for S3 clients
    #[arg(long, global = true, value_name = "HOST:PORT", default_value = "127.0.0.1:9000")]
    listen: String,
    /// A PEM file with the certificate chain and its key, for HTTPS
    #[arg(long, global = true, value_name = "FILE")]
    certificate: Option<PathBuf>,
    /// Serve other hosts without HTTPS, as behind a proxy
    #[arg(long, global = true, conflicts_with = "certificate")]
    plain_http: bool,
    /// The host and port of the endpoint's URL, for clients that put the bucket in front of it
    #[arg(long, global = true, value_name = "HOST[:PORT]")]
    domain: Option<String>,
    /// The broker's credential [default: broker.pem in /etc/mooseng]
    #[arg(long, value_name = "FILE")]
    credential: Option<PathBuf>,
    /// The metadata servers [default: those that the credential names]
    #[arg(long, global = true, value_name = "HOST:PORT,...", value_delimiter = ',')]
    metadata: Vec<String>,
    /// The address for /health, /ready and /metrics
    #[arg(long, global = true, value_name = "HOST:PORT")]
    http: Option<String>,
    /// Memory for requests in progress. One access key gets at most half
    #[arg(long, global = true, value_name = "MIB", default_value_t = 1_024)]
    #[arg(value_parser = clap::value_parser!(u32).range(16..=1 << 20))]
    memory_mib: u32,
    /// How long a client may stall, and a request may wait for memory
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = 60)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3_600))]
    timeout_seconds: u64,
}

#[derive(Subcommand)]
enum Command {
    /// Serve all files of a running `mooseng up`, and print the keys
    Up,
}

fn main() {
    let arguments = Arguments::parse();
    process::run(async |env| run(env, arguments).await)
}

async fn run(env: RealEnv, arguments: Arguments) -> Result<(), Box<dyn Error>> {
    let load = |path: &PathBuf| {
        http::load_certificate(path).map_err(|error| {
            format!("certificate: {}: {error}; name a PEM file with the chain and its key", path.display())
        })
    };
    let tls = arguments.certificate.as_ref().map(load).transpose()?;
    let socket = bind("listen", &arguments.listen).await?;
    let address = socket.local_addr()?;
    if tls.is_none() && !arguments.plain_http && !address.ip().to_canonical().is_loopback() {
        return Err(
            format!("listen: {address} is open to other hosts; add --certificate or --plain-http").into()
        );
    }
    let endpoint = format!("{}://{address}", if tls.is_some() { "https" } else { "http" });

    let mut greeting = None;
    let connection = match arguments.command {
        Some(Command::Up) => {
            let (connection, variables) = up::prepare(&env, &arguments.metadata).await?;
            greeting = Some(format!("{variables}export AWS_ENDPOINT_URL={endpoint}\n"));
            connection
        }
        None => {
            let path = arguments.credential.unwrap_or_else(|| credentials::default_path(Role::Broker));
            let servers = arguments.metadata.iter().map(|server| Address::new(server.as_str())).collect();
            Connection::from_file(&env, &path, servers).await?
        }
    };
    let keys = Keys::start(connection, arguments.memory_mib).await?;
    let monitor = Arc::new(Monitor::new(keys.clone()));
    let timeout = Duration::from_secs(arguments.timeout_seconds);
    let front = Front::new(&env, keys.clone(), monitor.clone(), arguments.domain.as_deref(), timeout)?;
    if let Some(address) = &arguments.http {
        tokio::spawn(http::serve(bind("http", address).await?, env.clone(), monitor, Default::default()));
    }

    let stop = process::stop_signal()?;
    env.log(LogLevel::Info, format_args!("serving S3 at {endpoint}"));
    if let Some(greeting) = greeting {
        std::io::Write::write_all(&mut std::io::stdout(), greeting.as_bytes())?;
    }
    select(pin!(listener::serve(socket, tls, Arc::new(front))), pin!(stop)).await;
    keys.close().await;
    Ok(())
}

async fn bind(option: &str, address: &str) -> Result<TcpListener, String> {
    let bound = TcpListener::bind(address).await;
    bound.map_err(|error| format!("{option}: {address}: {error}; choose another address with --{option}"))
}
