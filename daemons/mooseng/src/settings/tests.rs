//! Tests of setting precedence and error messages.

#![allow(clippy::disallowed_methods, reason = "the tests write real configuration files")]

use super::*;
use crate::testing::TempDir;
use mooseng_core::env::Address;
use mooseng_core::id::ServerId;
use std::time::Duration;

static SECTION: Section = Section {
    name: "meta",
    keys: &[
        key("listen", "HOST:PORT", None, "Where to listen"),
        key("session-life", "TIME", Some("60s"), "How long one lives"),
        key("peers", "LIST", None, "All servers"),
    ],
};
static OTHER: Section = Section { name: "chunk", keys: &[] };

fn flags(arguments: &[&str]) -> ArgMatches {
    let command = SECTION.flags(Command::new("meta").no_binary_name(true));
    command.try_get_matches_from(arguments).unwrap()
}

fn settings(arguments: &[&str], variables: &[(&str, &str)], file: &str) -> RoleSettings {
    let directory = TempDir::fresh();
    let path = directory.path().join("settings");
    std::fs::write(&path, file).unwrap();
    let path_text = path.display().to_string();
    let arguments = [&["--config", &path_text], arguments].concat();
    let variable =
        |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned());
    RoleSettings::resolve(&SECTION, &[&SECTION, &OTHER], &flags(&arguments), variable).unwrap()
}

#[test]
fn flags_override_variables_and_variables_override_the_file() {
    let file = "[meta]\nlisten = \"file:1\"\nsession-life = \"1s\"\npeers = [\"a:1\", \"b:2\"]\n";
    let variables = [("MOOSENG_META_LISTEN", "variable:2"), ("MOOSENG_META_SESSION_LIFE", "2s")];
    let all = settings(&["--session-life", "3s"], &variables, file);
    assert_eq!(all.get::<Duration>("session-life"), Ok(Duration::from_secs(3)));
    assert_eq!(all.get::<Address>("listen"), Ok(Address::new("variable:2")));
    let peers: Vec<Address> = all.get("peers").unwrap();
    assert_eq!(peers[1], Address::new("b:2"));
    let none = settings(&[], &[], "");
    assert_eq!(none.get::<Duration>("session-life"), Ok(Duration::from_secs(60)), "the default");
    assert_eq!(none.find::<Address>("listen"), Ok(None));
}

#[test]
fn a_missing_key_says_how_to_set_it() {
    let error = settings(&[], &[], "").get::<Address>("listen").unwrap_err().to_string();
    assert_eq!(
        error,
        "listen: not set; pass --listen, set MOOSENG_META_LISTEN, or write `listen = …` under [meta]"
    );
}

#[test]
fn a_bad_value_names_its_key_its_source_and_the_remedy() {
    let bad = settings(&["--listen", "nowhere"], &[("MOOSENG_META_SESSION_LIFE", "60")], "");
    assert_eq!(
        bad.get::<Address>("listen").unwrap_err().to_string(),
        "listen: \"nowhere\" (command line) has no port; use HOST:PORT, like 10.0.0.1:9421"
    );
    assert_eq!(
        bad.get::<Duration>("session-life").unwrap_err().to_string(),
        "session-life: \"60\" (variable MOOSENG_META_SESSION_LIFE) has no unit; \
         use a duration in ms, s, m, h or d, like 250ms, 10s or 5m"
    );
}

#[test]
fn a_bad_file_is_refused_in_one_line() {
    for (text, expected) in [
        ("[meta]\nlisen = 1\n", "F: [meta] has no key `lisen`; use one of: listen, session-life, peers"),
        ("[mete]\n", "F: `mete` is not a section; use [meta], [chunk]"),
        ("[chunk]\nlisten = 1\n", "F: [chunk] has no key `listen`; use one of: "),
        ("meta = 1\n", "F: `meta` is a section; write [meta]"),
        ("[meta]\nlisten = 1.5\n", "F: `listen` in [meta] is a float; use a string"),
        ("[meta]\nlisten = [1]\n", "F: `listen` in [meta] is a list with non-string items; use"),
        ("[meta]\n\nlisten = = 2\n", "F: line 3: "),
    ] {
        let error = ConfigFile::parse("F".to_owned(), text, &[&SECTION, &OTHER]).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{text:?}: {error}");
        assert!(!error.contains('\n'), "{text:?}: {error:?}");
    }
    let missing = ConfigFile::read(Path::new("/nowhere/at/all"), &[&SECTION]).unwrap_err().to_string();
    assert!(missing.starts_with("/nowhere/at/all: "), "{missing}");
}

#[test]
fn sizes_may_have_fractions_and_short_units() {
    for (text, bytes) in [
        ("1.5GiB", 3 << 29),
        ("1.5 GiB", 3 << 29),
        ("10G", 10 << 30),
        ("4k", 4096),
        ("0.1K", 102),
        ("0.0009765625KiB", 1),
        ("2PiB", 2 << 50),
        ("15.99999999999999999999999999999999999999999E", u64::MAX),
    ] {
        assert_eq!(ByteSize::from_text(text), Ok(ByteSize(bytes)), "{text}");
    }
    for bad in ["1.5", "1.5B", "1.G", ".5G", "1.5.0G", "1,5G", "1 .5G", "10GB", "1iB", "16E", "1e3"] {
        assert!(ByteSize::from_text(bad).is_err(), "{bad}");
    }
    assert!(Duration::from_text("1.5s").is_err());
}

#[test]
fn sizes_durations_and_addresses_are_parsed() {
    assert_eq!(ByteSize::from_text("64MiB"), Ok(ByteSize(64 << 20)));
    assert_eq!(ByteSize::from_text("512"), Ok(ByteSize(512)));
    assert_eq!(Duration::from_text("250ms"), Ok(Duration::from_millis(250)));
    assert_eq!(Duration::from_text("2d"), Ok(Duration::from_secs(172_800)));
    assert_eq!(Address::from_text("[::1]:9421"), Ok(Address::new("[::1]:9421")));
    for bad in ["", "x", "1XB", "99999999999999999999", "17179869184GiB", "-1"] {
        assert!(ByteSize::from_text(bad).is_err(), "{bad:?}");
        assert!(Duration::from_text(bad).is_err(), "{bad:?}");
    }
    for bad in ["", "host", ":1", "host:", "host:65536", "host:-1", "host:0"] {
        assert!(Address::from_text(bad).is_err(), "{bad:?}");
    }
    assert!(ServerId::from_text("0").is_err() && ServerId::from_text("x").is_err());
}
