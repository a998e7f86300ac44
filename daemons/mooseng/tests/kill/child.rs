//! The process that is killed.
//!
//! It prints `begin` at startup, `ack WRITER SEQUENCE POSITION` for the first record of each acknowledged
//! append, and `release WRITER SEQUENCE` before it releases the earlier records.

use crate::record::Header;
use crate::{JOURNAL, config};
use mooseng_core::random::Rng;
use mooseng_machine::RealEnv;
use mooseng_storage::{Journal, Position, StreamId};
use std::collections::VecDeque;
use std::path::Path;

pub(crate) const WRITERS: u64 = 12;
/// How many recent appends a writer leaves unreleased.
const RETAINED: usize = 40;

pub(crate) async fn append_forever(directory: &Path) {
    println!("begin");
    let env = RealEnv::start(directory).expect("an Env");
    let (journal, recovered) = Journal::open(&env, JOURNAL, config()).await.expect("the journal opens");
    let writers = (0..WRITERS).map(|writer| {
        let last = recovered.records.iter().rev().find(|record| record.stream == StreamId(writer));
        let next = last.map_or(0, |record| Header::read(&record.bytes).expect("a valid record").sequence + 1);
        write(env.clone(), journal.clone(), writer, next)
    });
    futures::future::join_all(writers).await;
}

/// Keeps two appends in flight.
async fn write(env: RealEnv, journal: Journal, writer: u64, mut sequence: u64) {
    let stream = StreamId(writer);
    let mut rng = env.rng("appends", writer);
    let mut retained: VecDeque<(u64, Position)> = VecDeque::new();
    let mut previous = None;
    loop {
        let first = sequence;
        let count = 1 + rng.below(3) as u32;
        let records = (0..count).map(|index| {
            let sequence = first + u64::from(index);
            Header { writer, sequence, index, count }.record()
        });
        let append = journal.append(stream, records.collect());
        sequence += u64::from(count);
        if let Some((first, append)) = previous.replace((first, append)) {
            let position = append.await.expect("the append becomes durable");
            println!("ack {writer} {first} {position}");
            retained.push_back((first, position));
        }
        if retained.len() > RETAINED
            && let Some((below, position)) = retained.pop_front()
        {
            println!("release {writer} {below}");
            journal.release(stream, position);
        }
    }
}
