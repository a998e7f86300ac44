//! Finds the string literals of the product, and the phrases in them.

use crate::counts::{is_product, relative, without_tests};
use crate::source::sources;
use std::sync::LazyLock;

/// Shorter phrases occur in too many places to prove anything.
const PHRASE_WORDS_MIN: usize = 3;

/// The path and the code of each file of the product, without tests and lines of comments.
pub(super) static PRODUCT: LazyLock<Vec<(String, String)>> = LazyLock::new(|| {
    let mut product = Vec::new();
    for (path, text) in sources() {
        let path = relative(&path);
        if is_product(&path) {
            let mut lines = without_tests(&text);
            lines.retain(|line| !line.trim_start().starts_with("//"));
            product.push((path, lines.join("\n")));
        }
    }
    product
});

pub(super) struct Literal<'a> {
    /// All the code before its opening quote.
    pub(super) before: &'a str,
    pub(super) text: String,
}

impl Literal<'_> {
    pub(super) fn follows(&self, code: &str) -> bool {
        self.before.trim_end().ends_with(code)
    }

    pub(super) fn is_name(&self) -> bool {
        self.text.starts_with(char::is_lowercase) && self.text.chars().all(is_in_name)
    }
}

pub(super) fn is_in_name(letter: char) -> bool {
    letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == '_'
}

pub(super) fn literals(code: &str) -> Vec<Literal<'_>> {
    let mut found = Vec::new();
    let mut letters = code.char_indices();
    while let Some((start, letter)) = letters.next() {
        if letter != '"' || code[..start].ends_with('\'') {
            continue;
        }
        let mut text = String::new();
        while let Some((_, letter)) = letters.next() {
            match letter {
                '"' => break,
                '\\' => text.extend(letters.next().map(|(_, escaped)| escaped)),
                _ => text.push(letter),
            }
        }
        found.push(Literal { before: &code[..start], text });
    }
    found
}

/// In lower case, without backticks, and with single spaces.
pub(super) fn plain(text: &str) -> String {
    Vec::from_iter(text.replace('`', "").to_lowercase().split_whitespace()).join(" ")
}

/// The runs of words between punctuation and placeholders, such as `{name}` or `NAME`.
pub(super) fn phrases(text: &str) -> Vec<String> {
    let outside_braces = Vec::from_iter(text.split(['{', '}']).step_by(2)).join(";");
    let is_placeholder =
        |word: &&str| word.contains(char::is_uppercase) && !word.contains(char::is_lowercase);
    let mut phrases = Vec::new();
    for clause in outside_braces.split([';', ':', ',', '.', '?', '(', ')', '`', '/', '~', '…']) {
        let words = Vec::from_iter(clause.split_whitespace());
        let runs = words.split(is_placeholder).filter(|run| run.len() >= PHRASE_WORDS_MIN);
        phrases.extend(runs.map(|run| plain(&run.join(" "))));
    }
    phrases
}

/// The phrases of these messages that no string of the product has.
pub(super) fn unknown_phrases<'a>(messages: impl Iterator<Item = &'a str>) -> Vec<String> {
    let all = PRODUCT.iter().flat_map(|(_, code)| literals(code)).map(|literal| plain(&literal.text));
    let all = Vec::from_iter(all).join("\n");
    messages.flat_map(phrases).filter(|phrase| !all.contains(phrase)).collect()
}

#[test]
fn phrases_end_at_placeholders_and_punctuation() {
    let found = literals("warn('\"', \"{name} has a \\\n    full disk; add space\")");
    assert_eq!(phrases(&found[0].text), ["has a full disk"]);
    assert_eq!(phrases("metalogger NAME has a full disk"), ["has a full disk"]);
}
