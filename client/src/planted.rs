//! The wrong code of planted bugs that need more than one line. None of it runs unless its bug is active.

#![allow(dead_code, reason = "unused in builds without planted bugs")]

use mooseng_core::id::ServerId;

/// Lists the servers of the durable parts first, whatever their indexes.
pub(crate) fn without_gaps(mut servers: Vec<Option<ServerId>>) -> Vec<Option<ServerId>> {
    servers.sort_by_key(Option::is_none);
    servers
}
