//! Rounds and their hash chain. Pure.
//!
//! ```text
//! {"cursor":"7f3a01bc.0000000002b1","id":…,"time":…,"op":"create",…}
//! {"cursor":"7f3a01bc.0000000003d4","time":…,"op":"round","positions":…,"previous":"9c1e…","hash":"4be0…"}
//! ```
//!
//! `hash` is Blake3 over all bytes of the round before `,"hash":`. Those include `previous`, the hash of the round before.

use super::cursor::Cursor;
use blake3::{Hash, Hasher};
use bytes::Bytes;
use mooseng_core::calendar::{parse_utc, utc};
use mooseng_core::time::WallTime;
use serde_json::Value;

const HASH_START: &str = ",\"hash\":\"";
const HASH_END: &str = "\"}\n";
const TAIL_BYTES: usize = HASH_START.len() + 64 + HASH_END.len();

/// The end of the newest round.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Head {
    pub cursor: Cursor,
    pub hash: [u8; 32],
    pub time: WallTime,
}

impl Head {
    /// The bytes of the next round, and its end. Each line is a JSON object with at least one field.
    pub(crate) fn next_round(&self, lines: &[String], positions: &Value, time: WallTime) -> (Bytes, Head) {
        let mut cursor = self.cursor;
        let mut text = String::new();
        for line in lines {
            assert!(line.starts_with("{\"") && !line.contains('\n'), "not a line of JSON: {line}");
            let rest = &line[1..];
            text.extend([&cursor.begin_line(rest.len() + 1), rest, "\n"]);
        }
        let rest = format!(
            r#""time":"{}","op":"round","positions":{positions},"previous":"{}""#,
            utc(time),
            Hash::from(self.hash)
        );
        text.push_str(&cursor.begin_line(rest.len() + TAIL_BYTES));
        text.push_str(&rest);
        let hash = blake3::hash(text.as_bytes());
        text.extend([HASH_START, hash.to_hex().as_str(), HASH_END]);
        assert_eq!(text.len() as u64, cursor.offset - self.cursor.offset);
        (text.into(), Head { cursor, hash: hash.into(), time })
    }
}

/// What the last line of a round says.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Round {
    pub cursor: Cursor,
    pub time: WallTime,
    pub previous: [u8; 32],
    pub hash: [u8; 32],
    pub positions: Value,
    /// Whether `hash` is that of the round's bytes.
    pub intact: bool,
}

/// Finds the rounds in a sequence of lines, and hashes them.
#[derive(Default)]
pub struct Chain {
    hasher: Hasher,
}

impl Chain {
    /// Takes a line with its newline. Returns a round if the line ends one.
    pub fn push(&mut self, line: &[u8]) -> Option<Round> {
        let Some(mut round) = parse_end(line) else {
            self.hasher.update(line);
            return None;
        };
        round.intact = self.hasher.update(&line[..line.len() - TAIL_BYTES]).finalize() == round.hash;
        self.hasher.reset();
        Some(round)
    }
}

pub(super) fn parse_end(line: &[u8]) -> Option<Round> {
    let tail = &line[line.len().checked_sub(TAIL_BYTES)?..];
    let hash = tail.strip_prefix(HASH_START.as_bytes())?.strip_suffix(HASH_END.as_bytes())?;
    let mut fields: Value = serde_json::from_slice(line).ok()?;
    if fields["op"] != "round" {
        return None;
    }
    Some(Round {
        cursor: Cursor::of_line(line)?,
        time: parse_utc(fields["time"].as_str()?)?,
        previous: Hash::from_hex(fields["previous"].as_str()?).ok()?.into(),
        hash: Hash::from_hex(hash).ok()?.into(),
        positions: fields.get_mut("positions")?.take(),
        intact: false,
    })
}
