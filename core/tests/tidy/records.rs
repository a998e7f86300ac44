//! Generates `docs/development/records.md` from the uses of `fields!` and `keyed_records!`.

use crate::counts::{is_product, relative, without_tests};
use crate::source::sources;
use std::collections::BTreeMap;
use std::fs;

const PAGE: &str = "docs/development/records.md";
const STORING_CRATES: [&str; 5] = ["core/", "meta/store/", "meta/state/", "meta/merge/", "meta/regions/"];
const OPENING: &str = "# Records

Use this page to decode a table, a log command or a volume's change. [formats.md](formats.md#fields) has the rules.
It is generated: run `INSTA_UPDATE=always cargo test -p mooseng-core --test tidy`.
";

/// The text before the first of `ends` that is outside all brackets.
fn up_to<'a>(text: &'a str, ends: &[char]) -> &'a str {
    let mut depth = 0;
    let mut before = ' ';
    for (at, letter) in text.char_indices() {
        match letter {
            _ if depth == 0 && ends.contains(&letter) => return &text[..at],
            '(' | '[' | '{' => depth += 1,
            '<' if before.is_alphanumeric() => depth += 1,
            '>' if before == '=' || before == ' ' => {}
            ')' | ']' | '}' | '>' => depth -= 1,
            _ => {}
        }
        before = letter;
    }
    text
}

/// The parts between the commas that are outside all brackets.
fn items(mut list: &str) -> Vec<&str> {
    let mut items = Vec::new();
    while !list.trim().is_empty() {
        let item = up_to(list, &[',']);
        list = list.get(item.len() + 1..).unwrap_or_default();
        items.push(item.trim());
    }
    items
}

/// The items in the first pair of brackets.
fn inner_items(text: &str) -> Vec<&str> {
    let inside = text.split_once(['(', '{']).map_or("", |(_, rest)| up_to(rest, &[')', '}']));
    items(inside)
}

fn first_word(text: &str) -> &str {
    text.split(|letter: char| !letter.is_alphanumeric() && letter != '_').next().unwrap_or_default()
}

/// The source without comments, attributes and visibilities, on one line.
fn flatten(text: &str) -> String {
    let code = without_tests(text).into_iter().map(|line| line.split("//").next().unwrap_or_default().trim());
    let words = code.filter(|line| !line.starts_with("#[")).flat_map(str::split_whitespace);
    let flat = Vec::from_iter(words).join(" ");
    ["pub(crate) ", "pub(super) ", "pub "].iter().fold(flat, |flat, visibility| flat.replace(visibility, ""))
}

/// Adds the types from `definition` to a list such as `{ name } later { 1 => zone since 2 }`.
fn with_types(list: &str, definition: &str) -> String {
    let defined = inner_items(definition);
    let typed = |field: &str| {
        let name = first_word(field);
        let by_place = name.parse().ok().and_then(|place: usize| defined.get(place));
        let by_name = defined.iter().find(|item| first_word(item) == name);
        format!("{}{}", by_place.or(by_name).unwrap_or(&name), &field[name.len()..])
    };
    let mut text = Vec::from_iter(inner_items(list).into_iter().map(typed)).join(", ");
    for item in list.split_once(" later ").map(|(_, later)| inner_items(later)).unwrap_or_default() {
        let (tag, field) = item.split_once(" => ").expect("a later field has a tag");
        text += &format!("; later {tag} => {}", typed(field));
    }
    text
}

fn describe(declaration: &str, definitions: &[&str]) -> String {
    let (head, _) = declaration.split_once(" {").expect("a list of fields");
    let name = head.trim_start_matches("closed ");
    let mut found = definitions.iter().flat_map(|text| text.split(name).skip(1));
    let is_definition = |rest: &&str| rest.starts_with([' ', '(', ';']);
    let definition = found.find(is_definition).map_or("", |rest| up_to(rest, &[';']));
    if name.starts_with("struct") {
        return format!("{head} {{ {} }}\n", with_types(declaration, definition));
    }
    let defined = inner_items(definition);
    let variants = inner_items(declaration).into_iter().map(|item| {
        let (tag, variant) = item.split_once(" => ").expect("a variant has a tag");
        let name = first_word(variant);
        let definition = defined.iter().find(|item| first_word(item) == name).unwrap_or(&"");
        let since = variant.rsplit_once(" since ").filter(|(_, level)| level.parse::<u8>().is_ok());
        let since = since.map(|(_, level)| format!(" since {level}")).unwrap_or_default();
        match variant.contains('{') {
            true => format!("    {tag} => {name} {{ {} }}{since}\n", with_types(variant, definition)),
            false => format!("    {tag} => {definition}{since}\n"),
        }
    });
    format!("{head}\n{}", String::from_iter(variants))
}

fn page() -> String {
    let is_storing = |path: &str| is_product(path) && STORING_CRATES.iter().any(|top| path.starts_with(top));
    let sources = sources().into_iter().map(|(path, text)| (relative(&path), text));
    let sources = sources.filter(|(path, _)| is_storing(path) && !path.ends_with("codec/fields.rs"));
    let sources = Vec::from_iter(sources.map(|(path, text)| (path, flatten(&text))));
    // A declaration looks like a definition, so the definitions are searched without them.
    let definitions = sources.iter().map(|(_, text)| text.replace("!(struct", "").replace("!(enum", ""));
    let definitions =
        definitions.map(|text| text.replace("!(closed struct", "").replace("!(closed enum", ""));
    let definitions = Vec::from_iter(definitions);
    let mut tables = BTreeMap::new();
    let mut types = BTreeMap::<&str, Vec<String>>::new();
    for ((path, text), own) in sources.iter().zip(&definitions) {
        let top = STORING_CRATES.iter().find(|top| path.starts_with(**top)).expect("a storing crate");
        for list in text.split("keyed_records! { ").skip(1) {
            for table in items(up_to(list, &['}'])) {
                let Some((number, rest)) = table.split_once(" => ") else { continue };
                let (record, key) = rest.split_once(": ").expect("a table has a key");
                let key = key.split(" where ").next().unwrap_or_default();
                tables.extend(number.parse().map(|number: u8| (number, format!("`{key}` | `{record}`"))));
            }
        }
        let nearest_first = Vec::from_iter([own].into_iter().chain(&definitions).map(String::as_str));
        for declaration in text.split(" fields!(").skip(1) {
            types.entry(top).or_default().push(describe(up_to(declaration, &[')']), &nearest_first));
        }
    }
    let rows = String::from_iter(tables.iter().map(|(number, row)| format!("| {number} | {row} |\n")));
    let mut page = format!("{OPENING}\n## Tables\n\n| number | key | record |\n|--:|---|---|\n{rows}");
    for (top, mut types) in types {
        types.sort_by_key(|text| {
            text.split(' ').find(|word| word.starts_with(char::is_uppercase)).map(String::from)
        });
        page += &format!("\n## Types in `{top}`\n\n```text\n{}```\n", types.concat());
    }
    page
}

#[test]
fn the_page_of_records_is_current() {
    let path = crate::root().join(PAGE);
    let page = page();
    if std::env::var("INSTA_UPDATE").is_ok_and(|mode| mode == "always") {
        fs::write(&path, &page).unwrap();
    }
    let is_current = fs::read_to_string(path).is_ok_and(|written| written == page);
    assert!(
        is_current,
        "A stored type has changed. If formats.md allows that, run this with INSTA_UPDATE=always."
    );
}
