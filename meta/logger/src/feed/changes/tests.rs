//! The steps of changes that move several names at once.

use super::*;
use mooseng_core::id::{IdKind, Slot};
use mooseng_core::namespace::Name;

/// Lower case letters are files, capitals are directories, and `/` is the root.
fn inode(letter: char) -> InodeId {
    let kind = if letter.is_lowercase() { IdKind::File } else { IdKind::Directory };
    if letter == '/' { InodeId::ROOT } else { InodeId::new(0, kind, Slot::default(), letter as u64).unwrap() }
}

/// `*a` creates the inode a, `+aDx` links it as x in D, and `-aDx` unlinks it.
fn edit(word: &str) -> DeltaEdit {
    let letters = Vec::from_iter(word.chars());
    let kind = if letters[1].is_lowercase() { FileKind::Regular } else { FileKind::Directory };
    let place = || Place { directory: inode(letters[2]), name: Name::new(word[3..].to_owned()).unwrap() };
    match letters[0] {
        '*' => DeltaEdit::Created(inode(letters[1])),
        '+' => DeltaEdit::Linked(inode(letters[1]), kind, place()),
        '-' => DeltaEdit::Unlinked(inode(letters[1]), place()),
        _ => DeltaEdit::Written(inode(letters[1])),
    }
}

fn run(names: &mut Names, script: &str) -> String {
    let show = |event: &Event| {
        let paths =
            event.from.iter().chain(&event.path).map(|path| String::from_utf8_lossy(path).into_owned());
        let op = if event.is_exchange { "exchange".to_owned() } else { event.op.to_string() };
        let words = [op].into_iter().chain(paths).chain(event.links.map(|links| links.to_string()));
        Vec::from_iter(words).join(" ")
    };
    Vec::from_iter(events(names, &Vec::from_iter(script.split(' ').map(edit))).iter().map(show)).join(", ")
}

#[test]
fn a_consumer_can_take_the_steps_in_their_order() {
    for (script, expected, paths) in [
        ("-a/a -b/b +a/b", "remove /b 0, rename /a /b", "/b /D/c"),
        ("-a/a +D/a -D/D +a/D", "exchange /a /D", "/D /a/c"),
        ("*w -a/a +w/a +a/x", "rename /a /x, create /a", "/x /D/c"),
        ("+aDx ~a", "link /D/x 2, write /a 2, write /D/x 2", "/a /D/c"),
        ("+a/x -a/a", "rename /a /x", "/x /D/c"),
        ("+t/t", "create /t, write /t", "/a /D/c"),
        ("-a/a +a/x -a/x +a/a", "", "/a /D/c"),
        ("-D/D *E +E/E -cDc +cEc", "create /E, rename /D/c /E/c, remove /D", "/a /E/c"),
        ("-a/a -b/b -cDc +a/b +bDc +c/a", "gap /", "/b /a"),
    ] {
        let mut names = Names::default();
        run(&mut names, "+a/a +b/b +D/D +cDc");
        assert_eq!(run(&mut names, script), expected, "{script}");
        let found = ['a', 'c'].map(|file| String::from_utf8(names.path(inode(file)).unwrap()).unwrap());
        assert_eq!(found.join(" "), paths, "{script}");
    }
}

#[test]
fn further_names_beyond_the_limit_lie_in_a_gap() {
    let mut names = Names::default();
    run(&mut names, "+a/a +D/D +EDE +FDF");
    (0..FURTHER_NAMES_MAX).for_each(|number| _ = run(&mut names, &format!("+a/a{number}")));
    assert!(!run(&mut names, "~a").contains("gap"));
    for (links, gap) in
        [("+aEx +aEy", "/D/E"), ("+aFx", "/D"), ("+GEG +aGx", "/D"), ("+H/H +aHx +IDI +aIx", "/")]
    {
        run(&mut names, links);
        assert!(run(&mut names, "~a").ends_with(&format!(", gap {gap}")), "{links}");
    }
}
