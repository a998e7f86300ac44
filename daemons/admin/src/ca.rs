//! Describes a rotation of the CA.

use crate::words::{escaped, present};
use mooseng_meta_state::hosts::RotationStage;
use mooseng_net::hosts::to_hex;
use mooseng_net::proto::hosts::RotationStatusReply;
use serde::Serialize;
use utoipa::ToSchema;

pub fn step(status: &RotationStatusReply) -> String {
    let step = match RotationStage::after(status.steps) {
        RotationStage::Idle => "no rotation is in progress",
        RotationStage::Announced => "step 1 of 3: the members learn the new CA",
        RotationStage::Reissuing => "step 2 of 3: the members get new certificates",
        RotationStage::Dropping => "step 3 of 3: the members drop the old CA",
    };
    format!("{step}{}", if status.forced { " (forced)" } else { "" })
}

pub fn awaited(status: &RotationStatusReply) -> Vec<String> {
    let lines = status.awaited.iter().map(|member| {
        let host = if member.host.is_empty() { String::new() } else { format!(" on {}", member.host) };
        escaped(&format!("waiting for {}{host}, which {}", member.principal, member.reason))
    });
    let more = status.awaited_count.saturating_sub(status.awaited.len() as u64);
    lines.chain((more > 0).then(|| format!("waiting for {more} more"))).collect()
}

/// From 1 to 3, or 0 if no rotation is in progress.
pub fn step_number(status: &RotationStatusReply) -> u64 {
    status.steps % RotationStage::ALL.len() as u64
}

#[derive(Clone, Serialize, ToSchema)]
pub struct Rotation {
    fingerprint: String,
    step: u64,
    forced: bool,
    stuck: bool,
    awaited: Vec<AwaitedMember>,
    awaited_count: u64,
}

impl Rotation {
    pub fn of(status: &RotationStatusReply) -> Self {
        let awaited = status.awaited.iter().map(|member| AwaitedMember {
            principal: member.principal.clone(),
            host: present(&member.host),
            reason: member.reason.clone(),
        });
        Self {
            fingerprint: to_hex(&status.fingerprint),
            step: step_number(status),
            forced: status.forced,
            stuck: status.stuck,
            awaited: awaited.collect(),
            awaited_count: status.awaited_count,
        }
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct AwaitedMember {
    principal: String,
    host: Option<String>,
    reason: String,
}
