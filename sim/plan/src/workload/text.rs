//! Formats and parses a step as one line: `12ms: mkdir /a mode=700 as @3`.

use super::Step;
use super::forms::read_action;
use super::syntax::Words;
use mooseng_core::namespace::{CALLER_GROUPS_MAX, Caller};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

pub(crate) fn write_duration(span: Duration) -> String {
    let micros = span.as_micros();
    if micros.is_multiple_of(1_000) { format!("{}ms", micros / 1_000) } else { format!("{micros}us") }
}

pub(crate) fn read_duration(text: &str) -> Result<Duration, String> {
    let (digits, nanos) = match (text.strip_suffix("ms"), text.strip_suffix("us"), text.strip_suffix('s')) {
        (Some(digits), _, _) => (digits, 1_000_000),
        (_, Some(digits), _) => (digits, 1_000),
        (_, _, Some(digits)) => (digits, 1_000_000_000),
        _ => (text, 0),
    };
    let plain = !digits.is_empty() && digits.bytes().all(|digit| digit.is_ascii_digit());
    let nanos: Option<u64> = digits.parse().ok().and_then(|count: u64| count.checked_mul(nanos));
    match nanos {
        Some(nanos) if plain && (nanos > 0 || digits.bytes().all(|digit| digit == b'0')) => {
            Ok(Duration::from_nanos(nanos))
        }
        _ => Err(format!("`{text}` is not a duration: write `12ms`, `350us` or `2s`")),
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.wait.is_zero() {
            write!(f, "{}: ", write_duration(self.wait))?;
        }
        write!(f, "{}", self.action)?;
        if self.caller != Caller::ROOT {
            write!(f, " by={}", write_caller(&self.caller))?;
        }
        self.label.map_or(Ok(()), |label| write!(f, " as @{label}"))?;
        self.within.map_or(Ok(()), |within| write!(f, " within {}", write_duration(within)))
    }
}

/// `1001:1001,5`: the user, the group, the other groups.
fn write_caller(caller: &Caller) -> String {
    let groups: Vec<String> =
        std::iter::once(&caller.gid).chain(&caller.groups).map(u32::to_string).collect();
    format!("{}:{}", caller.uid, groups.join(","))
}

fn read_caller(text: &str) -> Option<Caller> {
    let (uid, groups) = text.split_once(':')?;
    let mut groups = groups.split(',').map(|group| group.parse().ok());
    let (uid, gid) = (uid.parse().ok()?, groups.next()??);
    let groups: Vec<u32> = groups.collect::<Option<_>>()?;
    (groups.len() <= CALLER_GROUPS_MAX).then_some(Caller { uid, gid, groups })
}

