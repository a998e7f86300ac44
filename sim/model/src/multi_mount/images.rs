//! Exact file contents. They are known while writes are sequential: one mount writes, or each mount commits
//! before the next one writes. After writes in an unknown order, the contents are unknown until a mount reads
//! the whole file.

use mooseng_core::id::InodeId;
use std::collections::BTreeMap;

/// A position in the global order of data changes.
pub type Generation = u64;

#[derive(Clone, Debug, Default)]
struct FileBytes {
    bytes: Option<Vec<u8>>,
    /// When each mount last changed or committed the file.
    touched: BTreeMap<usize, Generation>,
}

#[derive(Default)]
pub(super) struct ExactContents {
    files: BTreeMap<InodeId, FileBytes>,
    generation: Generation,
}

fn overwrite(bytes: &mut Vec<u8>, offset: u64, new: &[u8]) {
    let (from, to) = (offset as usize, offset as usize + new.len());
    if bytes.len() < to {
        bytes.resize(to, 0);
    }
    bytes[from..to].copy_from_slice(new);
}

impl ExactContents {
    /// The current generation. A file opened now reflects all commits up to it.
    pub(super) fn generation(&self) -> Generation {
        self.generation
    }

    fn file(&mut self, file: InodeId) -> &mut FileBytes {
        self.files
            .entry(file)
            .or_insert_with(|| FileBytes { bytes: Some(Vec::new()), ..FileBytes::default() })
    }

    pub(super) fn touch(&mut self, mount: usize, file: InodeId) {
        self.generation += 1;
        let generation = self.generation;
        self.file(file).touched.insert(mount, generation);
    }

    /// `sole_writer`: no other mount has uncommitted writes to the file.
    pub(super) fn change(
        &mut self,
        mount: usize,
        file: InodeId,
        sole_writer: bool,
        change: impl FnOnce(&mut Vec<u8>),
    ) {
        self.touch(mount, file);
        let bytes = &mut self.file(file).bytes;
        match bytes {
            Some(bytes) if sole_writer => change(bytes),
            _ => *bytes = None,
        }
    }

    pub(super) fn write(&mut self, mount: usize, file: InodeId, sole_writer: bool, offset: u64, new: &[u8]) {
        self.change(mount, file, sole_writer, |bytes| overwrite(bytes, offset, new));
    }

    pub(super) fn truncate(&mut self, mount: usize, file: InodeId, sole_writer: bool, size: u64) {
        self.change(mount, file, sole_writer, |bytes| bytes.resize(size as usize, 0));
    }

    pub(super) fn punch(&mut self, mount: usize, file: InodeId, sole_writer: bool, offset: u64, length: u64) {
        self.change(mount, file, sole_writer, |bytes| {
            let end = bytes.len().min((offset + length) as usize);
            bytes[end.min(offset as usize)..end].fill(0);
        });
    }

    /// Records a copy of `copied` bytes out of `wanted`. The error gives the expected count.
    ///
    /// `sole_writer`: no other mount has uncommitted writes to either file.
    pub(super) fn copy(
        &mut self,
        mount: usize,
        (source, from, wanted): (InodeId, u64, u64),
        (file, offset): (InodeId, u64),
        sole_writer: bool,
        copied: u64,
    ) -> Result<(), String> {
        let bytes = self.file(source).bytes.clone().filter(|_| sole_writer);
        let Some(bytes) = bytes else {
            if copied > 0 {
                self.change(mount, file, false, |_| {});
            }
            return Ok(());
        };
        let end = bytes.len().min((from + wanted) as usize);
        let expected = &bytes[end.min(from as usize)..end];
        if expected.len() as u64 != copied {
            return Err(format!("that {} bytes are copied, not {copied}", expected.len()));
        }
        if copied > 0 {
            self.write(mount, file, sole_writer, offset, expected);
        }
        Ok(())
    }

    /// Do all changes by other mounts precede the open at `opened`?
    fn must_see_all(&mut self, mount: usize, file: InodeId, opened: Generation) -> bool {
        self.file(file).touched.iter().all(|(by, generation)| *by == mount || *generation <= opened)
    }

    /// Checks a read through a handle opened at `opened`. A short read means end of file. The error describes
    /// the expected result.
    pub(super) fn read(
        &mut self,
        (mount, file, opened): (usize, InodeId, Generation),
        flushed: bool,
        (offset, wanted): (u64, u64),
        observed: &[u8],
    ) -> Result<(), String> {
        if !self.must_see_all(mount, file, opened) {
            return Ok(());
        }
        let image = self.file(file);
        let Some(bytes) = &image.bytes else {
            if flushed && offset == 0 && (observed.len() as u64) < wanted {
                image.bytes = Some(observed.to_vec());
            }
            return Ok(());
        };
        let end = bytes.len().min((offset + wanted) as usize);
        let expected = &bytes[end.min(offset as usize)..end];
        if expected.len() != observed.len() {
            return Err(format!("{} bytes at {offset}, not {}", expected.len(), observed.len()));
        }
        match expected.iter().zip(observed).position(|(expected, observed)| expected != observed) {
            None => Ok(()),
            Some(wrong) => {
                let (expected, observed) = (expected[wrong], observed[wrong]);
                Err(format!("the byte {expected:#04x} at {}, not {observed:#04x}", offset + wrong as u64))
            }
        }
    }

    /// Checks the result of `SEEK_DATA` or `SEEK_HOLE`.
    pub(super) fn check_seek(
        &mut self,
        file: InodeId,
        from: u64,
        hole: bool,
        found: Option<u64>,
    ) -> Result<(), String> {
        let Some(bytes) = &self.file(file).bytes else { return Ok(()) };
        let size = bytes.len() as u64;
        let data_between = |to: u64| bytes[from as usize..to as usize].iter().any(|byte| *byte != 0);
        let fits = match found {
            None if from >= size => true,
            None => !hole && !data_between(size),
            Some(found) if found < from || from >= size => false,
            Some(found) if hole => found == size || bytes.get(found as usize) == Some(&0),
            Some(found) => found < size && !data_between(found),
        };
        if fits { Ok(()) } else { Err(format!("a result other than {found:?} from {from} of {size} bytes")) }
    }

    pub(super) fn mark_uncertain(&mut self, file: InodeId) {
        self.file(file).bytes = None;
    }
}
