//! Which bucket has a label, and which chunk servers may serve it. Only an operator changes that, in the root group.
//!
//! A bucket has the only copy of its slices. So a heartbeat alone must not make one.

use crate::{Disks, Result, fields};
use mooseng_core::id::ServerId;
use mooseng_core::label::Label;
use mooseng_core::namespace::Refusal;
use mooseng_meta_store::keyed_records;
use std::collections::BTreeSet;

/// Max chunk servers of one bucket, and max buckets.
pub const BUCKET_SERVERS_MAX: usize = 1_024;
const BUCKETS_MAX: usize = 1_024;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct BucketRecord {
    bucket: ServerId,
    /// Never empty.
    servers: BTreeSet<ServerId>,
}

fields!(struct BucketRecord { bucket, servers });
keyed_records! { 25 => BucketRecord: Label, }

impl Disks {
    pub fn has_bucket(&self, label: Label) -> bool {
        self.buckets.get(&label).is_some()
    }

    pub fn may_serve_bucket(&self, server: ServerId, label: Label, bucket: ServerId) -> bool {
        self.buckets
            .get(&label)
            .is_some_and(|known| known.bucket == bucket && known.servers.contains(&server))
    }

    /// The label is free for another bucket once no chunk server with a disk is left.
    pub(crate) fn add_bucket(
        &mut self,
        label: Label,
        bucket: ServerId,
        added: &BTreeSet<ServerId>,
    ) -> Result<()> {
        if !bucket.is_bucket() || added.is_empty() {
            return Err(Refusal::Invalid);
        }
        let known = self.buckets.get(&label);
        let mut servers = known.map(|known| known.servers.clone()).unwrap_or_default();
        servers.retain(|server| self.has_disks(*server));
        if !servers.is_empty() && known.is_some_and(|known| known.bucket != bucket) {
            return Err(Refusal::Conflict);
        }
        servers.extend(added);
        if servers.len() > BUCKET_SERVERS_MAX || (known.is_none() && self.buckets.len() >= BUCKETS_MAX) {
            return Err(Refusal::NoSpace);
        }
        self.buckets.insert(label, BucketRecord { bucket, servers });
        Ok(())
    }

    pub(crate) fn remove_bucket(&mut self, label: Label, removed: &BTreeSet<ServerId>) {
        if let Some(mut record) = self.buckets.remove(&label) {
            record.servers.retain(|server| !removed.contains(server) && self.has_disks(*server));
            if !record.servers.is_empty() {
                self.buckets.insert(label, record);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{ClassCommand, CommandKind, ModeChange, Reply};
    use crate::fixtures::apply_next;
    use crate::{State, StateConfig};
    use mooseng_core::label::DiskKind;

    #[test]
    fn a_label_keeps_its_bucket_while_a_named_server_is_left() {
        let state = &mut State::new(StateConfig::default());
        let [first, second] = [1, 2].map(ServerId);
        for server in [first, second] {
            let kind = DiskKind::Flash;
            let address = "a:1".into();
            let register =
                CommandKind::RegisterServer { server, process: server, kind, address, rack: "".into() };
            apply_next(state, register);
        }
        let label = "cloud".parse().unwrap();
        let [real, other] = ["real", "other"].map(ServerId::of_bucket);
        let add = |bucket, server| {
            CommandKind::Classes(ClassCommand::AddBucket { label, bucket, servers: [server].into() })
        };
        let remove =
            |server| CommandKind::Classes(ClassCommand::RemoveBucket { label, servers: [server].into() });

        assert_eq!(apply_next(state, add(first, first)), Reply::Refused(Refusal::Invalid));
        assert_eq!(apply_next(state, add(real, first)), Reply::Done);
        assert_eq!(apply_next(state, add(real, second)), Reply::Done);
        assert_eq!(apply_next(state, remove(first)), Reply::Done);
        assert!(!state.disks.may_serve_bucket(first, label, real));
        assert!(state.disks.may_serve_bucket(second, label, real));
        assert_eq!(apply_next(state, add(other, first)), Reply::Refused(Refusal::Conflict));

        apply_next(state, CommandKind::ServerMode { server: second, change: ModeChange::RetireByForce });
        assert_eq!(apply_next(state, add(other, first)), Reply::Done);
        assert_eq!(apply_next(state, remove(first)), Reply::Done);
        assert!(!state.disks.has_bucket(label));
    }
}
