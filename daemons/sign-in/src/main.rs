//! `mooseng-sign-in`: a broker with one web page. It stores nothing, so any number can run.

mod client;
mod ldap;
mod offers;
mod oidc;
mod page;
mod plugin;
mod routes;
mod settings;
mod throttle;
mod user;

use clap::Parser;
use mooseng_api::http::{self, Https, Limits};
use mooseng_core::env::Address;
use mooseng_core::identity::Role;
use mooseng_fs::broker::Broker;
use mooseng_fs::{Connection, credentials, process};
use mooseng_machine::{LogLevel, RealEnv};
use routes::Server;
use settings::Settings;
use std::error::Error;
use std::path::PathBuf;

/// Signs users in by OIDC, LDAP or a plugin, for the console and for mounts
#[derive(Parser)]
#[command(version)]
struct Arguments {
    /// The settings, with the providers and the rules
    #[arg(long, value_name = "FILE", default_value = "/etc/mooseng/sign-in/sign-in.toml")]
    config: PathBuf,
}

fn main() {
    let arguments = Arguments::parse();
    process::run(async |env| run(env, arguments).await)
}

async fn run(env: RealEnv, Arguments { config }: Arguments) -> Result<(), Box<dyn Error>> {
    let settings = Settings::read(&config).map_err(|why| format!("{}: {why}", config.display()))?;
    let https = match &settings.certificate {
        Some(path) => Https::Own(http::load_certificate(path).map_err(|error| {
            format!("certificate: {}: {error}; name a PEM file with the chain and its key", path.display())
        })?),
        None => Https::Cluster(env.net().keyring().clone()),
    };
    let tls = client::tls(settings.authorities.as_deref())?;
    let listener = http::listen(&Address::new(settings.listen.as_str()))
        .await
        .map_err(|error| format!("listen: {}: {error}; choose another address", settings.listen))?;
    let is_local = listener.local_addr()?.ip().to_canonical().is_loopback();
    if !is_local && settings.certificate.is_none() {
        return Err(format!("listen: {} is open to other hosts; set `certificate`", settings.listen).into());
    }

    let path = settings.credential.clone().unwrap_or_else(|| credentials::default_path(Role::Broker));
    let servers = settings.metadata.iter().map(|server| Address::new(server.as_str())).collect();
    let broker = Broker::new(Connection::from_file(&env, &path, servers).await?)?;
    let stop = process::stop_signal()?;
    env.log(LogLevel::Info, format_args!("users sign in at {}", settings.url));
    let router = Server::new(settings, broker, tls).router();
    tokio::spawn(http::serve_router(listener, router, https, Limits::BROWSER));
    stop.await;
    Ok(())
}
