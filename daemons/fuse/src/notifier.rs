//! Invalidation notifications to the kernel (`linux/fuse.h`).
//!
//! They are encoded here, so that an isolated writer can send them. Unlike invalidating an entry, expiring it does
//! not detach anything that is mounted or in use below it.
//!
//! ```text
//!  0        4        8                 16
//! +--------+--------+-----------------+---------------------------------------+
//! | length |  code  |        0        |  an inode:  number, offset, length    |
//! +--------+--------+-----------------+  a name:    parent, u32 length, u32   |
//!                                     |             flags, the name, NUL      |
//!                                     +---------------------------------------+
//! ```
//!
//! Integers are in native byte order, and 8 bytes wide unless noted.

use super::isolated_writer::IsolatedWriter;
use super::process::Process;
use super::reloads::Reloads;
use bytes::Bytes;
use fuser::INodeNo;
use mooseng_core::sync::Mutex;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

const INVAL_INODE: i32 = 2;
const INVAL_ENTRY: i32 = 3;
const STORE: i32 = 4;
const HEADER_BYTES: usize = 16;
/// The kernel revalidates the entry before its next use. Kernels before 6.2 ignore this flag and drop the
/// entry.
const EXPIRE_ONLY: u32 = 1;
const CLOSE_POLL_PAUSE: Duration = Duration::from_millis(5);
const IDLE_WRITERS_MAX: usize = 16;

fn notification(code: i32, body: &[u8]) -> Vec<u8> {
    let length = (HEADER_BYTES + body.len()) as u32;
    [&length.to_ne_bytes()[..], &code.to_ne_bytes(), &0_u64.to_ne_bytes(), body].concat()
}

/// Invalidates only the attributes: a negative offset keeps the cached pages.
fn attributes(inode: INodeNo) -> Vec<u8> {
    let body = [inode.0.to_ne_bytes(), (-1_i64).to_ne_bytes(), 0_i64.to_ne_bytes()];
    notification(INVAL_INODE, &body.concat())
}

/// Invalidates the attributes and a range of pages. Length 0 means up to the end.
fn contents(inode: INodeNo, offset: u64, length: u64) -> Vec<u8> {
    let body = [inode.0.to_ne_bytes(), offset.to_ne_bytes(), length.to_ne_bytes()];
    notification(INVAL_INODE, &body.concat())
}

fn name(parent: INodeNo, name: &[u8], flags: u32) -> Vec<u8> {
    let length = name.len() as u32;
    let header = [&parent.0.to_ne_bytes()[..], &length.to_ne_bytes(), &flags.to_ne_bytes()];
    notification(INVAL_ENTRY, &[&header.concat()[..], name, b"\0"].concat())
}

/// Writes notifications to /dev/fuse.
pub(super) struct Notifier {
    /// Each write in flight has a clone. `None` once closed.
    device: Mutex<Option<Arc<OwnedFd>>>,
    idle_writers: Mutex<Vec<IsolatedWriter>>,
    reloads: Arc<Reloads>,
}

impl Notifier {
    /// No request may be read from `device`: see [`super::isolated_writer`].
    pub(super) fn new(device: OwnedFd, reloads: Arc<Reloads>) -> Self {
        Self { device: Mutex::new(Some(Arc::new(device))), idle_writers: Mutex::default(), reloads }
    }

    /// Sends no more notifications, and waits for those in flight.
    pub(super) async fn close(&self) {
        let Some(device) = self.device.lock().take() else { return };
        while Arc::strong_count(&device) > 1 {
            tokio::time::sleep(CLOSE_POLL_PAUSE).await;
        }
    }

    /// Never blocks.
    pub(super) fn attributes(&self, inode: INodeNo) {
        self.send(&attributes(inode));
    }

    /// Blocks until in-flight reads and writes of cached pages complete.
    pub(super) fn contents(&self, inode: INodeNo, offset: u64, length: u64) {
        self.reserve().contents(inode, offset, length);
    }

    /// Puts a byte into the page cache, and extends the file to include it. Blocks while its page is locked.
    pub(super) fn store(&self, inode: INodeNo, offset: u64, byte: u8) {
        let body =
            [&inode.0.to_ne_bytes()[..], &offset.to_ne_bytes(), &1_u32.to_ne_bytes(), &[0; 4], &[byte]];
        self.reserve().send(vec![notification(STORE, &body.concat())]);
    }

