//! Validates peer messages before they reach raft-rs, which panics on unexpected input. A malformed message
//! is rejected with a short reason. Checking the content of a well-formed one is left to Raft.

use super::log::has_member;
use crate::members;
use raft::eraftpb::{Message, MessageType};

/// Upper bound for terms and indexes. No real group reaches it, and the sum of two cannot overflow.
pub const NUMBER_MAX: u64 = 1 << 62;

/// The receiver's state that validation depends on.
#[derive(Clone, Copy, Debug)]
pub struct ReceiverState {
    pub own: u64,
    pub term: u64,
    pub leader: u64,
    pub last: u64,
    /// The last term in which this replica sent vote requests; 0 if none.
    pub campaign_term: u64,
    pub is_member: bool,
    pub entry_bytes_max: usize,
}

/// Why a message was rejected.
pub type RejectReason = &'static str;

/// Validates a message and clears the fields that raft-rs must not see.
pub fn admit(message: &mut Message, view: &ReceiverState) -> Result<(), RejectReason> {
    require(message.to == view.own, "addressed to another replica")?;
    require(message.from != 0 && message.from != view.own, "invalid sender")?;
    require(message.term != 0, "missing term")?;
    let numbers = [message.term, message.log_term, message.index, message.commit, message.commit_term];
    let are_in_range = numbers.iter().all(|number| *number <= NUMBER_MAX);
    require(are_in_range && message.reject_hint <= NUMBER_MAX, "number out of range")?;
    require(message.request_snapshot == 0, "snapshot requests are not supported")?;
    message.priority = 0;
    message.deprecated_priority = 0;
    match message.get_msg_type() {
        MessageType::MsgAppend => admit_append(message, view),
        MessageType::MsgHeartbeat => {
            // A leader sends a commit index only up to what this replica acknowledged. If it is past the end
            // of the log, entries were lost here, so ignore it.
            if message.commit > view.last {
                message.commit = 0;
            }
            Ok(())
        }
        MessageType::MsgSnapshot => admit_snapshot(message),
        MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => Ok(()),
        MessageType::MsgAppendResponse => {
            if !message.reject && message.term == view.term && message.index > view.last {
                return Err("acknowledged index is past the log end");
            }
            admit_response(view)
        }
        MessageType::MsgHeartbeatResponse | MessageType::MsgRequestPreVoteResponse => admit_response(view),
        MessageType::MsgRequestVoteResponse => {
            require(message.term != view.term || view.campaign_term == view.term, "unsolicited vote")?;
            admit_response(view)
        }
        MessageType::MsgTimeoutNow => {
            let from_leader = message.term == view.term && message.from == view.leader;
            if from_leader { Ok(()) } else { Err("TimeoutNow is not from the leader") }
        }
        _ => Err("message type is not accepted from peers"),
    }
}

fn admit_response(view: &ReceiverState) -> Result<(), RejectReason> {
    if view.is_member { Ok(()) } else { Err("response from a non-member") }
}

fn require(condition: bool, why: &'static str) -> Result<(), &'static str> {
    condition.ok_or(why)
}

fn admit_append(message: &Message, view: &ReceiverState) -> Result<(), RejectReason> {
    // raft-rs treats term 0 at an index past its log as a match.
    if (message.log_term == 0) != (message.index == 0) || message.log_term > message.term {
        return Err("invalid previous index or term");
    }
    let mut previous = (message.index, message.log_term);
    for entry in message.get_entries() {
        require(entry.index == previous.0 + 1, "entries are not consecutive")?;
        require(entry.term != 0 && (previous.1..=message.term).contains(&entry.term), "invalid entry term")?;
        require(entry.data.len() + entry.context.len() <= view.entry_bytes_max, "entry too large")?;
        previous = (entry.index, entry.term);
    }
    Ok(())
}

fn admit_snapshot(message: &Message) -> Result<(), RejectReason> {
    let metadata = message.get_snapshot().get_metadata();
    require((1..=NUMBER_MAX).contains(&metadata.index), "invalid snapshot index")?;
    require((1..=message.term).contains(&metadata.term), "invalid snapshot term")?;
    let conf = metadata.get_conf_state();
    require(members::validate(conf).is_ok(), "invalid snapshot configuration")?;
    require(has_member(conf, message.to), "snapshot configuration omits this replica")?;
    Ok(())
}
