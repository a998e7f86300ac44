//! Retired words must not return in names: identifiers, file names, metrics, JSON keys and planted bugs.

/// Each line has the forms of a retired word, then its replacements.
const RETIRED: &str = "\
    census: registry
    condemn condemned condemns: garbage
    desk desks: queue, dispatcher
    dice: rng
    door doors: endpoint, listener
    doubt doubted doubtful doubts: uncertain, invalidate
    endangered: at risk
    keeper keepers: allocator, maintenance
    lacking: under-replicated
    ledger ledgers: in-flight table, expected contents
    lend lends lent: grant
    mend mended mends: repair
    moment moments: time, instant
    mute: non-voting
    nobody somebody whoever: the name of the actor
    patience: timeout
    phantom: required log end
    room rooms: free space, capacity, limit
    rubbish: malformed
    saying sayings: update
    seat seats: slot, worker
    settle settled settles: flush, resolve
    sight sights: observation
    tell teller tells told untold: notify, report, receive
    trail: recent hashes
    vital: high priority
    wish wishes: action, membership change";

/// Names that others chose, and a label that seeds random streams.
const EXCEPTIONS: [&str; 4] = ["PhantomData", "NOBODY", "\"nobody\"", "\"rubbish\""];

#[test]
fn retired_words_stay_out_of_names() {
    let retired = retired_words();
    crate::source::check(RULE, |path, text| {
        let path = path.strip_prefix(crate::root()).ok().filter(|path| !path.ends_with(file!()))?;
        find(&retired, &format!("{}\n{text}", path.display()))
    });
    for entry in std::fs::read_dir(crate::root().join("net/proto/mooseng/v1")).unwrap() {
        let path = entry.unwrap().path();
        assert_eq!(find(&retired, &std::fs::read_to_string(&path).unwrap()), None, "{RULE} {path:?}");
    }
}

#[test]
fn names_are_checked_and_prose_is_not() {
    let retired = retired_words();
    for name in
        ["struct WaitingRoom;", "const DICE_MAX", r#"plant!("told-late")"#, r#"('"', "a b", "mended")"#]
    {
        assert!(find(&retired, name).is_some(), "{name}");
    }
    for other in ["// no room", r#"panic!("\" no room")"#, "indices, trailer, PhantomData"] {
        assert_eq!(find(&retired, other), None);
    }
}

const RULE: &str = "Names use the words of the field.";

type Replacements = std::collections::BTreeMap<&'static str, &'static str>;

fn retired_words() -> Replacements {
    let lines = RETIRED.lines().filter_map(|line| line.split_once(": "));
    lines.flat_map(|(forms, better)| forms.split_whitespace().map(move |form| (form, better))).collect()
}

/// Describes the first retired word in the names of a source text.
fn find(retired: &Replacements, source: &str) -> Option<String> {
    let source = EXCEPTIONS.iter().fold(source.to_owned(), |text, name| text.replace(name, " "));
    let names = split_camel_case(&without_prose(&source));
    let (word, better) =
        names.split(|c: char| !c.is_alphabetic()).find_map(|word| retired.get_key_value(word))?;
    Some(format!("replace `{word}` with: {better}"))
}

/// Removes comments, and strings that contain a space.
fn without_prose(source: &str) -> String {
    let source = source.replace(r"\\", "").replace("\\\"", "").replace("'\"'", "");
    let (mut rest, mut names) = (source.as_str(), String::new());
    while let Some(at) = rest.find(['"', '/']) {
        names.extend([&rest[..at], " "]);
        let after = &rest[at + 1..];
        rest = if rest[at..].starts_with('"') {
            let (string, after) = after.split_once('"').unwrap_or((after, ""));
            names.extend([if string.contains(' ') { "" } else { string }, " "]);
            after
        } else if after.starts_with('/') {
            after.split_once('\n').map_or("", |(_comment, after)| after)
        } else {
            after
        };
    }
    names + rest
}

/// Turns `LogEnd` into `log end`.
fn split_camel_case(text: &str) -> String {
    let (mut words, mut follows_lowercase) = (String::new(), false);
    for letter in text.chars() {
        if follows_lowercase && letter.is_uppercase() {
            words.push(' ');
        }
        follows_lowercase = letter.is_lowercase();
        words.push(letter.to_ascii_lowercase());
    }
    words
}
