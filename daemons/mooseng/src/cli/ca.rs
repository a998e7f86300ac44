//! `mooseng security ca rotate`: replaces the cluster's CA and master key.

use super::failure::Result;
use super::output::print_line;
use super::{credential, renewal};
use clap::Args;
use mooseng_admin::actions::authority::status;
use mooseng_admin::ca::{awaited, step};
use mooseng_admin::consent::Consent;
use mooseng_admin::context::Admin;
use mooseng_core::env::sleep;
use mooseng_core::identity::Role;
use mooseng_meta_state::hosts::RotationStage;
use mooseng_net::hosts::to_hex;
use mooseng_net::keys::KeyClient;
use mooseng_net::proto::hosts::{HostsClient, RotateAuthorityRequest};
use mooseng_net::rpc::route::MemberList;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(500);
/// A running member takes a step within this many intervals. The command names those that take longer.
const QUIET_INTERVALS: u32 = 30;

const EFFECT: &str = "This replaces the CA and the master key. All unused tokens end, and so do the credentials \
                      that no running process uses.";

/// Replace the CA, all certificates and the master key, or follow the rotation in progress
///
/// Servers and mounts keep working. The leader waits for each of them at each step, and continues if this command
/// ends. All unused tokens end, and so do the credentials that no running process uses. master.key gets a new
/// key, and keeps those that older backups need. Back it up again afterwards.
#[derive(Args)]
pub(super) struct RotateOptions {
    /// Go on without the members that do not follow; they need a new token afterwards
    #[arg(long)]
    force: bool,
    /// Afterwards, drop all earlier master keys; no earlier backup can be restored without a copy of them
    #[arg(long, conflicts_with = "force")]
    forget: bool,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(admin: &Admin, options: RotateOptions) -> Result<()> {
    let mut keys = KeyClient::new(admin.leader().into_route());
    rotate(admin, &options).await?;
    if options.forget {
        keys.forget_master_keys().await?;
        print_line(
            "the earlier master keys are dropped; take a new backup now, then delete your copies of them",
        )?;
    }
    Ok(())
}

async fn rotate(admin: &Admin, options: &RotateOptions) -> Result<()> {
    let RotateOptions { force, forget, consent } = *options;
    let Admin { env, settings, .. } = admin;
    // The command's own credential takes part, like that of a mount.
    let roles = [Role::Operator, Role::Reader];
    let path = credential::of_client(settings.credential.clone(), &settings.servers, &roles)?;
    renewal::keep_every(INTERVAL, env, &path, (&settings.servers, &MemberList::default()))?;
    let leader = &mut admin.leader();
    let request = RotateAuthorityRequest { steps: status(leader).await?.steps, force };
    // Without an option, the command only follows a rotation in progress.
    if force || forget || request.steps.is_multiple_of(RotationStage::ALL.len() as u64) {
        let skipped = if force { " Hosts and mounts that do not follow are shut out." } else { "" };
        let lost = if forget { " The new master.key restores no earlier backup." } else { "" };
        consent.ask(admin.surface, &format!("{EFFECT}{skipped}{lost}")).await?;
    }
    consent.announce("This follows the rotation in progress.")?;
    leader.call_hosts(HostsClient::rotate_authority, &request).await?;
    let end = (request.steps + 1).next_multiple_of(RotationStage::ALL.len() as u64);
    let (mut steps, mut intervals, mut named) = (None, 0, Vec::new());
    loop {
        let status = status(leader).await?;
        if status.steps >= end {
            print_line(format_args!("the CA is replaced by {}", to_hex(&status.fingerprint)))?;
            if force {
                print_line("admit each skipped host again with `mooseng token create host --for HOST`")?;
            }
            return print_line("back up master.key of a metadata host again: later backups need its new key");
        }
        if steps.replace(status.steps) != Some(status.steps) {
            print_line(step(&status))?;
            (intervals, named) = (0, Vec::new());
        }
        intervals += 1;
        for line in awaited(&status).into_iter().filter(|_| intervals > QUIET_INTERVALS) {
            if !named.contains(&line) {
                print_line(&line)?;
                named.push(line);
            }
        }
        sleep(env, INTERVAL).await;
    }
}
