//! Record encoding. One encoder feeds both a state's image and its hash, so no field can be in one and
//! missing from the other. Numbers are little-endian; byte strings have a length prefix.

pub use mooseng_core::codec::{Reader, Sink};

/// A record type: its key and its encoding.
pub trait StateRecord: Clone {
    type Key: Ord + Clone;
    /// Identifies the table in images and hashes. It never changes and is never 0.
    const TABLE: u8;
    fn put<S: Sink>(&self, key: &Self::Key, sink: &mut S);
    /// Decodes a record. The error names the invalid field.
    fn take(reader: &mut Reader<'_>) -> Result<(Self::Key, Self), &'static str>;

    /// A number that the table sums for each slot.
    fn weight(&self, _key: &Self::Key) -> u64 {
        0
    }

    /// Encodes the derived fields. They move with a slot, but are neither hashed nor in an image.
    fn put_derived(&self, _sink: &mut Vec<u8>) {}

    fn take_derived(&mut self, _reader: &mut Reader<'_>) -> Result<(), &'static str> {
        Ok(())
    }
}
