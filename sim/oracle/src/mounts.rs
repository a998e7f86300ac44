//! G5 for mounts: a change through one mount is visible to the next call on any other. While only one mount
//! is active at a time, a sequential model predicts every result: names, attributes, lengths, times,
//! listings, and the bytes that no other mount is writing.

use crate::{Fact, Observation, Oracle, Promise, Violation};

pub struct MountReplies;

impl Oracle for MountReplies {
    fn identity(&self) -> (&'static str, Promise) {
        ("mounts", Promise(5))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen.fact {
            Fact::MountReply { client, what, expected: Some(expected) } => {
                let violation =
                    self.violation(seen.at, format!("the mount of client-{} returned {what}", client + 1));
                Err(Violation { expected: Some(expected.to_owned()), ..violation })
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, feed};
    use super::*;

    #[test]
    fn a_result_that_contradicts_the_model_is_found() {
        let answered = |expected| Fact::MountReply { client: 1, what: "a length of 9", expected };
        assert_eq!(feed(&mut MountReplies, &Script::new(), answered(None)), Ok(()));
        let violation = feed(&mut MountReplies, &Script::new(), answered(Some("a length of 8"))).unwrap_err();
        assert_eq!((violation.oracle, violation.promise), ("mounts", Promise(5)));
        assert_eq!(violation.what, "the mount of client-2 returned a length of 9");
        assert_eq!(violation.expected.as_deref(), Some("a length of 8"));
    }
}
