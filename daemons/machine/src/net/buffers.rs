//! Reusable buffers for frames with file data. The kernel zeroes each newly allocated page, which takes much
//! longer than reading a frame into existing memory.

use bytes::BytesMut;
use mooseng_core::sync::Mutex;
use std::sync::Arc;

/// 1 MiB of data, plus space for the header.
pub(super) const BUFFER_BYTES: usize = (1 << 20) + (64 << 10);
/// Shorter frames do not use the pool, because they would pin a mostly empty buffer.
pub(super) const FRAME_BYTES_MIN: usize = BUFFER_BYTES / 4 * 3;
/// Max pooled buffers per process.
const BUFFERS_MAX: usize = 16;

/// The buffer pool, with the most recently used last. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Buffers(Arc<Mutex<Vec<BytesMut>>>);

impl Buffers {
    /// An empty buffer of at least [`BUFFER_BYTES`].
    pub(super) fn take(&self) -> BytesMut {
        let mut buffers = self.0.lock();
        let free = buffers.iter_mut().rposition(|buffer| buffer.try_reclaim(BUFFER_BYTES));
        if let Some(free) = free {
            return buffers.remove(free);
        }
        drop(buffers);
        BytesMut::with_capacity(BUFFER_BYTES)
    }

    /// Returns a buffer to the pool. It becomes reusable once the frame read into it is dropped.
    pub(super) fn release(&self, buffer: BytesMut) {
        let mut buffers = self.0.lock();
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
        buffers.release(buffer);
        frame
    }

    #[test]
    fn buffer_is_reused_after_its_frame_is_dropped() {
        let buffers = Buffers::default();
        let (first, second) = (read(&buffers, 1), read(&buffers, 2));
        assert!(first.iter().all(|byte| *byte == 1), "a buffer in use was overwritten");
        let address = first.as_ptr();
        drop(first);
        assert_eq!(read(&buffers, 3).as_ptr(), address);
        assert!(second.iter().all(|byte| *byte == 2));
        assert_eq!(buffers.0.lock().len(), 2);
    }

    #[test]
    fn pool_size_is_bounded() {
        let buffers = Buffers::default();
        let frames: Vec<Bytes> = (0..BUFFERS_MAX + 3).map(|_| read(&buffers, 1)).collect();
        assert_eq!((frames.len(), buffers.0.lock().len()), (BUFFERS_MAX + 3, BUFFERS_MAX));
    }
}
