//! The quota version. The root group raises it to end all allowances, and the other groups copy it.
//!
//! So an allowance below no quota needs no renewal, and a cluster that has never had a quota needs no allowances.

use crate::{Layout, Quotas, Scalars, fields};
use mooseng_core::id::GroupId;
use mooseng_meta_store::keyed_records;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct QuotaVersion {
    known: u64,
    /// The log index of a new quota for which the root group has yet to raise the version.
    unannounced: Option<u64>,
}

fields!(struct QuotaVersion { known, unannounced });
// One record, under the root group's number.
keyed_records! { 169 => QuotaVersion: GroupId, }

impl Quotas {
    /// May the cluster have a quota?
    pub fn has_any(&self) -> bool {
        !(self.quota_version.is_empty() && self.records.is_empty())
    }

    pub fn version(&self) -> u64 {
        self.version_record().known
    }

    /// The log index of a new quota of which the root group must learn.
    pub fn unannounced_quota(&self) -> Option<u64> {
        self.version_record().unannounced
    }

    fn version_record(&self) -> QuotaVersion {
        self.quota_version.get(&GroupId::ROOT).copied().unwrap_or_default()
    }

    pub(crate) fn learn_quota_version(&mut self, known: u64) {
        if known > self.version() {
            self.quota_version.insert(GroupId::ROOT, QuotaVersion { known, ..self.version_record() });
        }
    }

    /// A claim can arrive before the version of the cluster's first quota. A group that knows of no quota would grant a
    /// huge allowance, which stops all growth below that quota until it is returned.
    pub(super) fn learn_of_quotas(&mut self) {
        if self.quota_version.is_empty() {
            self.quota_version.insert(GroupId::ROOT, QuotaVersion::default());
        }
    }

    pub(super) fn outdate_allowances(&mut self, layout: &Layout, scalars: &Scalars) {
        if layout.group() == GroupId::ROOT {
            return self.learn_quota_version(self.version().saturating_add(1));
        }
        let record = QuotaVersion { unannounced: Some(scalars.applied), ..self.version_record() };
        self.quota_version.insert(GroupId::ROOT, record);
    }

    pub(super) fn end_announcement(&mut self, index: u64) {
        if self.unannounced_quota() == Some(index) {
            self.quota_version.change(&GroupId::ROOT, |record| record.unannounced = None);
        }
    }
}
