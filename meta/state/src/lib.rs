//! The state of one shard: its part of the namespace, its sessions with their cached replies, and its id
//! counters. It is cloned in constant time and compared by its hash.
//!
//! Each subject has a folder with its records, commands and rules; [`apply`] dispatches to them. This crate
//! uses no clock, randomness, network or disk.

pub mod apply;
pub mod audit;
pub mod backup;
mod check;
mod chunk_servers;
mod classes;
pub mod command;
mod config;
pub mod data;
pub mod delegations;
pub mod deltas;
pub mod exports;
pub mod fixtures;
pub mod groups;
pub mod hosts;
pub mod image;
pub mod keys;
mod locks;
mod namespace;
pub mod owner_quota;
mod planted;
pub mod query;
pub mod quota;
pub mod sessions;
mod setting;
mod shares;
pub mod slots;
pub mod snapshots;
mod state;
mod store;
pub mod transaction;
pub mod trash;
pub mod undo;
pub mod views;
pub mod volumes;

#[cfg(test)]
mod tests;

pub use backup::slot_backups::HeldBackups;
pub use check::{CrossCheck, Defect, check, defects, union};
pub use chunk_servers::buckets::BUCKET_SERVERS_MAX;
pub use chunk_servers::class_check::{check_definition, check_file_class};
pub use chunk_servers::domains::{Dependence, FailureDomains, ServerPlace, Tolerance};
pub use chunk_servers::mode::{Maintenance, ServerMode};
pub use chunk_servers::part_index::ClassTotal;
pub use chunk_servers::rebalance::{Rebalance, RebalancePhase};
pub use chunk_servers::record::{ChunkServerRecord, LOCATION_BYTES_MAX};
pub use config::StateConfig;
pub(crate) use data::cut::Cut;
pub(crate) use data::extent::{ExtentKey, ExtentRecord};
pub use data::formats::FormatTotal;
pub use data::inline::INLINE_RECORD_BYTES;
pub(crate) use data::inline::Inline;
pub use data::loans::{LoanReturn, SliceUse, loan_defects, recount_loans};
pub use data::lookup::{SliceState, Usage};
pub(crate) use data::mixed::SliceMark;
pub use data::recent::{FileChange, SliceChange};
pub use data::slice::Garbage;
pub use data::slice::{Live, SliceTime};
pub(crate) use data::slice::{PartServers, Pending, SliceCounter};
pub use data::slice_sets::SliceSets;
pub use groups::layout::{GROUPS_MAX, LayoutCommand, Placement};
pub use groups::removal::Removal;
pub(crate) use locks::records::{LockRecord, LockTable};
pub use mooseng_core::fields;
pub(crate) use namespace::acl::InodeWithAcl;
pub(crate) use namespace::entry::{EntryKey, EntryLookup, EntryRecord};
pub use namespace::inode::Inode;
pub(crate) use namespace::orphan::Orphan;
pub(crate) use namespace::target::SymlinkTarget;
pub(crate) use namespace::xattr::{Xattr, XattrKey};
pub(crate) use quota::amount::Amount;
#[cfg(test)]
pub(crate) use quota::totals::STEPS;
pub(crate) use quota::{Claim, Shortage};
pub(crate) use sessions::records::{AllocatedReplica, CachedOutcome, CachingSession, SessionRecord};
pub use sessions::records::{AnswerKey, CachedReply, Counter, Nonce};
pub(crate) use slots::moves::{Arrival, Balancing};
pub use slots::moves::{Departure, MoveId, MoveOutcome};
pub use slots::records::{COUNTER_MAX, SlotSet};
pub(crate) use state::Scalars;
pub use state::{SlotRecords, State};
pub use store::by_slot::BySlot;
pub use store::field::Field;
pub(crate) use store::field::Keyed;
pub(crate) use store::record::StateRecord;
pub use store::record::{Reader, Sink};
pub use store::table::StateTable;
pub(crate) use store::tables::{Table, TableVisitor};
pub use transaction::commit_record::CommitRecord;
pub(crate) use transaction::commit_record::Edit;
pub use transaction::fact::{Evidence, Fact};
pub use transaction::intent::{Age, Aspect, CallId, Intent, IntentId, Item, TransactionId};
