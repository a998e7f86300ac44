//! `mooseng security ca show`. A rotation also renews a credential on this computer, so it is no action.

use crate::action::Outcome;
use crate::ca::{Rotation, awaited, step};
use crate::context::Admin;
use crate::error::Result;
use crate::leader::Leader;
use clap::Args;
use mooseng_net::hosts::to_hex;
use mooseng_net::proto::hosts::{HostsClient, RotationStatusReply, RotationStatusRequest};

/// Show the CA, the step of a rotation, and the members that it waits for
#[derive(Args)]
pub struct CaShow {}

pub(crate) async fn show(admin: &Admin, _: CaShow) -> Result<Outcome<Rotation>> {
    let status = status(&mut admin.leader()).await?;
    let lines = vec![format!("CA {}", to_hex(&status.fingerprint)), step(&status).to_string()];
    Ok(Outcome::new(Rotation::of(&status), [lines, awaited(&status)].concat()))
}

pub async fn status(leader: &mut Leader) -> Result<RotationStatusReply> {
    leader.call_hosts(HostsClient::rotation_status, &RotationStatusRequest {}).await
}
