//! The oracle `new-ids`: no slice, inode or session ID is issued twice, in whichever group.

use super::PROMISE;
use crate::record::RunRecord;
use mooseng_core::delegation::LocalAction;
use mooseng_core::namespace::{Answer, Op};
use mooseng_core::sync::Mutex;
use mooseng_meta_service::ApplyHook;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_sim_machine::lock;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Receives each command from each replica. The same request may repeat an ID.
pub(super) fn oracle(record: Arc<RunRecord>) -> ApplyHook {
    let issued = Mutex::new(BTreeMap::new());
    Arc::new(move |_, command, applied, state, _| {
        let issue = |kind: &'static str, id: u64, request: u128| {
            let origin = (state.backups.generation(), request);
            if *lock(&issued).entry((kind, id)).or_insert(origin) != origin {
                record.fail("new-ids", PROMISE, format!("the {kind} ID {id:#x} is issued twice"));
            }
        };
        for batched in state.last_batch() {
            if let LocalAction::Op { created: Some(inode), .. } = batched.change.action {
                issue("inode", inode.raw(), state.applied().into());
            }
            if let Some(slice) = batched.slice {
                issue("slice", slice.raw(), state.applied().into());
            }
        }
        let (kind, ids, request) = match (&command.kind, &applied.reply) {
            (CommandKind::OpenSession { nonce, .. }, Reply::Session { session }) => {
                ("session", session.0..=session.0, u128::from_le_bytes(*nonce))
            }
            (CommandKind::Mutate { op, .. }, Reply::Outcome { outcome: Ok(answer), index }) => {
                match (op, answer) {
                    (_, Answer::Slices { first, count }) => {
                        ("slice", first.raw()..=first.raw() + u64::from(*count) - 1, u128::from(*index))
                    }
                    (Op::Create { .. }, Answer::Attr(attr)) => {
                        ("inode", attr.inode.raw()..=attr.inode.raw(), u128::from(*index))
                    }
                    _ => return,
                }
            }
            _ => return,
        };
        for id in ids {
            issue(kind, id, request);
        }
    })
}
