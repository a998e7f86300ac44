//! The buffered data of one file that the mount has dropped, and which calls report that. Like Linux's `errseq_t`, it
//! numbers the losses, and each handle has a [`Cursor`].
//!
//! A loss to a quota is reported once, so that a program can free space and go on. Any other loss makes the handles
//! that were open unusable. Only an fsync hides a loss from later handles: PostgreSQL writes in one process, and
//! another one opens the file later to sync it.

use super::error::FileError;
use mooseng_core::sync::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

/// Max losses to a quota that are kept apart.
const OVER_QUOTA_MAX: usize = 16;

/// The losses of a file. Clones share them, so they outlive the open file.
#[derive(Clone, Debug, Default)]
pub(super) struct Losses(Arc<Mutex<LossLog>>);

#[derive(Debug, Default)]
struct LossLog {
    /// The number of the latest loss. The first has number 1.
    count: u64,
    /// The latest loss that no quota caused, and its number.
    fatal: Option<(u64, FileError)>,
    over_quota: VecDeque<QuotaLoss>,
    /// The latest loss that any fsync has reported.
    fsync_reported: u64,
}

#[derive(Debug)]
struct QuotaLoss {
    number: u64,
    /// The offset of the first lost byte.
    offset: u64,
    error: FileError,
}

/// The numbers of the latest losses that the calls of one handle do not report.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor {
    opened: u64,
    write: u64,
    fsync: u64,
}

impl LossLog {
    fn check_fatal(&self, seen: u64) -> Result<(), FileError> {
        self.fatal
            .as_ref()
            .filter(|(number, _)| *number > seen)
            .map_or(Ok(()), |(_, error)| Err(error.clone()))
    }

    fn check_all(&self, seen: u64) -> Result<(), FileError> {
        self.check_fatal(seen)?;
        self.over_quota
            .back()
            .filter(|loss| loss.number > seen)
            .map_or(Ok(()), |loss| Err(loss.error.clone()))
    }
}

impl Losses {
    /// Records that data at and after `offset` were dropped.
    pub(super) fn record(&self, error: FileError, offset: u64) {
        let log = &mut *self.0.lock();
        log.count += 1;
        if !matches!(error, FileError::Refused(refusal) if refusal.is_over_quota()) {
            log.fatal = Some((log.count, error));
            return;
        }
        log.over_quota.push_back(QuotaLoss { number: log.count, offset, error });
        if log.over_quota.len() > OVER_QUOTA_MAX {
            log.over_quota[1].offset = log.over_quota[1].offset.min(log.over_quota[0].offset);
            log.over_quota.pop_front();
        }
    }

    /// Forgets the losses to a quota whose data this truncation would have removed anyway.
    pub(super) fn on_truncated(&self, size: u64) {
        self.0.lock().over_quota.retain(|loss| loss.offset < size);
    }

    /// The file is opened after all its handles and tasks have ended. Only losses to a quota remain.
    pub(super) fn on_reopened(&self) {
        self.0.lock().fatal = None;
    }

    pub(super) fn count(&self) -> u64 {
        self.0.lock().count
    }

    /// Fails if data were lost after [`Self::count`] was `seen`.
    pub(super) fn check_since(&self, seen: u64) -> Result<(), FileError> {
        self.0.lock().check_all(seen)
    }

    /// The cursor of a new handle.
    pub(super) fn cursor(&self) -> Cursor {
        let log = self.0.lock();
        Cursor { opened: log.count, write: log.count, fsync: log.fsync_reported }
    }

    /// Fails if a loss has made the handle unusable.
    pub(super) fn check_usable(&self, cursor: Cursor) -> Result<(), FileError> {
        self.0.lock().check_fatal(cursor.opened)
    }

    /// Fails for a loss since the open that no fsync of this handle has reported.
    pub(super) fn check_close(&self, cursor: Cursor) -> Result<(), FileError> {
        self.check_usable(cursor)?;
        self.check_since(cursor.opened.max(cursor.fsync))
    }

    /// Would [`Self::report_to_write`] fail?
    pub(super) fn fails_write(&self, cursor: Cursor) -> bool {
        self.check_since(cursor.write).is_err()
    }

    /// Reports a loss since the open to one write. An fsync still reports it: the writer may take it for the failure
    /// of that write alone, and the kernel may turn it into a short count.
    pub(super) fn report_to_write(&self, cursor: &mut Cursor) -> Result<(), FileError> {
        let log = self.0.lock();
        log.check_all(std::mem::replace(&mut cursor.write, log.count))
    }

    /// Reports a loss to one fsync, even an older one that no fsync had reported when the handle was opened.
    pub(super) fn report_to_fsync(&self, cursor: &mut Cursor) -> Result<(), FileError> {
        let mut log = self.0.lock();
        (log.fsync_reported, cursor.write) = (log.count, log.count);
        log.check_all(std::mem::replace(&mut cursor.fsync, log.count))
    }
}
