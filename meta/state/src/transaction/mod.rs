//! Operations across groups, as the log sees them: intents, evidence and commit records.

pub(crate) mod commit_record;
pub(crate) mod fact;
pub mod footprint;
pub(crate) mod intent;
pub mod prepare;
pub(crate) mod view;
