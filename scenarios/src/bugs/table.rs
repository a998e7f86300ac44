//! The table of planted bugs, `scenarios/bugs.txt`. Its header describes the rows.

use std::sync::LazyLock;

/// A deliberate bug in the product, and one check that must catch it.
#[derive(Clone, Debug)]
pub struct Bug {
    pub name: &'static str,
    pub check: Check,
    /// The scenario, or the plan of the corpus. Empty for [`Check::Test`].
    pub scenario: &'static str,
    /// The oracles that may catch it. If a bug violates several guarantees, the seed decides which fires first.
    pub oracles: Vec<&'static str>,
}

/// The first column of the table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Check {
    Canary,
    Seeds,
    Plan,
    Control,
    Test,
}

pub static BUGS: LazyLock<Vec<Bug>> = LazyLock::new(|| {
    let rows =
        include_str!("../../bugs.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    rows.map(|row| parse(row).unwrap_or_else(|| panic!("scenarios/bugs.txt: malformed row: {row}"))).collect()
});

fn parse(row: &'static str) -> Option<Bug> {
    let mut words = row.split_whitespace();
    let check = match (words.next()?, words.clone().count()) {
        ("canary", 3) => Check::Canary,
        ("seeds", 3..) => Check::Seeds,
        ("plan", 3..) => Check::Plan,
        ("control", 2) => Check::Control,
        ("test", 1) => Check::Test,
        _ => return None,
    };
    Some(Bug {
        name: words.next()?,
        check,
        scenario: words.next().unwrap_or_default(),
        oracles: words.collect(),
    })
}
