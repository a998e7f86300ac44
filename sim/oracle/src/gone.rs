//! G5: a deleted inode is never shown again. The model lets an orphan linger until a reply reports it gone. This
//! oracle knows when a replica deleted it: from then on, any client may get that reply.

use crate::history::CallInput;
use crate::{Fact, FinalState, Observation, Oracle, Promise, Violation, find_inode};
use mooseng_core::id::InodeId;
use mooseng_core::time::Instant;
use mooseng_meta_state::command::CommandKind;
use std::collections::BTreeMap;

#[derive(Default)]
pub struct Gone {
    /// When each orphan was deleted.
    deleted: BTreeMap<InodeId, Instant>,
}

impl Oracle for Gone {
    fn identity(&self) -> (&'static str, Promise) {
        ("gone", Promise(5))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        let Fact::Command { command, inodes, .. } = seen.fact else { return Ok(()) };
        let CommandKind::Collect { orphans } = &command.kind else { return Ok(()) };
        for orphan in orphans.iter().filter(|orphan| find_inode(inodes, **orphan).is_none()) {
            self.deleted.entry(*orphan).or_insert(seen.at);
        }
        Ok(())
    }

    fn finish(&mut self, end: &FinalState<'_>) -> Result<(), Violation> {
        for operation in end.history.operations() {
            // `linearizable` orders the other replies: a leader may apply an entry later than a follower.
            if let (CallInput::Query(query), Some((at, Ok(_), _))) = (&operation.input, operation.answered())
                && operation.is_cached()
                && let Some(deleted) = self.deleted.get(&query.inode()).filter(|at| **at < operation.called)
            {
                let what = format!("{operation} shows an inode that was deleted at {deleted}");
                return Err(self.violation(at, what).of_operation(operation.number));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, apply, verdict};
    use super::*;
    use mooseng_core::namespace::Query;
    use mooseng_meta_state::command::Reply;
    use mooseng_sim_model::testing::{attr_reply, file};
    use std::time::Duration;

    #[test]
    fn a_cached_inode_that_was_deleted_is_found() {
        let passes = [7, 8].map(|deleted| {
            let (mut script, mut oracle) = (Script::new(), Gone::default());
            let collect = CommandKind::Collect { orphans: vec![file(deleted)] };
            apply(&mut oracle, &script, (collect, Reply::Done), &[]).unwrap();
            script.wait(Duration::from_millis(1));
            let number = script.call(0, CallInput::Query(Query::GetAttr { inode: file(7) }));
            script.answer_from_cache(number, attr_reply(file(7), 0, 1), 1);
            verdict(oracle, &script, &[]).is_none()
        });
        assert_eq!(passes, [false, true]);
    }
}
