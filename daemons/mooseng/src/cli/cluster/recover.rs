//! `mooseng cluster recover`: starts a new group from a stopped metadata server, after most voters are lost for good.

use crate::cli::failure::CliError;
use crate::cli::meta::{FIRST_GROUP, SECTION, journal_config};
use crate::cli::output::{escaped, print_bytes, print_line};
use crate::cli::process::run_main;
use crate::cli::settings;
use clap::{Arg, ArgAction, ArgMatches, Command};
use futures::future::join_all;
use mooseng_core::env::Address;
use mooseng_machine::RealEnv;
use mooseng_machine::calendar::utc;
use mooseng_meta_server::{MetaServerError, Survivor, is_wildcard};
use std::path::PathBuf;
use std::time::Duration;
use tokio::net::TcpStream;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The keys of a metadata server that this command reads. It hides the others from its help.
const KEYS: [&str; 5] = ["config", "data", "listen", "advertise", "journal-segment"];

const WARNING: &str = "\
Changes after that are LOST, even if they were acknowledged. If another server
survives, run this command there too, answer no, and choose the one with the
highest term, and then index. All other replicas are excluded for good: if they
return, they discard their state. Every mount must be mounted again.";

pub(super) fn command() -> Command {
    let about = "Start a new group from this stopped metadata server, after most voters are lost for good";
    let yes = Arg::new("yes").long("yes").action(ArgAction::SetTrue).help("Do not ask for confirmation");
    let hide_unused = |arg: Arg| {
        let is_used = KEYS.contains(&arg.get_id().as_str());
        arg.hide(!is_used)
    };
    SECTION.flags(Command::new("recover").about(about)).mut_args(hide_unused).arg(yes)
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let settings = settings(&SECTION, matches)?;
    let (data, journal): (PathBuf, _) = (settings.get("data")?, journal_config(&settings)?);
    let configured: [Option<Address>; 2] = [settings.find("advertise")?, settings.find("listen")?];
    let failed = |error: MetaServerError| CliError::Other(format!("{}: {error}", data.display()));
    run_main(async {
        // This locks the directory, so the server is not running and cannot start.
        let env = RealEnv::start(&data)?;
        let survivor = Survivor::read(&env, FIRST_GROUP, journal).await.map_err(failed)?;
        let server = survivor.identity.server;
        let mut addresses = configured.iter().flatten().chain(survivor.addresses.get(&server));
        let address = addresses.find(|address| !is_wildcard(address)).cloned();
        let address =
            address.ok_or(CliError::Usage("advertise: this server's address is unknown; set it".into()))?;
        describe(&survivor)?;
        refuse_if_others_run(&survivor).await?;
        print_line(WARNING)?;
        if !matches.get_flag("yes") {
            confirm()?;
        }
        survivor.recover(&env, address.clone()).await.map_err(failed)?;
        print_line(format_args!(
            "metadata server {} at {address} is the only voter of a new group; start it, then add other voters",
            server.0
        ))
    })
}

fn describe(survivor: &Survivor) -> Result<(), CliError> {
    let Survivor { identity, term, index, time, defect, .. } = survivor;
    print_line(format_args!("this is metadata server {} of {}", identity.server.0, identity.cluster))?;
    print_line(format_args!("its log ends in term {term} at index {index}, written at {}", utc(*time)))?;
    defect.iter().try_for_each(|defect| print_line(format_args!("warning: {}", escaped(defect))))
}

/// A server that runs may still have a quorum, or a longer log.
async fn refuse_if_others_run(survivor: &Survivor) -> Result<(), CliError> {
    let others = survivor.addresses.iter().filter(|(server, _)| **server != survivor.identity.server);
    let probes = others.map(async |(server, address)| {
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address.as_str())).await;
        matches!(connected, Ok(Ok(_))).then_some((server.0, address))
    });
    match join_all(probes).await.into_iter().flatten().next() {
        None => Ok(()),
        Some((server, address)) => Err(CliError::Other(format!(
            "metadata server {server} still runs at {}; if no quorum can form, stop it and try again",
            escaped(address.as_str())
        ))),
    }
}

fn confirm() -> Result<(), CliError> {
    print_bytes(b"Type `yes` to continue: ")?;
    let mut answer = String::new();
    match std::io::stdin().read_line(&mut answer) {
        Ok(_) if answer.trim() == "yes" => Ok(()),
        _ => Err(CliError::Other("not confirmed, so nothing was changed; scripts can pass --yes".into())),
    }
}
