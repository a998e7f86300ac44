//! A thread that writes to /dev/fuse without keeping the other descriptors of the process open.
//!
//! A notification may wait, unkillably, for a lock that an unanswered request holds. The kernel fails that request
//! when it closes the file from which the request was read. So the waiting thread has a descriptor table of its own,
//! with only a clone of the connection. A kill then closes the other files, which ends the request and the wait.

#![expect(unsafe_code, reason = "no safe wrapper clones /dev/fuse or splits the descriptor table")]

use super::mount_point::DEVICE;
use super::process::Process;
use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::mpsc;

/// Opens another file of the same FUSE connection.
pub(super) fn clone_connection(connection: &OwnedFd) -> io::Result<OwnedFd> {
    const FUSE_DEV_IOC_CLONE: libc::Ioctl = libc::_IOR::<u32>(229, 0);
    let clone = File::options().read(true).write(true).open(DEVICE)?;
    let source = connection.as_raw_fd();
    // SAFETY: The kernel only reads the 32 bits of `source`.
    if unsafe { libc::ioctl(clone.as_raw_fd(), FUSE_DEV_IOC_CLONE, &raw const source) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(clone.into())
}

/// The thread ends when this is dropped.
pub(super) struct IsolatedWriter {
    pub(super) thread: Process,
    descriptor: RawFd,
    batches: mpsc::Sender<Vec<Vec<u8>>>,
    /// The thread reports itself after its start and after each batch.
    idle: mpsc::Receiver<Process>,
}

impl IsolatedWriter {
    pub(super) fn start(device: &OwnedFd) -> io::Result<Self> {
        let descriptor = device.as_raw_fd();
        let (batches, received) = mpsc::channel::<Vec<Vec<u8>>>();
        let (report, idle) = mpsc::channel();
        std::thread::Builder::new().name("fuse-notify".to_owned()).spawn(move || {
            let thread = Process::current();
            // SAFETY: This thread owns no descriptor, and receives only bytes.
            unsafe { keep_only(descriptor) };
            while report.send(thread).is_ok() {
                let Ok(batch) = received.recv() else { return };
                // SAFETY: Even if the table is still shared, `write` borrows the descriptor until the next report.
                let device = unsafe { BorrowedFd::borrow_raw(descriptor) };
                for message in batch {
                    let _ = rustix::io::write(device, &message);
                }
            }
        })?;
        let thread = idle.recv().map_err(io::Error::other)?;
        Ok(Self { thread, descriptor, batches, idle })
    }

    /// Returns when each message is written or has failed. `device` is that of [`Self::start`].
    pub(super) fn write(&self, device: &OwnedFd, messages: Vec<Vec<u8>>) {
        assert_eq!(device.as_raw_fd(), self.descriptor);
        if self.batches.send(messages).is_ok() {
            let _ = self.idle.recv();
        }
    }
}

/// Closes all other descriptors for this thread alone. Before Linux 5.9, the table stays shared.
///
/// # Safety
///
/// The thread must never again use or drop another descriptor of the process.
unsafe fn keep_only(descriptor: RawFd) {
    // Signal handlers write to a descriptor, so other threads must run them.
    let mut signals = MaybeUninit::<libc::sigset_t>::zeroed();
    // SAFETY: Both calls get a valid set.
    unsafe {
        libc::sigfillset(signals.as_mut_ptr());
        libc::pthread_sigmask(libc::SIG_BLOCK, signals.as_ptr(), std::ptr::null_mut());
    }
    let close = |first: RawFd, last: RawFd| {
        // SAFETY: The flag protects other threads, and the caller answers for this one.
        unsafe { libc::syscall(libc::SYS_close_range, first, last, libc::CLOSE_RANGE_UNSHARE) == 0 }
    };
    if !close(descriptor + 1, RawFd::MAX) {
        return;
    }
    // This thread may be the last of its mount namespace: see `block_mount::mount`.
    if let Ok(namespace) = File::open("/proc/thread-self/ns/mnt") {
        std::mem::forget(rustix::io::fcntl_dupfd_cloexec(namespace, descriptor + 1));
    }
    if descriptor > 0 {
        close(0, descriptor - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;

    #[test]
    fn the_thread_keeps_only_its_device_and_its_namespace() {
        let (mut kernel, device) = io::pipe().unwrap();
        let device = OwnedFd::from(device);
        let writer = IsolatedWriter::start(&device).unwrap();
        let table = writer.thread.to_string().replace("thread ", "/proc/self/task/") + "/fd";
        assert_eq!(std::fs::read_dir(table).unwrap().count(), 2);
        writer.write(&device, vec![vec![1], vec![2, 3]]);
        drop(writer);
        drop(device);
        let mut written = Vec::new();
        kernel.read_to_end(&mut written).unwrap();
        assert_eq!(written, [1, 2, 3]);
    }
}
