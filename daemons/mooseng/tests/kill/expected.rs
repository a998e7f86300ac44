//! The expected journal contents, built from the child's output and compared with the recovered records.

use crate::child::WRITERS;
use crate::record::Header;
use mooseng_storage::{JournalRecord, Position, StreamId};
use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct Expected {
    writers: BTreeMap<u64, WriterState>,
    acknowledged: u64,
}

#[derive(Default)]
struct WriterState {
    /// The sequence number and position of the first record of each acknowledged, unreleased append.
    acknowledged: BTreeMap<u64, Position>,
    /// Records below this may be gone.
    released: u64,
    /// One more than the highest sequence that was ever acknowledged or seen.
    end: u64,
}

impl Expected {
    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Parses one line of the child's output. Ignores the test harness's lines.
    pub(crate) fn parse_line(&mut self, line: &str) {
        let mut words = line.split(' ');
        let keyword = words.next();
        let numbers: Vec<u64> = words.map_while(|word| word.parse().ok()).collect();
        match (keyword, &numbers[..]) {
            (Some("ack"), [writer, first, position]) => {
                let state = self.writers.entry(*writer).or_default();
                state.acknowledged.insert(*first, Position(*position));
                state.end = state.end.max(first + 1);
                self.acknowledged += 1;
            }
            (Some("release"), [writer, below]) => {
                let state = self.writers.entry(*writer).or_default();
                state.released = *below;
                state.acknowledged = state.acknowledged.split_off(below);
            }
            _ => {}
        }
    }

    /// Checks the recovered records against the child's output. Later recoveries must also contain them.
    pub(crate) fn compare(&mut self, records: &[JournalRecord]) -> Result<(), String> {
        let positions = records.windows(2).all(|pair| pair[0].position < pair[1].position);
        if !positions {
            return Err("records are not in the order of their positions".to_owned());
        }
        for writer in 0..WRITERS {
            let own = records.iter().filter(|record| record.stream == StreamId(writer));
            let state = self.writers.entry(writer).or_default();
            state.compare(writer, own).map_err(|why| format!("writer {writer}: {why}"))?;
        }
        match records.iter().find(|record| record.stream.0 >= WRITERS) {
            Some(record) => Err(format!("stream {:?} was never written", record.stream)),
            None => Ok(()),
        }
    }
}

impl WriterState {
    fn compare<'a>(
        &mut self,
        writer: u64,
        records: impl Iterator<Item = &'a JournalRecord>,
    ) -> Result<(), String> {
        let mut found = BTreeMap::new();
        let mut last: Option<Header> = None;
        for JournalRecord { position, bytes, .. } in records {
            let header =
                Header::read(bytes).ok_or_else(|| format!("the bytes at {position} are not a record"))?;
            let follows =
                last.is_none_or(|last| last.sequence + 1 == header.sequence && last.precedes(&header));
            if header.writer != writer || !follows {
                return Err(format!("{header:?} at {position} does not follow {last:?}"));
            }
            found.insert(header.sequence, *position);
            last = Some(header);
        }
        if last.is_some_and(|last| last.index + 1 != last.count) {
            return Err(format!("an append was recovered in part: it ends with {last:?}"));
        }
        self.check_acknowledged(&found)?;
        self.end = self.end.max(last.map_or(0, |last| last.sequence + 1));
        Ok(())
    }

    fn check_acknowledged(&self, found: &BTreeMap<u64, Position>) -> Result<(), String> {
        for (sequence, position) in &self.acknowledged {
            if found.get(sequence) != Some(position) {
                let found = found.get(sequence);
                return Err(format!("{sequence} was acknowledged at {position} and is found at {found:?}"));
            }
        }
        if let Some(missing) = (self.released..self.end).find(|sequence| !found.contains_key(sequence)) {
            return Err(format!("{missing} was lost; released below {}", self.released));
        }
        Ok(())
    }
}

impl Header {
    /// Whether `next` continues this append or, if this append is complete, starts a new one.
    fn precedes(&self, next: &Header) -> bool {
        if self.index + 1 == self.count {
            next.index == 0
        } else {
            next.index == self.index + 1 && next.count == self.count
        }
    }
}
