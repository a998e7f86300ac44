//! The home of a `strong` volume makes no change for which a majority lacks space.
//!
//! Such a change would never become safe, and no removal behind it either. The voters cannot merge it without its
//! bytes: if the home were lost then, the synced data that it has overwritten would be lost, too.

use crate::FileStateMachine;
use mooseng_core::extent::total_length;
use mooseng_core::id::VolumeId;
use mooseng_core::namespace::Op;
use mooseng_core::plant;
use mooseng_core::time::Instant;
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_state::command::CommandKind;
use mooseng_meta_state::data::map_memory::used;
use mooseng_meta_state::volumes::Availability;
use mooseng_net::memory::MemoryLevel;
use mooseng_net::rpc::Code;
use mooseng_volume::{Lag, MemberId, Progress, VolumeCommand};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Stored bytes show in a voter's report within this time.
const REPORT_DELAY_MAX: Duration = Duration::from_secs(6);
const VOTERS_FULL: Denied = Denied::Refused(
    Code::NoSpace,
    "too few regions of the volume have space; remove files, or see `mooseng status` there",
);

/// For each other member, the bytes that its report of free space may not include. Pure.
#[derive(Default)]
pub(super) struct VoterSpace(BTreeMap<MemberId, Unreported>);

#[derive(Default)]
struct Unreported {
    lag_bytes: u64,
    /// The bytes that it has acknowledged lately, each with the time from which its reports include them.
    acknowledged: VecDeque<(Instant, u64)>,
}

impl VoterSpace {
    pub(super) fn add(&mut self, bytes: u64) {
        self.0.values_mut().for_each(|member| member.lag_bytes = member.lag_bytes.saturating_add(bytes));
    }

    pub(super) fn set_lags(&mut self, lags: &BTreeMap<MemberId, Lag>, now: Instant) {
        self.0.retain(|member, _| lags.contains_key(member));
        for (member, lag) in lags {
            let Unreported { lag_bytes, acknowledged } = self.0.entry(*member).or_default();
            if lag.bytes < *lag_bytes {
                acknowledged.retain(|(end, _)| now < *end);
                acknowledged.push_back((now + REPORT_DELAY_MAX, *lag_bytes - lag.bytes));
            }
            *lag_bytes = lag.bytes;
        }
    }

    fn unreported_bytes(&self, member: MemberId, now: Instant) -> u64 {
        let Some(Unreported { lag_bytes, acknowledged }) = self.0.get(&member) else { return 0 };
        let recent = acknowledged.iter().filter(|(end, _)| now < *end);
        recent.map(|(_, bytes)| *bytes).fold(*lag_bytes, u64::saturating_add)
    }
}

/// The bytes that a commit in a volume makes other regions store.
pub(crate) fn payload_bytes(kind: &CommandKind) -> u64 {
    match kind {
        CommandKind::Mutate { op: Op::Commit { inode, extents, .. }, .. } if inode.volume().is_some() => {
            total_length(extents)
        }
        CommandKind::Volume(step) => match &step.command {
            VolumeCommand::Execute { stored: Some(stored), .. } => total_length(&stored.extents),
            _ => 0,
        },
        _ => 0,
    }
}

impl FileStateMachine {
    /// Does the group refuse the growth that its own clients ask for?
    pub(super) fn is_metadata_full(&self) -> bool {
        let limit = self.extents_limit();
        self.group.is_short_of_space()
            || self.memory_level_after_freeing(self.group.state.trash_memory()) >= MemoryLevel::NearlyFull
            || used(&self.group.state) > limit - limit / 16
    }

    /// Refuses a change that no majority can store. If only the next reports can show that, it has to wait.
    pub(crate) fn voter_refusal(&self, volume: VolumeId, kind: &CommandKind) -> Option<Denied> {
        let led = self.volumes.led.get(&volume)?;
        let safety = plant!("home-ignores-full-voters", led.safety.as_ref(), None)?;
        if safety.heard().values().all(|peer| peer.free_bytes.is_none() && !peer.is_metadata_full) {
            return None;
        }
        let state = &self.group.state;
        let mut bytes = payload_bytes(kind);
        if let CommandKind::Mutate { op: Op::CopyRange { source, source_offset, length, .. }, .. } = kind {
            bytes =
                state.attr(*source).map_or(0, |attr| attr.size.saturating_sub(*source_offset).min(*length));
        }
        let grows = match kind {
            CommandKind::Mutate { op, .. } => op.grows(),
            CommandKind::Volume(step) => super::commands::forwards_growth(&step.command),
            _ => false,
        };
        if (bytes == 0 && !grows) || state.availability(volume) != Availability::Writes {
            return None;
        }
        let now = self.group.now();
        let fits = |peer: &Progress, earlier: u64| {
            peer.free_bytes.is_none_or(|free| bytes <= free.saturating_sub(earlier))
        };
        let in_flight: u64 = self.changes_in_flight().map(|change| change.payload).sum();
        let earlier =
            |peer: &Progress| led.voter_space.unreported_bytes(peer.member, now).saturating_add(in_flight);
        if safety.hears_majority_with(now, |peer| !peer.is_metadata_full && fits(peer, earlier(peer))) {
            return None;
        }
        // An earlier attempt may still succeed.
        let is_retry = kind.request().is_some()
            && self.changes_in_flight().any(|change| change.request == kind.request());
        let may_take =
            |peer: &Progress| (!peer.is_metadata_full || peer.expects_metadata_space) && fits(peer, 0);
        let waits = is_retry || safety.hears_majority_with(now, may_take);
        Some(if waits { Denied::Overloaded } else { VOTERS_FULL })
    }
}
