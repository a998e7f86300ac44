//! `mooseng security audit verify`: checks the event files of each metalogger against the hashes in the root group.

use super::{Metalogger, metaloggers};
use crate::cli::failure::{CliError, Result};
use crate::cli::output::{count, print_line};
use mooseng_admin::call;
use mooseng_admin::context::Admin;
use mooseng_admin::error::{EXIT_ERROR, EXIT_UNKNOWN};
use mooseng_core::calendar::utc;
use mooseng_core::time::WallTime;
use mooseng_meta_logger::audit::{Verdict, verify};
use mooseng_net::proto::audit::{AuditChainsClient, ListChainRequest};

pub(super) async fn run(admin: &Admin, since: Option<WallTime>, wanted: Option<&str>) -> Result<()> {
    let marks = call!(admin.leader(), AuditChainsClient::list_chain, ListChainRequest::default())?.marks;
    let check = async |metalogger: &Metalogger| {
        let principal = format!("metalogger/{}", metalogger.name);
        let own = marks.iter().filter(|mark| mark.principal == principal).cloned().collect();
        let verdict = verify(&admin.env, metalogger.client()?, own, since, admin.settings.timeout).await;
        verdict.map_err(|error| metalogger.failed(error))
    };
    let mut is_intact = true;
    let mut is_complete = true;
    for metalogger in metaloggers(admin, wanted).await? {
        let verdict = check(&metalogger).await;
        is_intact &= verdict.as_ref().ok().is_none_or(|verdict| verdict.problems.is_empty());
        is_complete &= verdict.is_ok();
        let lines = match verdict {
            Ok(verdict) if verdict.problems.is_empty() => vec![summary(&verdict, since.is_some())],
            Ok(verdict) => verdict.problems,
            Err(error) => {
                print_line(error)?;
                continue;
            }
        };
        lines
            .iter()
            .try_for_each(|line| print_line(format_args!("metalogger {}: {line}", metalogger.name)))?;
    }
    match (is_intact, is_complete) {
        (true, true) => Ok(()),
        (true, false) => Err(CliError::Reported { exit_code: EXIT_UNKNOWN }),
        (false, _) => Err(CliError::Reported { exit_code: EXIT_ERROR }),
    }
}

fn summary(verdict: &Verdict, is_partial: bool) -> String {
    let start = utc(verdict.start.unwrap_or_default());
    let rounds = count(verdict.rounds, "round");
    let mut line = format!("intact: {rounds} in {} since {start}", count(verdict.files, "file"));
    match verdict.proven_until {
        Some(time) => line += &format!("; the cluster confirms them up to {}", utc(time)),
        None => line += "; the cluster has no hash of them",
    }
    if verdict.earlier_marks > 0 && !is_partial {
        line += "; earlier files have expired or were removed";
    }
    line
}
