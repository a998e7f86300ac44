//! `mooseng cluster init`: creates a cluster with a random ID and one voter. No command makes a server a voter of an
//! existing cluster: with an emptied disk, that voter would have forgotten its votes and acknowledgements.

use crate::cli::client::{parse, run_without_credential};
use crate::cli::failure::{CliError, Result};
use crate::cli::host::{self, HostFiles, HostOptions, HostPlan};
use crate::cli::new_store;
use crate::cli::output::print_line;
use clap::{ArgMatches, Args, value_parser};
use mooseng_admin::actions::token::{JOIN, TOKEN_LIFETIME, new_hosts};
use mooseng_core::identity::Principal;
use mooseng_machine::RealEnv;
use mooseng_meta_server::{CertificateConfig, Founding};
use mooseng_meta_state::StateConfig;
use mooseng_meta_state::hosts::{METADATA_HOSTS_MAX, NewHost, chunk_process};
use mooseng_net::hosts::{Enrolment, command_with_token};
use mooseng_storage::JournalConfig;
use std::fs::File;

/// Marks an unfinished attempt. No server has used its keys, so they may be replaced.
const FOUNDING: &str = "founding";

#[derive(Args)]
pub(in crate::cli) struct FirstToken {
    /// How many hosts may join with the first token; each runs a metadata server, and gets the master key
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    #[arg(value_parser = value_parser!(u32).range(1..METADATA_HOSTS_MAX as i64))]
    pub(in crate::cli) uses: u32,
}

/// Create a cluster with this computer as its first host, and print the command for further hosts
#[derive(Args)]
pub(in crate::cli) struct InitOptions {
    #[command(flatten)]
    token: FirstToken,
    /// Store file data without encryption; `mooseng security key create default` turns it on later
    #[arg(long)]
    no_encryption: bool,
    #[command(flatten)]
    host: HostOptions,
}

pub(in crate::cli) fn run(matches: &ArgMatches) -> Result<()> {
    let options: InitOptions = parse(matches)?;
    let files = HostFiles::new(options.host.root.as_deref())?;
    let (token, _lock) = create(&files, &options.host, options.token.uses, !options.no_encryption)?;
    run_without_credential(async |env| {
        host::start(&env, &files, &files.load()?, options.host.wait).await?;
        let hosts = new_hosts(options.token.uses, true);
        print_line(format_args!("on {hosts}, within 24 hours: {}", command_with_token(token, JOIN)))?;
        print_line("for further hosts, run `mooseng token create host`")?;
        files.finish()
    })
}

/// Does all but start the servers. Returns the token for further hosts, and the lock of the files.
pub(in crate::cli) fn create(
    files: &HostFiles,
    options: &HostOptions,
    uses: u32,
    encrypts: bool,
) -> Result<(String, File)> {
    // Mistakes in the flags come first, so that they leave nothing behind.
    let plan = (!files.is_member()).then(|| options.plan(files, None)).transpose()?;
    let lock = files.lock()?;
    if let Some(plan) = plan.filter(|_| !files.is_member()) {
        // The end of this runtime releases the data directory for the server.
        run_without_credential(async |env| found(&env, files, &plan, uses, encrypts).await)?;
    }
    let config = files.load()?;
    let Some(token) = files.unfinished().filter(|token| !token.is_empty()) else {
        return Err(config.already_joined(files));
    };
    options.check_unchanged(files, &config)?;
    // The servers start only after this, so a later attempt finds their stores unless a disk is missing.
    if files.read(FOUNDING).is_some() {
        run_without_credential(async |_| host::stores::create_missing(files, &config, false).await)?;
    }
    files.meta_data().iter().try_for_each(|data| new_store::finish(data))?;
    files.remove(FOUNDING)?;
    let servers = config.servers(" and ");
    print_line(format_args!("cluster {} created; this host runs {servers}", config.cluster.0))?;
    let key = files.master_key().display().to_string();
    print_line(format_args!("back up {key} now: without it, the cluster and its data cannot be restored"))?;
    Ok((token, lock))
}

async fn found(env: &RealEnv, files: &HostFiles, plan: &HostPlan, uses: u32, encrypts: bool) -> Result<()> {
    let data = &plan.meta_data;
    if files.read(FOUNDING).is_some() {
        new_store::discard(data)?;
    } else {
        files.check_unused()?;
    }
    plan.check_free(false)?;
    files.write(FOUNDING, "")?;
    new_store::begin(data)?;
    let mut founding = Founding::new(env, StateConfig::default(), CertificateConfig::default(), 1)?;
    if encrypts {
        founding.encrypt()?;
    }
    let description =
        NewHost::try_from(plan.description(0)).map_err(|error| CliError::Usage(error.to_string()))?;
    let (number, principal) = founding.add_host(&description, Some(plan.meta_address()))?;
    let mut disks = Vec::new();
    for disk in &plan.disks {
        let server = founding.add_disk(number, &disk.name)?;
        disks.push((server, founding.issue(Principal::chunk(chunk_process(number)))?));
    }
    let token = founding.add_token(uses, TOKEN_LIFETIME)?;
    founding.write(RealEnv::start(data)?.handle(), number, JournalConfig::default()).await?;
    host::sync_ancestors(data)?;
    let enrolment = Enrolment {
        cluster: founding.cluster,
        members: token.servers.clone(),
        credential: founding.issue(principal)?,
        host: number,
        metadata: Some((founding.issue(Principal::meta(number))?, founding.master_key.clone())),
        stored_master_keys: Vec::new(),
    };
    files.install(plan, &enrolment, &disks, &token.to_string())
}
