//! The planted bugs that audits catch, because they rarely reach a client.

use super::{Bug, bug};

pub(super) const BUGS: &[(&str, Bug)] = &[
    ("sharing", bug("only-last-inode-awaited", &["stale-cache", "mounts"])),
    ("sharing", bug("cancelled-upgrade-drops-held-lock", &["held-locks"])),
    ("churn", bug("split-append-keeps-full-commit", &["replay", "promises", "restarts"])),
    ("churn", bug("checkpoint-has-current-members", &["same-members", "members", "progress"])),
    ("churn", bug("install-skips-changes-of-learners", &["same-members", "members", "progress"])),
];
