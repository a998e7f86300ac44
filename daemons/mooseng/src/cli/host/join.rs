//! `mooseng host join`: makes this computer a host of a cluster. Numbers, certificates and roles come from the leader.

use crate::cli::client::{parse_subcommand, run_without_credential};
use crate::cli::failure::{CliError, Result};
use crate::cli::host::{self, HostConfig, HostFiles, HostOptions, HostPlan};
use crate::cli::output::print_line;
use crate::cli::redeem::{nonce, parse_token};
use crate::credentials;
use clap::{ArgMatches, Args};
use mooseng_admin::actions::host::remove::{BRIEF_WAIT, Departure, follow};
use mooseng_admin::actions::token::TOKEN_HELP;
use mooseng_core::env::Net;
use mooseng_machine::{RealEnv, stderr};
use mooseng_net::hosts::{self, Enrolment, LeaderError, LeaderRoute, Token};
use mooseng_net::proto::hosts::JoiningHost;
use mooseng_net::rpc::ChannelConfig;
use std::fs::File;
use std::time::Duration;

/// Holds the nonce until the result is stored.
const JOINING: &str = "joining";
/// Marks an unfinished join that expects stores. A later attempt may lack `--keep-data`.
const KEEPS_DATA: &str = "keeps-data";
/// How often the command waits briefly for a new metadata server to catch up.
const CATCH_UP_ROUNDS: usize = 6;

/// Make this computer a host of a cluster, and start its servers
#[derive(Args)]
pub(in crate::cli) struct JoinOptions {
    #[arg(help = TOKEN_HELP)]
    token: String,
    #[command(flatten)]
    host: HostOptions,
    /// The directories hold this host's own data; for a token from `token create host --for`
    #[arg(long)]
    keep_data: bool,
}

pub(in crate::cli) fn run(matches: &ArgMatches) -> Result<()> {
    let (settings, options) = &parse_subcommand::<JoinOptions>(matches)?;
    let timeout = settings.timeout;
    let token = parse_token(&options.token)?;
    let files = HostFiles::new(options.host.root.as_deref())?;
    let _lock = enter(&files, &token, &options.host, options.keep_data, timeout)?;
    run_without_credential(async |env| {
        let config = files.load()?;
        if host::start(&env, &files, &config, options.host.wait).await? {
            report_replacement(&env, &files, &config).await?;
        }
        files.finish()
    })
}

/// Does all but start the servers. Returns the lock of the files.
pub(super) fn enter(
    files: &HostFiles,
    token: &Token,
    options: &HostOptions,
    keeps_data: bool,
    timeout: Duration,
) -> Result<File> {
    // Mistakes in the flags come first, so that they leave nothing behind.
    let plan = (!files.is_member()).then(|| options.plan(files, token.servers.first())).transpose()?;
    let lock = files.lock()?;
    run_without_credential(async |env| {
        match plan.filter(|_| !files.is_member()) {
            Some(plan) => enrol(&env, files, token, (&plan, keeps_data), timeout).await?,
            None => return_to_cluster(&env, files, token, options, timeout).await?,
        }
        let config = files.load()?;
        // The servers start only after this, so a later attempt finds their stores unless a disk is missing.
        if files.unfinished().is_some() && files.read(JOINING).is_some() {
            let asks = files.read(KEEPS_DATA).is_some() && !options.yes;
            host::stores::create_missing(files, &config, asks).await?;
        }
        files.remove(JOINING)?;
        files.remove(KEEPS_DATA)?;
        print_line(format_args!("joined as {}: {}", config.name, config.servers(", ")))
    })?;
    Ok(lock)
}

/// Uses the token, and adopts the host's credential.
async fn redeem(
    env: &RealEnv,
    files: &HostFiles,
    token: &Token,
    host: JoiningHost,
    timeout: Duration,
) -> Result<(Enrolment, LeaderRoute)> {
    let is_first_attempt = files.read(JOINING).is_none();
    let enrolment = match hosts::join(env, token, nonce(env, &files.path(JOINING))?, host, timeout).await {
        Err(refused @ LeaderError::Refused(_)) if is_first_attempt => {
            return files.remove(JOINING).and(Err(refused.into()));
        }
        result => result?,
    };
    env.net().adopt(&enrolment.credential).map_err(LeaderError::from)?;
    let leader = LeaderRoute::new(env, enrolment.members.clone(), ChannelConfig::default(), timeout);
    Ok((enrolment, leader))
}