impl FromStr for Step {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (wait, rest) = match text.split_once(": ") {
            None => (Duration::ZERO, text),
            Some((wait, rest)) => (read_duration(wait)?, rest),
        };
        let mut left: Vec<&str> = rest.split_ascii_whitespace().collect();
        let mut within = None;
        if let [.., word, span] = left[..]
            && word == "within"
        {
            within = Some(read_duration(span)?);
            left.truncate(left.len() - 2);
        }
        let mut label = None;
        if let [.., word, of] = left[..]
            && word == "as"
        {
            let number = of.strip_prefix('@').and_then(|number| number.parse().ok());
            label = Some(number.ok_or_else(|| format!("`as {of}`: a label is `@` and a number"))?);
            left.truncate(left.len() - 2);
        }
        if left.is_empty() {
            return Err("empty step: write an operation, such as `mkdir /a`".to_owned());
        }
        let mut words = Words { verb: left.remove(0), left, name: None };
        let caller = words.take("by").map_or(Some(Caller::ROOT), read_caller);
        let caller = caller.ok_or("`by`: write `by=1001:1001`, with further groups after commas")?;
        let action = read_action(&mut words)?;
        match words.left.first() {
            None => Ok(Self { wait, action, caller, label, within }),
            Some(word) => Err(format!("`{word}` is not an argument of `{}`: remove it", words.verb)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_round_trip_through_text() {
        for text in [
            "12ms: mkdir /a mode=700 as @3",
            "create @3/x",
            "create @3/y as @9 within 350us",
            "7ms: readdir / page=3 within 2ms",
            "350us: rename /a @3/b",
            "rename-keep /a /b",
            "rename-if-free /a /b",
            "exchange /a /b",
            "link @4 /c",
            "setattr @4 mode=4755 uid=4294967295 gid=0 size=18446744073709551615 atime=-5 mtime=7",
            "setattr /a",
            "readdir / page=3",
            "lookup /a",
            "getattr /",
            "unlink /a",
            "write @4 offset=7 length=100",
            "punch /a/f offset=0 length=18446744073709551615",
            "copy @4 /f from=7 offset=67108854 length=100",
            "compact @4",
            "5ms: leave",
            "join ms=4000",
            "add-server meta-4",
            "2ms: remove-server meta-1",
            "open-file @4",
            "follow /f",
            "put @4 offset=100 length=5000",
            "1ms: get /a/f offset=0 length=4096",
            "fsync @4",
            "close-file /f",
            "cut @4 size=77",
            "set-class /a ec=4+2,strict",
            "set-quota /a soft-bytes=1 bytes=2 inodes=0 grace=5",
            "usage /a",
            "map @4 offset=67108864 length=5",
            "2ms: rmdir /a",
            "symlink /s ../b by=1001:1001",
            "mkfifo /n by=1:2,3,4 as @9",
            "mknod /n rdev=259",
            "setattr /a atime=now mtime=now handle=1",
            "readlink @4/s",
            "parent @4 by=1:1",
            "open @4 by=1:1",
            "close",
            "look-at-open",
            "create-xattr @4 user.a x",
            "remove-xattr /a trusted.b",
            "get-xattr /a user.a",
            "list-xattr @4/s",
            "set-xattr /a system.posix_acl_default u::7,u:1000:5,g::4,g:5:0,m::7,o::0",
            "create /a/f mode=640 umasked=26",
            "access /a bits=5",
            "report-read @4 later=5",
            "set-xattr /a user.a v1*4096",
            "lock /f flock=2 exclusive=1",
            "lock /f fcntl=1 first=3 last=9 wait=1",
            "unlock /f fcntl=1",
            "seek-hole /f offset=9",
        ] {
            let step: Step = text.parse().unwrap();
            assert_eq!(step.to_string(), text);
        }
        assert_eq!("2s: rmdir /a".parse::<Step>().unwrap().wait, Duration::from_secs(2));
    }

    #[test]
    fn a_switch_that_is_zero_is_off() {
        let printed = |text: &str| text.parse::<Step>().unwrap().to_string();
        assert_eq!(printed("lock /f flock=1 exclusive=0 wait=0"), "lock /f flock=1");
        assert_eq!(printed("setattr /f handle=0"), "setattr /f");
    }

    #[test]
    fn invalid_steps_give_a_one_line_error_with_a_remedy() {
        for (bad, words) in [
            ("", "empty step"),
            ("soon: mkdir /a", "write `12ms`"),
            ("99999999999999999999s: mkdir /a", "is not a duration"),
            ("mkdir", "needs a path"),
            ("mkdir /", "needs a name in a directory"),
            ("mkdir /a mode=99", "`mode` needs a number"),
            ("mkdir /a mode=17777", "`mode` needs a number"),
            ("mkdir /a /b", "remove it"),
            ("mkdir /a as 7", "a label is"),
            ("mkdir /a within soon", "is not a duration"),
            ("mkdir /a within 1ms as @7", "remove it"),
            ("setattr /a size=-1", "`size` needs a number"),
            ("readdir / page=0", "at least one"),
            ("write /f length=4294967296", "`length` needs a number"),
            ("set-class /f", "needs a storage class"),
            ("set-class /f copies=0", "is not a storage class"),
            ("fly /a", "unknown operation"),
            ("add-server", "needs a metadata server"),
            ("remove-server client-1", "is not a metadata server"),
            ("mkdir /a by=me", "write `by=1001:1001`"),
            ("symlink /a", "a target"),
            ("lock /f wait=2", "write 0 or 1"),
            ("access /a bits=8", "4 (read)"),
        ] {
            let line = bad.parse::<Step>().unwrap_err();
            assert!(line.contains(words) && !line.contains('\n'), "{bad}: {line}");
        }
    }
}
