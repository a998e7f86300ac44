//! The reference model of volumes, and regions without Raft.
