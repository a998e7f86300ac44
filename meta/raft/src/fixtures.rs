//! Values that the tests of a group share.

use super::members::Newcomer;
use crate::Members;
use mooseng_core::env::Address;
use mooseng_core::id::{ReplicaId, ServerId};
use raft::eraftpb::{Entry, Message, MessageType};

fn address(server: u64) -> Address {
    Address::new(format!("s{server}:9420"))
}

/// These voters, each on the server with the same number.
pub(super) fn members(voters: &[u64]) -> Members {
    Members::genesis(
        &voters.iter().map(|id| (ReplicaId(*id), ServerId(*id), address(*id))).collect::<Vec<_>>(),
    )
}

pub(super) fn newcomer(replica: u64, server: u64) -> Newcomer {
    let (replica, address) = (ReplicaId(replica), address(server));
    Newcomer { replica, server: ServerId(server), address, auto_promote: true }
}

pub(super) fn entry(index: u64, term: u64) -> Entry {
    Entry { index, term, ..Entry::default() }
}

pub(super) fn message(msg_type: MessageType, from: u64, to: u64, term: u64) -> Message {
    Message { msg_type, from, to, term, ..Message::default() }
}
