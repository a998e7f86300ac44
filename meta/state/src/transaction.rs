//! Operations across groups, as the log sees them: intents, evidence and commit records.

pub(crate) mod commit_record;
pub(crate) mod fact;
pub mod footprint;
pub(crate) mod intent;
pub mod prepare;
pub(crate) mod view;

use crate::subject::subject;
use crate::{CallId, CommitRecord, Intent, IntentId, Item, StateTable};
use mooseng_meta_store::tree::Tree;

subject! {
    /// The transactions that are prepared or committed here, and not yet resolved.
    pub struct Transactions {
        tables {
            intents: StateTable<Intent> => pub intents_table,
            commit_records: StateTable<CommitRecord> => pub commit_records_table,
        }
        indexes {
            /// The items of all intents.
            locked_items: Tree<(Item, IntentId), ()>,
            /// Intents by the call that created them.
            prepared_calls: Tree<CallId, IntentId> => pub prepared_calls,
        }
    }
}
