//! `mooseng cluster recover`: starts new groups from stopped metadata servers, after a group has lost most of its voters
//! for good.

use crate::cli::actions::flag;
use crate::cli::backup::{FileTarget, name_file, print_info, read_info};
use crate::cli::failure::{CliError, Result};
use crate::cli::meta::{SECTION, journal_config};
use crate::cli::output::escaped;
use crate::cli::process::run_main;
use crate::cli::restore::old_cluster::OldCluster;
use crate::cli::restore::plan;
use crate::cli::settings;
use clap::{Arg, ArgMatches, Command, value_parser};
use mooseng_admin::consent::confirm;
use mooseng_core::env::Address;
use mooseng_machine::{RealEnv, stderr};
use mooseng_meta_server::{FirstVoter, MetaServerError, Sources, Survivor, is_wildcard};
use std::path::PathBuf;

/// The keys of a metadata server that this command reads. It hides the others from its help.
const KEYS: [&str; 5] = ["config", "data", "listen", "advertise", "journal-segment"];

const WARNING: &str = "\
Changes after these times are LOST, even if they were acknowledged. If another
server survives, answer no, run this command there with --save FILE, and name
that file here. The other servers discard their replicas when they start.";

pub(in crate::cli) fn command() -> Command {
    let about =
        "Start new groups on this stopped metadata server, after a group has lost its quorum for good";
    let hide_unused = |arg: Arg| {
        let is_used = KEYS.contains(&arg.get_id().as_str());
        arg.hide(!is_used)
    };
    let save = Arg::new("save").long("save").value_name("FILE").value_parser(value_parser!(PathBuf));
    let save = save.conflicts_with_all(["file", "groups", "revoke", "allow-missing-slots", "dry-run"]);
    plan::with_options(SECTION.flags(Command::new("recover").about(about)).mut_args(hide_unused))
        .arg(save.help("Only write this server's replicas to a new file"))
        .arg(flag("yes", "Do not ask for confirmation"))
}

pub(in crate::cli) fn run(matches: &ArgMatches) -> Result<()> {
    let settings = settings(&SECTION, matches)?;
    let data: PathBuf = settings.get("data")?;
    let journal = journal_config(&settings)?;
    let configured: [Option<Address>; 2] = [settings.find("advertise")?, settings.find("listen")?];
    let failed = |error: MetaServerError| CliError::Other(format!("{}: {error}", data.display()));
    run_main(async {
        // This locks the directory, so the server is not running and cannot start.
        let env = RealEnv::start(&data)?;
        let survivor = Survivor::read(&env, &journal).await.map_err(failed)?;
        survivor.defects.iter().for_each(|why| stderr::log(format_args!("warning: {}", escaped(why))));
        let info = survivor.info();
        if let Some(path) = matches.get_one::<PathBuf>("save") {
            survivor.save(&mut FileTarget::create(path)?).await.map_err(|error| name_file(path, error))?;
            return print_info(path, "written", &info, matches.get_flag("json"));
        }
        let Survivor { identity, states, addresses, .. } = survivor;
        if states.iter().any(|state| !state.backups.may_delete_parts()) {
            check_not_older(matches, info.generation)?;
        }
        let mut own = configured.iter().flatten().chain(addresses.get(&identity.server));
        let address = own.find(|address| !is_wildcard(address)).cloned();
        let address =
            address.ok_or(CliError::Usage("advertise: this server's address is unknown; set it".into()))?;
        let mut sources = Sources::default();
        sources.add("this server", &info, states)?;
        plan::add_files(&mut sources, matches)?;
        // A server that runs may still have a quorum, or a longer log.
        if let Some(other) = plan::find_listener(&sources.members).await {
            let why =
                format!("a metadata server still runs at {other}; if no quorum can form, stop all of them");
            return Err(CliError::Other(why));
        }
        let members = std::mem::take(&mut sources.members);
        let new = plan::build(sources, matches, env.clock().wall())?;
        plan::describe(&new, matches)?;
        if matches.get_flag("dry-run") {
            return Ok(());
        }
        plan::check_space(&env, &data, &new, &journal).await?;
        plan::advise(WARNING, matches)?;
        if !matches.get_flag("yes") {
            confirm()?;
        }
        OldCluster::new(identity.cluster, new.states[0].backups.generation(), members).save(&data)?;
        FirstVoter { identity, address }.replace_groups(&env, new.states).await.map_err(failed)?;
        plan::advise(plan::NEXT_STEPS, matches)
    })
}

/// Refuses files from before an unconfirmed generation. That would win every slot, also against their later changes.
fn check_not_older(matches: &ArgMatches, generation: u64) -> Result<()> {
    for path in matches.get_many::<PathBuf>("file").into_iter().flatten() {
        if read_info(path)?.generation < generation {
            return Err(CliError::Usage(format!(
                "{}: this server was restored or recovered already, and the file is from before that; omit it, or \
                 start over with `mooseng cluster restore`",
                path.display()
            )));
        }
    }
    Ok(())
}
