//! Memory for frames that carry the data of files, used again and again. The kernel clears every page that a process
//! takes anew, which takes much longer than to read a frame into memory that is there already.

use bytes::BytesMut;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Data travel 1 MiB at a time; the rest is for the head.
pub(super) const BUFFER_BYTES: usize = (1 << 20) + (64 << 10);
/// A shorter frame has memory of its own: whoever keeps it would keep much more than its bytes.
pub(super) const FRAME_BYTES_MIN: usize = BUFFER_BYTES / 4 * 3;
/// A process keeps no more of them.
const BUFFERS_MAX: usize = 16;

/// The buffers of a process, the one that was used last at the end. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Buffers(Arc<Mutex<Vec<BytesMut>>>);

impl Buffers {
    fn lock(&self) -> MutexGuard<'_, Vec<BytesMut>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// An empty buffer of at least [`BUFFER_BYTES`].
    pub(super) fn take(&self) -> BytesMut {
        let mut buffers = self.lock();
        let free = buffers.iter_mut().rposition(|buffer| buffer.try_reclaim(BUFFER_BYTES));
        if let Some(free) = free {
            return buffers.remove(free);
        }
        drop(buffers);
        BytesMut::with_capacity(BUFFER_BYTES)
    }

    /// Keeps a buffer, which is free again when nobody uses the frame any more that was read into it.
    pub(super) fn give_back(&self, buffer: BytesMut) {
        let mut buffers = self.lock();
        if buffers.len() == BUFFERS_MAX {
            drop(buffers.remove(0));
        }
        buffers.push(buffer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    /// Reads a frame, as a receiver does.
    fn read(buffers: &Buffers, byte: u8) -> Bytes {
        let mut buffer = buffers.take();
        buffer.resize(FRAME_BYTES_MIN, byte);
        let frame = buffer.split().freeze();
        buffers.give_back(buffer);
        frame
    }

    #[test]
    fn a_buffer_is_used_again_when_its_frame_is_gone() {
        let buffers = Buffers::default();
        let (first, second) = (read(&buffers, 1), read(&buffers, 2));
        assert!(first.iter().all(|byte| *byte == 1), "it is still in use");
        let place = first.as_ptr();
        drop(first);
        assert_eq!(read(&buffers, 3).as_ptr(), place);
        assert!(second.iter().all(|byte| *byte == 2));
        assert_eq!(buffers.lock().len(), 2);
    }

    #[test]
    fn so_many_are_kept() {
        let buffers = Buffers::default();
        let frames: Vec<Bytes> = (0..BUFFERS_MAX + 3).map(|_| read(&buffers, 1)).collect();
        assert_eq!((frames.len(), buffers.lock().len()), (BUFFERS_MAX + 3, BUFFERS_MAX));
    }
}