async fn enrol(
    env: &RealEnv,
    files: &HostFiles,
    token: &Token,
    (plan, keeps_data): (&HostPlan, bool),
    timeout: Duration,
) -> Result<()> {
    if files.read(JOINING).is_none() {
        files.check_unused()?;
    }
    plan.check_free(keeps_data)?;
    let (enrolment, mut leader) = redeem(env, files, token, plan.description(0), timeout).await?;
    let mut chunks = Vec::new();
    for disk in &plan.disks {
        chunks.push(hosts::add_disk(&mut leader, &disk.name).await?);
    }
    if keeps_data {
        files.write(KEEPS_DATA, "yes")?;
    }
    files.install(plan, &enrolment, &chunks, "")
}

/// Finishes an interrupted join, or gets new certificates for a host that has joined before.
async fn return_to_cluster(
    env: &RealEnv,
    files: &HostFiles,
    token: &Token,
    options: &HostOptions,
    timeout: Duration,
) -> Result<()> {
    let config = files.load()?;
    // The token may be of another cluster, or the host may have missed a rotation of the CA. Only the leader can
    // distinguish these. It checks the host's name and number.
    let is_unknown = credentials::load(&files.host_credential(config.has_metadata)).is_ok_and(|own| {
        !own.authorities.iter().any(|authority| env.authority().fingerprint(authority) == token.authority)
    });
    options.check_unchanged(files, &config)?;
    let HostConfig { name, rack, address, number, .. } = &config;
    let host =
        JoiningHost { name: name.clone(), rack: rack.clone(), address: address.clone(), number: number.0 };
    let (enrolment, mut leader) = match redeem(env, files, token, host, timeout).await {
        Err(error) if is_unknown => {
            let advice = config.already_joined(files);
            return Err(CliError::Other(format!("{error}; if the token is of another cluster: {advice}")));
        }
        Ok((enrolment, _)) if enrolment.cluster != config.cluster => return Err(config.already_joined(files)),
        // An unfinished join has its files, and its token is not one for readmission.
        Err(_) if files.unfinished().is_some() => return Ok(()),
        Err(error) => {
            return Err(CliError::Other(format!(
                "this host has joined already, as {name}, and needs a token only for new certificates; {error}"
            )));
        }
        Ok(redeemed) => redeemed,
    };
    files.save_credentials(&enrolment)?;
    for (disk, _) in &config.disks {
        match hosts::add_disk(&mut leader, &disk.name).await {
            Err(LeaderError::Refused(status)) => {
                stderr::log(format_args!("disk {}: {}", disk.name, status.message))
            }
            chunk => files.save_chunk_credential(&config, &chunk?.1)?,
        }
    }
    host::restart(files, &config)
}

async fn report_replacement(env: &RealEnv, files: &HostFiles, config: &HostConfig) -> Result<()> {
    let (leader, own) = (&mut host::leader(env, files, config)?, config.number.0);
    let Some(old) = leader.hosts().await?.into_iter().find(|host| host.successor == own) else {
        return Ok(());
    };
    let mut departure = follow(leader, old.number, Some(BRIEF_WAIT)).await?;
    for _ in 0..CATCH_UP_ROUNDS {
        if departure.has_replica() {
            departure = follow(leader, old.number, Some(BRIEF_WAIT)).await?;
        }
    }
    print_line(format_args!("{}{}", describe_votes(&departure, own), departure.describe()))
}

fn describe_votes(departure: &Departure, own: u64) -> String {
    let mut voters: Vec<u64> =
        departure.health.members.iter().filter(|one| one.votes).map(|one| one.server).collect();
    voters.sort_unstable();
    if departure.has_replica() || !voters.contains(&own) {
        return String::new();
    }
    let voters = voters.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    format!("metadata server {own} votes in place of {}; voters are {voters}; ", departure.host.number)
}
