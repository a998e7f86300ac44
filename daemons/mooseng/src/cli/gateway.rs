//! `mooseng server gateway`: the only process of a cluster that talks to other regions.

use super::credential::{self, CREDENTIAL, METADATA};
use super::failure::{CliError, Result};
use super::members_file::{self, MEMBERS_FILE};
use super::process::{exit_with_parent, parent_argument, raise_open_files_limit, run_main, run_until_signal};
use super::reload::{LOG_FORMAT, LOG_LEVEL, Reloader};
use super::{renewal, settings};
use crate::credentials::{self, CredentialError};
use crate::settings::{FromText, RoleSettings, Section, key};
use clap::{ArgMatches, Command};
use mooseng_admin::actions::session::client_info;
use mooseng_core::env::{Address, Net};
use mooseng_core::identity::Role;
use mooseng_core::placement::host_of;
use mooseng_gateway::GatewayConfig;
use mooseng_machine::{RealEnv, stderr};
use rustix::process::Signal;

pub(super) static SECTION: Section = Section {
    name: "gateway",
    keys: &[
        key("listen", "HOST:PORT", None, "Address to listen on, for this cluster and for other regions"),
        key("advertise", "HOST:PORT", None, "Address that other regions connect to; by default the same"),
        key("via", "ADDRESS=PROXY,…", None, "Reach these gateways of other regions through TCP proxies"),
        METADATA,
        key("rack", "NAME", None, "Prefer the chunk servers of this rack"),
        CREDENTIAL,
        MEMBERS_FILE,
        LOG_FORMAT,
        LOG_LEVEL,
    ],
};

struct Route {
    gateway: Address,
    proxy: Address,
}

impl FromText for Route {
    const FORM: &'static str = "HOST:PORT=HOST:PORT, like 10.2.0.1:9426=127.0.0.1:7000";

    fn from_text(text: &str) -> Result<Self, String> {
        let (gateway, proxy) = text.split_once('=').ok_or("has no `=`")?;
        Ok(Self { gateway: Address::from_text(gateway)?, proxy: Address::from_text(proxy)? })
    }
}

pub(super) fn command() -> Command {
    SECTION.flags(Command::new("gateway").about("Run a gateway to other regions").arg(parent_argument()))
}

pub(super) fn run(matches: &ArgMatches) -> Result<()> {
    let settings = settings(&SECTION, matches)?;
    let mut config = gateway_config(&settings)?;
    let path =
        credential::configured(&settings)?.unwrap_or_else(|| credential::directory().join("gateway.pem"));
    exit_with_parent(matches, Signal::KILL)?;
    raise_open_files_limit();
    run_main(async {
        let reloader = Reloader::new(&settings, |settings| gateway_config(settings).map(drop))?;
        let env = RealEnv::without_disk()?;
        reloader.start(&env);
        credential::adopt_and_follow(&env, &path)?;
        let Some(own) = env.net().identity().filter(|own| own.principal.role() == Role::Gateway) else {
            let problem = "is not a gateway's; get one with `mooseng token create gateway/NAME`";
            return Err(CredentialError::new(&path, problem).into());
        };
        config.entry.name = own.principal.name().to_owned();
        credentials::protect(&path);
        let session = &config.session;
        renewal::keep(&env, &path, &session.servers, &session.members)?;
        if let Some(file) = members_file::configured(&settings)? {
            let cluster = members_file::load(&file).map(|(cluster, _)| cluster);
            tokio::spawn(members_file::keep(file, cluster, session.members.clone(), session.servers.clone()));
        }
        stderr::log(format_args!("gateway {} starts at {}", config.entry.name, config.listen));
        run_until_signal(mooseng_gateway::run(env.handle(), config)).await
    })
}

/// The name is still empty, because the credential has it.
fn gateway_config(settings: &RoleSettings) -> Result<GatewayConfig> {
    let is_wildcard =
        |address: &Address| ["0.0.0.0", "::"].contains(&host_of(address.as_str()).trim_matches(['[', ']']));
    let listen: Address = settings.get("listen")?;
    let public = settings.find::<Address>("advertise")?.unwrap_or_else(|| listen.clone());
    if is_wildcard(&public) {
        return Err(CliError::Usage(format!(
            "advertise: no region can reach {public}; pass --advertise HOST:PORT"
        )));
    }
    let mut config = GatewayConfig::new("", listen, credential::servers(settings, &[Role::Gateway])?);
    if is_wildcard(&config.listen) {
        config.entry.local = public.clone();
    }
    config.entry.public = public;
    let routes = settings.find::<Vec<Route>>("via")?.unwrap_or_default();
    config.routes = routes.into_iter().map(|route| (route.gateway, route.proxy)).collect();
    config.session.client = Some(client_info("gateway", None));
    if let Some(rack) = settings.find::<String>("rack")? {
        config.store.rack = rack.as_str().into();
    }
    Ok(config)
}