    /// Removes a name from the kernel's tree. Blocks while an operation holds the lock of the parent.
    pub(super) fn drop_name(&self, parent: INodeNo, entry: &[u8]) {
        self.reserve().send(vec![name(parent, entry, 0)]);
    }

    /// Takes an idle writer or starts one, so that no notification waits behind another.
    pub(super) fn reserve(&self) -> ReservedWriter<'_> {
        let idle = self.idle_writers.lock().pop();
        let start = || self.device().and_then(|device| IsolatedWriter::start(&device).ok());
        ReservedWriter { notifier: self, writer: idle.or_else(start) }
    }

    fn device(&self) -> Option<Arc<OwnedFd>> {
        self.device.lock().clone()
    }

    fn send(&self, notification: &[u8]) {
        let Some(device) = self.device() else { return };
        // Errors are harmless: the kernel has not cached the item, or the mount is gone.
        let _ = rustix::io::write(&device, notification);
    }
}

/// Sends notifications that may block, all from the same thread.
pub(super) struct ReservedWriter<'a> {
    notifier: &'a Notifier,
    /// `None` if no thread can start. The caller then writes, because a lost notification would leave stale data.
    writer: Option<IsolatedWriter>,
}

impl ReservedWriter<'_> {
    /// The thread that waits in the kernel.
    pub(super) fn thread(&self) -> Process {
        self.writer.as_ref().map_or_else(Process::current, |writer| writer.thread)
    }

    /// See [`Notifier::contents`].
    pub(super) fn contents(&self, inode: INodeNo, offset: u64, length: u64) {
        let send = || self.send(vec![contents(inode, offset, length)]);
        self.notifier.reloads.dropping(inode.0, (offset, length) == (0, 0), send);
    }

    /// Blocks while an operation holds the lock of the parent.
    pub(super) fn names(&self, parent: INodeNo, names: &[Bytes]) {
        self.send(names.iter().map(|entry| name(parent, entry, EXPIRE_ONLY)).collect());
    }

    fn send(&self, notifications: Vec<Vec<u8>>) {
        let Some(device) = self.notifier.device() else { return };
        match &self.writer {
            Some(writer) => writer.write(&device, notifications),
            None => notifications.iter().for_each(|notification| self.notifier.send(notification)),
        }
    }
}

impl Drop for ReservedWriter<'_> {
    fn drop(&mut self) {
        let mut idle = self.notifier.idle_writers.lock();
        if idle.len() < IDLE_WRITERS_MAX {
            idle.extend(self.writer.take());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::io::Read;

    #[test]
    fn closing_waits_for_a_blocked_notification_and_sends_no_more() {
        let (mut kernel, device) = std::io::pipe().unwrap();
        let notifier = Arc::new(Notifier::new(device.into(), Arc::default()));
        let (sender, more_than_fits) = (notifier.clone(), 4 << 20);
        std::thread::spawn(move || sender.reserve().send(vec![vec![0; more_than_fits]]));
        kernel.read_exact(&mut [0]).unwrap();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let _entered = runtime.enter();
        let mut closing = Box::pin(notifier.close());
        assert_eq!(closing.as_mut().now_or_never(), None);
        kernel.read_exact(&mut vec![0; more_than_fits - 1]).unwrap();
        runtime.block_on(closing);
        notifier.attributes(INodeNo(5));
        notifier.contents(INodeNo(5), 0, 0);
        drop(notifier);
        assert_eq!(kernel.read(&mut [0]).unwrap(), 0);
    }

    #[test]
    fn notifications_match_the_kernel_layout() {
        let bytes = attributes(INodeNo(5));
        assert_eq!((bytes.len(), &bytes[..4]), (40, &40_u32.to_ne_bytes()[..]));
        assert_eq!((&bytes[4..8], &bytes[16..24]), (&2_i32.to_ne_bytes()[..], &5_u64.to_ne_bytes()[..]));
        assert_eq!(&bytes[24..], [&[255; 8][..], &[0; 8]].concat());
        assert_eq!(&contents(INodeNo(5), 0, 0)[24..], [0; 16]);
        let bytes = name(INodeNo(1), b"ab", EXPIRE_ONLY);
        assert_eq!((bytes.len(), &bytes[4..8]), (35, &3_i32.to_ne_bytes()[..]));
        assert_eq!(&bytes[24..32], [2_u32.to_ne_bytes(), 1_u32.to_ne_bytes()].concat());
        assert_eq!(&bytes[32..], b"ab\0");
    }
}
