//! Checks the hash chain of a metalogger's event files, and compares it with the hashes in the root group.
//!
//! The caller computes all hashes itself. The metalogger only sends bytes.

use crate::events::{Chain, Round};
use mooseng_core::calendar::utc;
use mooseng_core::env::Env;
use mooseng_core::time::WallTime;
use mooseng_net::proto::audit::{AuditClient, ChainMark, ReadAuditReply, ReadAuditRequest};
use mooseng_net::rpc::CallError;
use std::time::Duration;

const PROBLEMS_MAX: usize = 100;
/// Only damage makes a longer line.
const LINE_BYTES_MAX: usize = 16 << 20;

#[derive(Default, Debug)]
pub struct Verdict {
    pub files: u64,
    pub rounds: u64,
    /// The time of the first round.
    pub start: Option<WallTime>,
    /// When the root group got the newest hash that matches.
    pub proven_until: Option<WallTime>,
    /// The hashes of rounds before the first file.
    pub earlier_marks: u64,
    /// One line each. Empty if the files are intact.
    pub problems: Vec<String>,
}

/// `marks` are those of this metalogger, oldest first. Marks and files from before `since` are left out.
pub async fn verify(
    env: &Env,
    metalogger: &AuditClient,
    marks: Vec<ChainMark>,
    since: Option<WallTime>,
    timeout: Duration,
) -> Result<Verdict, CallError> {
    let mut verifier = Verifier::new(marks, since);
    let mut request = ReadAuditRequest { since: since.unwrap_or_default().0, ..ReadAuditRequest::default() };
    loop {
        let reply = metalogger.read_audit(&request, env.clock().now() + timeout).await?;
        if reply.data.is_empty() {
            return Ok(verifier.finish(reply.newest));
        }
        verifier.push(&reply);
        if request.file != reply.file {
            request.offset = 0;
        }
        request.offset += reply.data.len() as u64;
        request.file = reply.file;
    }
}

#[derive(Default)]
struct Verifier {
    /// Those that no round has met yet.
    marks: Vec<ChainMark>,
    /// The latest mark, which no expiry can explain.
    latest: Option<ChainMark>,
    /// Where the first file begins.
    start: u64,
    file: String,
    /// The lines of `file` so far, and those up to its last round.
    lines: u64,
    lines_in_rounds: u64,
    partial_line: Vec<u8>,
    chain: Chain,
    last: Option<Round>,
    verdict: Verdict,
}

impl Verifier {
    fn new(mut marks: Vec<ChainMark>, since: Option<WallTime>) -> Self {
        marks.retain(|mark| Some(WallTime(mark.time)) >= since);
        let latest = if since.is_none() { marks.last().cloned() } else { None };
        Self { marks, latest, ..Self::default() }
    }

    fn push(&mut self, piece: &ReadAuditReply) {
        if piece.file != self.file {
            self.end_file();
            if self.verdict.files == 0 {
                self.start = piece.start;
            }
            self.verdict.files += 1;
            self.file.clone_from(&piece.file);
        }
        for part in piece.data.split_inclusive(|byte| *byte == b'\n') {
            self.partial_line.extend_from_slice(part);
            if part.ends_with(b"\n") || self.partial_line.len() > LINE_BYTES_MAX {
                self.lines += 1;
                let round = self.chain.push(&self.partial_line);
                self.partial_line.clear();
                round.into_iter().for_each(|round| self.end_round(round));
            }
        }
    }

    fn end_round(&mut self, round: Round) {
        let first = std::mem::replace(&mut self.lines_in_rounds, self.lines) + 1;
        if !round.intact {
            self.fail_in_file(format!("lines {first} to {} were changed", self.lines));
        } else if self.last.as_ref().is_some_and(|last| last.hash != round.previous) {
            self.fail_in_file(format!("lines are missing or replaced before line {first}"));
        }
        let is_here =
            |mark: &mut ChainMark| (mark.feed, mark.position) == (round.cursor.feed, round.cursor.offset);
        for mark in Vec::from_iter(self.marks.extract_if(.., is_here)) {
            let time = WallTime(mark.time);
            if mark.hash[..] == round.hash {
                self.verdict.proven_until = self.verdict.proven_until.max(Some(time));
            } else {
                self.fail_in_file(format!("line {} has another hash than on {}", self.lines, utc(time)));
            }
        }
        self.verdict.rounds += 1;
        self.verdict.start.get_or_insert(round.time);
        self.last = Some(round);
    }

