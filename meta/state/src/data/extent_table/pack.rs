//! A pack: sorted rows of numbers in few bytes (frame-of-reference encoding). Knows nothing of files.
//!
//! Each column stores how far a value is from the column's smallest one, without the low bits that are zero in all
//! rows. All rows have the same width, so a search decodes only the rows that it compares, and most changes happen
//! in place.
//!
//! ```text
//!   values                    base    shift   width    stored
//!   7       7       7         7       -       0 bytes
//!   8192    12288   20480     8192    12      1 byte   0  1  3
//! ```

/// Rows are sorted by their first two columns, and the last column is summed.
pub(super) type Row = [u64; COLUMNS];
/// The first two columns as one number, which compares without a branch.
pub(super) type Key = u128;

const COLUMNS: usize = 5;
/// Bytes after the last row, so that every value can be read as a `u64`.
const PADDING: usize = 8;
/// The buffer grows by this many rows; doubling would waste a quarter of it.
const GROWTH_ROWS: usize = 8;

#[derive(Clone, Default)]
pub(super) struct Pack {
    bases: Row,
    shifts: [u8; COLUMNS],
    /// Where each column begins in a row, and where the row ends.
    starts: [u8; COLUMNS + 1],
    len: u16,
    total: u64,
    bytes: Vec<u8>,
}

pub(super) fn join(first: u64, second: u64) -> Key {
    Key::from(first) << 64 | Key::from(second)
}

pub(super) fn key_of(row: &Row) -> Key {
    join(row[0], row[1])
}

impl Pack {
    pub(super) fn new(rows: &[Row]) -> Self {
        let mut pack = Self::default();
        for column in 0..COLUMNS {
            let values = rows.iter().map(|row| row[column]);
            let base = values.clone().min().unwrap_or(0);
            let bits = values.fold(0, |bits, value| bits | (value - base));
            let shift = bits.trailing_zeros() % u64::BITS;
            let width = (u64::BITS - (bits >> shift).leading_zeros()).div_ceil(8);
            (pack.bases[column], pack.shifts[column]) = (base, shift as u8);
            pack.starts[column + 1] = pack.starts[column] + width as u8;
        }
        pack.len = u16::try_from(rows.len()).expect("the table splits packs long before");
        pack.bytes = vec![0; rows.len() * pack.row_bytes() + PADDING];
        rows.iter().enumerate().for_each(|(index, row)| pack.write(index, row));
        pack
    }

    pub(super) fn len(&self) -> usize {
        usize::from(self.len)
    }

    /// The sum of the last column.
    pub(super) fn total(&self) -> u64 {
        self.total
    }

    /// Bytes of memory, with the counts of the `Arc` around it.
    pub(super) fn footprint(&self) -> usize {
        size_of::<Self>() + 2 * size_of::<usize>() + self.bytes.capacity()
    }

    pub(super) fn row(&self, index: usize) -> Row {
        assert!(index < self.len(), "row {index} of {}", self.len);
        std::array::from_fn(|column| self.value(index, column))
    }

    pub(super) fn rows(&self) -> Vec<Row> {
        (0..self.len()).map(|index| self.row(index)).collect()
    }

    #[inline]
    pub(super) fn key(&self, index: usize) -> Key {
        join(self.value(index, 0), self.value(index, 1))
    }

    /// The index of the first row whose key is not smaller than `key`.
    pub(super) fn position(&self, key: Key) -> usize {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            if self.key(middle) < key { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// Inserts a row. Returns the row that had its key before.
    pub(super) fn insert(&mut self, row: Row) -> Option<Row> {
        let index = self.position(key_of(&row));
        let before = self.remove_at(index, key_of(&row));
        if !self.can_store(&row) {
            let mut rows = self.rows();
            rows.insert(index, row);
            *self = Self::new(&rows);
            return before;
        }
        let (width, end) = (self.row_bytes(), self.bytes.len());
        if self.bytes.capacity() < end + width {
            self.bytes.reserve_exact(GROWTH_ROWS * width);
        }
        self.bytes.resize(end + width, 0);
        self.bytes.copy_within(index * width..end, (index + 1) * width);
        self.len += 1;
        self.write(index, &row);
        before
    }

    pub(super) fn remove(&mut self, key: Key) -> Option<Row> {
        self.remove_at(self.position(key), key)
    }

    /// Removes the row at `index` if it has this key.
    fn remove_at(&mut self, index: usize, key: Key) -> Option<Row> {
        let row = (index < self.len() && self.key(index) == key).then(|| self.row(index))?;
        let width = self.row_bytes();
        self.bytes.drain(index * width..(index + 1) * width);
        if self.bytes.capacity() > self.bytes.len() + 2 * GROWTH_ROWS * width {
            self.bytes.shrink_to_fit();
        }
        self.len -= 1;
        self.total -= row[COLUMNS - 1];
        Some(row)
    }

    fn row_bytes(&self) -> usize {
        usize::from(self.starts[COLUMNS])
    }

    fn mask(&self, column: usize) -> u64 {
        let bits = 8 * u32::from(self.starts[column + 1] - self.starts[column]);
        u64::MAX.unbounded_shr(u64::BITS - bits)
    }

    fn can_store(&self, row: &Row) -> bool {
        (0..COLUMNS).all(|column| {
            let distance = row[column].checked_sub(self.bases[column]);
            distance.is_some_and(|distance| distance & !(self.mask(column) << self.shifts[column]) == 0)
        })
    }

    fn offset(&self, index: usize, column: usize) -> usize {
        index * self.row_bytes() + usize::from(self.starts[column])
    }

    fn word(&self, offset: usize) -> u64 {
        u64::from_le_bytes(*self.bytes[offset..].first_chunk().expect("padding follows the last row"))
    }

    #[inline]
    fn value(&self, index: usize, column: usize) -> u64 {
        let stored = self.word(self.offset(index, column)) & self.mask(column);
        self.bases[column] + (stored << self.shifts[column])
    }

    /// Fills an unused row.
    fn write(&mut self, index: usize, row: &Row) {
        for (column, value) in row.iter().enumerate() {
            let (offset, mask) = (self.offset(index, column), self.mask(column));
            let stored = (value - self.bases[column]) >> self.shifts[column];
            assert!(stored <= mask, "column {column} is too narrow for {value}");
            let word = self.word(offset) & !mask | stored;
            self.bytes[offset..offset + 8].copy_from_slice(&word.to_le_bytes());
        }
        self.total += row[COLUMNS - 1];
    }
}
