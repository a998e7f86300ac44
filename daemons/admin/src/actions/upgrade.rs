//! `mooseng cluster upgrade`: shows which builds run, and raises the cluster's format level.

pub mod status;

use crate::action::{Done, Outcome, done};
use crate::call;
use crate::consent::Consent;
use crate::context::Admin;
use crate::error::{AdminError, Result};
use crate::words::escaped;
use clap::Args;
use mooseng_core::level::{Level, LevelRange};
use mooseng_net::proto::upgrade::{FinishUpgradeRequest, UpgradeClient, UpgradeStatusRequest};

/// Show the build of each server, and which servers wait to restart
#[derive(Args)]
pub struct UpgradeShow {}

pub(crate) async fn show(admin: &Admin, _: UpgradeShow) -> Result<Outcome<status::UpgradeState>> {
    let leader = &mut admin.leader();
    let reply = call!(leader, UpgradeClient::upgrade_status, UpgradeStatusRequest {})?;
    let sessions = super::session::list(leader, admin.surface).await?;
    let clients = sessions.into_iter().filter_map(|session| session.client);
    let mounts: Vec<_> = clients.filter(|client| !client.mount_point.is_empty()).collect();
    let has_large_host = reply.servers.iter().any(|server| server.disks.len() > 1);
    let warning = if has_large_host { status::pause_warning(&leader.report().await?) } else { None };
    let mut lines = Vec::from_iter(warning.iter().map(|warning| format!("warning: {warning}")));
    lines.extend(status::lines(&reply, &mounts));
    Ok(Outcome::new(status::UpgradeState::of(&reply, &mounts, warning), lines))
}

/// Let the servers write the formats of their build; older builds cannot run afterwards
#[derive(Args)]
pub struct UpgradeFinish {
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn finish(admin: &Admin, options: UpgradeFinish) -> Result<Outcome<Done>> {
    let effect = "The servers will write the formats of their build. No older build can run afterwards.";
    options.consent.ask(admin.surface, effect).await?;
    let reply = call!(admin.leader(), UpgradeClient::finish_upgrade, FinishUpgradeRequest {})?;
    if !reply.refusal.is_empty() {
        return Err(AdminError::Other(format!(
            "{}; see `mooseng cluster upgrade show`",
            escaped(&reply.refusal)
        )));
    }
    let formats = format!("the formats of {} (level {})", escaped(&reply.build), reply.level);
    done(match reply.raised {
        true => {
            format!("servers now write {formats}; returning to an older version is no longer possible")
        }
        false => format!("servers already write {formats}"),
    })
}

/// The levels that this binary supports.
pub fn own_levels() -> LevelRange {
    // Tests make a newer build by changing this byte string in a copy of the binary (`daemons/tests/harness.py`).
    // Unlike a setting, that is installed together with the binary, and no operator can do it by accident.
    static MARK: [u8; 21] = *b"mooseng test level: 0";
    let has_test_level = std::hint::black_box(&MARK).ends_with(b"1");
    LevelRange::up_to(if has_test_level { Level::TEST } else { Level::NEWEST })
}
