//! An open file with a position, for code that expects the traits of `std::io`.

use crate::File;
use rustix::io::Errno;
use std::io::{self, Read, Seek, SeekFrom, Write};

/// Its methods block, and panic in an async task. Use it on a thread of your own or in `spawn_blocking`, while the
/// runtime that opened the file runs on other threads.
pub struct BlockingFile {
    file: File,
    position: u64,
}

impl File {
    pub fn into_blocking(self) -> BlockingFile {
        BlockingFile { file: self, position: 0 }
    }
}

impl BlockingFile {
    /// Returns when all writes are durable.
    pub fn close(self) -> io::Result<()> {
        self.file.runtime.clone().block_on(self.file.close())
    }
}

impl Read for BlockingFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.file.runtime.block_on(self.file.read_at(buffer, self.position))?;
        self.position += length as u64;
        Ok(length)
    }
}

impl Write for BlockingFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.file.mode.append {
            self.file.runtime.block_on(self.file.append(bytes))?;
            self.seek(SeekFrom::End(0))?;
        } else {
            self.file.runtime.block_on(self.file.write_at(bytes, self.position))?;
            self.position += bytes.len() as u64;
        }
        Ok(bytes.len())
    }

    /// Makes all earlier writes durable.
    fn flush(&mut self) -> io::Result<()> {
        self.file.runtime.block_on(self.file.sync_all())
    }
}

impl Seek for BlockingFile {
    fn seek(&mut self, target: SeekFrom) -> io::Result<u64> {
        let position = match target {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::Current(distance) => self.position.checked_add_signed(distance),
            SeekFrom::End(distance) => {
                self.file.runtime.block_on(self.file.metadata())?.size.checked_add_signed(distance)
            }
        };
        self.position = position.ok_or(Errno::INVAL)?;
        Ok(self.position)
    }
}
