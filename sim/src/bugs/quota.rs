//! The planted bugs of totals and quotas.

use super::{Bug, bug};

/// A limit is enforced wrongly.
const LIMIT_ORACLES: &[&str] = &["totals", "linearizable", "durable"];
/// A total is wrong.
const TOTAL_ORACLES: &[&str] = &["totals", "linearizable", "durable", "replicas", "state"];

pub(super) const BUGS: &[(&str, Bug)] = &[
    ("swarm", bug("totals-omit-unpropagated-changes", TOTAL_ORACLES)),
    ("swarm", bug("replaced-name-stays-in-totals", TOTAL_ORACLES)),
    ("swarm", bug("write-counted-under-one-name", TOTAL_ORACLES)),
    ("swarm", bug("grace-restarts-with-each-change", LIMIT_ORACLES)),
    ("swarm", bug("soft-limit-never-enforced", LIMIT_ORACLES)),
    ("swarm", bug("full-quota-refuses-any-change", LIMIT_ORACLES)),
    ("swarm", bug("outer-quota-ignored", LIMIT_ORACLES)),
    ("swarm", bug("link-ignores-quota", LIMIT_ORACLES)),
    ("swarm", bug("moved-tree-weighs-one-inode", LIMIT_ORACLES)),
    ("swarm", bug("commit-ignores-quota", LIMIT_ORACLES)),
];