    fn end_file(&mut self) {
        if self.lines > self.lines_in_rounds || !self.partial_line.is_empty() {
            self.fail_in_file(format!("no hash covers the lines after line {}", self.lines_in_rounds));
        }
        self.partial_line.clear();
        self.chain = Chain::default();
        self.lines = 0;
        self.lines_in_rounds = 0;
    }

    /// `newest` is the last round that the metalogger remembers.
    fn finish(mut self, newest: Option<ChainMark>) -> Verdict {
        self.end_file();
        let feed = self.last.as_ref().map(|last| last.cursor.feed);
        for mark in std::mem::take(&mut self.marks) {
            if Some(mark.feed) == feed && mark.position <= self.start && Some(&mark) != self.latest.as_ref() {
                self.verdict.earlier_marks += 1;
            } else {
                let time = utc(WallTime(mark.time));
                self.fail(format!("the lines that were reported on {time} are missing"));
            }
        }
        if let Some(newest) = newest
            && self.last.as_ref().is_none_or(|last| newest.hash[..] != last.hash)
        {
            self.fail(format!("the last lines, written on {}, are missing", utc(WallTime(newest.time))));
        }
        self.verdict
    }

    fn fail_in_file(&mut self, what: String) {
        self.fail(format!("events/{}: {what}", self.file.escape_debug()));
    }

    fn fail(&mut self, line: String) {
        if self.verdict.problems.len() < PROBLEMS_MAX {
            self.verdict.problems.push(line);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::reporting::mark_of;
    use super::*;
    use crate::events::{Cursor, Head};
    use serde_json::Value;

    /// A file with one round for each word, and the mark of each.
    fn files(words: &[&str]) -> (Vec<ReadAuditReply>, Vec<ChainMark>) {
        let mut head = Head { cursor: Cursor { feed: 1, offset: 0 }, hash: [0; 32], time: WallTime(0) };
        let file = |word| {
            let start = head.cursor.offset;
            let (data, end) =
                head.next_round(&[format!(r#"{{"path":"{word}"}}"#)], &Value::Null, WallTime(0));
            head = end;
            (ReadAuditReply { file: format!("{start:04}"), start, data, newest: None }, mark_of(end))
        };
        words.iter().map(file).unzip()
    }

    fn problems(files: &[ReadAuditReply], marks: &[ChainMark]) -> String {
        let mut verifier = Verifier::new(marks.to_vec(), None);
        files.iter().for_each(|file| verifier.push(file));
        verifier.finish(None).problems.join("\n")
    }

    #[test]
    fn only_the_oldest_files_may_be_gone() {
        let (all, marks) = files(&["a", "b", "c"]);
        assert_eq!(problems(&all, &marks), "");
        assert_eq!(problems(&all[1..], &marks), "");
        assert!(problems(&all[..2], &marks).contains("are missing"));
        assert!(
            problems(&[all[0].clone(), all[2].clone()], &[]).contains("missing or replaced before line 1")
        );
        assert!(problems(&[], &marks).contains("are missing"));
        assert!(problems(&files(&["a", "b", "c", "d"]).0[3..], &marks).contains("are missing"));
    }

    #[test]
    fn each_changed_byte_shows_and_so_does_a_new_chain() {
        let (all, marks) = files(&["a", "b", "c"]);
        for at in 0..all[1].data.len() {
            let mut edited = all.clone();
            let mut data = all[1].data.to_vec();
            data[at] ^= 1;
            edited[1].data = data.into();
            assert!(problems(&edited, &[]).contains(&all[1].file), "byte {at}");
        }
        let (forged, _) = files(&["a", "x", "c"]);
        assert_eq!(problems(&forged, &[]), "");
        assert!(problems(&forged, &marks[2..]).contains("another hash"));
    }
}
