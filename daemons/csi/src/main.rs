//! The `mooseng-csi` binary: its flags, and how each part starts and stops.

#![allow(clippy::disallowed_methods, reason = "reads a real file")]

use clap::{Parser, Subcommand};
use futures::future::{Either, select};
use mooseng_api::http;
use mooseng_core::env::Address;
use mooseng_core::identity::Role;
use mooseng_csi::controller::Controller;
use mooseng_csi::monitor::Monitor;
use mooseng_csi::node::Node;
use mooseng_csi::provisioner::{Provisioner, secret};
use mooseng_csi::server::{Part, serve};
use mooseng_fs::{Connection, credentials, process, renewal};
use mooseng_machine::{RealEnv, stderr};
use mooseng_net::hosts::Token;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// How often a node looks for a restarted mount.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A session that is not closed in this time expires.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Claims for Kubernetes: each is a directory with a quota. The Helm chart runs these commands
#[derive(Parser)]
#[command(version)]
struct Arguments {
    /// The name of the driver, as in a StorageClass
    #[arg(long, global = true, default_value = "mooseng")]
    name: String,
    /// Serve /health, /ready and /metrics at this address
    #[arg(long, global = true, value_name = "HOST:PORT")]
    http: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// In a pod: create, clone, expand and delete the PersistentVolumes of claims
    Provisioner {
        /// The Secret that keeps the credential, in the pod's namespace
        #[arg(long, value_name = "NAME")]
        secret: String,
        /// Has a token from `mooseng export create`; needed only until that is used
        #[arg(long, value_name = "FILE")]
        token_file: Option<PathBuf>,
    },
    /// Serve CSI's Controller service, for the standard sidecars or another orchestrator
    Controller {
        /// The Unix socket to create
        #[arg(long, value_name = "FILE")]
        socket: PathBuf,
        /// That of an export with `rw squash=none quotas` [default: /etc/mooseng/mount.pem]
        #[arg(long, value_name = "FILE")]
        credential: Option<PathBuf>,
    },
    /// Serve CSI's Node service and kubelet's plugin registration
    Node {
        /// The Unix socket to create. In kubelet's plugins_registry, its name needs an `@`
        #[arg(long, value_name = "FILE")]
        socket: PathBuf,
        /// Holds the driver's state. The export is mounted at DIRECTORY/mount
        #[arg(long, value_name = "DIRECTORY")]
        directory: PathBuf,
        /// The node's name [default: that of this computer]
        #[arg(long, value_name = "NAME")]
        node_id: Option<String>,
        /// The export's credential, with which --http serves its metrics to other hosts
        #[arg(long, value_name = "FILE")]
        credential: Option<PathBuf>,
    },
}

fn main() {
    let Arguments { name, http, command } = Arguments::parse();
    process::run(async |env| {
        let monitor = Arc::new(Monitor::default());
        if let Some(address) = http {
            let listener = http::listen(&Address::new(address.as_str())).await;
            let listener =
                listener.map_err(|error| format!("http: {address}: {error}; choose another address"))?;
            tokio::spawn(http::serve(listener, env.clone(), monitor.clone(), Default::default()));
        }
        run(&env, name, command, monitor).await
    })
}

async fn run(
    env: &RealEnv,
    name: String,
    command: Command,
    monitor: Arc<Monitor>,
) -> Result<(), Box<dyn Error>> {
    match command {
        Command::Provisioner { secret, token_file } => {
            provision(env, name, secret, token_file.as_deref(), monitor).await
        }
        Command::Controller { socket, credential } => {
            let credential = credential.unwrap_or_else(|| credentials::default_path(Role::Mount));
            let connection = Connection::from_file(env, &credential, Vec::new()).await?;
            control(&connection, async |controller| {
                serve(&socket, name, Part::Controller(controller), monitor).await
            })
            .await
        }
        Command::Node { socket, directory, node_id, credential } => {
            credential.map(|path| renewal::adopt_and_follow(env, &path)).transpose()?;
            let node = Node::new(node_id.unwrap_or_else(process::host_name), &directory);
            let node =
                Arc::new(node.map_err(|error| format!("directory: {}: {error}", directory.display()))?);
            let followed = node.clone();
            std::thread::spawn(move || follow_mount(&followed));
            let result = until_signal(serve(&socket, name, Part::Node(node), monitor)).await;
            if result.is_ok() {
                // Then kubelet waits for the next driver.
                let _ = std::fs::remove_file(socket);
            }
            result
        }
    }
}

async fn provision(
    env: &RealEnv,
    name: String,
    secret: String,
    token_file: Option<&Path>,
    monitor: Arc<Monitor>,
) -> Result<(), Box<dyn Error>> {
    let token = token_file.map(read_token).transpose()?.flatten();
    let config =
        kube::Config::incluster().map_err(|error| format!("API server: {error}; run this in a pod"))?;
    let client = kube::Client::try_from(config)?;
    let connection = secret::connect(env, client.clone(), secret, token).await?;
    let watch = async |controller| {
        stderr::log(format_args!("watching the claims of {name}"));
        Provisioner::new(name, client, controller, monitor).run().await;
        "the watches have ended".to_owned()
    };
    control(&connection, watch).await
}

/// An empty file has no token.
fn read_token(path: &Path) -> Result<Option<Token>, Box<dyn Error>> {
    let text =
        std::fs::read_to_string(path).map_err(|error| format!("token-file: {}: {error}", path.display()))?;
    Ok(if text.trim().is_empty() { None } else { Some(text.parse()?) })
}

async fn control(
    connection: &Connection,
    work: impl AsyncFnOnce(Arc<Controller>) -> String,
) -> Result<(), Box<dyn Error>> {
    let controller = Arc::new(Controller::open(connection).await?);
    let result = until_signal(work(controller.clone())).await;
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, controller.close()).await;
    result
}

/// `work` returns only a failure.
async fn until_signal(work: impl Future<Output = String>) -> Result<(), Box<dyn Error>> {
    match select(pin!(process::stop_signal()?), pin!(work)).await {
        Either::Left(_) => Ok(()),
        Either::Right((failure, _)) => Err(failure.into()),
    }
}

fn follow_mount(node: &Node) {
    let mut last = None;
    loop {
        let failure = node.bind_again().err().map(|status| status.message().to_owned());
        if failure != last {
            failure.iter().for_each(stderr::log);
        }
        last = failure;
        std::thread::sleep(CHECK_INTERVAL);
    }
}
